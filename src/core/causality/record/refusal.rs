//! The reasons for refusing a write.

use thiserror::Error;

/// Why the local replica refused a write. Nothing was changed or logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The key has too many concurrent values.
    #[error(
        "the key already has {0} concurrent values; read it, and write back one value with the context from \
         that read"
    )]
    TooManySiblings(u32),
    /// The record would become too large.
    #[error(
        "the key's record would grow to {0} bytes, which exceeds record_bytes_max; read it, and write back \
         one value with the context from that read"
    )]
    RecordTooLarge(u64),
    /// The context would become too long.
    #[error("the key's context would grow to {0} entries, which exceeds context_entries_max")]
    ContextTooLong(u32),
    /// The disk is nearly full.
    #[error(
        "its disk has {} MiB free, below the minimum of {} MiB (free_space_floor_bytes); delete keys or \
         free some space",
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
    #[error("its file system has only {0} free inodes; delete some files from it")]
    OutOfInodes(u64),
    /// The store has fallen too far behind the log.
    #[error("the node has too many writes waiting for its disk; try again in a moment")]
    Overloaded,
    /// The stored record is corrupt and has not been rebuilt yet.
    #[error("the coordinator's copy of the key is corrupt; try again through another node")]
    Lost,
    /// The coordinator has lost some of its own writes. Either another replica has a write that this
    /// coordinator issued but no longer has, or this put's dot has already been used. Writing again as that
    /// actor would supersede the lost writes on other replicas, so the node takes a new actor first.
    #[error("the coordinator has lost some of its own writes and is switching to a new actor id; try again")]
    Amnesia,
    /// The context covers writes that this replica has not merged. The replica has neither the values nor the
    /// operation ids of those writes, so it must catch up from a majority first.
    #[error("the coordinator is missing writes that the context covers; try again")]
    Behind,
    /// The record was read before a GC round that this replica has since completed. It may contain a value
    /// whose tombstone has been garbage-collected, so it must be read again.
    #[error("the record was read before the last round of tombstone GC; read it again")]
    Collected,
    /// An increment of a value that is not an integer.
    #[error("cannot increment the key: its value is not an integer")]
    NotANumber,
    /// An increment of a value that expires.
    #[error(
        "cannot increment the key: its value expires, and counters cannot expire; use an atomic \
         increment instead"
    )]
    ExpiringNumber,
    /// An increment that would overflow an `i64`.
    #[error("the counter would overflow: its range is -2^63 to 2^63 - 1")]
    CounterOverflow,
    /// A put or delete of a counter that would discard increments which its client has not seen.
    #[error(
        "the key is a counter, and this write could discard increments that you have not seen: subtract the total with \
         an increment, use an atomic update, or overwrite the key with a set, or a delete without a context"
    )]
    Counter,
    /// A write with an idempotency key that another write to the key has had.
    #[error("the idempotency key was already used for a different write; create a new one for each write")]
    ReusedKey,
    /// A [fast accept](super::MergeKind::FastAccept) whose proposer needs this replica's record first.
    #[error("the replica has a promise or a value that the proposer has not seen")]
    OtherState,
    /// A plain write to a register.
    #[error(
        "the key is a CAS register, so it cannot have concurrent values: use a set, if-absent, if-value or \
         if-version, or pass the context from a read"
    )]
    Register,
    /// The write must not be applied twice, and the record may have dropped the mark of an earlier attempt.
    #[error(
        "an earlier attempt may have been applied, but the key has changed too many times to tell; read the key to find out"
    )]
    Forgotten,
    /// A write that would flatten a map.
    #[error("the key is a map: edit its fields, or delete the key first")]
    IsAMap,
    /// An edit of a key that has only plain values or a counter.
    #[error("the key has a value that is not a map: use another key, or delete this one first")]
    NotAMap,
    /// A new field would exceed this limit.
    #[error("a map can have at most {0} fields; remove some, or split the map across several keys")]
    TooManyFields(u32),
    /// A field has too many concurrent values.
    #[error("the field already has {0} concurrent values; put it without a context to replace them")]
    TooManyFieldValues(u32),
    /// The map would exceed this size.
    #[error("the map would exceed {0} bytes; remove some fields, or store large values in their own keys")]
    MapTooLarge(u64),
    /// A retry needs a pin, and the record has no room for it.
    #[error(
        "the key has had too many retried writes while one of its replicas was unavailable, and accepts no more \
         retries until all replicas are back; read the key, and start a new operation"
    )]
    TooManyPins,
    /// See [`Operations::is_too_early`](crate::causality::Operations::is_too_early).
    #[error(
        "the key has too many recent writes whose idempotency keys are from the future; correct the client's \
         clock, or try again in a moment"
    )]
    TooEarly,
}
