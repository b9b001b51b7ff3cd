//! The source's side of a rebuild: serves replicas that are copying slots from this node.
//!
//! Each request is answered from the current contents of the local store, and no state is kept between
//! requests. Accepting a request implies that both nodes agree on the requester's amnesia generation. From
//! then on this node acknowledges no write under an older generation, and everything it acknowledged before
//! is in its store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use starling_core::id::NodeId;
use starling_core::ring::hash_range::HashRange;
use starling_core::ring::shared_slots::SharedSlots;
use starling_core::ring::slot::Slot;
use starling_core::wire::exchange::{ContentHash, Exchange, Item, QuestionId, Salt};

use super::env::{ExchangeEnv, RECORDS_PER_MESSAGE, Token};
use super::listing::items;
use super::tree::{SlotSums, full_record_hash};
use crate::slots::table::SlotStatus;
use crate::storage::op::{DiskRequest, Page, Stored};

/// The replies in progress, keyed by the disk request that each is waiting for.
#[derive(Debug, Default)]
pub(super) struct RebuildSenders(BTreeMap<Token, RebuildSender>);

#[derive(Debug)]
struct RebuildSender {
    to: NodeId,
    id: QuestionId,
    work: Work,
}

#[derive(Debug)]
enum Work {
    ComparingSlots { salt: Salt, shared: Arc<SharedSlots>, slots: Vec<(Slot, ContentHash)> },
    Listing { salt: Salt, slot: Slot, held: BTreeSet<ContentHash> },
    ReadingRecords { slot: Slot, keys: Vec<Bytes>, next: Option<Bytes> },
}

impl RebuildSenders {
    /// Drops all replies in progress.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Whether one of the replies in progress is waiting for the disk request with this token.
    pub(super) fn awaits(&self, token: Token) -> bool {
        self.0.contains_key(&token)
    }

    /// Tracks one request per peer: a new request means that the previous one was abandoned.
    fn put(&mut self, token: Token, sender: RebuildSender) {
        self.0.retain(|_, other| other.to != sender.to);
        self.0.insert(token, sender);
    }

    /// Starts comparing slots.
    pub(super) fn compare_slots(
        &mut self,
        to: NodeId,
        id: QuestionId,
        salt: Salt,
        shared: Arc<SharedSlots>,
        slots: Vec<(Slot, ContentHash)>,
        env: &mut ExchangeEnv<'_>,
    ) {
        let numbers = || slots.iter().map(|(slot, _)| *slot);
        let (Some(first), Some(last)) = (numbers().min(), numbers().max()) else { return };
        let token = env.ask(DiskRequest::Sums { first, last });
        self.put(token, RebuildSender { to, id, work: Work::ComparingSlots { salt, shared, slots } });
    }

    /// Starts listing the records of a slot that the requester is missing.
    #[expect(
        clippy::too_many_arguments,
        reason = "the arguments are the fields of one message and its sender"
    )]
    pub(super) fn pull(
        &mut self,
        to: NodeId,
        id: QuestionId,
        salt: Salt,
        slot: Slot,
        after: Option<Bytes>,
        held: Vec<ContentHash>,
        env: &mut ExchangeEnv<'_>,
    ) {
        let token = env.list(slot, after);
        let work = Work::Listing { salt, slot, held: held.into_iter().collect() };
        self.put(token, RebuildSender { to, id, work });
    }

    /// Replies that this node cannot supply the slot's contents.
    pub(super) fn decline(to: NodeId, id: QuestionId, env: &mut ExchangeEnv<'_>) {
        env.send(to, Exchange::PulledRecords { id, items: Vec::new(), next: None, is_whole: false });
    }

    /// Handles the local sums of the compared slots.
    pub(super) fn on_sums(
        &mut self,
        token: Token,
        sums: &SlotSums,
        slot_status: impl Fn(Slot) -> SlotStatus,
        env: &mut ExchangeEnv<'_>,
    ) {
        let Some(RebuildSender { to, id, work: Work::ComparingSlots { salt, shared, slots } }) =
            self.0.remove(&token)
        else {
            return;
        };
        let (mut differing, mut unreadable, mut closed) = (Vec::new(), Vec::new(), Vec::new());
        let mut epochs = Vec::new();
        for (slot, theirs) in slots {
            let slot_status = slot_status(slot);
            if slot_status == SlotStatus::Closed || !shared.has(slot) || sums.get(slot).is_none() {
                closed.push(slot);
                continue;
            }
            epochs.push((slot, Default::default()));
            if slot_status == SlotStatus::Rebuilding {
                unreadable.push(slot);
            }
            if sums.hash(HashRange::of_slot(slot), &shared, salt) != theirs {
                differing.push(slot);
            }
        }
        env.send(to, Exchange::SlotsCompared { id, differing, voteless: unreadable, closed, epochs });
    }

    /// Handles a page of the slot's keys.
    pub(super) fn on_page(&mut self, token: Token, page: Option<Page>, env: &mut ExchangeEnv<'_>) {
        let Some(RebuildSender { to, id, work: Work::Listing { salt, slot, held } }) = self.0.remove(&token)
        else {
            return;
        };
        let Some(Page { entries, mut next }) = page else { return RebuildSenders::decline(to, id, env) };
        env.budget.charge_listing(env.now, entries.len() as u64 + 1);
        let lacks = |hash| !held.contains(&full_record_hash(hash, salt));
        let mut keys: Vec<Bytes> =
            entries.into_iter().filter(|(_, hash)| lacks(*hash)).map(|(key, _)| key).collect();
        if keys.len() > RECORDS_PER_MESSAGE {
            keys.truncate(RECORDS_PER_MESSAGE);
            next = keys.last().cloned();
        }
        if keys.is_empty() {
            env.send(to, Exchange::PulledRecords { id, items: Vec::new(), next, is_whole: true });
            return;
        }
        let token = env.read(&keys);
        self.put(token, RebuildSender { to, id, work: Work::ReadingRecords { slot, keys, next } });
    }

    /// Sends the records that the requester is missing, now that they have been read.
    pub(super) fn on_read(
        &mut self,
        token: Token,
        found: Vec<(Bytes, Stored)>,
        slot_status: impl Fn(Slot) -> SlotStatus,
        env: &mut ExchangeEnv<'_>,
    ) {
        let Some(RebuildSender { to, id, work: Work::ReadingRecords { slot, keys, mut next } }) =
            self.0.remove(&token)
        else {
            return;
        };
        if slot_status(slot) == SlotStatus::Closed || found.iter().any(|(_, stored)| *stored == Stored::Lost)
        {
            return RebuildSenders::decline(to, id, env);
        }
        if found.len() < keys.len() {
            next = found.last().map(|(key, _)| key.clone());
        }
        let items: Vec<Item> = items(found);
        env.counts.keys_sent += items.len() as u64;
        env.budget.charge(env.now, items.len() as u64, 0);
        env.send(to, Exchange::PulledRecords { id, items, next, is_whole: true });
    }
}
