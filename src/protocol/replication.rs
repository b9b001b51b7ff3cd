//! Leaderless replication: quorum reads and writes, from both the coordinator's and the replica's side.
//!
//! Each key is stored on N replicas. Any of them can coordinate a request,
//! and other nodes forward requests to one. A write commits once W replicas have it on disk, and a read
//! merges the records of R replicas. If R + W > N, as with the default of majorities, the two sets overlap
//! and every read sees every committed write. Sloppy writes are the exception; see
//! [`hints`](crate::repair::hints).
//!
//! ```text
//!  client ──Write──▶ coordinator ──Update──▶ local disk ──Applied──▶ coordinator ──Replicate──▶ other replicas
//!                        ▲                       └─────Durable────▶ first acknowledgement             │
//!                        └──────────────────────Stored (durable on that replica)──────────────────────┘
//!  client ◀──Written──── as soon as W replicas have it on disk
//! ```
//!
//! Each module uses only those listed after it:
//!
//! | module | job |
//! | --- | --- |
//! | `disk` | passes disk replies and log syncs to the reads and writes that wait for them |
//! | `coordinator` | starts operations, and delivers events to the ones in flight |
//! | `plain_write` | starts a write that needs no Paxos |
//! | `counters`, `maps`, `registers`, `ranges` | the operations that Dynamo does not have |
//! | `routing` | admits a request, or forwards it to a replica |
//! | `put`, `get` | quorum writes and reads |
//! | `replicate`, `writes`, `reads`, `retries` | their steps |
//! | `replica` | serves the requests of other coordinators |
//! | `round`, `replies` | sends, resends and gives up; collects replies |
//! | `operation`, `request`, `answer` | the events, requests and responses of all operations |
//! | `env`, `state`, `time`, `quorum` | the state that operations borrow, clock checks, and counting replies |
//! | `transactions` | ends the transactions of clients that have died, and delays writes for consistent reads |

mod answer;
pub mod coordinator;
mod counters;
pub mod disk;
pub mod env;
mod get;
#[cfg(test)]
mod harness;
mod maps;
pub mod operation;
mod plain_write;
#[cfg(feature = "planted-bugs")]
mod planted;
mod put;
pub mod quorum;
pub mod ranges;
pub mod reads;
mod registers;
pub mod replica;
mod replicate;
mod replies;
mod request;
pub mod retries;
mod round;
mod routing;
pub mod state;
#[cfg(test)]
mod tests;
mod time;
pub mod transactions;
pub mod wait;
mod writes;
