//! A *slot log* holds the headers of one slot in numbered [blocks](block), in the order in which they were written. The
//! last entry for a key counts.
//!
//! ```text
//! sled     7: [a b c]   8: [d a′ ¬b]        a was overwritten, and b removed
//! memory      [· · c]      [d a  · ]        a 16-bit fingerprint for each live entry
//! ```
//!
//! A flush appends all its changes to a slot at once, whereas a sorted layout would rewrite one block for each key. A
//! lookup searches the fingerprints, and reads only a block that has a match.
//!
//! A log with too many dead entries is *rewritten*: its live entries are appended again, and the old blocks are then
//! removed, oldest first. sled keeps a prefix of its writes in a crash, and after any prefix each key has either its old or
//! its new header. So the blocks need no manifest, and the part in memory is rebuilt by reading them.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use starling_core::time::WallTime;
use starling_storage::op::DueQuery;
use starling_storage::store::StoreError;
use starling_storage::sums::SlotSum;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::block::{self, ENTRIES_MAX, Entry};

/// In place of a fingerprint: there is no live entry at this position.
const DEAD: u16 = 0;

/// Keys that are spread evenly fill this many blocks per slot only beyond a hundred million keys.
const UNCROWDED_BLOCKS_MAX: usize = 1_024;

const NEVER: WallTime = WallTime(u64::MAX);

/// The stored blocks of one slot.
pub(super) trait Blocks {
    /// Fails if the block is missing.
    fn read(&self, number: u64) -> Result<Vec<Entry>, StoreError>;

    /// Reads one entry of a block.
    fn read_entry(&self, number: u64, position: usize) -> Result<Entry, StoreError>;

    /// Atomically replaces a block, or removes it if there are no entries.
    fn write(&self, number: u64, entries: &[Entry]) -> Result<(), StoreError>;
}

/// The part of a slot log that is in memory.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotLog {
    /// Oldest first.
    blocks: Vec<BlockSummary>,
    /// The number of entries, including dead ones and removals.
    length: usize,
    /// The checksum of the live entries.
    pub(super) sum: SlotSum,
    /// No live entry has a newer operation mark.
    newest_mark: WallTime,
}

#[derive(Clone, Debug)]
struct BlockSummary {
    number: u64,
    fingerprints: [u16; ENTRIES_MAX],
    /// The earliest due time of the live entries.
    due_time: WallTime,
    /// The same, without tombstones.
    value_due_time: WallTime,
}

impl BlockSummary {
    /// Compares all positions without branching, so that the compiler uses vector instructions.
    fn has(&self, wanted: u16) -> bool {
        self.fingerprints.iter().fold(false, |found, fingerprint| found | (*fingerprint == wanted))
    }

    fn live_count(&self) -> usize {
        self.fingerprints.iter().filter(|fingerprint| **fingerprint != DEAD).count()
    }

    /// Selects this block's live entries.
    fn live<T>(&self, entries: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        entries
            .into_iter()
            .zip(self.fingerprints)
            .filter_map(|(entry, print)| (print != DEAD).then_some(entry))
    }

    fn update_due_time(&mut self, entries: &[Entry]) {
        let summaries = self.live(entries).map(|entry| entry.header().summary);
        (self.due_time, self.value_due_time) = summaries.fold((NEVER, NEVER), |(any, value), summary| {
            (any.min(summary.due_time.unwrap_or(NEVER)), value.min(summary.value_due_time().unwrap_or(NEVER)))
        });
    }
}

/// A bitmap, with which a search for many keys takes one pass over the blocks.
struct FingerprintSet([u64; 1 << 10]);

impl FingerprintSet {
    fn of<'a>(keys: impl Iterator<Item = &'a [u8]>) -> FingerprintSet {
        let mut set = FingerprintSet([0; _]);
        keys.map(fingerprint).for_each(|print| set.0[usize::from(print / 64)] |= 1 << (print % 64));
        set
    }

    fn intersects(&self, block: &BlockSummary) -> bool {
        block.fingerprints.iter().any(|print| self.0[usize::from(print / 64)] >> (print % 64) & 1 == 1)
    }
}

impl SlotLog {
    /// Builds the log from all its blocks, oldest first. Also returns the live entries, sorted by key.
    pub(super) fn replay(blocks: &[(u64, Vec<Entry>)]) -> (SlotLog, Vec<Entry>) {
        let mut by_key = Vec::from_iter(blocks.iter().flat_map(|(_, entries)| entries).enumerate());
        by_key.sort_by_key(|(_, entry)| &entry.key[..]);
        let (mut is_live, mut live) = (vec![false; by_key.len()], Vec::with_capacity(by_key.len()));
        let newest = by_key.chunk_by(|one, other| one.1.key == other.1.key).filter_map(<[_]>::last);
        for &(position, entry) in newest.filter(|(_, entry)| !entry.is_removal()) {
            is_live[position] = true;
            live.push(entry.clone());
        }
        let sum = live.iter().map(|entry| entry.header().hash).fold(SlotSum::default(), SlotSum::with);
        let mut log = SlotLog { blocks: Vec::with_capacity(blocks.len()), sum, ..SlotLog::default() };
        for (number, entries) in blocks {
            let is_live = &is_live[log.length..];
            log.push_summary(*number, entries, |position| is_live[position]);
        }
        (log, live)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Whether a lookup takes too long for the node's thread.
    pub(super) fn is_crowded(&self) -> bool {
        self.blocks.len() > UNCROWDED_BLOCKS_MAX
    }

    /// A false positive has a probability of one in 65,536 for each key in the slot, unless the slot is crowded.
    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        self.is_crowded() || self.candidates(key).next().is_some()
    }

    pub(super) fn get(&self, stored: &impl Blocks, key: &[u8]) -> Result<Option<Entry>, StoreError> {
        for (number, position) in self.candidates(key) {
            let entry = stored.read_entry(number, position)?;
            if entry.key == key {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// The block and position of each live entry with the key's fingerprint.
    fn candidates(&self, key: &[u8]) -> impl Iterator<Item = (u64, usize)> {
        let wanted = fingerprint(key);
        self.blocks.iter().rev().filter(move |block| block.has(wanted)).flat_map(move |block| {
            (0..ENTRIES_MAX).filter(move |at| block.fingerprints[*at] == wanted).map(|at| (block.number, at))
        })
    }

    /// The checksum of the live entries, except those with these keys.
    pub(super) fn sum_without(&self, stored: &impl Blocks, keys: &[&[u8]]) -> Result<SlotSum, StoreError> {
        let (wanted, mut sum) = (FingerprintSet::of(keys.iter().copied()), self.sum);
        let keys = LazyCell::new(|| HashSet::<&[u8]>::from_iter(keys.iter().copied()));
        for block in self.blocks.iter().filter(|block| wanted.intersects(block)) {
            let entries =
                block.live(stored.read(block.number)?).filter(|entry| keys.contains(&entry.key[..]));
            sum = entries.map(|entry| entry.header().hash).fold(sum, SlotSum::without);
        }
        Ok(sum)
    }

    /// Visits the blocks that may match the query, and returns the earliest due time of the others.
    pub(super) fn due(
        &self,
        stored: &impl Blocks,
        query: &DueQuery,
        mut visit: impl FnMut(Entry),
    ) -> Result<Option<WallTime>, StoreError> {
        let mut next = NEVER;
        for block in &self.blocks {
            let due_time = if query.skips_tombstones { block.value_due_time } else { block.due_time };
            if due_time <= query.due_by || self.newest_mark > query.marks_after {
                block.live(stored.read(block.number)?).for_each(&mut visit);
            } else {
                next = next.min(due_time);
            }
        }
        Ok((next != NEVER).then_some(next))
    }

    /// Applies changes to distinct keys, which must be sorted, and returns the entries that they replace. Rewrites the log
    /// if it would have more than `dead_percent_max` dead entries for every 100 live ones.
    pub(super) fn apply(
        &mut self,
        stored: &impl Blocks,
        mut changes: Vec<Entry>,
        dead_percent_max: u64,
    ) -> Result<Vec<Entry>, StoreError> {
        let replaced = self.mark_dead(stored, &changes)?;
        let new = changes.iter().filter(|entry| !entry.is_removal());
        self.sum = replaced.iter().map(|entry| entry.header().hash).fold(self.sum, SlotSum::without);
        self.sum = new.map(|entry| entry.header().hash).fold(self.sum, SlotSum::with);
        // A key that was written and removed between two flushes was never here.
        let was_present = |key| replaced.binary_search_by_key(&key, |entry| &entry.key[..]).is_ok();
        changes =
            changes.iter().filter(|entry| !entry.is_removal() || was_present(&entry.key)).cloned().collect();

        let dead = (self.length + changes.len()) as u64 - self.sum.count;
        if self.blocks.len() > 1 && 100 * dead > dead_percent_max * self.sum.count {
            self.rewrite(stored, changes)?;
        } else if !changes.is_empty() && !self.add_to_last_block(stored, &changes)? {
            block::split(&changes)
                .try_for_each(|entries| self.write_block(stored, self.next_number(), entries))?;
        }
        Ok(replaced)
    }

    /// Returns the live entries with the same keys as `changes`, sorted by key.
    fn mark_dead(&mut self, stored: &impl Blocks, changes: &[Entry]) -> Result<Vec<Entry>, StoreError> {
        let wanted = FingerprintSet::of(changes.iter().map(|entry| &entry.key[..]));
        let mut replaced = Vec::new();
        for block in self.blocks.iter_mut().filter(|block| wanted.intersects(block)) {
            let entries = stored.read(block.number)?;
            for (entry, fingerprint) in entries.iter().zip(&mut block.fingerprints) {
                if *fingerprint != DEAD && changes.binary_search_by(|new| new.key.cmp(&entry.key)).is_ok() {
                    *fingerprint = DEAD;
                    replaced.push(entry.clone());
                }
            }
            block.update_due_time(&entries);
        }
        replaced.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        Ok(replaced)
    }

    /// Replaces the last block if all changes fit in it, so that small flushes do not leave tiny blocks.
    fn add_to_last_block(&mut self, stored: &impl Blocks, changes: &[Entry]) -> Result<bool, StoreError> {
        let has_room = |last: &&BlockSummary| last.live_count() + changes.len() <= ENTRIES_MAX;
        let Some(last) = self.blocks.last().filter(has_room) else { return Ok(false) };
        let (number, old) = (last.number, stored.read(last.number)?);
        let removals = old.iter().filter(|entry| entry.is_removal());
        // A removal is needed as long as an earlier block may have the key.
        let is_needed = |entry: &&Entry| !entry.is_removal() || self.blocks.len() > 1;
        let entries =
            Vec::from_iter(removals.chain(last.live(&old)).chain(changes).filter(is_needed).cloned());
        if block::fitting(&entries) < entries.len() {
            return Ok(false);
        }
        self.blocks.pop();
        self.length -= old.len();
        self.write_block(stored, number, &entries).map(|()| true)
    }

    fn rewrite(&mut self, stored: &impl Blocks, mut live: Vec<Entry>) -> Result<(), StoreError> {
        live.retain(|entry| !entry.is_removal());
        for block in self.blocks.iter().filter(|block| block.live_count() > 0) {
            live.extend(block.live(stored.read(block.number)?));
        }
        let old =
            std::mem::replace(self, self.write_copy(live, |number, entries| stored.write(number, entries))?);
        old.blocks.iter().try_for_each(|block| stored.write(block.number, &[]))
    }

    /// Writes this log's live entries to new blocks, and returns the log of those.
    pub(super) fn write_copy(
        &self,
        mut live: Vec<Entry>,
        mut write: impl FnMut(u64, &[Entry]) -> Result<(), StoreError>,
    ) -> Result<SlotLog, StoreError> {
        // Keys that expire together then share blocks, so GC reads few of them.
        live.sort_by_cached_key(due_time);
        let mut copy = SlotLog { sum: self.sum, ..SlotLog::default() };
        for (number, entries) in (self.next_number()..).zip(block::split(&live)) {
            copy.push_summary(number, entries, |_| true);
            write(number, entries)?;
        }
        Ok(copy)
    }

    fn next_number(&self) -> u64 {
        self.blocks.last().map_or(0, |last| last.number + 1)
    }

    fn write_block(
        &mut self,
        stored: &impl Blocks,
        number: u64,
        entries: &[Entry],
    ) -> Result<(), StoreError> {
        if !entries.is_empty() {
            self.push_summary(number, entries, |position| !entries[position].is_removal());
        }
        stored.write(number, entries)
    }

    fn push_summary(&mut self, number: u64, entries: &[Entry], is_live: impl Fn(usize) -> bool) {
        let mut block = BlockSummary {
            number,
            fingerprints: [DEAD; ENTRIES_MAX],
            due_time: NEVER,
            value_due_time: NEVER,
        };
        for (position, entry) in entries.iter().enumerate().filter(|(position, _)| is_live(*position)) {
            block.fingerprints[position] = fingerprint(&entry.key);
            self.newest_mark = self.newest_mark.max(entry.header().summary.newest_mark);
        }
        block.update_due_time(entries);
        // A vector that doubles would waste several bytes per key.
        if self.blocks.len() == self.blocks.capacity() {
            self.blocks.reserve_exact(self.blocks.len() / 8 + 1);
        }
        self.blocks.push(block);
        self.length += entries.len();
    }
}

fn due_time(entry: &Entry) -> WallTime {
    entry.header().summary.due_time.unwrap_or(NEVER)
}

/// The seed is random, because clients choose the keys.
fn fingerprint(key: &[u8]) -> u16 {
    static SEED: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(()));
    (xxh3_64_with_seed(key, *SEED) as u16).max(DEAD + 1)
}

#[cfg(test)]
mod tests;
