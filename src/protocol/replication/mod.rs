//! Reads and writes by quorum: what a coordinator does for a client, and what an owner does for a
//! coordinator.
//!
//! ```text
//!  client ──Write──▶ coordinator ──Update──▶ own disk ──Applied──▶ coordinator ──Replicate──▶ the other owners
//!                        ▲                      └─────Durable────▶ first acknowledgement          │
//!                        └──────────────────────Stored (durable there)────────────────────────────┘
//!  client ◀──Written──── as soon as W owners have it on disk
//! ```
//!
//! Each kind of operation is a state machine in a file of its own: `put`,
//! `conditional_put`, `insert`, `get`, `listing`, `watch`, `forward` and `explain`. The
//! [`coordinator`] keeps those that are running. A [`direct_read`] has no coordinator but the client.

pub mod additions;
mod admission;
mod conditional_put;
pub mod coordinator;
pub mod direct_read;
pub mod dot_issuer;
pub mod env;
mod explain;
mod forward;
mod get;
#[cfg(test)]
mod harness;
pub mod insert;
pub mod key_pages;
pub mod latency;
mod listing;
mod local_read;
mod put;
pub mod quorum;
mod quorum_read;
pub mod read_affinity;
mod receiver;
mod register;
pub mod replica;
pub mod staleness;
#[cfg(test)]
mod tests;
mod turns;
pub mod watch;
