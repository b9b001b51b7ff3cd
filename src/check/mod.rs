//! Shared by the simulator and the lab: [`history`] records the operations of clients and their results,
//! [`invariants`] has the checkers of a history, [`scenario`] parses and runs scripts of faults and requests, and
//! [`snapshot`] describes a cluster at one moment.

pub mod history;
pub mod invariants;
pub mod scenario;
pub mod snapshot;
