//! Drops scanned entries that replay does not need, so that a long log can be recovered in little memory.

use std::collections::BTreeMap;

use starling_core::causality::RecordHash;
use starling_core::id::Lsn;

use super::{Entry, Scanner};

impl Scanner {
    /// Drops entries that are already in the store or are superseded by a later entry for the same key. The
    /// later entry inherits the `old` hash, so the slot checksums are unaffected. The first entry is always
    /// kept, to show where the log starts.
    pub fn coalesce(&mut self) {
        let low_water = self.scan.checkpoint().1.low_water;
        let mut kept: Vec<(Lsn, Entry)> = Vec::new();
        // For each key, the index of its newest entry in `kept`.
        let mut newest = BTreeMap::new();
        let mut entries = std::mem::take(&mut self.scan.entries).into_iter();
        let first = entries.next();
        for (lsn, entry) in entries.rev().take_while(|(lsn, _)| *lsn > low_water) {
            match &entry {
                Entry::Put { slot, key, old, .. } | Entry::Removed { slot, key, old } => {
                    let index = newest.entry((*slot, key.clone())).or_insert(kept.len());
                    if let Some((_, later)) = kept.get_mut(*index)
                        && absorb(later, &entry, *old)
                    {
                        continue;
                    }
                    *index = kept.len();
                }
                // These entries hold absolute slot checksums, so changes must not be coalesced across them.
                Entry::Checkpoint(_) | Entry::CorruptDropped { .. } => newest.clear(),
                Entry::Meta(_) => {}
            }
            kept.push((lsn, entry));
        }
        kept.extend(first);
        kept.reverse();
        self.scan.entries = kept;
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
