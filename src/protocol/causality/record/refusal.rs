//! Refusals of puts.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Why a coordinator's own replica refused a put. Nothing was changed or logged.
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
        /// What is free on the file system of the data directory.
        free_bytes: u64,
        /// Below this much free space writes are refused.
        floor_bytes: u64,
    },
    /// The file system has almost no inodes left.
    #[error("its file system has only {0} free inodes, so it refuses writes; delete some files there")]
    OutOfInodes(u64),
    /// The log runs too far ahead of the store.
    #[error("the node has too many writes waiting for its disk; try again in a moment")]
    Overloaded,
    /// The stored record is damaged and was not refilled yet.
    #[error("the coordinator's copy of the key is damaged; try again through another node")]
    Lost,
    /// Another replica has seen writes of the coordinator's own actor that the coordinator does not hold, or even the
    /// very dot of this put. A further write under that actor would supersede the lost writes elsewhere, so the node
    /// takes a new actor before it tries again.
    #[error("the coordinator has forgotten writes of its own and goes on under a new identity; try again")]
    Amnesia,
    /// The context names writes that this replica has not merged. It knows neither their values nor of which operations
    /// they are attempts, so it has to ask a majority first.
    #[error("the coordinator has not seen all that the client was shown; try again")]
    Behind,
    /// The record was read before a round of reaping that this replica has completed since: it may hold a value whose
    /// tombstone all owners have removed. It has to be read again.
    #[error("the record was read before the key was reaped; read it again")]
    Reaped,
    /// An addition to a text.
    #[error("the key has a value that is no whole number, so nothing can be added to it")]
    NotANumber,
    /// An addition to a number that expires.
    #[error("the value of the key expires, and a counter cannot: write it without an expiry first")]
    ExpiringNumber,
    /// An addition that leaves the range of numbers.
    #[error("the sum would leave the range from -2^63 to 2^63 - 1")]
    CounterOverflow,
    /// A put over a counter, or a delete of it, whose client has not read it as it is.
    #[error("the key is a counter: add to it, or read it and write with the context of that read")]
    UnseenCounter,
    /// A plain write of a register.
    #[error(
        "the key is written on conditions: put it with if-absent, if-value or if-version, or with the context of a read; \
         nothing can be added to it"
    )]
    Register,
}
