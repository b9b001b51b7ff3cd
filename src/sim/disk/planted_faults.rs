//! Planted bugs in the storage engine.

use bytes::Bytes;
use starling_core::planted::{self, Planted};
use starling_core::rng::Rng;
use starling_core::stored_value::StoredValue;
use starling_storage::engine::{Engine, FlushBatch};
use starling_storage::log::Scanner;
use starling_storage::store::{MemoryStore, Replacement, Store};
use starling_storage::sums;

use super::{Content, Disk, all_slots};

/// Called after a crash.
pub(crate) fn crashed(disk: &mut Disk, rng: &mut Rng) {
    disk.sums.is_kept = planted::is(Planted::SumsOutliveACrash);
    if planted::is(Planted::LostAsAbsent) {
        lose_record(disk, rng);
    }
}

/// Planted bug: the store silently loses a record.
fn lose_record(disk: &mut Disk, rng: &mut Rng) {
    let Content::Closed(store) = &mut disk.content else { return };
    let (first, last) = all_slots();
    let mut held = Vec::new();
    let seen = store.scan(first, last, &mut |slot, key, _| held.push((slot, Bytes::copy_from_slice(key))));
    let (Ok(()), Some((slot, key))) = (seen, rng.pick(&held).cloned()) else { return };
    let through = store.through().unwrap_or_default();
    _ = store.replace(&[Replacement::new(slot, key, None)], through);
}

/// Planted bug: recovery truncates the log at the first corrupt segment.
pub(super) fn truncate_log(disk: &mut Disk) {
    if planted::is(Planted::LogCutInTheMiddle) {
        let mut scanner = Scanner::new(disk.log);
        let sound = disk
            .segments
            .iter()
            .take_while(|segment| scanner.segment(segment.generation, &segment.bytes).is_ok());
        disk.segments.truncate(sound.count());
    }
}

/// Planted bug: a flush merges records with the stored versions instead of replacing them.
pub(super) fn merged(mut flush_batch: FlushBatch, store: &MemoryStore) -> FlushBatch {
    for new in flush_batch.records.iter_mut().filter(|_| planted::is(Planted::FlushMerges)) {
        let open = |value: Option<&StoredValue>| value.and_then(|value| value.open(&new.key).ok());
        let held = store.get(new.slot, &new.key).ok().flatten();
        if let (Some(held), Some(mut record)) = (open(held.as_ref()), open(new.value.as_ref())) {
            record.merge(&held);
            new.value = Some(StoredValue::encode(&new.key, &record));
        }
    }
    flush_batch
}

/// Called after a flush. The cache holds the unmerged records, and would hide the bug in [`merged`] until
/// they are evicted.
pub(super) fn flushed(engine: &mut Engine<MemoryStore>) {
    if planted::is(Planted::FlushMerges) {
        engine.clear_cache();
    }
}

/// Planted bug: the slot checksums from before a crash are reused after it.
#[derive(Debug, Default)]
pub(super) struct Sums {
    last: Option<sums::Sums>,
    is_kept: bool,
}

impl Sums {
    pub(super) fn remember(&mut self, engine: &Engine<MemoryStore>) {
        self.last = Some(engine.sums().clone());
    }

    pub(super) fn restore(&mut self, engine: &mut Engine<MemoryStore>) {
        if std::mem::take(&mut self.is_kept)
            && let Some(sums) = self.last.take()
        {
            engine.spoil_sums(sums);
        }
    }
}
