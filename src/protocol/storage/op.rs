//! Requests of a node to its disk, and the replies.
//!
//! ```text
//! node ──Update──▶ disk ──Applied──▶ node    the merged record is known: fan out now
//!                       ──Durable──▶ node    the log is synced that far: acknowledge now
//! ```

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::history::{HistoryQuery, HistoryReply};
use super::sums::SlotSum;
use crate::protocol::causality::{Applied, Change, KeyState, Put, Record, RecordHash};
use crate::protocol::id::NodeId;
use crate::protocol::ring::slot::Slot;
use crate::protocol::ring::version::RingVersion;

/// The position of an entry in a node's log; zero is before the first one. Rises across restarts, and is never
/// reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lsn(pub u64);

/// The number of a disk request; unique within one start of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The key of a piece of durable state that does not belong to a record. It lies in the log, and each checkpoint
/// repeats it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MetaKey {
    /// The id and the name of the node.
    Identity,
    /// The incarnation and the actor of the node, new at every start.
    Start,
    /// The cluster of the node: identity, replicas, secret.
    Cluster,
    /// What the node has promised while the cluster is being founded.
    Founding,
    /// What the node knows of one member.
    Member(NodeId),
    /// The address of a seed.
    Seed(SocketAddr),
    /// The rounds of reaping that a slot has gone through: see
    /// [`ReapState`](crate::protocol::slots::reap::ReapState).
    Reaping(Slot),
    /// The slots that the node does not vote for: see [`SlotTable`](crate::protocol::slots::table::SlotTable).
    SlotTable,
    /// The nodes that may keep hints of one of this node's slots.
    HintHolders(Slot),
    /// Of a slot of others, the smallest reap epoch under which the hints that this node keeps were read.
    HintEpoch(Slot),
    /// The nodes that may keep hints of this node's slots although no register names them, since the register was
    /// lost.
    HintSuspects,
    /// The boot record that the node shows to the others, new at every start.
    OwnBootRecord,
    /// The last boot record of another member that this node has heard of.
    BootRecord(NodeId),
    /// A version of the ring after the first. Since format 2 of the data directory.
    Ring(RingVersion),
    /// What the node has promised and accepted in the decision about the version after its newest. As above.
    RingVote,
    /// The node has lost its disk, and may have promised and accepted what it does not know. As above.
    ForgottenVotes,
    /// The slots that the node gained in a ring change and has not synchronised. As above.
    GainedSlots,
    /// The node came to a cluster after its founding, and asks to own slots. Nodes that came with an earlier version of
    /// Starling lack it, and wait for a command. As above.
    Newcomer,
}

impl MetaKey {
    /// The first format of the data directory that has this key. Programs that know earlier formats only cannot read a
    /// log with it.
    #[must_use]
    fn format(&self) -> u32 {
        match self {
            MetaKey::Ring(_)
            | MetaKey::RingVote
            | MetaKey::ForgottenVotes
            | MetaKey::GainedSlots
            | MetaKey::Newcomer => 2,
            _ => 1,
        }
    }
}

/// What a node asks of its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskRequest {
    /// Read, change by [`Record::apply`], log.
    Update {
        /// The slot of the key.
        slot: Slot,
        /// The key.
        key: Bytes,
        /// The change.
        change: Change,
    },
    /// Read one key.
    Read {
        /// The slot of the key.
        slot: Slot,
        /// The key.
        key: Bytes,
    },
    /// Count and sum of each slot from `first` to `last`, both included.
    Sums {
        /// The first slot.
        first: Slot,
        /// The last slot.
        last: Slot,
    },
    /// A page of the keys of one slot with the hashes of their records, in the order of the keys.
    List {
        /// The slot.
        slot: Slot,
        /// The page begins behind this key; `None` is the beginning of the slot.
        after: Option<Bytes>,
        /// About how many keys a page has; at least one.
        keys_max: usize,
    },
    /// A page of the keys of all slots, in the order of the keys.
    ListKeys {
        /// The keys that are asked for.
        range: KeyRange,
        /// About how many keys the page has; at least one.
        keys_max: usize,
    },
    /// Read the history of changes.
    History(HistoryQuery),
    /// Read the stored hash of a key's record. Without the record, one that is in memory is not decoded.
    ReadHash {
        /// The slot of the key.
        slot: Slot,
        /// The key.
        key: Bytes,
        /// Whether the record is needed, too.
        with_record: bool,
    },
    /// Read several keys, in the order in which they are asked for.
    ReadMany {
        /// The keys.
        keys: Vec<Bytes>,
        /// No further record is read after so many bytes of records.
        bytes_max: u64,
    },
    /// Tell which of these keys have a readable record with this hash, or none if it is [`RecordHash::ABSENT`].
    Compare {
        /// The keys, each with a hash.
        records: PerKey<(Bytes, RecordHash)>,
    },
    /// Replace pieces of the state that does not belong to a record, all at once; `None` removes one.
    Meta {
        /// The pieces.
        entries: Vec<(MetaKey, Option<Bytes>)>,
    },
    /// Drop the unreadable records of one slot, and set its count and sum to those of the rest. Requested for a slot
    /// that was reported as [damaged](DiskReply::DamageFound), after the node has given up its vote for it. Repeating
    /// it changes nothing.
    Mend {
        /// The slot.
        slot: Slot,
    },
    /// Remove one key, if its record still has this hash.
    Remove {
        /// The slot of the key.
        slot: Slot,
        /// The key.
        key: Bytes,
        /// The hash of the record that may be removed.
        certified: RecordHash,
    },
}

impl DiskRequest {
    /// What a read or an update of one record is about.
    #[must_use]
    pub fn slot_and_key(&self) -> Option<(Slot, &Bytes)> {
        match self {
            DiskRequest::Read { slot, key }
            | DiskRequest::ReadHash { slot, key, .. }
            | DiskRequest::Update { slot, key, .. } => Some((*slot, key)),
            _ => None,
        }
    }

    /// The first format of the data directory that can hold what this writes.
    #[must_use]
    pub fn format(&self) -> u32 {
        match self {
            DiskRequest::Meta { entries } => entries.iter().map(|(key, _)| key.format()).max().unwrap_or(1),
            DiskRequest::Update { change: Change::Put(put), .. } => {
                let written = match put {
                    Put { adds: Some(_), .. } => 4,
                    Put { expires: Some(_), .. } => 3,
                    _ => 1,
                };
                put.base.as_ref().map_or(1, Record::format).max(written)
            }
            DiskRequest::Update { change: Change::Merge { record, .. }, .. } => record.format(),
            _ => 1,
        }
    }

    /// The slots whose records the reply depends on.
    pub fn slots(&self) -> impl Iterator<Item = Slot> + '_ {
        let (one, keys, records) = match self {
            DiskRequest::Update { slot, .. }
            | DiskRequest::Read { slot, .. }
            | DiskRequest::ReadHash { slot, .. }
            | DiskRequest::List { slot, .. }
            | DiskRequest::Remove { slot, .. } => (Some(*slot), &[][..], &[][..]),
            DiskRequest::ReadMany { keys, .. } => (None, &keys[..], &[][..]),
            DiskRequest::Compare { records } => (None, &[][..], &records[..]),
            DiskRequest::Sums { .. }
            | DiskRequest::Meta { .. }
            | DiskRequest::Mend { .. }
            | DiskRequest::History(_)
            | DiskRequest::ListKeys { .. } => (None, &[][..], &[][..]),
        };
        let keys = keys.iter().chain(records.iter().map(|(key, _)| key));
        one.into_iter().chain(keys.map(|key| Slot::of_key(key)))
    }
}

/// One `T` for each key of a [`DiskRequest::Compare`]. A digest read compares a single key, which needs no allocation.
pub type PerKey<T> = SmallVec<[T; 1]>;

/// What is wrong with the contents of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DamageKind {
    /// A record in it cannot be read.
    Damaged,
    /// Count and sum of its records are not the expected ones.
    Mismatch,
}

/// What a [`DiskRequest::ReadHash`] has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashedRecord {
    /// [`RecordHash::ABSENT`] if the key has no record.
    pub hash: RecordHash,
    /// The record, if there is one and it was asked for.
    pub record: Option<Record>,
}

/// What the storage holds of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    /// The key has no record, and none was lost.
    Absent,
    /// The record of the key.
    Present(Record),
    /// There was a record, and it cannot be read. It is never reported as *absent*.
    Lost,
}

/// A page of the keys of a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Keys in order, each with the hash that its record claims to have. A damaged record is listed like any other:
    /// it is there, although it cannot be read.
    pub entries: Vec<(Bytes, RecordHash)>,
    /// The last key of this page, behind which the next one begins; `None` if there is no next page.
    pub next: Option<Bytes>,
}

/// A range of keys in their own order, whatever their slots are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The first key, included; empty for the first of all.
    pub from: Bytes,
    /// The end, excluded; `None` for the end of all keys.
    #[serde(default)]
    pub to: Option<Bytes>,
}

impl KeyRange {
    /// The keys that begin with this prefix.
    #[must_use]
    pub fn of_prefix(prefix: &[u8]) -> KeyRange {
        let last = prefix.iter().rposition(|byte| *byte < 0xff);
        let to = last.map(|last| {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end.into()
        });
        KeyRange { from: Bytes::copy_from_slice(prefix), to }
    }
}

/// A page of the keys that a node holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    /// Keys in order, each with what its siblings are.
    pub keys: Vec<(Bytes, KeyState)>,
    /// The page has every key of the range up to this one; `None` if it has all of them.
    pub through: Option<Bytes>,
}

/// What the disk replies. Replies come in the order of the requests, and the position of `Durable` only rises.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskReply {
    /// An update was executed, in memory and in the log's next group.
    Applied {
        /// The ticket of the request.
        ticket: Ticket,
        /// The slot of the key.
        slot: Slot,
        /// What must be durable before the result may be acknowledged: the position of the newest entry that the
        /// record rests on, whether this update wrote it or an earlier one.
        lsn: Lsn,
        /// The result.
        applied: Applied,
    },
    /// What the store holds.
    Read {
        /// The ticket of the request.
        ticket: Ticket,
        /// As in `Applied`: once the log is durable up to here, no crash can take back what was read.
        lsn: Lsn,
        /// What was found.
        stored: Stored,
    },
    /// The key was removed, in memory and in the log's next group, or it was not.
    Removed {
        /// The ticket of the request.
        ticket: Ticket,
        /// What must be durable before the node may rely on it.
        lsn: Lsn,
        /// Whether the key is gone; false if its record was not the certified one.
        is_gone: bool,
    },
    /// Count and sum of slots.
    Sums {
        /// The ticket of the request.
        ticket: Ticket,
        /// The first slot of the request.
        first: Slot,
        /// The last one.
        last: Slot,
        /// The slots that are not empty, in order; `None` for a slot whose contents are not trusted.
        sums: Vec<(Slot, Option<SlotSum>)>,
    },
    /// A page of a slot.
    Listed {
        /// The ticket of the request.
        ticket: Ticket,
        /// The page; `None` if the slot's contents are not trusted.
        page: Option<Page>,
    },
    /// A page of the keys of all slots.
    KeysListed {
        /// The ticket of the request.
        ticket: Ticket,
        /// As in `Applied`, for what the page says of all its keys.
        lsn: Lsn,
        /// The page; `None` if some slot is not trusted, or not all slots were compared with their sums yet.
        page: Option<KeyPage>,
    },
    /// What the history of changes has. All of it is durable.
    History {
        /// The ticket of the request.
        ticket: Ticket,
        /// The answer.
        reply: HistoryReply,
    },
    /// The hash of a key's record.
    ReadHash {
        /// The ticket of the request.
        ticket: Ticket,
        /// As in `Applied`.
        lsn: Lsn,
        /// `None` if the record is [lost](Stored::Lost).
        found: Option<HashedRecord>,
    },
    /// What the store holds of several keys.
    ReadMany {
        /// The ticket of the request.
        ticket: Ticket,
        /// For the first keys that were asked for, at least one; fewer than all if the bytes were used up.
        found: Vec<(Bytes, Stored)>,
    },
    /// Which keys have the record that the request names.
    Compared {
        /// The ticket of the request.
        ticket: Ticket,
        /// As in `Applied`, for all of the equal records.
        lsn: Lsn,
        /// For each key of the request, in its order.
        is_equal: PerKey<bool>,
    },
    /// The state that does not belong to a record was replaced, in memory and in the log's next group.
    MetaApplied {
        /// The ticket of the request.
        ticket: Ticket,
        /// What must be durable before the node may rely on it.
        lsn: Lsn,
    },
    /// The unreadable records of a slot were dropped, in memory and in the log's next group. All that is left can be
    /// read.
    Mended {
        /// The ticket of the request.
        ticket: Ticket,
        /// What must be durable before the slot is refilled.
        lsn: Lsn,
        /// How many records were dropped.
        dropped: u64,
    },
    /// Without a request: the contents of these slots cannot be trusted. Found by a read, by the verification after a
    /// start or by the scrub. May come again for a slot that was not mended since.
    DamageFound {
        /// The slots.
        slots: Vec<Slot>,
        /// What is wrong with them.
        why: DamageKind,
    },
    /// Everything up to here is in the synced log.
    Durable {
        /// The position of the last synced entry.
        through: Lsn,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ends_before_the_next_one() {
        let end = |prefix: &[u8]| KeyRange::of_prefix(prefix).to.map(|end| end.to_vec());
        assert_eq!(end(b"user:"), Some(b"user;".to_vec()));
        assert_eq!(end(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!((end(b""), end(b"\xff\xff")), (None, None));
    }
}
