//! Drops scanned entries that replay does not need, so that a long log can be recovered in little memory.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;
use starling_core::causality::RecordHash;
use starling_core::ring::slot::Slot;

use super::{Entry, Scanner};

impl Scanner {
    /// Drops entries that are already in the store or are superseded by a later entry for the same key. The
    /// later entry inherits the `old` hash, so the slot checksums are unaffected. The first entry is always
    /// kept, to show where the log starts.
    pub fn coalesce(&mut self) {
        let low_water = self.scan.checkpoint().1.low_water;
        let (entries, hasher) = (&mut self.scan.entries, RandomState::new());
        let needed = entries.partition_point(|(lsn, _)| *lsn <= low_water).max(1)..entries.len();
        // The kept entries move to the end of the vector, and start at this index.
        let mut kept_from = entries.len();
        // For each key, the index of its oldest kept entry.
        let mut oldest = HashTable::<usize>::with_capacity(needed.len());
        for index in needed.rev() {
            let (unread, kept) = entries.split_at_mut(kept_from);
            let (_, entry) = &unread[index];
            match entry {
                Entry::Put { old, .. } | Entry::Removed { old, .. } => {
                    let key_at = |at: &usize| key_of(&kept[at - kept_from].1);
                    let (key, hash_at) = (key_of(entry), |at: &usize| hasher.hash_one(key_at(at)));
                    let found = oldest.entry(hasher.hash_one(key), |at| key_at(at) == key, hash_at);
                    let later = found.or_insert(kept_from - 1).into_mut();
                    if *later >= kept_from && absorb(&mut kept[*later - kept_from].1, entry, *old) {
                        continue;
                    }
                    *later = kept_from - 1;
                }
                // These entries hold absolute slot checksums, so changes must not be coalesced across them.
                Entry::Checkpoint(_) | Entry::CorruptDropped { .. } => oldest = HashTable::new(),
                Entry::Meta(_) => {}
            }
            kept_from -= 1;
            entries.swap(index, kept_from);
        }
        entries.drain(kept_from.min(1)..kept_from);
    }
}

fn key_of(entry: &Entry) -> Option<(Slot, &[u8])> {
    match entry {
        Entry::Put { slot, key, .. } | Entry::Removed { slot, key, .. } => Some((*slot, key)),
        Entry::Meta(_) | Entry::Checkpoint(_) | Entry::CorruptDropped { .. } => None,
    }
}

/// If `later` replaces the record that `earlier` wrote, sets its `old` hash to `before` and returns true. If
/// the store lost that record in between, the hashes do not match; both entries are then kept, and the slot
/// checksum reveals the loss.
fn absorb(later: &mut Entry, earlier: &Entry, before: RecordHash) -> bool {
    let written = if let Entry::Put { value, .. } = earlier { value.hash() } else { RecordHash(0) };
    match later {
        Entry::Put { old, .. } | Entry::Removed { old, .. } if *old == written => {
            *old = before;
            true
        }
        _ => false,
    }
}
