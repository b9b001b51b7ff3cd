//! Tracks data loss: whole disks, single records, and unsynced data in a crash.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use starling_core::causality::VersionVector;
use starling_core::id::{Lsn, NodeId};
use starling_core::ring::slot::Slot;
use starling_storage::op::Ticket;

use super::reads::Reads;
use super::{DiskOperation, ObservedHost, Observer, RecordSummary};

impl Observer {
    /// A machine has lost its disk. Returns the context of each record that the disk may have held.
    pub(in super::super) fn disk_lost(&mut self, host: usize) -> BTreeMap<Bytes, VersionVector> {
        self.hosts[host].has_lost_a_disk = true;
        self.hosts[host].writes_before_loss = self.writes.keys().copied().collect();
        let mut records = BTreeMap::new();
        for (key, replica) in std::mem::take(&mut self.hosts[host].replicas) {
            let mut context = replica.applied.context.clone();
            context.join(&replica.durable.context);
            if !context.is_empty() || replica.applied.promised.is_some() {
                records.insert(self.key_names[key].clone(), context);
            }
        }
        records
    }

    /// Notes that a stored record is corrupt or missing.
    pub(in super::super) fn record_corrupted(&mut self, host: usize, key: &Bytes) {
        let key = self.number(key);
        self.hosts[host].corrupt_keys.insert(key);
    }

    /// Whether a machine's record of the key has ever been corrupt or missing.
    pub(in super::super) fn is_corrupt(&self, host: usize, key: &Bytes) -> bool {
        self.keys.get(key).is_some_and(|key| self.hosts[host].corrupt_keys.contains(key))
    }

    /// A node drops the corrupt records of a slot. They are gone unless the log still has them.
    pub(super) fn slot_discarded(&mut self, host: usize, ticket: Ticket, slot: Slot) {
        let lost =
            self.hosts[host].corrupt_keys.iter().filter(|key| Slot::of_key(&self.key_names[**key]) == slot);
        let lost: Vec<usize> = lost.copied().collect();
        let requested = lost.into_iter().map(|key| (ticket, key, DiskOperation::DropCorrupt));
        self.hosts[host].pending.extend(requested);
    }

    pub(super) fn corrupt_dropped(&mut self, host: usize, ticket: Ticket, lsn: Lsn) {
        let ObservedHost { pending, replicas, unsynced, .. } = &mut self.hosts[host];
        while let Some((_, key, _)) = pending.pop_front_if(|(other, ..)| *other == ticket) {
            let replica = replicas.entry(key).or_default();
            replica.may_be_gone = true;
            replica.is_current = false;
            unsynced.push_back((lsn, key, Rc::default()));
        }
    }

    /// A node starts from whatever survived on its disk.
    pub(in super::super) fn started(&mut self, host: usize, id: NodeId) {
        let observed = &mut self.hosts[host];
        for replica in observed.replicas.values_mut() {
            // Keep `may_be_gone` set, across any number of restarts, until the disk has returned the record.
            // Only then do we know what survived the earlier crash.
            replica.may_be_gone &= !replica.is_current;
            replica.is_current = false;
        }
        for (lsn, key, summary) in observed.unsynced.drain(..) {
            if lsn <= observed.synced {
                observed.ever_synced.entry(key).or_default().join(&summary.context);
            }
            let Some(replica) = observed.replicas.get_mut(&key) else { continue };
            if lsn <= observed.synced {
                // The entry is durable. It is still in `unsynced` only because the observer saw the record
                // after the sync, and no further sync followed.
                replica.durable = summary;
            } else if *summary == RecordSummary::default() || !summary.extends(&replica.durable) {
                // An unsynced removal may have survived the crash. Test for an empty summary too: removing a
                // register that tombstone GC has closed loses no dot and no ballot still in use, so `extends`
                // does not detect the removal.
                replica.may_be_gone = true;
            }
        }
        for replica in observed.replicas.values_mut() {
            replica.applied = replica.durable.clone();
        }
        for (_, key, requested) in observed.pending.drain(..) {
            // The request got no reply, but the disk may have executed it, and the result may have survived
            // the crash.
            if matches!(
                requested,
                DiskOperation::Remove
                    | DiskOperation::Gc
                    | DiskOperation::Compact
                    | DiskOperation::DropCorrupt
            ) && let Some(replica) = observed.replicas.get_mut(&key)
            {
                replica.may_be_gone = true;
            }
        }
        observed.hint_removals.clear();
        observed.synced = Lsn::default();
        observed.reads = Reads::of(id);
    }
}
