//! The reasons for refusing a write.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Why the local replica refused a write. Nothing was changed or logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Refusal {
    /// The key has too many concurrent values.
    #[error(
        "the key has {0} concurrent values already; read it and write back one value with the context of that read"
    )]
    TooManySiblings(u32),
    /// The record would become too large.
    #[error(
        "the record of the key would take {0} bytes; read it and write back one value with the context of that read"
    )]
    RecordTooLarge(u64),
    /// The context would become too long.
    #[error("the context of the key would have {0} entries")]
    ContextTooLong(u32),
    /// The disk is nearly full.
    #[error(
        "its disk has {} MiB free, and below {} MiB (free_space_floor_bytes) it refuses writes; delete keys or free some space",
        free_bytes >> 20,
        floor_bytes >> 20
    )]
    DiskFull {
        /// Free space on the data directory's file system.
        free_bytes: u64,
        /// Writes are refused when free space falls below this.
        floor_bytes: u64,
    },
    /// The file system has almost no inodes left.
    #[error("its file system has only {0} free inodes, so it refuses writes; delete some files there")]
    OutOfInodes(u64),
    /// The store has fallen too far behind the log.
    #[error("the node has too many writes waiting for its disk; try again in a moment")]
    Overloaded,
    /// The stored record is corrupt and has not been rebuilt yet.
    #[error("the coordinator's copy of the key is damaged; try again through another node")]
    Lost,
    /// The coordinator has lost some of its own writes: another replica has seen writes by its actor that it
    /// does not have, or this put's dot has already been used. Writing again as that actor would supersede
    /// the lost writes on other replicas, so the node takes a new actor first.
    #[error("the coordinator has forgotten writes of its own and goes on under a new identity; try again")]
    Amnesia,
    /// The context covers writes that this replica has not merged. It knows neither their values nor their
    /// operations, so it must read from a majority first.
    #[error("the coordinator has not seen all that the client was shown; try again")]
    Behind,
    /// The record was read before a GC round that this replica has since completed. It may contain a value
    /// whose tombstone has been garbage-collected, so it must be read again.
    #[error("the record was read before the key was reaped; read it again")]
    Reaped,
    /// An increment of a value that is not an integer.
    #[error("the key has a value that is no whole number, so nothing can be added to it")]
    NotANumber,
    /// An increment of a value that expires.
    #[error("the value of the key expires, and a counter cannot: write it without an expiry first")]
    ExpiringNumber,
    /// An increment that would overflow an `i64`.
    #[error("the sum would leave the range from -2^63 to 2^63 - 1")]
    CounterOverflow,
    /// A put or delete of a counter whose context does not cover all the partial sums.
    #[error("the key is a counter: add to it, or read it and write with the context of that read")]
    UnseenCounter,
    /// A plain write to a register.
    #[error(
        "the key is written on conditions: put it with if-absent, if-value or if-version, or with the context of a read; \
         nothing can be added to it"
    )]
    Register,
}
