//! Starling's distributed protocol, written as deterministic state machines that do no I/O.
//!
//! Time is passed in as an argument ([`time::Now`]), randomness comes from a seed ([`rng::Rng`]), and effects
//! are returned as plain data ([`output::Output`]). The server and the simulator run the same state machines,
//! each with its own network, disk and clock.
//!
//! Start with [`causality`] for the data model, then [`replication`] for quorum reads and writes. [`node`]
//! connects all the parts. The main dependencies are:
//!
//! ```text
//! node ─▶ {replication, membership, antientropy} ─▶ wire ─▶ {ring, storage} ─▶ causality ─▶ {id, time, rng, codec}
//! ```

pub mod antientropy;
pub mod causality;
pub mod codec;
pub mod config;
pub mod consensus;
pub mod disk_tracker;
pub mod hints;
pub mod id;
pub mod input;
pub mod local_node;
pub mod membership;
pub mod node;
pub mod output;
pub mod peers;
#[cfg(test)]
pub(crate) mod planted;
pub mod reaper;
pub mod recovery;
pub mod repair_budget;
pub mod replication;
pub mod ring;
pub mod ring_change;
pub mod rng;
pub mod slots;
pub mod storage;
pub mod time;
pub mod wire;
