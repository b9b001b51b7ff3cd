//! The client's side of a watch: turns pages, listings and reads into events. It does no I/O.
//!
//! A read returns a key's present state, so it can overtake states that the logs have yet to deliver. The read of an
//! *undecided* key is therefore marked as having skipped some. Any other read with new writes is *held* until a later
//! poll shows that the logs have nothing more for its key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::expiries::{Expiries, first_expiry};
use super::filter::{Order, OrderFilter};
use starling_core::time::{Moment, WallTime};
use starling_core::wire::changes::{ChangePage, Checkpoint, KeyChange, PollChanges, WatchCursor};
use starling_core::wire::client::ReadAnswer;
use starling_core::wire::keys::{KEYS_MAX, KeyRange, ListKeys, ListedKeys};

/// The maximum total size of the *undecided* keys in a checkpoint: keys that the client still has to read.
/// They are saved with the cursor, so that a resumed watch still reads them. The limit exists because a
/// checkpoint must fit into an HTTP header.
const UNDECIDED_BYTES_MAX: usize = 2 << 10;

/// A watch is reset once it has this many keys to read, which happens only if it never catches up.
pub(super) const UNREAD_KEYS_MAX: usize = 1 << 17;

/// Reads pause while the held results have about this many bytes.
const HELD_BYTES_MAX: usize = 4 << 20;

/// The approximate size of a held result without its key and values.
const HELD_OVERHEAD_BYTES: usize = 512;

/// A state to report.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) key: Bytes,
    pub(super) state: ReadAnswer,
    pub(super) has_skipped: bool,
}

/// The state of one watch.
#[derive(Debug)]
pub(super) struct WatchState {
    prefix: Bytes,
    cursor: Option<WatchCursor>,
    is_behind: bool,
    filter: OrderFilter,
    /// Keys whose current state could not be determined from the logs, and which must be read.
    undecided: BTreeSet<Bytes>,
    /// Garbage-collected keys whose expiry may not have been reported, and which must be read.
    collected: BTreeSet<Bytes>,
    /// The results of reads that may be ahead of the logs.
    held: BTreeMap<Bytes, ReadAnswer>,
    /// Their size, including those that have left since `held` was last released.
    held_bytes: usize,
    expiries: Expiries,
    /// Keys whose expiry timer has fired, each with the time that the timer was set for.
    expired: BTreeMap<Bytes, WallTime>,
    scan: Option<Scan>,
}

/// A pass over the keys that existed before the watch started or was reset.
#[derive(Debug)]
struct Scan {
    purpose: Purpose,
    /// The range that has not been listed yet.
    rest: Option<KeyRange>,
    unread: BTreeSet<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// Sets timers for the values that will expire.
    Start,
    /// Also reports values that expired while the watch was not running.
    Resume,
    /// Reports every key.
    Reset,
}

impl WatchState {
    /// A watch that starts at the present, or resumes after a checkpoint.
    #[must_use]
    pub(super) fn new(prefix: Bytes, after: Option<Checkpoint>, expiries: Expiries) -> WatchState {
        let purpose = if after.is_some() { Purpose::Resume } else { Purpose::Start };
        let (cursor, undecided) = after.map(|after| (after.cursor, after.undecided)).unzip();
        WatchState {
            cursor,
            is_behind: true,
            filter: OrderFilter::default(),
            undecided: undecided.into_iter().flatten().filter(|key| key.starts_with(&prefix)).collect(),
            collected: BTreeSet::new(),
            held: BTreeMap::new(),
            held_bytes: 0,
            expiries,
            expired: BTreeMap::new(),
            scan: Some(Scan::new(purpose, &prefix)),
            prefix,
        }
    }

    /// Forgets what was reported. Every existing key will be reported again before the next checkpoint.
    pub(super) fn reset(&mut self) {
        (self.filter, self.undecided, self.collected, self.held, self.held_bytes, self.expired) =
            Default::default();
        self.expiries.clear();
        (self.is_behind, self.scan) = (true, Some(Scan::new(Purpose::Reset, &self.prefix)));
    }

    /// Whether a reset still has keys to report.
    #[must_use]
    pub(super) fn is_resetting(&self) -> bool {
        self.scan.as_ref().is_some_and(|scan| scan.purpose == Purpose::Reset && !scan.is_done())
    }

    /// The next poll request.
    #[must_use]
    pub(super) fn poll(&self) -> PollChanges {
        PollChanges {
            prefix: self.prefix.clone(),
            cursor: self.cursor.clone().filter(|_| !self.must_reset()),
        }
    }

    /// Whether the next poll starts again from the present, and so counts as a reset.
    #[must_use]
    pub(super) fn must_reset(&self) -> bool {
        self.undecided.len() + self.collected.len() >= UNREAD_KEYS_MAX
    }

    /// Handles the response to a poll, and returns the changes to report.
    pub(super) fn on_page(&mut self, page: ChangePage) -> Vec<Change> {
        if page.is_reset {
            self.reset();
        }
        let mut changes = self.on_logged(page.changes);
        self.undecided.extend(page.undecided);
        // `page.collected` lists garbage-collected keys whose value may have expired. Read each one whose
        // expiry may not have been reported yet. While resuming, that is all of them, because checkpoints do
        // not store timers and the scan cannot find a key that no longer has a record.
        let is_resuming = self.scan.as_ref().is_some_and(|scan| scan.purpose == Purpose::Resume);
        let must_read =
            |key: &Bytes| is_resuming || self.expiries.contains(key) || self.expired.contains_key(key);
        self.collected.extend(page.collected.into_iter().filter(must_read));
        if let Some(pending) = page.pending {
            changes.extend(self.release(&BTreeSet::from_iter(pending), page.has_gaps));
        }
        self.expired.extend(self.expiries.take_due(page.cursor.caught_up_at));
        (self.cursor, self.is_behind) = (Some(page.cursor), page.has_more);
        self.scan.take_if(|scan| scan.is_done() && !page.has_more);
        self.filter.trim();
        changes
    }

    fn on_logged(&mut self, logged: Vec<KeyChange>) -> Vec<Change> {
        // The keys with a state that the filter could not order, unless a later one has taken its place.
        let (mut changes, mut unordered) = (Vec::new(), BTreeSet::new());
        for change in logged {
            let order = self.filter.admit_logged(&change);
            let KeyChange { key, state, has_skipped, .. } = change;
            if self.record(&key, &state, order) {
                let has_skipped = unordered.remove(&key) || has_skipped || self.undecided.contains(&key);
                changes.push(Change { key, state, has_skipped });
            } else if order == Order::Unknown {
                unordered.insert(key);
            }
        }
        self.undecided.extend(unordered);
        changes
    }

    /// Delivers the held reads of the keys for which the logs have nothing more.
    fn release(&mut self, pending: &BTreeSet<Bytes>, has_gaps: bool) -> Vec<Change> {
        self.held_bytes = 0;
        let is_settled = |key: &Bytes, _: &mut _| !pending.contains(key) && !self.undecided.contains(key);
        let released = Vec::from_iter(self.held.extract_if(.., is_settled));
        let changes = released.into_iter().filter_map(|(key, state)| self.deliver_read(key, state));
        changes.map(|change| Change { has_skipped: change.has_skipped || has_gaps, ..change }).collect()
    }

    /// The listing to run now, if any.
    #[must_use]
    pub(super) fn listing(&self) -> Option<ListKeys> {
        let scan = self.scan.as_ref().filter(|scan| scan.unread.is_empty() && !self.is_behind)?;
        Some(ListKeys { range: scan.rest.clone()?, keys_max: KEYS_MAX, ..ListKeys::default() })
    }

    /// Handles the response to [`listing`](WatchState::listing).
    pub(super) fn on_listed(&mut self, listed: ListedKeys) {
        let Some(scan) = &mut self.scan else { return };
        if scan.purpose == Purpose::Reset {
            scan.unread.extend(listed.keys);
        } else {
            // Listings mark every key with an expiring value as undecided.
            let key = |place: &u32| listed.keys.get(*place as usize).cloned();
            scan.unread.extend(listed.undecided.iter().filter_map(key));
        }
        let rest = scan.rest.take().zip(listed.through);
        scan.rest = rest.map(|(rest, last)| rest.after(&last));
    }

    /// Offers this watch's timers to the other watches of its group, if they reflect the poll that began at `polled_at`.
    pub(super) fn offer_timers(&self, polled_at: Moment) {
        if !self.is_behind && self.undecided.is_empty() && self.collected.is_empty() {
            self.expiries.set_current_at(polled_at);
        }
    }

    /// Copies other watches' timers for the listed keys, which saves reading them. The logs show this watch every change
    /// after `started_at`.
    pub(super) fn adopt_timers(&mut self, started_at: Moment) {
        if let Some(scan) = self.scan.as_mut().filter(|scan| scan.purpose != Purpose::Reset) {
            // A resumed watch reports maps, so it needs their values.
            self.expiries.adopt(&mut scan.unread, started_at, scan.purpose == Purpose::Start);
        }
    }

    /// The keys to read from a majority now, most urgent first. Reads wait until the watch has caught up, so that they
    /// are never far ahead of the logs.
    pub(super) fn unread(&self) -> impl Iterator<Item = &Bytes> {
        let scanned = self.scan.iter().flat_map(|scan| &scan.unread);
        let others = self.collected.iter().chain(self.expired.keys()).chain(scanned);
        let others = others.take_while(|_| self.held_bytes < HELD_BYTES_MAX);
        self.undecided.iter().chain(others).take_while(|_| !self.is_behind)
    }

    /// Handles the result of a read, and returns the change to report.
    pub(super) fn on_read(&mut self, key: Bytes, state: ReadAnswer) -> Option<Change> {
        let (is_collected, due, expiry) =
            (self.collected.remove(&key), self.expired.remove(&key), first_expiry(&state));
        let scanned = self.scan.as_mut().and_then(|scan| scan.unread.remove(&key).then_some(scan.purpose));
        if self.undecided.remove(&key) {
            self.held.remove(&key);
            let order = self.filter.admit_undecided(&key, &state);
            return self.record(&key, &state, order).then_some(Change { key, state, has_skipped: true });
        }
        let may_be_news = is_collected
            // If the read still shows the same expiry time, the node's clock has not reached it yet.
            || due.is_some_and(|due| expiry != Some(due))
            // A read does not show whether another field of a map has expired.
            || (scanned == Some(Purpose::Resume) && (expiry.is_none() || !state.fields.is_empty()))
            || (scanned == Some(Purpose::Reset) && !state.values.is_empty());
        if !may_be_news {
            if !self.expiries.contains(&key) {
                self.expiries.set(&key, &state);
            }
        } else if self.filter.has_delivered(&key, &state) {
            return self.deliver_read(key, state);
        } else {
            let values = state.values.iter().flat_map(|sibling| &sibling.value);
            self.held_bytes += HELD_OVERHEAD_BYTES + key.len() + values.map(Bytes::len).sum::<usize>();
            self.held.insert(key, state);
        }
        None
    }

    fn deliver_read(&mut self, key: Bytes, state: ReadAnswer) -> Option<Change> {
        let (order, has_skipped) = self.filter.admit_read(&key, &state);
        self.record(&key, &state, order).then_some(Change { key, state, has_skipped })
    }

    /// Whether reads since the last complete poll are waiting for the next one.
    #[must_use]
    pub(super) fn has_new_held_reads(&self) -> bool {
        self.held_bytes > 0
    }

    /// Whether keys must be read before the next checkpoint.
    #[must_use]
    pub(super) fn owes_reads(&self) -> bool {
        let has_undecided =
            if self.is_behind { !self.undecided_keys_fit() } else { !self.undecided.is_empty() };
        has_undecided || !self.collected.is_empty() || self.is_resetting()
    }

    /// Where to resume once the changes returned so far are processed. `None` while a resumed watch would miss a read.
    #[must_use]
    pub(super) fn checkpoint(&self) -> Option<Checkpoint> {
        let cursor = self.cursor.as_ref().filter(|_| !self.owes_reads() && self.held.is_empty())?.clone();
        Some(Checkpoint { cursor, undecided: self.undecided.iter().cloned().collect() })
    }

    /// Acts on the filter's verdict. Returns whether to report the state.
    fn record(&mut self, key: &Bytes, state: &ReadAnswer, order: Order) -> bool {
        if matches!(order, Order::Newer | Order::Same) {
            self.expired.remove(key);
            self.expiries.set(key, state);
        }
        if order == Order::Newer {
            self.held.remove(key);
            self.collected.remove(key);
        }
        order == Order::Newer
    }

    fn undecided_keys_fit(&self) -> bool {
        let add = |bytes: usize, key: &Bytes| {
            Some(bytes + size_of::<u64>() + key.len()).filter(|bytes| *bytes <= UNDECIDED_BYTES_MAX)
        };
        self.undecided.iter().try_fold(0, add).is_some()
    }
}

impl Scan {
    fn new(purpose: Purpose, prefix: &[u8]) -> Scan {
        Scan { purpose, rest: Some(KeyRange::of_prefix(prefix)), unread: BTreeSet::new() }
    }

    fn is_done(&self) -> bool {
        self.rest.is_none() && self.unread.is_empty()
    }
}
