//! A node's disk: a write-ahead log and a store (sled and a value log), each written by its own thread.
//!
//! ```text
//!  driver ──submit──▶ Disk ── Engine (starling_storage)          one owner, no locks
//!         ◀─replies──  │ │
//!       dispatch_jobs  │ │ poll                       ▲ wake
//!        ┌─────────────┘ └──────────────┐             │
//!        ▼ group, one at a time         ▼ flush batch │
//!   starling-log: write, fdatasync   starling-store: flush, checkpoint, scrub, compaction
//! ```
//!
//! A request is executed in memory and gets an immediate *applied* reply. The log thread then syncs the group
//! of entries that contains it (*durable*), while new entries collect in the next group.
//!
//! New records stay in the memtable until it fills up or a checkpoint is due. The store thread
//! then flushes the latest record of each key to the store, in batches.
//!
//! The store thread also checks the store against the slot checksums in the log (`Sums`: each slot's record
//! count and the sum of its record hashes). It first checks the hashes in sled (*verification*), then cycles
//! slowly through the values (*scrub*).
//!
//! No module imports one from a higher row of this table.
//!
//! | module | job |
//! | --- | --- |
//! | `startup` | opens the log and the store, after a migration or salvage if necessary |
//! | `handle` | [`Disk`]: executes requests, and gives jobs to the threads |
//! | `store_thread` | flushes, checkpoints, scrub and compaction |
//! | `loader` | reads the store ahead of the requests that need it, on a pool of threads |
//! | `log` | the write-ahead log, and the thread that writes it |
//! | `records` | the store: each record's header in sled, its values in the value log, and the key index |
//! | `sled` | everything that depends on sled, including a reader for its files |
//! | `directory` | the data directory: its lock, format file, stores and free space |
//! | `worker`, `panics` | a thread with a job queue, and the handling of its panics |
//! | `error`, `files`, `os` | errors, file system helpers, and the calls that differ between Linux and macOS |
//! | `options`, `format` | the disk's settings, and the versions of its format |

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

mod directory;
mod error;
mod files;
mod format;
mod handle;
mod loader;
mod log;
mod options;
mod os;
mod panics;
mod records;
mod sled;
mod startup;
mod store_thread;
mod worker;

pub use self::directory::{LOST_FOLDER_PREFIX, is_node_file, lock_directory};
pub use self::error::{OpenError, Poisoned};
pub use self::handle::sample::Sample;
pub use self::handle::state::Disk;
pub use self::log::sync_timer::SyncTimes;
pub use self::options::DiskOptions;
pub use self::records::loaded::Wanted;
pub use self::startup::read_meta;

#[cfg(test)]
mod tests;
