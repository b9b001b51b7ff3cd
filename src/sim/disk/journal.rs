//! The changes that a crash would undo. The journal compares the disk before and after each request, so it does not depend on
//! the log positions in the engine's replies, which may be wrong.

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use starling_protocol::membership::Recovered;
use starling_storage::engine::Engine;
use starling_storage::op::{DiskRequest, MetaKey};
use starling_storage::store::MemoryStore;

use super::{Content, Disk};

/// The unsynced changes, preceded by those of the latest synced group. Each has the value that it replaced.
#[derive(Debug, Default)]
pub(super) struct Journal {
    pub(super) records: Vec<(Lsn, Bytes, Option<StoredValue>)>,
    meta: Vec<(Lsn, MetaKey, Option<Bytes>)>,
}

impl Journal {
    /// Call it before the engine executes a request, and drop the new record entry if nothing was logged.
    pub(super) fn add(&mut self, request: &DiskRequest, engine: &Engine<MemoryStore>) {
        let lsn = Lsn(engine.last().0 + 1);
        if let DiskRequest::Update { slot, key, .. } | DiskRequest::Remove { slot, key, .. } = request {
            self.records.push((lsn, key.clone(), engine.peek(*slot, key).ok().flatten()));
        } else if let DiskRequest::Meta { entries } = request {
            self.meta
                .extend(entries.iter().map(|(key, _)| (lsn, key.clone(), engine.meta().get(key).cloned())));
        }
    }

    pub(super) fn forget_through(&mut self, synced: Lsn) {
        self.records.retain(|(lsn, ..)| *lsn > synced);
        self.meta.retain(|(lsn, ..)| *lsn > synced);
    }
}

impl Disk {
    pub(crate) fn is_synced(&self, lsn: Lsn) -> bool {
        Some(lsn) <= self.end()
    }

    /// The position of the last record in the latest synced group.
    pub(crate) fn last_synced_record(&self) -> Option<Lsn> {
        self.journal.records.iter().map(|(lsn, ..)| *lsn).take_while(|lsn| self.is_synced(*lsn)).last()
    }

    /// Whether any of these slots has a record, or would have one after a crash. False if the disk is corrupt.
    pub(crate) fn may_hold(&self, is_meant: impl Fn(Slot) -> bool) -> bool {
        let (Content::Open(engine), false) = (&self.content, self.is_rotten()) else { return false };
        let unsynced = self.journal.records.iter().filter(|(lsn, ..)| !self.is_synced(*lsn));
        engine
            .sums()
            .iter()
            .map(|(slot, _)| slot)
            .chain(unsynced.map(|(_, key, _)| Slot::of_key(key)))
            .any(is_meant)
    }

    /// A metadata entry as the synced log has it.
    pub(crate) fn durable_meta(&self, key: &MetaKey) -> Option<&Bytes> {
        let Content::Open(engine) = &self.content else { return self.closed_meta.get(key) };
        let change = self.journal.meta.iter().find(|(lsn, of, _)| of == key && !self.is_synced(*lsn));
        change.map_or_else(|| engine.meta().get(key), |(.., before)| before.as_ref())
    }

    /// The record that a crash would bring back, if the key has changes that are not synced.
    pub(crate) fn durable_record(&self, key: &Bytes) -> Option<StoredValue> {
        let change = self.journal.records.iter().find(|(lsn, of, _)| of == key && !self.is_synced(*lsn));
        change.and_then(|(.., before)| before.clone())
    }

    /// The record that the log entry at `lsn` has replaced. Known until the group after that entry's is synced.
    pub(crate) fn replaced_at(&self, lsn: Lsn) -> Option<Record> {
        let (_, key, before) = self.journal.records.iter().rfind(|(at, ..)| *at == lsn)?;
        before.as_ref()?.open(key).ok()
    }

    pub(crate) fn lacks(&self, key: MetaKey) -> bool {
        self.durable_meta(&key).is_none()
    }

    /// One durable entry of membership, decoded.
    pub(crate) fn durable_membership(&self, key: MetaKey) -> Recovered {
        let entry = self.durable_meta(&key).map(|bytes| (key, bytes.clone()));
        Recovered::parse(&entry.into_iter().collect()).unwrap_or_default()
    }

    /// Whether a statement about a key's record is true only of versions that a crash would undo. All versions in the
    /// latest synced group count as durable, because the replies that have waited for it are being sent.
    pub(crate) fn is_premature(&self, key: &Bytes, holds: impl Fn(Option<&StoredValue>) -> bool) -> bool {
        let changes = self.journal.records.iter().filter(|(_, of, _)| of == key);
        let Some(newest) = changes.clone().position(|(lsn, ..)| !self.is_synced(*lsn)) else { return false };
        let mut versions = changes.map(|(.., before)| holds(before.as_ref()));
        !versions.by_ref().take(newest + 1).any(|holds| holds)
            && (versions.any(|holds| holds) || holds(self.peek(key).flatten().as_ref()))
    }
}
