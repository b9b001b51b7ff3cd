//! Tracks the writes of clones and zombies. Their disks are not checked, but their records may spread to
//! other nodes.

use starling_core::causality::{Applied, Change};
use starling_storage::op::{DiskReply, DiskRequest, Ticket};

use super::{DiskOperation, Observer};
use crate::invariants::honest_contexts::{ExecutedWrite, RecordSummary};

impl Observer {
    /// The process on this host continues as a zombie, with its pending disk requests.
    pub(in super::super) fn became_zombie(&mut self, host: usize) {
        self.hosts[host].has_had_a_zombie = true;
        let pending = self.hosts[host].pending.drain(..);
        let puts = pending.filter_map(|(ticket, key, requested)| match requested {
            DiskOperation::Put { write, .. } => Some((ticket, (key, *write))),
            _ => None,
        });
        self.duplicate_puts = puts.collect();
    }

    /// A clone or zombie sends a request to its disk.
    pub(in super::super) fn duplicate_disk_requested(&mut self, ticket: Ticket, request: &DiskRequest) {
        // An earlier process may have exited with this ticket pending.
        self.duplicate_puts.remove(&ticket);
        let DiskRequest::Update { key, change, .. } = request else { return };
        let key = self.number(key);
        match change {
            Change::Put(put) => {
                self.writes.insert(put.dot, key);
                self.duplicate_puts.insert(ticket, (key, ExecutedWrite::from(put)));
            }
            Change::Merge { record, .. } => _ = self.key_writes[key].add_state(&RecordSummary::of(record)),
            Change::Announce(_) | Change::Compact(_) => {}
        }
    }

    /// The disk of a clone or zombie replies. A put that was refused, or that adopted an earlier attempt,
    /// wrote nothing under its dot.
    pub(in super::super) fn duplicate_disk_replied(&mut self, reply: &DiskReply) {
        if let DiskReply::Applied { ticket, applied, .. } = reply
            && let Some((key, write)) = self.duplicate_puts.remove(ticket)
            && matches!(applied, Applied::Changed { .. })
        {
            self.key_writes[key].add_write(write);
        }
    }
}
