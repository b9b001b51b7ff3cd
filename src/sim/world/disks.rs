//! Disk requests, disk replies and injected corruption.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Change, Record};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::RingView;
use starling_core::time::Moment;
use starling_protocol::input::Input;
use starling_protocol::storage::op::{DiskReply, DiskRequest, Ticket};

use super::super::faults::FaultKind;
use super::super::host::{self, Loss};
#[cfg(test)]
use super::super::planted::Planted;
use super::super::trace::About;
use super::{Event, World};

/// How many records are tried when looking for one that is safe to corrupt.
const DAMAGE_CANDIDATES_MAX: usize = 8;

impl World {
    pub(super) fn ask_disk(&mut self, index: usize, ticket: Ticket, request: DiskRequest) {
        self.trace.disk_asked(index, ticket, &request);
        if let DiskRequest::Update { key, change: Change::Merge { record, .. }, .. } = &request {
            self.violations.extend(self.dots.passed(key, record));
        }
        let owns_slot = self.owns_removed(index, &request);
        self.observer.disk_requested(index, self.now, ticket, &request, owns_slot);
        if let DiskRequest::Remove { slot, .. } = &request {
            self.hint_removal_requested(index, ticket, *slot);
        }
        self.schedule_saw_disk_request(index, ticket, &request);
        #[cfg(test)]
        self.planted.saw_disk_request(&request);
        let delay = Duration::from_micros(self.rng.between(5, 100));
        let host = &mut self.hosts[index];
        host.disk.submit(ticket, request);
        let Some(process) = &mut host.process else { return };
        if !process.disk_is_busy {
            process.disk_is_busy = true;
            let (at, boot) = (self.now + host.slowed(delay), host.boot);
            self.enqueue(at, Event::DiskExecute { host: index, boot });
        }
    }

    /// Whether the request removes a record from a slot that the node replicates.
    fn owns_removed(&self, index: usize, request: &DiskRequest) -> bool {
        let DiskRequest::Remove { slot, .. } = request else { return false };
        let Some(node) = self.hosts[index].process.as_ref().map(|process| &process.node) else {
            return false;
        };
        node.ring_view().is_some_and(|view| view.slot(*slot).is_owner(node.id()))
    }

    /// Notifies the observer if a removal is of a hint, i.e. from a slot that the node does not replicate.
    /// Former replicas are excluded: a node with an old ring may have an acknowledgement from one that has
    /// since handed its records over.
    fn hint_removal_requested(&mut self, index: usize, ticket: Ticket, slot: Slot) {
        let Some(newest) = self.newest_view() else { return };
        let Some(node) = self.hosts[index].process.as_ref().map(|process| &process.node) else { return };
        let Some(view) = node.ring_view().map(|view| view.slot(slot)) else { return };
        if !view.is_owner(node.id()) {
            let owners = view.read_set().iter().filter(|id| newest.slot(slot).is_owner(**id));
            let owners = owners.filter_map(|id| self.ids.get(id).copied()).collect();
            self.observer.hint_removal_requested(index, ticket, owners);
        }
    }

    /// The ring view with the newest version among the running nodes.
    pub(super) fn newest_view(&self) -> Option<&RingView> {
        let views = self.hosts.iter().filter_map(|host| host.process.as_ref()?.node.ring_view());
        views.max_by_key(|view| view.version())
    }

    pub(super) fn disk_works(&mut self, index: usize, boot: u64) {
        let host = &mut self.hosts[index];
        let Some(process) = &mut host.process else { return };
        if host.boot != boot {
            return;
        }
        process.disk_is_busy = false;
        match host.disk.execute() {
            Ok(replies) => {
                let may_crash = replies.iter().any(|reply| matches!(reply, DiskReply::Applied { .. }));
                self.disk_replies(index, boot, replies);
                self.disk_writes(index);
                if may_crash
                    && self.may_crash_node()
                    && self.rng.chance(self.swarm.crash_after_applied_per_mille)
                    && self.inject(FaultKind::CrashApplied)
                {
                    let down = self.down_time();
                    self.crash(index, down, "crashes after applying a write, before the sync");
                }
            }
            Err(error) => self.report_malfunction(index, &format!("cannot execute disk requests: {error}")),
        }
    }

    /// Whether crashes are allowed now. They are not during a fault-free bootstrap.
    fn may_crash_node(&self) -> bool {
        self.in_safety_phase && (self.swarm.from_the_start || self.begun > Moment::default())
    }

    fn disk_writes(&mut self, index: usize) {
        let longest = u64::try_from(self.swarm.sync_max.as_micros()).unwrap_or(u64::MAX);
        let host = &mut self.hosts[index];
        #[cfg(test)]
        let has_started = host.process.as_ref().is_some_and(|process| process.has_started);
        if let Some(_through) = host.disk.write() {
            let delay = host.slowed(Duration::from_micros(self.rng.between(100, longest.max(100))));
            let (at, boot) = (self.now + delay, host.boot);
            self.enqueue(at, Event::DiskSynced { host: index, boot });
            #[cfg(test)]
            if has_started && self.planted.is(Planted::DurableBeforeTheSync) {
                self.disk_replies(index, boot, vec![DiskReply::Durable { through: _through }]);
            }
        }
    }

    pub(super) fn disk_synced(&mut self, index: usize, boot: u64) {
        if self.hosts[index].boot != boot || self.hosts[index].process.is_none() {
            return;
        }
        if std::mem::take(&mut self.hosts[index].sync_fails) {
            // After a failed sync the disk's contents are unknown, because some systems drop the pages that
            // they could not write. The node must exit, and recover from whatever it finds at the next start.
            let down = self.down_time();
            return self.crash(index, down, "exits after a failed sync");
        }
        match self.hosts[index].disk.sync(&mut self.rng) {
            Ok(replies) => {
                self.disk_replies(index, boot, replies);
                self.disk_writes(index);
                if self.may_crash_node()
                    && self.rng.chance(self.swarm.crash_after_durable_per_mille)
                    && self.inject(FaultKind::CrashDurable)
                {
                    let down = self.down_time();
                    self.crash(index, down, "crashes after a sync");
                }
            }
            Err(error) => self.report_malfunction(index, &format!("cannot sync its disk: {error}")),
        }
    }

    fn disk_replies(&mut self, index: usize, boot: u64, replies: Vec<DiskReply>) {
        for reply in replies {
            // The previous reply may have made the node exit.
            if self.hosts[index].boot != boot || self.hosts[index].process.is_none() {
                return;
            }
            #[cfg(test)]
            if self.planted.drops_reply(&reply) {
                continue;
            }
            #[cfg(test)]
            let reply = self.planted.alter_disk_reply(reply);
            let (kind, number) = match &reply {
                DiskReply::Applied { lsn, ticket, .. } => (b'u', lsn.0 << 32 | ticket.0),
                DiskReply::Read { lsn, ticket, .. } => (b'r', lsn.0 << 32 | ticket.0),
                DiskReply::ReadHash { lsn, ticket, .. } => (b'H', lsn.0 << 32 | ticket.0),
                DiskReply::Removed { lsn, ticket, .. } => (b'x', lsn.0 << 32 | ticket.0),
                DiskReply::Sums { ticket, .. } => (b's', ticket.0),
                DiskReply::Listed { ticket, .. } => (b'l', ticket.0),
                DiskReply::History { ticket, .. } => (b'h', ticket.0),
                DiskReply::KeysListed { lsn, ticket, .. } => (b'k', lsn.0 << 32 | ticket.0),
                DiskReply::ReadMany { ticket, .. } => (b'R', ticket.0),
                DiskReply::Compared { lsn, ticket, .. } => (b'c', lsn.0 << 32 | ticket.0),
                DiskReply::MetaApplied { lsn, .. } => (b'm', lsn.0),
                DiskReply::Mended { ticket, .. } => (b'M', ticket.0),
                DiskReply::DamageFound { slots, .. } => (b'D', slots.len() as u64),
                DiskReply::Durable { through } => (b'd', through.0),
            };
            self.trace.event(self.now, kind, index, number);
            if let DiskReply::Compared { ticket, .. } = &reply {
                for (key, lsn, record) in self.hosts[index].disk.take_found_equal(*ticket) {
                    self.observer.found_equal(index, self.now, &key, lsn, &record, &mut self.dots);
                }
            }
            let trigger = self.trigger_of_reply(index, &reply);
            self.trace.disk_replied(self.now, index, &reply);
            self.input(index, Input::Disk(reply));
            if let Some(trigger) = trigger {
                self.trigger(trigger);
            }
        }
    }

    /// Corrupts a random record in a node's store. To keep the record recoverable, this affects only one node
    /// at a time, and only records that are durable on all other replicas. Either a bit flips immediately, or
    /// the record silently disappears when the store is next opened.
    pub(super) fn damage_random_record(&mut self, index: usize) {
        if self.rng.chance(500) {
            self.hosts[index].loses = Loss::Some;
            return self.note(About::All, || {
                format!("the store of {} will lose a record at the next start", host::name(index))
            });
        }
        let Some((slot, key)) = self.pick_damageable_record(index) else { return };
        self.hosts[index].disk.damage(slot, &key);
        self.record_damaged(index, slot, &key, "is corrupted");
    }

    /// Flips a bit in a node's stored record of this key.
    pub(super) fn damage(&mut self, index: usize, key: &Bytes) -> Result<(), String> {
        let (slot, disk) = (Slot::of_key(key), &mut self.hosts[index].disk);
        // Flush first, or a copy of the record in the log would overwrite the corruption.
        disk.catch_up()?;
        disk.damage(slot, key);
        if !disk.is_rotten() {
            return Err(format!("the disk of {} has no record of this key", host::name(index)));
        }
        self.record_damaged(index, slot, key, "is corrupted");
        Ok(())
    }

    /// Removes a record from a newly opened store, if a loss was planned.
    pub(super) fn maybe_lose_record(&mut self, index: usize) -> Result<(), String> {
        if !self.in_safety_phase {
            return Ok(());
        }
        let lost = match std::mem::replace(&mut self.hosts[index].loses, Loss::Nothing) {
            Loss::Nothing => None,
            Loss::Some => self.pick_damageable_record(index),
            Loss::Of(key) => {
                // Flush first, or a copy of the record in the log would restore it.
                self.hosts[index].disk.catch_up()?;
                Some((Slot::of_key(&key), key))
            }
        };
        if let Some((slot, key)) = lost {
            self.hosts[index].disk.lose(slot, &key);
            self.record_damaged(index, slot, &key, "is lost");
        }
        Ok(())
    }

    fn record_damaged(&mut self, index: usize, slot: Slot, key: &Bytes, what: &str) {
        self.observer.record_damaged(index, key);
        self.note(About::All, || {
            let key = String::from_utf8_lossy(key);
            format!("the record of {key} (slot {slot}) on {} {what}", host::name(index))
        });
        let at = self.now + Duration::from_millis(self.rng.between(100, 10_000));
        self.enqueue(at, Event::Scrub { host: index });
    }

    /// A random record that is safe to corrupt on this machine.
    pub(super) fn pick_damageable_record(&mut self, index: usize) -> Option<(Slot, Bytes)> {
        if self.hosts.iter().any(|host| host.disk.is_rotten()) {
            return None;
        }
        let others = self.hosts.len().min(self.replicas.get()) - 1;
        let keys = self.hosts[index].disk.keys_in_store();
        for _ in 0..DAMAGE_CANDIDATES_MAX {
            let (slot, key) = self.rng.pick(&keys)?;
            let records = self.hosts.iter_mut().map(|host| host.disk.holds_durably(key));
            let records: Vec<Option<Record>> = records.collect();
            let equal = records.iter().filter(|record| **record == records[index]).count() - 1;
            if others > 0
                && records[index].is_some()
                && equal >= others
                && self
                    .owner_hosts(*slot)
                    .is_some_and(|mut owners| owners.all(|owner| records[owner] == records[index]))
            {
                return Some((*slot, key.clone()));
            }
        }
        None
    }

    /// The hosts of a slot's replicas, if any running node knows them. A slot is rebuilt only from replicas,
    /// not from hints.
    fn owner_hosts(&self, slot: Slot) -> Option<impl Iterator<Item = usize> + '_> {
        Some(self.newest_view()?.slot(slot).read_set().iter().filter_map(|id| self.ids.get(id).copied()))
    }

    /// Scrubs a node's disk, and repeats every second until all corruption is repaired.
    pub(super) fn disk_scrubs(&mut self, index: usize) {
        // While the host is paused or down the scrub waits.
        if self.hosts[index].process.is_some() && self.hosts[index].paused_until <= self.now {
            let boot = self.hosts[index].boot;
            // The scrub needs the store to have caught up with the log. With few writes, that may never
            // happen by itself.
            let disk = &mut self.hosts[index].disk;
            match disk.catch_up().and_then(|()| disk.scrub()) {
                Ok(replies) => self.disk_replies(index, boot, replies),
                Err(error) => self.report_malfunction(index, &format!("cannot read its disk: {error}")),
            }
        }
        if self.hosts[index].disk.is_rotten() {
            let at = self.now + Duration::from_secs(1);
            self.enqueue(at, Event::Scrub { host: index });
        }
    }
}
