//! Planted bugs in the storage engine.

use starling_protocol::storage::sums;

use super::{Engine, Feed, MemoryStore, Planted, Store, StoredValue, planted};

/// Planted bug: a flush merges records with the stored versions instead of replacing them.
pub(super) fn merged(mut feed: Feed, store: &MemoryStore) -> Feed {
    for new in feed.batch.iter_mut().filter(|_| planted::is(Planted::FeedMerges)) {
        let open = |value: Option<&StoredValue>| value.and_then(|value| value.open(&new.key).ok());
        let held = store.get(new.slot, &new.key).ok().flatten();
        if let (Some(held), Some(mut record)) = (open(held.as_ref()), open(new.value.as_ref())) {
            record.merge(&held);
            new.value = Some(StoredValue::seal(&new.key, &record));
        }
    }
    feed
}

#[derive(Debug, Default)]
pub(super) struct Sums {
    last: Option<sums::Sums>,
    is_kept: bool,
}

impl Sums {
    pub(super) fn remember(&mut self, engine: &Engine<MemoryStore>) {
        self.last = Some(engine.sums().clone());
    }

    pub(super) fn keep(&mut self) {
        self.is_kept = true;
    }

    pub(super) fn restore(&mut self, engine: &mut Engine<MemoryStore>) {
        if std::mem::take(&mut self.is_kept)
            && let Some(sums) = self.last.take()
        {
            engine.spoil_sums(sums);
        }
    }
}
