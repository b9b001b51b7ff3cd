//! The slots in which tombstone GC is blocked, usually because a replica is down.
//!
//! A GC round removes expired values along with tombstones. While there are no rounds, the values would fill the
//! disks, so the slot's first reachable replica scans it and deletes them as a client would. Removing only the
//! value from the record would not work, because the next merge would bring it back. The scan also finds the
//! locks that no request touches.
//!
//! Tombstones pile up meanwhile. A scan reads them only to correct their count, each time that has doubled, so its cost
//! does not grow with the length of the outage.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Record, START_ERROR_MAX};
use starling_core::ring::slot::Slot;
use starling_core::time::{Moment, WallTime};
use starling_storage::op::{DiskReply, DiskRequest, Stored};

use super::env::{Effect, GcEnv};
use super::reader::SlotReader;
use super::round::{scan_interval, time_until_aged, time_until_old_enough};
use crate::disk_tracker::UnexpectedReply;

/// Keys per page, which limits how many deletes start at once.
const PAGE_KEYS: usize = 64;

/// A scan pauses this long for each delete, to leave room for the clients' writes.
const PAUSE_PER_DELETE: Duration = Duration::from_micros(100);

/// Scans blocked slots, one at a time.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The slots that have been scanned since they became blocked.
    slots: BTreeMap<Slot, Contents>,
    /// The slots that are waiting for a scan.
    queue: BTreeSet<Slot>,
    scan: Option<Scan>,
    /// The slot that was scanned last. Slots take turns.
    last: Slot,
}

/// The result of a slot's last scan, updated for later writes.
#[derive(Clone, Copy, Debug, Default)]
struct Contents {
    tombstones: u64,
    /// The number of tombstones at the last scan that counted them.
    counted: u64,
    /// When the slot may next hold a value to delete, or a lock to settle.
    due: Moment,
}

#[derive(Debug)]
struct Scan {
    slot: Slot,
    reader: SlotReader,
    /// The tombstones so far, if this scan counts them.
    tombstones: Option<u64>,
    /// When the records read so far may next need a delete.
    due: Moment,
    /// When to send the next disk request; never while one is in flight.
    resume_at: Moment,
}

/// How long until the record is old enough for GC. `None` unless all its values expire, or it has a lock.
fn time_until_due(record: &Record, grace: Duration, env: &GcEnv<'_>) -> Option<Duration> {
    let expires = record.has_expiry() && record.gone_from().is_some();
    (expires || record.lock().is_some()).then(|| time_until_old_enough(record, grace, env.node_time))
}

impl Backlog {
    /// The approximate number of tombstones in the blocked slots.
    pub(super) fn tombstones(&self) -> u64 {
        self.slots.values().map(|contents| contents.tombstones).sum()
    }

    /// Reports that a round for the slot has failed or could not start.
    pub(super) fn on_blocked(&mut self, slot: Slot, now: Moment) {
        let is_scanning = self.scan.as_ref().is_some_and(|scan| scan.slot == slot);
        if !is_scanning && self.slots.get(&slot).is_none_or(|contents| contents.due <= now) {
            self.queue.insert(slot);
        }
    }

    /// Reports that the slot is no longer blocked, or that another replica is now responsible for it.
    pub(super) fn remove(&mut self, slot: Slot) {
        self.slots.remove(&slot);
        self.queue.remove(&slot);
    }

    /// Schedules another scan if the slot is still blocked, to correct the count of its tombstones.
    pub(super) fn refresh(&mut self, slot: Slot) {
        self.slots
            .entry(slot)
            .and_modify(|contents| (contents.counted, contents.due) = (0, Moment::default()));
    }

    /// Accounts for a record that was just changed locally.
    pub(super) fn note(&mut self, slot: Slot, record: &Record, grace: Duration, env: &GcEnv<'_>) {
        let Some(contents) = self.slots.get_mut(&slot) else { return };
        // A record without siblings is usually a promise, which a value is about to replace.
        let is_deleted = record.is_tombstone() && !record.siblings().is_empty();
        contents.tombstones += u64::from(is_deleted);
        // A scan replaces the count when it ends, and may have passed this key.
        if let Some(scan) = self.scan.as_mut().filter(|scan| scan.slot == slot) {
            scan.tombstones = scan.tombstones.map(|count| count + u64::from(is_deleted));
        }
        if let Some(wait) = time_until_due(record, grace, env) {
            contents.due = contents.due.min(env.now + wait);
        }
    }

    /// When to call [`request`](Backlog::request).
    pub(super) fn due(&self) -> Moment {
        match &self.scan {
            Some(scan) => scan.resume_at,
            None if self.queue.is_empty() => Moment::NEVER,
            None => Moment::default(),
        }
    }

    /// The next disk request, if one is due. Its reply must be passed to [`on_reply`](Backlog::on_reply).
    pub(super) fn request(
        &mut self,
        now: Moment,
        node_time: WallTime,
        grace: Duration,
    ) -> Option<DiskRequest> {
        while self.due() <= now {
            let Some(scan) = &mut self.scan else {
                self.start_scan(node_time, grace);
                continue;
            };
            if let Some(request) = scan.reader.request() {
                scan.resume_at = Moment::NEVER;
                return Some(request);
            }
            // Writes during the scan have been noted in `slots`.
            let Scan { slot, tombstones, due, .. } = self.scan.take()?;
            self.slots.entry(slot).and_modify(|contents| {
                contents.due = contents.due.min(due);
                if let Some(count) = tombstones {
                    (contents.tombstones, contents.counted) = (count, count);
                }
            });
        }
        None
    }

    fn start_scan(&mut self, node_time: WallTime, grace: Duration) {
        let mut in_turn = self.queue.range(self.last..).filter(|slot| **slot != self.last).chain(&self.queue);
        let Some(&slot) = in_turn.next() else { return };
        self.queue.remove(&slot);
        self.last = slot;
        let contents = self.slots.entry(slot).or_default();
        contents.due = Moment::NEVER;
        let (reader, tombstones) = if contents.tombstones >= 2 * contents.counted {
            (SlotReader::new(slot, PAGE_KEYS, node_time.plus(START_ERROR_MAX), node_time), Some(0))
        } else {
            (SlotReader::new(slot, PAGE_KEYS, node_time.minus(grace), node_time).without_tombstones(), None)
        };
        self.scan = Some(Scan { slot, reader, tombstones, due: Moment::NEVER, resume_at: Moment::default() });
    }

    /// Handles the disk's reply, and deletes the values in it that expired at least `grace` ago.
    pub(super) fn on_reply(
        &mut self,
        reply: DiskReply,
        grace: Duration,
        env: &mut GcEnv<'_>,
    ) -> Result<(), UnexpectedReply> {
        let scan = self.scan.as_mut().ok_or(UnexpectedReply)?;
        scan.resume_at = env.now;
        match reply {
            DiskReply::DueListed { page: Some(page), .. } => {
                if let Some(time) = page.next_due {
                    scan.due = scan
                        .due
                        .min(env.now + time_until_aged(time, grace, env.node_time).max(scan_interval(grace)));
                }
                scan.reader.on_page(page.keys);
            }
            DiskReply::ReadMany { found, .. } => {
                scan.reader.on_read(&found);
                for (key, stored) in found {
                    if let Stored::Present(record) = stored {
                        scan.inspect(key, &record, grace, env);
                    }
                }
            }
            // The slot is corrupt. Try again when it has been rebuilt.
            DiskReply::DueListed { page: None, .. } => {
                (scan.reader, scan.due) = (SlotReader::of_keys(Vec::new()), env.now + grace)
            }
            _ => return Err(UnexpectedReply),
        }
        Ok(())
    }
}

impl Scan {
    fn inspect(&mut self, key: Bytes, record: &Record, grace: Duration, env: &mut GcEnv<'_>) {
        self.tombstones = self.tombstones.map(|count| count + u64::from(record.is_tombstone()));
        let Some(wait) = time_until_due(record, grace, env) else { return };
        // The delete may fail, so the next scan checks for it.
        let next_scan_in = if wait.is_zero() { grace } else { wait.max(scan_interval(grace)) };
        self.due = self.due.min(env.now + next_scan_in);
        if wait.is_zero() && record.lock().is_some() {
            env.out.push(Effect::Settle { key });
            self.resume_at = self.resume_at + PAUSE_PER_DELETE;
        } else if wait.is_zero() && record.gone_from() <= Some(env.expired_by(self.slot)) {
            // All of the record's values have expired, so its context covers no other value.
            env.out.push(Effect::Delete { key, context: record.context().clone() });
            self.resume_at = self.resume_at + PAUSE_PER_DELETE;
        }
    }
}
