//! Registers: keys with conditional writes, whose states Paxos chooses.

pub(super) mod conditional_put;
pub(super) mod proposer;
pub(super) mod rereads;
mod reservation;
pub(super) mod turns;
