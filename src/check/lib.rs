//! The checkers that the simulator and the lab share: [`history`] records client operations and their results,
//! and [`invariants`] checks a history.

pub mod exemptions;
pub mod history;
pub mod invariants;
