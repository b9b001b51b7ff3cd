//! The slots that a rebuild is pulling from one source.
//!
//! A slot is pulled page by page, one round trip each. A distant source is therefore asked for many slots at
//! once. The requests are paced by the repair budget, and the pages are merged one at a time, so distance adds
//! no load to the disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::Applied;
use starling_core::id::NodeId;
use starling_core::ring::shared_slots::PairDigest;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::antientropy::{AntiEntropyMessage, ContentHash, Item, QuestionId, Salt};

use crate::repair::comparison::env::{AntiEntropyEnv, Token};
use crate::repair::comparison::request::{PendingRequest, Retries};

/// The maximum number of local record hashes that one request lists, so that the source can skip those
/// records. If this node holds more records than that, the source sends some of them unnecessarily.
const HELD_HASHES_MAX: usize = 8_192;

/// The maximum number of slots that are pulled from one source at a time.
pub(super) const PULLS_MAX: usize = 512;

/// Each millisecond of the round trip allows this many more pulls.
const PULLS_PER_MILLISECOND: usize = 4;

/// The limit on the expected size of the pages in flight: about what QUIC's flow control lets through.
const BYTES_IN_FLIGHT_MAX: u64 = 2 << 20;

/// The size of a page of records.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PageSize {
    pub(super) records: u64,
    pub(super) bytes: u64,
}

impl PageSize {
    pub(super) fn of(items: &[Item]) -> PageSize {
        PageSize { records: items.len() as u64, bytes: items.iter().map(Item::wire_bytes).sum() }
    }
}

#[derive(Debug, Default)]
pub(super) struct Pulls {
    pulls: BTreeMap<Slot, Pull>,
    /// The pages that are waiting to be merged, oldest first.
    arrived: VecDeque<(Slot, Vec<Item>)>,
    /// The page that is being merged: its slot, and the merges in flight.
    merging: Option<(Slot, BTreeSet<Token>)>,
    /// The shortest time that the source has taken to send a page.
    round_trip: Option<Duration>,
    /// The size of the last page of a slot that was empty on this node. Keys are hashed to slots, so the next
    /// such page is probably similar.
    last_first_copy: PageSize,
    /// The same for the other slots. Most were just copied from another source, so their pages are empty.
    last_top_up: PageSize,
    /// Slots whose pulls have ended, each with whether all its records were merged.
    pub(super) ended: Vec<(Slot, bool)>,
}

#[derive(Debug)]
struct Pull {
    salt: Salt,
    held: Vec<(Bytes, ContentHash)>,
    /// Where the next page begins.
    next: Option<Bytes>,
    has_failed: bool,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Waiting for the repair budget to allow the next request.
    Ready,
    /// Waiting for a page, whose expected size is reserved in the repair budget.
    Asked {
        request: PendingRequest,
        reserved: PageSize,
    },
    Arrived,
    Merging,
}

impl Pull {
    fn request(&self) -> Option<&PendingRequest> {
        if let Stage::Asked { request, .. } = &self.stage { Some(request) } else { None }
    }
}

impl Pulls {
    pub(super) fn is_empty(&self) -> bool {
        self.pulls.is_empty()
    }

    pub(super) fn contains(&self, slot: Slot) -> bool {
        self.pulls.contains_key(&slot)
    }

    /// Zero until the first page has arrived.
    pub(super) fn round_trip(&self) -> Duration {
        self.round_trip.unwrap_or_default()
    }

    /// Whether another slot may be pulled, if pages with records have about `page_bytes`.
    pub(super) fn has_room(&self, page_bytes: u64) -> bool {
        let count = self.pulls.len();
        count < PULLS_MAX
            && count <= self.round_trip().as_millis() as usize * PULLS_PER_MILLISECOND
            && count as u64 * page_bytes < BYTES_IN_FLIGHT_MAX
    }

    /// Adds a slot, of which this node already holds the `held` records.
    pub(super) fn add(&mut self, slot: Slot, salt: Salt, held: Vec<(Bytes, ContentHash)>) {
        self.pulls.insert(slot, Pull { salt, held, next: None, has_failed: false, stage: Stage::Ready });
    }

    /// Abandons the other slots. Returns whether there were any.
    pub(super) fn retain(&mut self, is_kept: impl Fn(Slot) -> bool) -> bool {
        let before = self.pulls.len();
        self.pulls.retain(|slot, _| is_kept(*slot));
        self.arrived.retain(|(slot, _)| is_kept(*slot));
        self.pulls.len() < before
    }

    /// A slot whose next page can be requested.
    pub(super) fn ready(&self) -> Option<Slot> {
        self.pulls.iter().find(|(_, pull)| matches!(pull.stage, Stage::Ready)).map(|(slot, _)| *slot)
    }

    /// Requests a slot's next page.
    pub(super) fn ask(
        &mut self,
        slot: Slot,
        source: NodeId,
        digest: PairDigest,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        let retries = Retries::of_rebuild(self.round_trip());
        let Some(pull) = self.pulls.get_mut(&slot) else { return };
        let reserved = if pull.held.is_empty() { self.last_first_copy } else { self.last_top_up };
        let (after, salt) = (pull.next.take(), pull.salt);
        let is_ahead = |(key, _): &&(Bytes, ContentHash)| after.as_ref().is_none_or(|after| key > after);
        let held = pull.held.iter().filter(is_ahead).take(HELD_HASHES_MAX).map(|(_, hash)| *hash).collect();
        let message = |id| AntiEntropyMessage::PullRecords { id, digest, salt, slot, after, held };
        // If pages were charged only on arrival, all requests would leave in one burst.
        env.budget.reserve(env.now, reserved.records, reserved.bytes);
        pull.stage = Stage::Asked { request: PendingRequest::ask(source, retries, message, env), reserved };
    }

    /// The slot that this request is for.
    pub(super) fn asked_by(&self, id: QuestionId) -> Option<Slot> {
        let has_asked = |pull: &Pull| pull.request().is_some_and(|request| request.id == id);
        self.pulls.iter().find(|(_, pull)| has_asked(pull)).map(|(slot, _)| *slot)
    }

    /// When to call [`resend`](Pulls::resend).
    pub(super) fn due(&self) -> Moment {
        let requests = self.pulls.values().filter_map(Pull::request);
        requests.map(|request| request.again_at).min().unwrap_or(Moment::NEVER)
    }

    /// Resends or abandons the requests that have timed out.
    pub(super) fn resend(&mut self, env: &mut AntiEntropyEnv<'_>) {
        let abandoned = self.pulls.extract_if(.., |_, pull| match &mut pull.stage {
            Stage::Asked { request, .. } => !request.resend_if_due(env),
            _ => false,
        });
        self.ended.extend(abandoned.map(|(slot, _)| (slot, false)));
    }

    /// Handles a page from the source.
    pub(super) fn on_page(
        &mut self,
        id: QuestionId,
        mut items: Vec<Item>,
        next: Option<Bytes>,
        is_whole: bool,
        env: &mut AntiEntropyEnv<'_>,
    ) {
        let Some(slot) = self.asked_by(id) else { return };
        let Some(pull) = self.pulls.get_mut(&slot) else { return };
        let Stage::Asked { request: answered, reserved } = std::mem::replace(&mut pull.stage, Stage::Arrived)
        else {
            return;
        };
        (pull.next, pull.has_failed) = (next, !is_whole);
        let size = PageSize::of(&items);
        if pull.held.is_empty() {
            self.last_first_copy = size;
        } else {
            self.last_top_up = size;
        }
        let took = env.now.since(answered.sent);
        self.round_trip = Some(self.round_trip.map_or(took, |shortest| shortest.min(took)));
        // The source replies in order, so later requests are queued rather than lost. Resending them would
        // overload a slow link.
        for pull in self.pulls.values_mut() {
            if let Stage::Asked { request, .. } = &mut pull.stage
                && request.id > answered.id
            {
                request.postpone(env.now);
            }
        }
        env.counts.keys_received += size.records;
        env.budget.on_copying(env.now);
        env.budget.charge(env.now, size.records, size.bytes);
        env.budget.release(reserved.records, reserved.bytes);
        items.retain(|item| Slot::of_key(&item.key) == slot);
        self.arrived.push_back((slot, items));
        self.merge_next(env);
    }

    /// Whether a page is being merged. Its pull may have been stopped in the meantime.
    pub(super) fn is_merging(&self) -> bool {
        self.merging.is_some()
    }

    pub(super) fn awaits_merge(&self, token: Token) -> bool {
        self.merging.as_ref().is_some_and(|(_, merges)| merges.contains(&token))
    }

    pub(super) fn on_merged(&mut self, token: Token, applied: &Applied, env: &mut AntiEntropyEnv<'_>) {
        let Some((slot, merges)) = &mut self.merging else { return };
        merges.remove(&token);
        if let Some(pull) = self.pulls.get_mut(slot) {
            pull.has_failed |= matches!(applied, Applied::Refused(_));
        }
        self.merge_next(env);
    }

    /// Finishes the current page if it has been merged, and submits the next one to the disk.
    fn merge_next(&mut self, env: &mut AntiEntropyEnv<'_>) {
        while self.merging.as_ref().is_none_or(|(_, merges)| merges.is_empty()) {
            if let Some((slot, _)) = self.merging.take() {
                self.finish_page(slot);
            }
            let Some((slot, items)) = self.arrived.pop_front() else { return };
            self.pulls.entry(slot).and_modify(|pull| pull.stage = Stage::Merging);
            let merges = items.into_iter().map(|Item { key, epoch, record }| env.merge(key, record, epoch));
            self.merging = Some((slot, merges.collect()));
        }
    }

    fn finish_page(&mut self, slot: Slot) {
        // The pull may have been abandoned during the merge, and even started again.
        let Some(pull) = self.pulls.get_mut(&slot).filter(|pull| matches!(pull.stage, Stage::Merging)) else {
            return;
        };
        planted!(RebuildOfOnePage => pull.next = None);
        pull.stage = Stage::Ready;
        if pull.has_failed || pull.next.is_none() {
            self.ended.push((slot, !pull.has_failed));
            self.pulls.remove(&slot);
        }
    }
}
