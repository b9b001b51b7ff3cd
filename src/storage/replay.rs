//! Replays the log into a memtable, one segment at a time, so that a start needs no more memory than the node had before.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::id::Lsn;
use starling_core::stored_value::StoredValue;

use super::decisions::{DecisionHistory, new_decision};
use super::encoded::Encoded;
use super::history::ChangeHistory;
use super::log::{Entry, LogId, Scan, Scanner, SegmentName, Untrusted, read_entries};
use super::memtable::{IndexUpdate, Memtable, Version};
use super::op::{MetaEntry, MetaKey};
use super::sums::Sums;

/// The state that a log describes; the input of [`Engine::recover`](super::engine::Engine::recover).
#[derive(Debug)]
pub struct Replay {
    log: LogId,
    pub scan: Scan,
    pub meta: BTreeMap<MetaKey, Bytes>,
    pub(super) sums: Sums,
    pub(super) memtable: Memtable,
    pub(super) history: ChangeHistory,
    pub(super) decisions: DecisionHistory,
    /// The entries up to this LSN are gone, or are not replayed.
    pub(super) skipped: Lsn,
    /// The entries up to this LSN have been replayed, or are not needed.
    pub(super) through: Lsn,
}

impl Scanner {
    /// Starts the replay, which must be given the same segments.
    #[must_use]
    pub fn finish(self) -> Replay {
        let Scanner { log, scan, .. } = self;
        let meta = scan.checkpoint.meta.iter().cloned().collect();
        let sums = scan.checkpoint.sums.iter().copied().collect();
        let mut history = ChangeHistory::default();
        history.begin_after(scan.start);
        Replay {
            log,
            meta,
            sums,
            memtable: Memtable::default(),
            history,
            decisions: DecisionHistory::default(),
            skipped: scan.start,
            through: scan.start,
            scan,
        }
    }
}

impl Replay {
    /// Scans and replays a log that is in memory, given each segment's generation and bytes.
    pub fn of<'a>(
        log: LogId,
        mut segments: impl Iterator<Item = (u64, &'a [u8])> + Clone,
    ) -> Result<Replay, Untrusted> {
        let mut scanner = Scanner::new(log);
        segments.clone().try_for_each(|(generation, bytes)| scanner.segment(generation, bytes).map(drop))?;
        let mut replay = scanner.finish();
        segments.try_for_each(|(generation, bytes)| replay.segment(generation, bytes))?;
        Ok(replay)
    }

    /// Sets the memory budget of the change history, and skips the entries that could not fit in it.
    pub fn set_history_bytes(&mut self, bytes: u64) {
        let needed_after = Lsn(self.scan.end.0.saturating_sub(ChangeHistory::changes_max(bytes)));
        self.history.set_bytes_max(bytes);
        self.history.begin_after(self.scan.start.max(needed_after));
        self.through = self.scan.start.max(needed_after.min(self.scan.checkpoint.low_water));
        self.skipped = self.through;
    }

    /// Replays the next segment.
    pub fn segment(&mut self, generation: u64, bytes: &[u8]) -> Result<(), Untrusted> {
        read_entries(SegmentName { log: self.log, generation }, bytes, self.through, |lsn, entry| {
            // After a gap, `through` never reaches the end of the log, and the engine refuses the replay.
            if lsn.0 == self.through.0 + 1 {
                self.through = lsn;
                self.apply(lsn, entry);
            }
        })
    }

    /// Slot checksums and metadata are replayed from the checkpoint entry onwards. Records are replayed from the
    /// checkpoint's low-water mark, which is earlier.
    fn apply(&mut self, lsn: Lsn, entry: Entry) {
        let is_after_checkpoint = lsn > self.scan.checkpointed_at;
        let (slot, key, old, value) = match entry {
            Entry::Put { slot, key, old, value } => (slot, key, old, Some(value)),
            Entry::Removed { slot, key, old } => (slot, key, old, None),
            Entry::Meta(entries) if is_after_checkpoint => return replace_meta(&mut self.meta, entries),
            Entry::CorruptDropped { slot, sum } if is_after_checkpoint => return self.sums.set(slot, sum),
            Entry::Meta(_) | Entry::CorruptDropped { .. } | Entry::Checkpoint(_) => return,
        };
        let encoded = value.as_ref().map(Encoded::of);
        if lsn > self.history.floor() {
            self.history.push(lsn, slot, &key, None, encoded);
        }
        if self.meta.contains_key(&MetaKey::HasDecisions)
            && let Some((_, Ok(record))) = encoded.map(Encoded::open_trusted)
            && let Some(decision) = new_decision(None, &record)
        {
            self.decisions.push(lsn, &key, decision);
        }
        if is_after_checkpoint {
            self.sums.change(slot, old, value.as_ref().map_or(RecordHash::ABSENT, StoredValue::hash));
        }
        if lsn > self.scan.checkpoint.low_water {
            // Always rewrite the index entry, since a crash may have rolled the index back further than the record.
            let update =
                value.as_ref().map(|value| IndexUpdate { state: value.summary().state, before_ballot: None });
            planted!(IndexNotReplayed => let update = None);
            self.memtable.insert(slot, &key, encoded, update, Version { lsn, old }, || None);
        }
    }
}

pub(super) fn replace_meta(meta: &mut BTreeMap<MetaKey, Bytes>, entries: Vec<MetaEntry>) {
    for (key, value) in entries {
        match value {
            Some(value) => meta.insert(key, value),
            None => meta.remove(&key),
        };
    }
}
