//! Scans the local store for records of slots that this node does not own: hints from before a restart, and
//! leftovers from a ring change.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_core::ring::version::RingVersion;
use starling_core::time::Moment;
use starling_storage::op::{DiskReply, DiskRequest, Page, Stored};
use starling_storage::sums::SlotSum;

use crate::disk_tracker::{DiskPurpose, UnexpectedReply};
use crate::repair::hints::env::HintsEnv;
use crate::repair::hints::store::HintKey;

/// The number of slots whose checksums are read per disk request.
const SLOTS_PER_REQUEST: u16 = 1_024;

/// The number of keys listed per disk request.
const KEYS_PER_REQUEST: usize = 256;

/// A soft limit on the bytes read per disk request. The request stops after the record that exceeds it.
const BYTES_PER_REQUEST: u64 = 256 << 10;

/// The maximum number of disk requests in flight. Several are allowed because a request for one slot often
/// covers only a few keys, and the disk can handle many requests at once.
const REQUESTS_MAX: usize = 16;

/// The scan pauses while the total size of the hints that the node is tracking exceeds this multiple of
/// `bytes_max`, the limit for new hints. Without the pause, a ring change could leave the node tracking far
/// more leftover records than that limit allows.
const SCANNED_PER_LIMIT: u64 = 2;

/// The delay before retrying a slot that the disk could not list or read, because of corruption.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The slot, key and hash of a listed record.
pub(super) type Leftover = (HintKey, RecordHash);

/// A background scan that issues a few disk requests at a time, within the repair budget.
///
/// ```text
/// all slots ──Sums──▶ non-empty slots of other nodes ──List──▶ their keys ──ReadMany──▶ hints
///                                                                  └──comparison──┘
/// ```
///
/// Once the ring has changed at least once, most of the keys that the scan finds belong to slots that this
/// node used to own, and the new replicas have already copied them. A record then becomes a hint only if a
/// replica is missing it; see [`comparison`](super::comparison).
///
/// Until the scan is complete, the node refuses new hints and does not confirm to anyone that it is free of
/// hints.
#[derive(Debug, Default)]
pub(super) struct Scan {
    /// The remaining steps, in order.
    steps: VecDeque<Step>,
    /// The steps submitted to the disk, by number.
    asked: BTreeMap<u64, Step>,
    next_step_at: Moment,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Read the checksums of [`SLOTS_PER_REQUEST`] slots, starting at this one, to find the non-empty slots.
    Sum(Slot),
    /// List a slot's keys, starting after the given key.
    List(Slot, Option<Bytes>),
    /// Read the records for these keys in a slot.
    Read(Slot, Vec<Bytes>),
}

impl Scan {
    pub(super) fn of_all_slots() -> Scan {
        let firsts = (0..SLOTS).step_by(usize::from(SLOTS_PER_REQUEST));
        let steps = firsts.filter_map(|first| Slot::new(first).ok()).map(Step::Sum).collect();
        Scan { steps, ..Scan::default() }
    }

    /// Adds these slots to the scan.
    pub(super) fn resume(&mut self, slots: impl IntoIterator<Item = Slot>) {
        self.steps.extend(slots.into_iter().map(|slot| Step::List(slot, None)));
    }

    /// Reads these records next, to turn them into hints.
    pub(super) fn read(&mut self, slot: Slot, keys: Vec<Bytes>) {
        self.steps.push_front(Step::Read(slot, keys));
    }

    /// Whether all slots have been scanned.
    pub(super) fn is_complete(&self) -> bool {
        self.steps.is_empty() && self.asked.is_empty()
    }

    /// An estimate of the slots left to scan, including those that will turn out to be empty.
    pub(super) fn slots_left(&self) -> usize {
        let slots = |step: &Step| if let Step::Sum(_) = step { usize::from(SLOTS_PER_REQUEST) } else { 1 };
        self.steps.iter().chain(self.asked.values()).map(slots).sum()
    }

    /// When to call [`tick`](Scan::tick).
    pub(super) fn next_deadline(&self) -> Moment {
        let can_ask = !self.steps.is_empty() && self.asked.len() < REQUESTS_MAX;
        if can_ask { self.next_step_at } else { Moment::NEVER }
    }

    /// Submits the next steps to the disk, as far as the repair budget allows.
    pub(super) fn tick(&mut self, env: &mut HintsEnv<'_>) {
        let now = env.node.now.monotonic;
        while now >= self.next_deadline() {
            let available_at = env.repair_budget.available_at(now);
            if available_at > now {
                self.next_step_at = available_at;
                return;
            }
            if env.store.bytes() > SCANNED_PER_LIMIT * env.config.bytes_max {
                self.next_step_at = now + RETRY_AFTER;
                return;
            }
            let Some(step) = self.steps.pop_front() else { return };
            let request = match step.clone() {
                Step::Sum(first) => {
                    let last =
                        Slot::new((first.get() + (SLOTS_PER_REQUEST - 1)).min(SLOTS - 1)).unwrap_or(first);
                    DiskRequest::Sums { first, last }
                }
                Step::List(slot, after) => DiskRequest::List { slot, after, keys_max: KEYS_PER_REQUEST },
                Step::Read(_, keys) => {
                    DiskRequest::ReadMany { keys, bytes_max: BYTES_PER_REQUEST, may_wait: true }
                }
            };
            let number = env.store.next_request().0;
            self.asked.insert(number, step);
            env.node.ask_disk(DiskPurpose::Scan(number), request);
        }
    }

    /// Handles the disk's reply to a step. Returns the listed records that must be compared with their replicas.
    pub(super) fn on_reply(
        &mut self,
        number: u64,
        reply: DiskReply,
        env: &mut HintsEnv<'_>,
    ) -> Result<Vec<Leftover>, UnexpectedReply> {
        match (self.asked.remove(&number).ok_or(UnexpectedReply)?, reply) {
            (Step::Sum(_), DiskReply::Sums { sums, .. }) => self.on_sums(sums, env),
            (Step::List(slot, _), DiskReply::Listed { page: Some(page), .. }) => {
                return Ok(self.on_page(slot, page, env));
            }
            (Step::Read(slot, keys), DiskReply::ReadMany { found, .. }) => {
                self.on_records(slot, keys, found, env)
            }
            // The slot is marked as corrupt. Retry once the disk has dropped its corrupt records.
            (step @ Step::List(..), DiskReply::Listed { page: None, .. }) => {
                self.steps.push_back(step);
                self.next_step_at = env.node.now.monotonic + RETRY_AFTER;
            }
            _ => return Err(UnexpectedReply),
        }
        Ok(Vec::new())
    }

    fn on_sums(&mut self, sums: Vec<(Slot, Option<SlotSum>)>, env: &mut HintsEnv<'_>) {
        for (slot, sum) in sums {
            let is_foreign = !env.node.is_holder(slot);
            if is_foreign && sum.is_none_or(|sum| sum.count > 0) {
                self.steps.push_back(Step::List(slot, None));
            }
        }
    }

    fn on_page(&mut self, slot: Slot, page: Page, env: &mut HintsEnv<'_>) -> Vec<Leftover> {
        env.repair_budget.charge_listing(env.node.now.monotonic, page.entries.len() as u64);
        let has_more = page.next.is_some();
        planted!(HintScanOfOnePage => let has_more = false);
        if has_more {
            self.steps.push_front(Step::List(slot, page.next));
        }
        if env.node.slots.view.version() > RingVersion::FIRST {
            return page.entries.into_iter().map(|(key, hash)| ((slot, key), hash)).collect();
        }
        if !page.entries.is_empty() {
            self.read(slot, page.entries.into_iter().map(|(key, _)| key).collect());
        }
        Vec::new()
    }

    /// Handles the records for a prefix of `keys`: as many as fitted into one reply.
    fn on_records(
        &mut self,
        slot: Slot,
        mut keys: Vec<Bytes>,
        found: Vec<(Bytes, Stored)>,
        env: &mut HintsEnv<'_>,
    ) {
        env.repair_budget.charge_listing(env.node.now.monotonic, found.len() as u64);
        keys.drain(..found.len().max(1).min(keys.len()));
        if !keys.is_empty() {
            self.read(slot, keys);
        }
        let is_foreign = !env.node.is_holder(slot);
        let mut unreadable = Vec::new();
        for (key, stored) in found {
            let hint_key = (slot, key);
            match stored {
                // A hint that arrived after startup is already tracked.
                Stored::Present(record) if is_foreign && !env.store.tracks(&hint_key) => {
                    env.store.insert(hint_key, None, record.encoded_len());
                }
                Stored::Lost => unreadable.push(hint_key.1),
                Stored::Present(_) | Stored::Absent => {}
            }
        }
        // The disk will drop its corrupt records. After that, these keys read as either present or absent.
        if !unreadable.is_empty() {
            self.steps.push_back(Step::Read(slot, unreadable));
            self.next_step_at = env.node.now.monotonic + RETRY_AFTER;
        }
    }
}
