//! Code shared by the simulator and the lab: [`history`] records client operations and their results,
//! [`invariants`] checks a history, [`scenario`] parses and runs scripts of faults and requests, and
//! [`snapshot`] describes a cluster at one moment.

pub mod history;
pub mod invariants;
pub mod scenario;
pub mod snapshot;
