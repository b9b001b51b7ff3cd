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

mod answer;
pub mod coordinator;
mod counters;
pub mod env;
mod get;
#[cfg(test)]
mod harness;
mod maps;
pub mod operation;
#[cfg(feature = "planted-bugs")]
mod planted;
mod put;
pub mod quorum;
pub mod ranges;
pub mod reads;
mod registers;
pub mod replica;
mod replicate;
mod request;
pub mod retries;
mod round;
mod routing;
pub mod state;
#[cfg(test)]
mod tests;
mod time;
pub mod wait;
mod writes;
