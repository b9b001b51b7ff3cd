//! Drops the entries of a scanned log that a replay does not need, so that a long log takes little memory.

use std::collections::BTreeMap;

use super::{Entry, Scanner};
use crate::protocol::causality::RecordHash;
use crate::protocol::storage::op::Lsn;

impl Scanner {
    /// Drops the entries of records that the store has, and those that a later entry of the same key replaces. The later
    /// entry takes over the `old` hash, so that the sums come out the same. The first entry stays: it shows where the log
    /// begins.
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
                // These state sums, so a change before them must not be counted behind them.
                Entry::Checkpoint(_) | Entry::Mended { .. } => newest.clear(),
                Entry::Meta(_) => {}
            }
            kept.push((lsn, entry));
        }
        kept.extend(first);
        kept.reverse();
        self.scan.entries = kept;
    }
}

/// If `later` replaces the record that `earlier` wrote, lets it replace the one with the hash `before` instead. It does not
/// if the store lost that record in between; then both entries stay, and the sums show the loss.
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
