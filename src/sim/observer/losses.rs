//! What disks lose: all of it, single records, and what a crash takes before it was durable.

use std::rc::Rc;

use bytes::Bytes;

use super::reads::Reads;
use super::{DiskOperation, ObservedHost, Observer};
use crate::protocol::id::NodeId;
use crate::protocol::ring::slot::Slot;
use crate::protocol::storage::op::{Lsn, Ticket};

impl Observer {
    /// A machine has lost its disk.
    pub(in super::super) fn disk_lost(&mut self, host: usize) {
        self.hosts[host].replicas.clear();
        self.hosts[host].has_lost_a_disk = true;
    }

    /// Notes that a record in the store of a machine is damaged or missing.
    pub(in super::super) fn record_damaged(&mut self, host: usize, key: &Bytes) {
        let key = self.number(key);
        self.hosts[host].damaged_keys.insert(key);
    }

    /// A node drops the damaged records of a slot, so those that are not in the log are gone.
    pub(super) fn slot_discarded(&mut self, host: usize, ticket: Ticket, slot: Slot) {
        let lost =
            self.hosts[host].damaged_keys.iter().filter(|key| Slot::of_key(&self.key_names[**key]) == slot);
        let lost: Vec<usize> = lost.copied().collect();
        let requested = lost.into_iter().map(|key| (ticket, key, DiskOperation::Mend));
        self.hosts[host].pending.extend(requested);
    }

    pub(super) fn mended(&mut self, host: usize, ticket: Ticket, lsn: Lsn) {
        let ObservedHost { pending, replicas, unsynced, .. } = &mut self.hosts[host];
        while let Some((_, key, _)) = pending.pop_front_if(|(other, ..)| *other == ticket) {
            let replica = replicas.entry(key).or_default();
            replica.may_be_gone = true;
            replica.is_current = false;
            unsynced.push_back((lsn, key, Rc::default()));
        }
    }

    /// A node starts with what its disk has kept.
    pub(in super::super) fn started(&mut self, host: usize, id: NodeId) {
        let observed = &mut self.hosts[host];
        for replica in observed.replicas.values_mut() {
            // What an earlier crash may have kept is unknown until the record is seen, however many starts there
            // are until then.
            replica.may_be_gone &= !replica.is_current;
            replica.is_current = false;
        }
        for (lsn, key, summary) in observed.unsynced.drain(..) {
            let Some(replica) = observed.replicas.get_mut(&key) else { continue };
            if lsn <= observed.synced {
                // It was seen after its entry had been synced, so no further sync reported it.
                replica.durable = summary;
            } else if !summary.extends(&replica.durable) {
                replica.may_be_gone = true;
            }
        }
        for replica in observed.replicas.values_mut() {
            replica.applied = replica.durable.clone();
        }
        for (_, key, requested) in observed.pending.drain(..) {
            // The disk may have executed the request, and the crash may have kept it.
            if matches!(
                requested,
                DiskOperation::Remove | DiskOperation::Reap | DiskOperation::Compact | DiskOperation::Mend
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
