//! Starling's distributed protocol, written as deterministic state machines that do no I/O.
//!
//! Time is passed in as an argument ([`Now`](starling_core::time::Now)), randomness comes from a seed ([`Rng`](starling_core::rng::Rng)), and effects
//! are returned as plain data ([`output::Output`]). The server and the simulator run the same state machines,
//! each with its own network, disk and clock.
//!
//! The *Reading order* in `docs/contributing/architecture.md` leads through a put and a get. [`node`] connects all
//! the parts.

#[macro_use(planted)]
extern crate starling_core;

pub mod access;
mod client_load;
pub mod disk_tracker;
#[cfg(test)]
mod golden;
pub mod input;
pub mod local_node;
pub mod membership;
pub mod node;
pub mod output;
pub mod peers;
pub mod recovery;
pub mod repair;
pub mod replication;
pub mod reply_budget;
pub mod ring_change;
pub mod slots;
pub mod tap;
