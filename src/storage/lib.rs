//! A node's storage, without the I/O: disk requests and replies, the log format, and the engine that both the
//! real disk and the simulated one run.
//!
//! ```text
//!            submit                    one group in flight             flush of synced entries
//! DiskRequest ─────▶ Engine ──Group──▶ log: write, sync ──synced──▶ Engine ──FlushBatch──▶ Store ──flushed──▶ Engine
//!                      │ applied, immediately             durable │                    │
//!                      └──────▶ DiskReply ◀────────────────────────┘        checkpoint ┘ moves the low-water mark
//! ```

#[macro_use(planted)]
extern crate starling_core;

mod cache;
mod decisions;
mod encoded;
pub mod engine;
mod flush_batch;
pub mod history;
pub mod log;
mod memtable;
pub mod op;
mod record_map;
pub mod replay;
mod slot_map;
pub mod store;
pub mod sums;
pub mod suspect_slots;
