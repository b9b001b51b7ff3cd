//! Garbage collection of the value log.
//!
//! 1. Choose the *victims*: the segments with the smallest share of live data.
//! 2. Scan the headers in sled. Append every body that is in a victim to the log again, and update its
//!    header.
//! 3. Wait for a checkpoint, after which sled can no longer fall back to the old headers.
//! 4. Delete the victims.
//!
//! The store thread does this in small steps between flush batches, so no key changes while it is being
//! moved. The store is complete after every step, so a compaction can be abandoned at any time.
//! It keeps no state on disk: the segments that it has partly emptied are the first choice of the next one.
//!
//! WiscKey scans the value log instead, and looks up each key. Scanning the headers reads no garbage, needs no
//! keys in the log, and updates each slot once for all victims. Reusing the gaps in place would avoid moving
//! values, but would rewrite a whole page of the file for each small value.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_storage::store::StoreError;

use super::schedule::GARBAGE_PERCENT_MIN;
use super::{Progress, STEP_BYTES};
use crate::records::usage::{StoreSize, Usage};
use crate::records::value_log::Segment;
use crate::records::{SledStore, value_log_failed};

/// A step also ends when it has scanned this many headers.
const STEP_HEADERS: usize = 2_048;

/// A compaction in progress.
#[derive(Debug)]
pub(crate) struct ValueCompaction {
    victims: BTreeSet<Segment>,
    /// The slot in which the scan continues, and the last key scanned in it; `None` once the scan is complete.
    cursor: Option<(Slot, Option<Bytes>)>,
}

impl ValueCompaction {
    /// Starts a compaction that may use `room` bytes of disk space.
    pub(crate) fn start(store: &SledStore, usage: &Usage, room: u64) -> ValueCompaction {
        // The other half is for sled, and for flushes in the meantime.
        let victims = choose_victims(&store.values.lengths(), usage, room / 2);
        victims.iter().for_each(|victim| store.values.close_segment(*victim));
        ValueCompaction { victims, cursor: Some((Slot::default(), None)) }
    }

    pub(crate) fn step(
        &mut self,
        store: &SledStore,
        usage: &mut Usage,
        room: u64,
    ) -> Result<Progress, StoreError> {
        if let Some(cursor) = self.cursor.take() {
            let needed: u64 = self.victims.iter().map(|victim| usage.live_bytes(*victim)).sum();
            if self.victims.is_empty() || needed > room {
                self.victims.clear();
                return Ok(Progress::OutOfSpace);
            }
            return self.move_bodies(cursor, store, usage);
        }
        let Some(victim) = self.victims.pop_first() else { return Ok(Progress::Finished) };
        store.values.remove(victim).map_err(value_log_failed)?;
        Ok(Progress::Continues(0))
    }

    /// Bodies are moved unchanged, so a corrupt record stays corrupt until the scrub or a read finds it.
    fn move_bodies(
        &mut self,
        (first, mut after): (Slot, Option<Bytes>),
        store: &SledStore,
        usage: &mut Usage,
    ) -> Result<Progress, StoreError> {
        let (mut live, mut bytes, mut scanned) = (Vec::new(), 0, 0);
        let mut slots = (first.get()..SLOTS).flat_map(Slot::new);
        while self.cursor.is_none()
            && let Some(slot) = slots.next()
        {
            store.headers.scan(slot, after.take().as_deref(), |entry| {
                let location = entry.header().body;
                if self.victims.contains(&location.segment) {
                    store.values.prefetch(location);
                    bytes += location.length as usize;
                    live.push((slot, entry.clone()));
                }
                scanned += 1;
                self.cursor =
                    (bytes >= STEP_BYTES || scanned >= STEP_HEADERS).then(|| (slot, Some(entry.key.clone())));
                Ok(self.cursor.is_none())
            })?;
        }
        let (mut changes, mut bodies) = (Vec::new(), Vec::with_capacity(bytes));
        for (slot, entry) in &live {
            if let Some(body) = store.values.read(entry.header().body).map_err(value_log_failed)? {
                bodies.extend_from_slice(&body);
                changes.push((*slot, &entry.key, Some(entry.header())));
            }
        }
        store.write_split(changes, &[&bodies], usage)?;
        Ok(if self.cursor.is_some() { Progress::Continues(bodies.len() as u64) } else { Progress::Emptied })
    }
}

/// The segments that have at least the average share of garbage, emptiest first, as long as their live data
/// fits in `room`.
fn choose_victims(lengths: &BTreeMap<Segment, u64>, usage: &Usage, mut room: u64) -> BTreeSet<Segment> {
    let StoreSize { live_bodies, value_log, dead_segments, .. } = usage.size(lengths);
    if dead_segments > 0 && value_log.saturating_sub(live_bodies) <= value_log * GARBAGE_PERCENT_MIN / 100 {
        // Too little garbage to justify moving values: only delete the segments without live data.
        room = 0;
    }
    let live_per_mille = |live: u64, length: u64| live * 1_000 / length.max(1);
    let ranked = BTreeSet::from_iter(
        lengths
            .iter()
            .map(|(&segment, &length)| (live_per_mille(usage.live_bytes(segment), length), segment)),
    );
    let candidates =
        ranked.into_iter().take_while(|(share, _)| *share <= live_per_mille(live_bodies, value_log));
    let fitting = candidates.filter_map(|(_, segment)| {
        room = room.checked_sub(usage.live_bytes(segment))?;
        Some(segment)
    });
    fitting.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::header::Header;
    use crate::records::value_log::Location;

    #[test]
    fn victims_are_the_emptiest_segments_that_fit() {
        let (mut usage, slot) = (Usage::default(), Slot::default());
        usage.counted_through = Some(slot);
        for (segment, length) in [(1, 30), (2, 100), (3, 10), (5, 60)] {
            let header = Header { body: Location { segment, offset: 0, length }, ..Header::default() };
            usage.replace(slot, b"key", None, Some(header));
        }
        let lengths = (1..=5).map(|segment| (segment, 100)).collect();
        assert_eq!(choose_victims(&lengths, &usage, 1_000), [1, 3, 4].into());
        assert_eq!(choose_victims(&lengths, &usage, 39), [3, 4].into());
        assert_eq!(choose_victims(&lengths, &usage, 0), [4].into());
        // With almost no garbage, only the segment without live data is worth compacting.
        let lengths = [(1, 31), (2, 100), (3, 10), (4, 1), (5, 60)].into();
        assert_eq!(choose_victims(&lengths, &usage, 1_000), [4].into());
    }
}
