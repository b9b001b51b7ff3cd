//! Leaderless replication: quorum reads and writes, from both the coordinator's and the replica's side.
//!
//! Each key is stored on N replicas. Any of them can coordinate a request,
//! and other nodes forward requests to one. A write commits once W replicas have it on disk, and a read
//! merges the records of R replicas. If R + W > N, as with the default of majorities, the two sets overlap
//! and every read sees every committed write. Sloppy writes are the exception; see
//! [`hints`](crate::hints).
//!
//! ```text
//!  client ──Write──▶ coordinator ──Update──▶ local disk ──Applied──▶ coordinator ──Replicate──▶ other replicas
//!                        ▲                       └─────Durable────▶ first acknowledgement             │
//!                        └──────────────────────Stored (durable on that replica)──────────────────────┘
//!  client ◀──Written──── as soon as W replicas have it on disk
//! ```
//!
//! Each kind of operation is a state machine in its own module: `put`, `conditional_put`, `insert`, `get`,
//! `listing`, `watch`, `forward` and `explain`. The [`coordinator`] tracks the operations in flight, and
//! [`replica`] serves requests from other coordinators. In a [`direct_read`], the client acts as the
//! coordinator.

mod admission;
mod conditional_put;
pub mod coordinator;
pub mod direct_read;
mod dispatch;
pub mod dot_issuer;
pub mod env;
mod explain;
mod forward;
pub mod forward_progress;
mod get;
#[cfg(test)]
mod harness;
pub mod increments;
pub mod insert;
pub mod key_pages;
mod key_request;
mod keyed_reads;
pub mod latency;
mod listing;
mod local_read;
#[cfg(feature = "planted-bugs")]
mod planted;
mod put;
pub mod quorum;
mod quorum_read;
mod receiver;
mod register;
pub mod replica;
mod rereads;
mod reservation;
pub mod staleness;
pub mod state;
#[cfg(test)]
mod tests;
mod time;
mod turns;
pub mod wait;
pub mod watch;
