//! Registers: keys with conditional writes, whose states Paxos chooses.

pub(super) mod conditional_put;
mod fast_ballot;
pub(super) mod get;
mod proposer;
mod rereads;
pub(super) mod reservation;
pub(super) mod turns;
