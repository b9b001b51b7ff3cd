//! A node's requests to its disk, and the replies.
//!
//! ```text
//! node ──Update──▶ disk ──Applied──▶ node    the merged record is known: fan out now
//!                       ──Durable──▶ node    the log is synced that far: acknowledge now
//! ```

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use starling_core::causality::{Applied, Change, Record, RecordHash, RecordSummary};
use starling_core::id::{Lsn, NodeId};
use starling_core::ring::slot::Slot;
use starling_core::ring::version::RingVersion;
use starling_core::time::WallTime;
use starling_core::wire::history::{HistoryQuery, HistoryReply};
use starling_core::wire::keys::{KeyPage, KeyRange};

use super::sums::SlotSum;

/// The id of a disk request, unique within one run of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The key of a metadata entry: durable state other than records. Metadata is stored in the log, and every
/// checkpoint repeats it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MetaKey {
    /// The node's id and name.
    Identity,
    /// The node's incarnation and actor, which change on every start.
    Start,
    /// The node's cluster: its id, replication factor and secret.
    Cluster,
    /// The node's promises during bootstrap.
    #[serde(rename = "Founding")]
    Bootstrap,
    /// The stored entry of one member.
    Member(NodeId),
    Seed(SocketAddr),
    /// A slot's tombstone GC epochs; see [`GcState`](starling_core::wire::gc::GcState).
    #[serde(rename = "Reaping")]
    GcState(Slot),
    /// The slots that this node is recovering after data loss; see
    /// `SlotTable`.
    SlotTable,
    /// The hint-holder list of one of this node's slots.
    HintHolders(Slot),
    /// The GC epoch that all of this node's hints for the slot share: the epoch at which their coordinators
    /// read them.
    HintEpoch(Slot),
    /// Nodes that may hold hints for this node's slots, but are on no hint-holder list because the lists were
    /// lost with the disk.
    HintSuspects,
    /// This node's boot record, which changes on every start.
    OwnBootRecord,
    /// The latest known boot record of another member.
    BootRecord(NodeId),
    /// A ring version after the first.
    Ring(RingVersion),
    /// The node's Paxos promise and vote for the next ring version.
    RingVote,
    /// Set if the node lost its disk, and so may have forgotten Paxos promises and votes.
    ForgottenVotes,
    /// Slots that the node gained in a ring change and has not synchronised yet.
    GainedSlots,
    /// Set if the node joined after bootstrap and asks to own slots. A directory of format 1 never has
    /// this key, so its node waits for an operator's command before it takes on slots.
    Newcomer,
    /// Set before the log's first decision of a transaction. Without it, a backup cannot have missed one, even in the part
    /// of the log that is gone.
    HasDecisions,
}

/// A metadata key and its new value. `None` removes the entry.
pub type MetaEntry = (MetaKey, Option<Bytes>);

/// A node's request to its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskRequest {
    /// Reads a record, changes it with [`Record::apply`] and logs the result.
    Update { slot: Slot, key: Bytes, change: Change },
    /// Reads one key.
    Read { slot: Slot, key: Bytes },
    /// Returns the checksum (record count and hash sum) of each slot from `first` to `last` inclusive.
    Sums { first: Slot, last: Slot },
    /// Lists a page of one slot's keys in order, with their record hashes.
    List {
        slot: Slot,
        /// Start after this key; `None` starts at the beginning of the slot.
        after: Option<Bytes>,
        /// The approximate page size; at least one.
        keys_max: usize,
    },
    /// Like `List`, but skips most keys that tombstone GC has no reason to read.
    ListDue(DueQuery),
    /// Lists a page of keys from all slots, in the range's order.
    ListKeys {
        /// The node time by which to judge TTLs, if it is known.
        now: Option<WallTime>,
        range: KeyRange,
        /// The approximate page size; at least one.
        keys_max: usize,
    },
    /// Queries the change history.
    History(HistoryQuery),
    /// Reads the stored hash of a key's record. Its values are read only if `with_record` is set.
    ReadHash { slot: Slot, key: Bytes, with_record: bool },
    /// Reads several keys in the given order.
    ReadMany {
        keys: Vec<Bytes>,
        /// Stop after this many bytes of records.
        bytes_max: u64,
        /// Whether later requests may be executed first, while the records are loaded. The reply may then cover
        /// fewer keys, but at least one.
        may_wait: bool,
    },
    /// Checks whether each key has a record with the given hash, or no record if the hash is
    /// [`RecordHash::ABSENT`].
    Compare {
        records: PerKey<(Bytes, RecordHash)>,
        /// Whether the records' values must also be intact, because another node is about to delete its copies.
        verifies_values: bool,
    },
    /// Atomically replaces metadata entries. `None` removes an entry.
    Meta { entries: Vec<MetaEntry> },
    /// Drops a slot's corrupt records and recomputes its checksum from the remaining records. Sent for a slot
    /// reported as [corrupt](DiskReply::CorruptionFound), once the node has stopped counting towards the slot's
    /// read quorums. Idempotent.
    DropCorrupt { slot: Slot },
    /// Removes a key if its record still has the given hash.
    Remove {
        slot: Slot,
        key: Bytes,
        /// The hash of the record that may be removed.
        certified: RecordHash,
    },
}

impl DiskRequest {
    /// Whether the disk may execute later requests first.
    #[must_use]
    pub fn may_wait(&self) -> bool {
        matches!(
            self,
            DiskRequest::ReadMany { may_wait: true, .. }
                | DiskRequest::List { .. }
                | DiskRequest::ListDue(_)
                | DiskRequest::ListKeys { .. }
        )
    }

    /// The slot and key of a single-record read or update.
    #[must_use]
    pub fn slot_and_key(&self) -> Option<(Slot, &Bytes)> {
        match self {
            DiskRequest::Read { slot, key }
            | DiskRequest::ReadHash { slot, key, .. }
            | DiskRequest::Update { slot, key, .. } => Some((*slot, key)),
            _ => None,
        }
    }

    /// The slots whose records the reply depends on.
    pub fn slots(&self) -> impl Iterator<Item = Slot> + '_ {
        let (one, keys, records) = match self {
            DiskRequest::Update { slot, .. }
            | DiskRequest::Read { slot, .. }
            | DiskRequest::ReadHash { slot, .. }
            | DiskRequest::List { slot, .. }
            | DiskRequest::ListDue(DueQuery { slot, .. })
            | DiskRequest::Remove { slot, .. } => (Some(*slot), &[][..], &[][..]),
            DiskRequest::ReadMany { keys, .. } => (None, &keys[..], &[][..]),
            DiskRequest::Compare { records, .. } => (None, &[][..], &records[..]),
            DiskRequest::Sums { .. }
            | DiskRequest::Meta { .. }
            | DiskRequest::DropCorrupt { .. }
            | DiskRequest::History(_)
            | DiskRequest::ListKeys { .. } => (None, &[][..], &[][..]),
        };
        let keys = keys.iter().chain(records.iter().map(|(key, _)| key));
        one.into_iter().chain(keys.map(|key| Slot::of_key(key)))
    }
}

/// One `T` for each key of a [`DiskRequest::Compare`]. A digest read compares a single key, which fits
/// without allocating.
pub type PerKey<T> = SmallVec<[T; 1]>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CorruptionKind {
    /// A record fails its checksum or cannot be decoded.
    Corrupt,
    /// The records do not add up to the slot's expected checksum (record count and hash sum).
    Mismatch,
}

/// The result of a [`DiskRequest::ReadHash`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashedRecord {
    /// [`RecordHash::ABSENT`] if the key has no record.
    pub hash: RecordHash,
    /// The key has not changed after this log entry.
    pub changed_by: Lsn,
    /// The record, if it exists and was requested.
    pub record: Option<Record>,
}

/// The stored state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    /// The key has no record, and none was lost.
    Absent,
    Present(Record),
    /// The key had a record that can no longer be read. This is never reported as *absent*.
    Lost,
}

/// A page of a slot's keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Keys in order, each with the hash stored in its record. Corrupt records are listed too.
    pub entries: Vec<(Bytes, RecordHash)>,
    /// The key to continue after; `None` on the last page.
    pub next: Option<Bytes>,
}

impl Page {
    /// Ends the page after `keys_max` keys.
    pub(super) fn limited_to(mut self, keys_max: usize) -> Page {
        if self.entries.len() > keys_max {
            self.entries.truncate(keys_max);
            self.next = self.entries.last().map(|(key, _)| key.clone());
        }
        self
    }
}

/// The parameters of a [`DiskRequest::ListDue`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueQuery {
    pub slot: Slot,
    /// Start after this key; `None` starts at the beginning of the slot.
    pub after: Option<Bytes>,
    /// The approximate page size; at least one.
    pub keys_max: usize,
    /// List the records whose [due time](Record::due_time) is not after this time.
    pub due_by: WallTime,
    /// Also list the plain records with an operation mark after this time.
    pub marks_after: WallTime,
    /// Treat tombstones as if they were never due.
    pub skips_tombstones: bool,
}

impl DueQuery {
    /// The due time of a record with this summary, for the purposes of this query.
    #[must_use]
    pub fn due_time(&self, summary: RecordSummary) -> Option<WallTime> {
        if self.skips_tombstones { summary.value_due_time() } else { summary.due_time }
    }

    /// Whether the query asks for a record with this summary.
    #[must_use]
    pub fn matches(&self, summary: RecordSummary) -> bool {
        self.due_time(summary).is_some_and(|time| time <= self.due_by)
            || summary.newest_mark > self.marks_after
    }

    /// The due time of a record with this summary, if it is after `due_by`.
    pub(super) fn later_due_time(&self, summary: RecordSummary) -> Option<WallTime> {
        self.due_time(summary).filter(|time| *time > self.due_by)
    }
}

/// The result of a [`DiskRequest::ListDue`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DuePage {
    pub keys: Page,
    /// No other record in the page's part of the slot is due before this time.
    pub next_due: Option<WallTime>,
    /// How many keys of the store were examined.
    pub scanned: usize,
}

/// A reply from the disk. Replies carry the request's `ticket`, and arrive in request order unless the request
/// [may wait](DiskRequest::may_wait). The LSN in `Durable` only increases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskReply {
    /// An update was applied in memory and added to the next log group.
    Applied {
        ticket: Ticket,
        slot: Slot,
        /// The LSN that must be durable before the result is acknowledged: the latest entry that the record
        /// depends on, whether this update wrote it or an earlier one did.
        lsn: Lsn,
        applied: Applied,
    },
    /// Reply to `Read`.
    Read {
        ticket: Ticket,
        /// As in `Applied`: once this LSN is durable, a crash cannot roll back what was read.
        lsn: Lsn,
        stored: Stored,
    },
    /// Reply to `Remove`. Any removal was applied in memory and added to the next log group.
    Removed {
        ticket: Ticket,
        /// The LSN that must be durable before the node relies on the result.
        lsn: Lsn,
        /// Whether the key is gone; false if its record did not have the hash given in the request.
        is_gone: bool,
    },
    /// Reply to `Sums`.
    Sums {
        ticket: Ticket,
        first: Slot,
        last: Slot,
        /// The non-empty slots in order. The checksum is `None` if the slot is marked as corrupt.
        sums: Vec<(Slot, Option<SlotSum>)>,
    },
    /// Reply to `List`.
    Listed {
        ticket: Ticket,
        /// `None` if the slot is marked as corrupt.
        page: Option<Page>,
    },
    /// Reply to `ListDue`.
    DueListed {
        ticket: Ticket,
        /// `None` if the slot is marked as corrupt.
        page: Option<DuePage>,
    },
    /// Reply to `ListKeys`.
    KeysListed {
        ticket: Ticket,
        /// As in `Applied`, for all keys in the page.
        lsn: Lsn,
        /// `None` if any slot is marked as corrupt or has not been verified yet.
        page: Option<KeyPage>,
    },
    /// Reply to `History`. Everything in it is durable.
    History { ticket: Ticket, reply: HistoryReply },
    /// Reply to `ReadHash`.
    ReadHash {
        ticket: Ticket,
        /// As in `Applied`.
        lsn: Lsn,
        /// `None` if the record is [lost](Stored::Lost).
        found: Option<HashedRecord>,
    },
    /// Reply to `ReadMany`.
    ReadMany {
        ticket: Ticket,
        /// The records must not leave the node before the log is synced up to here. A register's state may stand in for
        /// this replica's promise, which a crash would otherwise undo. Zero unless the request may wait.
        lsn: Lsn,
        /// Results for a prefix of the requested keys: at least one, and all of them unless `bytes_max` was
        /// reached.
        found: Vec<(Bytes, Stored)>,
    },
    /// Reply to `Compare`.
    Compared {
        ticket: Ticket,
        /// As in `Applied`, for all matching records.
        lsn: Lsn,
        /// One result per key, in request order.
        is_equal: PerKey<bool>,
    },
    /// A metadata update was applied in memory and added to the next log group.
    MetaApplied {
        ticket: Ticket,
        /// The LSN that must be durable before the node relies on the update.
        lsn: Lsn,
    },
    /// A slot's corrupt records were dropped in memory, and the removals added to the next log group. All
    /// remaining records are intact.
    CorruptDropped {
        ticket: Ticket,
        /// The LSN that must be durable before the slot is rebuilt.
        lsn: Lsn,
        /// How many records were dropped.
        dropped: u64,
    },
    /// Unsolicited: these slots are corrupt. Found by a read, the startup verification or the scrub. May be
    /// repeated for a slot until its corrupt records are dropped.
    CorruptionFound { slots: Vec<Slot>, why: CorruptionKind },
    /// The log is synced up to `through`.
    Durable { through: Lsn },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_range_ends_before_the_next_prefix() {
        let end = |prefix: &[u8]| KeyRange::of_prefix(prefix).to.map(|end| end.to_vec());
        assert_eq!(end(b"user:"), Some(b"user;".to_vec()));
        assert_eq!(end(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!((end(b""), end(b"\xff\xff")), (None, None));
    }
}
