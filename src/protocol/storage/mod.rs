//! The storage of a node, without the disk itself: requests and replies, the byte format of the log, and the engine
//! that both the real disk and the simulated one run.
//!
//! ```text
//!            submit                    one group in flight             synced entries only, replacing
//! DiskRequest ─────▶ Engine ──Group──▶ log: write, sync ──synced──▶ Engine ──Feed──▶ Store ──fed──▶ Engine
//!                      │ applied, at once                 durable │                    │
//!                      └──────▶ DiskReply ◀────────────────────────┘        checkpoint ┘ moves the low-water mark
//! ```

mod cache;
pub mod engine;
mod feed;
pub mod history;
mod key_filter;
pub mod log;
mod memtable;
pub mod op;
mod record_map;
mod slot_map;
pub mod store;
pub mod sums;
pub mod suspect_slots;
