//! The environment shared by both sides of a session: the local disk, the network and the repair budget.

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::{GcEpoch, NodeId};
use starling_core::ring::shared_slots::PairDigest;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::antientropy::{AntiEntropyMessage, Item, SESSION_MESSAGE_BYTES_MAX};
use starling_storage::op::DiskRequest;

use crate::repair::budget::RepairBudget;

/// Keys per page of a listing.
const PAGE_KEYS: usize = 256;

/// Records per message. The receiver merges one message per input.
pub(in crate::repair) const RECORDS_PER_MESSAGE: usize = 64;

/// Soft limit on the record bytes per message. A larger record is sent on its own.
const RECORD_BYTES_PER_MESSAGE: u64 = 64 << 10;

const _: () = assert!(SESSION_MESSAGE_BYTES_MAX as u64 >= 3 * RECORD_BYTES_PER_MESSAGE);

/// Identifies a request to the local disk, and is returned with the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// An action that the node executes on behalf of anti-entropy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a message to another replica.
    Send { to: NodeId, message: AntiEntropyMessage },
    /// Send a request to the local disk, and return the token with the reply.
    Disk { token: Token, request: DiskRequest },
    /// Merge another replica's record into the local store.
    Merge {
        /// Returned with the result.
        token: Token,
        key: Bytes,
        record: Record,
        /// The GC epoch at which the other replica read the record.
        epoch: GcEpoch,
    },
    /// The rebuild made progress.
    Rebuilt {
        /// Slots that may accept writes again: enough other replicas have confirmed this node's new amnesia
        /// generation (a number that increases whenever the node loses records) and sent their GC epochs.
        fenced: Vec<Slot>,
        /// Slots that have been copied from enough other replicas.
        rebuilt: Vec<Slot>,
    },
}

/// Anti-entropy counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Sessions that this node initiated and completed.
    pub rounds: u64,
    /// Completed sessions that ended after the first hash, because everything was equal.
    pub rounds_equal: u64,
    /// Slots compared individually.
    pub slots_compared: u64,
    /// Records sent.
    pub keys_sent: u64,
    /// Records received.
    pub keys_received: u64,
    /// Bytes of anti-entropy messages sent.
    pub bytes_sent: u64,
    /// Bytes of anti-entropy messages received.
    pub bytes_received: u64,
}

/// The state that all sessions and rebuilds share.
#[derive(Debug)]
pub(in crate::repair) struct Resources {
    pub(crate) budget: RepairBudget,
    pub(crate) counts: Counts,
    /// The last number used for a request to a peer or to the disk.
    pub(crate) next: u64,
}

impl Resources {
    pub(crate) fn env<'a>(&'a mut self, now: Moment, out: &'a mut Vec<Effect>) -> AntiEntropyEnv<'a> {
        let Resources { budget, counts, next } = self;
        AntiEntropyEnv { now, budget, counts, next, out }
    }
}

/// The state that a session can use while handling one input.
pub(in crate::repair) struct AntiEntropyEnv<'a> {
    pub(crate) now: Moment,
    pub(crate) budget: &'a mut RepairBudget,
    pub(crate) counts: &'a mut Counts,
    next: &'a mut u64,
    pub(crate) out: &'a mut Vec<Effect>,
}

impl AntiEntropyEnv<'_> {
    /// A number that has not been used before in this run.
    pub(crate) fn number(&mut self) -> u64 {
        *self.next = self.next.wrapping_add(1);
        *self.next
    }

    /// Sends a request to the local disk.
    pub(crate) fn ask(&mut self, request: DiskRequest) -> Token {
        let token = Token(self.number());
        self.out.push(Effect::Disk { token, request });
        token
    }

    /// Asks the local disk to merge another replica's record.
    pub(crate) fn merge(&mut self, key: Bytes, record: Record, epoch: GcEpoch) -> Token {
        let token = Token(self.number());
        self.out.push(Effect::Merge { token, key, record, epoch });
        token
    }

    /// Requests the next page of a slot's keys.
    pub(crate) fn list(&mut self, slot: Slot, after: Option<Bytes>) -> Token {
        self.ask(DiskRequest::List { slot, after, keys_max: PAGE_KEYS })
    }

    /// Reads as many of these keys as fit in one message, starting from the first.
    pub(crate) fn read<'k>(&mut self, keys: impl IntoIterator<Item = &'k Bytes>) -> Token {
        let keys = keys.into_iter().take(RECORDS_PER_MESSAGE).cloned().collect();
        self.ask(DiskRequest::ReadMany { keys, bytes_max: RECORD_BYTES_PER_MESSAGE, may_wait: true })
    }

    /// Sends a message to another replica and charges the repair budget.
    pub(crate) fn send(&mut self, to: NodeId, message: AntiEntropyMessage) {
        let bytes = message.wire_bytes();
        self.counts.bytes_sent += bytes;
        self.budget.charge(self.now, 0, bytes);
        self.out.push(Effect::Send { to, message });
    }

    /// Sends records and charges the repair budget. Returns their size in bytes.
    pub(crate) fn send_records(&mut self, to: NodeId, digest: PairDigest, items: Vec<Item>) -> u64 {
        if items.is_empty() {
            return 0;
        }
        self.counts.keys_sent += items.len() as u64;
        self.budget.charge(self.now, items.len() as u64, 0);
        let bytes = items.iter().map(Item::wire_bytes).sum();
        self.send(to, AntiEntropyMessage::Records { digest, items });
        bytes
    }
}
