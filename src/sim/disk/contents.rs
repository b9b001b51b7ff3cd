//! Read-only access to an open disk, for checkers and fault injection.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::Lsn;
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use starling_storage::engine::Engine;
use starling_storage::op::{DiskReply, DiskRequest, MetaKey, Stored, Ticket};
use starling_storage::store::{MemoryStore, Store};

use super::{Content, Disk, all_slots};

/// Reads a key's record, and the log position that must be synced for it to be durable.
pub(super) fn read(engine: &mut Engine<MemoryStore>, key: Bytes) -> Option<(Bytes, Lsn, Record)> {
    let mut replies = Vec::new();
    let slot = Slot::of_key(&key);
    engine.submit(Ticket(0), DiskRequest::Read { slot, key: key.clone() }, &mut replies).ok()?;
    match replies.pop() {
        Some(DiskReply::Read { stored: Stored::Present(record), lsn, .. }) => Some((key, lsn, record)),
        _ => None,
    }
}

impl Disk {
    /// The keys of all records in the store.
    pub(in super::super) fn keys_in_store(&self) -> Vec<(Slot, Bytes)> {
        let Content::Open(engine) = &self.content else { return Vec::new() };
        let (first, last) = all_slots();
        let mut held = Vec::new();
        let visit = &mut |slot, key: &[u8], _: &_| held.push((slot, Bytes::copy_from_slice(key)));
        // An in-memory store cannot fail.
        let _ = engine.store().scan(first, last, visit);
        held
    }

    /// The records that the comparison with this ticket found equal, each with its log position.
    pub(in super::super) fn take_found_equal(&mut self, ticket: Ticket) -> Vec<(Bytes, Lsn, Record)> {
        self.found_equal.remove(&ticket).unwrap_or_default()
    }

    /// The record of a key, if it would survive a crash now.
    pub(in super::super) fn holds_durably(&mut self, key: &Bytes) -> Option<Record> {
        let Content::Open(engine) = &mut self.content else { return None };
        let (_, lsn, record) = read(engine, key.clone())?;
        (lsn <= engine.synced_through()).then_some(record)
    }

    /// Reads a key. `None` if the directory is closed.
    pub(in super::super) fn look(&mut self, slot: Slot, key: &Bytes) -> Option<Stored> {
        let Content::Open(engine) = &mut self.content else { return None };
        let mut replies = Vec::new();
        engine.submit(Ticket(0), DiskRequest::Read { slot, key: key.clone() }, &mut replies).ok()?;
        match replies.pop() {
            Some(DiskReply::Read { stored, .. }) => Some(stored),
            _ => None,
        }
    }

    /// Like [`look`](Disk::look), but neither decodes the record nor touches the cache.
    pub(crate) fn peek(&self, key: &Bytes) -> Option<Option<StoredValue>> {
        let Content::Open(engine) = &self.content else { return None };
        engine.peek(Slot::of_key(key), key).ok()
    }

    /// The disk's free space. Measuring it reads every record, so only a disk with a size is measured.
    pub(in super::super) fn space(&mut self) -> DiskSpace {
        if self.is_full {
            return DiskSpace { free_bytes: 0, floor_bytes: 1, data_bytes: 0 };
        }
        let Some(size) = self.size else { return DiskSpace::UNKNOWN };
        let records = self.keys().into_iter().filter_map(|(_, key)| self.peek(&key)?);
        let data_bytes = records.map(|record| record.as_bytes().len() as u64).sum();
        DiskSpace { free_bytes: size.saturating_sub(data_bytes), floor_bytes: size / 4, data_bytes }
    }

    /// Whether no node has ever started on this disk.
    pub(in super::super) fn is_blank(&self) -> bool {
        self.segments.is_empty()
    }

    /// The keys of all records, in the store or in the log.
    pub(in super::super) fn keys(&mut self) -> Vec<(Slot, Bytes)> {
        let Content::Open(engine) = &mut self.content else { return Vec::new() };
        let (first, last) = all_slots();
        let (mut keys, mut replies) = (Vec::new(), Vec::new());
        // An in-memory store cannot fail.
        let _ = engine.submit(Ticket(0), DiskRequest::Sums { first, last }, &mut replies);
        let Some(DiskReply::Sums { sums, .. }) = replies.pop() else { return keys };
        for (slot, _) in sums {
            let mut after = None;
            loop {
                let list = DiskRequest::List { slot, after, keys_max: usize::MAX };
                let _ = engine.submit(Ticket(0), list, &mut replies);
                let Some(DiskReply::Listed { page: Some(page), .. }) = replies.pop() else { break };
                keys.extend(page.entries.into_iter().map(|(key, _)| (slot, key)));
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
        }
        keys
    }

    /// All intact records.
    pub(crate) fn records(&mut self) -> Vec<(Bytes, Record)> {
        let keys = self.keys().into_iter();
        keys.filter_map(|(_, key)| Some((key.clone(), self.peek(&key)??.open(&key).ok()?))).collect()
    }

    pub(crate) fn all_durable_meta(&self) -> BTreeMap<MetaKey, Bytes> {
        let Content::Open(engine) = &self.content else { return self.closed_meta.clone() };
        engine.meta().keys().filter_map(|key| Some((key.clone(), self.durable_meta(key)?.clone()))).collect()
    }
}
