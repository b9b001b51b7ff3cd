//! The source's side of a rebuild: serves replicas that are copying slots from this node.
//!
//! Each request is answered from the current contents of the local store, independently of earlier
//! requests. Accepting a request implies that both nodes agree on the requester's amnesia generation. From
//! then on this node acknowledges no write under an older generation, and everything it acknowledged before
//! is in its store.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::id::NodeId;
use starling_core::ring::hash_range::HashRange;
use starling_core::ring::shared_slots::SharedSlots;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::antientropy::{AntiEntropyMessage, ContentHash, Item, QuestionId, Salt};
use starling_storage::op::{DiskRequest, Page, Stored};

use super::pulls::{PULLS_MAX, PageSize};
use crate::repair::budget::BURST;
use crate::repair::comparison::env::{AntiEntropyEnv, RECORDS_PER_MESSAGE, Token};
use crate::repair::comparison::listing::items;
use crate::repair::comparison::tree::{SlotSums, full_record_hash};
use crate::slots::table::SlotStatus;

/// The longest pause between two pages for one peer, which is less than the time after which it resends a request.
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The requests that this node has yet to answer.
#[derive(Debug, Default)]
pub(in crate::repair) struct RebuildSenders {
    /// The replies in progress, keyed by the disk request that each is waiting for. Each peer has at most one
    /// comparison and one pull in progress.
    running: BTreeMap<Token, RebuildSender>,
    /// Each peer's further pulls, oldest first.
    queued: BTreeMap<NodeId, VecDeque<PullRequest>>,
    /// When each peer may have its next page. The peer paces itself too, but it serves no reads yet, so it may be idle
    /// while this node is busy.
    paused_until: BTreeMap<NodeId, Moment>,
}

/// A request for a page of the records that the requester is missing.
#[derive(Debug)]
pub(in crate::repair) struct PullRequest {
    pub(crate) id: QuestionId,
    pub(crate) salt: Salt,
    pub(crate) slot: Slot,
    pub(crate) after: Option<Bytes>,
    pub(crate) held: Vec<ContentHash>,
}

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

impl RebuildSender {
    fn is_pull_by(&self, peer: NodeId) -> bool {
        self.to == peer && !matches!(self.work, Work::ComparingSlots { .. })
    }
}

impl RebuildSenders {
    /// Whether one of the replies in progress is waiting for the disk request with this token.
    pub(crate) fn awaits(&self, token: Token) -> bool {
        self.running.contains_key(&token)
    }

    /// Drops a peer's pulls, because the digest under which they were accepted has changed.
    pub(crate) fn drop_pulls(&mut self, peer: NodeId) {
        self.running.retain(|_, sender| !sender.is_pull_by(peer));
        self.queued.remove(&peer);
        self.paused_until.remove(&peer);
    }

    /// Starts comparing slots.
    pub(crate) fn compare_slots(
        &mut self,
        to: NodeId,
        id: QuestionId,
        salt: Salt,
        shared: Arc<SharedSlots>,
        slots: Vec<(Slot, ContentHash)>,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        let numbers = || slots.iter().map(|(slot, _)| *slot);
        let (Some(first), Some(last)) = (numbers().min(), numbers().max()) else { return };
        // A new comparison means that the previous one was abandoned.
        self.running.retain(|_, other| other.to != to || other.is_pull_by(to));
        let token = env.ask(DiskRequest::Sums { first, last });
        self.running
            .insert(token, RebuildSender { to, id, work: Work::ComparingSlots { salt, shared, slots } });
    }

    /// Queues a pull, in place of any earlier one for the same slot.
    pub(crate) fn queue_pull(&mut self, to: NodeId, request: PullRequest) {
        let queue = self.queued.entry(to).or_default();
        if let Some(earlier) = queue.iter_mut().find(|earlier| earlier.slot == request.slot) {
            *earlier = request;
        } else if queue.len() < PULLS_MAX {
            queue.push_back(request);
        }
    }

    /// When to call [`start_pulls`](Self::start_pulls) because a pause ends.
    pub(crate) fn due(&self) -> Moment {
        let is_waiting = |peer: &&NodeId| !self.running.values().any(|other| other.is_pull_by(**peer));
        self.queued
            .keys()
            .filter(is_waiting)
            .filter_map(|peer| self.paused_until.get(peer))
            .min()
            .copied()
            .unwrap_or(Moment::NEVER)
    }

    /// Starts the next pull of each peer that has none in progress, and is not paused.
    pub(crate) fn start_pulls(
        &mut self,
        slot_status: impl Fn(Slot) -> SlotStatus,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        self.queued.retain(|&to, queue| {
            while self.paused_until.get(&to).is_none_or(|until| *until <= env.now)
                && !self.running.values().any(|other| other.is_pull_by(to))
                && let Some(PullRequest { id, salt, slot, after, held }) = queue.pop_front()
            {
                if slot_status(slot) == SlotStatus::Closed {
                    RebuildSenders::decline(to, id, env);
                } else {
                    env.budget.on_copying(env.now);
                    let token = if held.is_empty() {
                        env.ask(DiskRequest::List { slot, after, keys_max: RECORDS_PER_MESSAGE })
                    } else {
                        env.list(slot, after)
                    };
                    let work = Work::Listing { salt, slot, held: held.into_iter().collect() };
                    self.running.insert(token, RebuildSender { to, id, work });
                }
            }
            !queue.is_empty()
        });
    }

    /// Replies that this node cannot supply the slot's contents.
    pub(crate) fn decline(to: NodeId, id: QuestionId, env: &mut AntiEntropyEnv<'_>) {
        env.send(
            to,
            AntiEntropyMessage::PulledRecords { id, items: Vec::new(), next: None, is_whole: false },
        );
    }

    /// Handles the local sums of the compared slots.
    pub(crate) fn on_sums(
        &mut self,
        token: Token,
        sums: &SlotSums,
        slot_status: impl Fn(Slot) -> SlotStatus,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        let Some(RebuildSender { to, id, work: Work::ComparingSlots { salt, shared, slots } }) =
            self.running.remove(&token)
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
        env.send(
            to,
            AntiEntropyMessage::SlotsCompared { id, differing, voteless: unreadable, closed, epochs },
        );
    }

    /// Handles a page of the slot's keys.
    pub(crate) fn on_page(
        &mut self,
        token: Token,
        page: Option<Page>,
        slot_status: impl Fn(Slot) -> SlotStatus,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        let Some(RebuildSender { to, id, work: Work::Listing { salt, slot, held } }) =
            self.running.remove(&token)
        else {
            return;
        };
        // The listing may have waited while the slot's corrupt records were dropped.
        let page = page.filter(|_| slot_status(slot) != SlotStatus::Closed);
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
            env.send(to, AntiEntropyMessage::PulledRecords { id, items: Vec::new(), next, is_whole: true });
            return;
        }
        let token = env.read(&keys);
        self.running.insert(token, RebuildSender { to, id, work: Work::ReadingRecords { slot, keys, next } });
    }

    /// Sends the records that the requester is missing, now that they have been read.
    pub(crate) fn on_read(
        &mut self,
        token: Token,
        found: Vec<(Bytes, Stored)>,
        slot_status: impl Fn(Slot) -> SlotStatus,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        let Some(RebuildSender { to, id, work: Work::ReadingRecords { slot, keys, mut next } }) =
            self.running.remove(&token)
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
        let PageSize { records, bytes } = PageSize::of(&items);
        env.counts.keys_sent += records;
        env.budget.charge(env.now, records, 0);
        // Making up for a short delay keeps imprecise timers from lowering the rate.
        let until = self.paused_until.entry(to).or_default();
        *until = *until
            + env.now.since(*until).saturating_sub(BURST)
            + env.budget.time_to_copy(records, bytes).min(PAUSE_MAX);
        env.send(to, AntiEntropyMessage::PulledRecords { id, items, next, is_whole: true });
    }
}
