//! Disk loss and node recovery.
//!
//! The simulated operator follows the documentation. A node is recovered under its own name, from what a
//! majority of the other nodes knows about it. With three replicas, a second disk is never lost before the
//! first node has rebuilt, because that could lose writes. With more replicas, two disks may be lost at once.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};
use starling_core::id::NodeId;
use starling_core::ring::entry::Entry;
use starling_core::ring::slot::Slot;
use starling_protocol::slots::table::SlotStatus;
use starling_protocol::storage::op::MetaKey;

use super::super::disk::Disk;
use super::super::faults::FaultKind;
use super::super::host::{self, Host, Process};
use super::super::trace::About;
use super::{CopyState, Event, World};

/// The probability that a node starts with a corrupt log, in runs with the `rot-log` fault.
const LOGS_DAMAGED_PER_MILLE: u32 = 300;

/// How long a recovery waits before it asks the other nodes again.
const ASK_AGAIN: Duration = Duration::from_millis(500);

/// Whether a node can vote on ring versions. If two of three nodes forget their votes, neither can restore
/// them.
fn votes(host: &Host) -> bool {
    host.process.as_ref().is_some_and(|process| !process.node.has_forgotten_votes())
}

impl World {
    /// Occasionally erases the disk before a start.
    pub(super) fn maybe_lose_disk(&mut self, index: usize) {
        if self.in_safety_phase
            && self.swarm.lost_disk_per_mille > 0
            && self.may_lose_disk_too(index)
            && self.rng.chance(self.swarm.lost_disk_per_mille)
            && self.inject(FaultKind::LostDisk)
        {
            self.lose_disk(index);
        }
    }

    /// Occasionally flips a bit in the middle of the log before a start.
    pub(super) fn maybe_damage_log(&mut self, index: usize) {
        if self.in_safety_phase
            && self.swarm.kinds.contains(&FaultKind::RotLog)
            && self.may_lose_disk(index)
            && self.rng.chance(LOGS_DAMAGED_PER_MILLE)
            && self.inject(FaultKind::RotLog)
        {
            self.damage_log(index);
        }
    }

    /// Flips a bit in the middle of a stopped machine's log. Returns whether the log is now corrupt.
    pub(super) fn damage_log(&mut self, index: usize) -> bool {
        let host = &mut self.hosts[index];
        let is_damaged = host.process.is_none() && host.disk.damage_log(&mut self.rng);
        if is_damaged {
            host.log_is_damaged = true;
            self.note(About::All, || format!("the log of {} is corrupted", host::name(index)));
        }
        is_damaged
    }

    /// Handles a directory that a node refuses to open. If its log was corrupted on purpose, the operator
    /// follows the error message and treats the disk as lost. Returns the new disk's metadata, or `None` if
    /// the log was intact.
    pub(super) fn replace_damaged_disk(
        &mut self,
        index: usize,
        error: &str,
    ) -> Option<BTreeMap<MetaKey, Bytes>> {
        if !self.hosts[index].log_is_damaged {
            return None;
        }
        self.note(About::All, || format!("{} refuses its directory: {error}", host::name(index)));
        self.lose_disk(index);
        self.hosts[index].disk.open().ok()
    }

    /// Whether this machine can safely lose its disk: there are enough other replicas, and none of them is
    /// missing data.
    pub(super) fn may_lose_disk(&self, index: usize) -> bool {
        let others = self.hosts.iter().enumerate().filter(|(other, _)| *other != index);
        self.hosts.len() >= 3
            && self.replicas.get() >= 3
            && self.hosts.iter().all(|host| host.has_served)
            && others.into_iter().all(|(_, host)| {
                !host.needs_refill && !host.disk.is_rotten() && (!self.swarm.changes_ring() || votes(host))
            })
    }

    /// Like `may_lose_disk`, but with four or five replicas also allows a second loss while another node is
    /// rebuilding. A write acknowledged by a majority is then still on a third machine, and a majority of
    /// five nodes remains to recover both identities.
    ///
    /// A second loss is not allowed while any node runs from a stale copy or a corrupt disk, because the lost
    /// node might be the one that would have detected it.
    fn may_lose_disk_too(&self, index: usize) -> bool {
        let others =
            || self.hosts.iter().enumerate().filter(|(other, _)| *other != index).map(|(_, host)| host);
        let is_sound = |host: &Host| {
            host.has_served
                && host.copied == CopyState::Original
                && !host.disk.is_rotten()
                && !host.log_is_damaged
        };
        let is_one_of_two = self.hosts.len() >= 5
            && self.replicas.get() >= 4
            && others().filter(|host| host.needs_refill).count() == 1
            && others().all(is_sound);
        self.may_lose_disk(index) || is_one_of_two
    }

    /// Erases the disk of a stopped machine.
    pub(super) fn lose_disk(&mut self, index: usize) {
        self.note(About::All, || format!("{} has lost its disk", host::name(index)));
        self.replace_disk(index);
        self.hosts[index].needs_refill = true;
        self.starts.lost(index);
        self.counts.disks_lost += 1;
        self.workload.history.lost_disks.push((self.now, index));
    }

    /// Gives a stopped machine an empty disk.
    pub(super) fn replace_disk(&mut self, index: usize) {
        let page_keys = self.hosts[index].disk.page_keys;
        self.hosts[index].disk = Disk::new(self.swarm.feed_per_mille, &mut self.rng);
        self.hosts[index].disk.page_keys = page_keys;
        self.hosts[index].copied = CopyState::Original;
        self.observer.disk_lost(index);
        self.trace.disk_closed(index);
    }

    /// A member's newest entry, if enough of the other nodes are available to report it.
    pub(super) fn known_to_others(&self, index: usize, id: NodeId) -> Option<Entry> {
        let others = self.hosts.iter().enumerate().filter(|(other, _)| *other != index);
        let running = others.filter_map(|(_, host)| host.process.as_ref());
        let known: Vec<&Entry> = running.filter_map(|process| process.node.membership().entry(id)).collect();
        let majority = self.hosts.len() / 2 + 1;
        if known.len() < majority.min(self.hosts.len() - 1) {
            return None;
        }
        let mut newest = Entry::clone(known.iter().max_by_key(|entry| entry.age())?);
        newest.amnesia = known.iter().map(|entry| entry.amnesia).max()?;
        Some(newest)
    }

    /// Retries a recovery that has to wait for other nodes.
    pub(super) fn retry_start_later(&mut self, index: usize) {
        if let Err(error) = self.hosts[index].disk.shut(&mut self.rng) {
            self.report_malfunction(index, &format!("cannot close its disk: {error}"));
        }
        self.enqueue(self.now + ASK_AGAIN, Event::Start { host: index });
    }

    /// Checks that by the end every node is readable for all its slots, and can vote on ring changes.
    pub(super) fn check_slots_refilled(&mut self) {
        if !self.violations.is_empty() {
            return;
        }
        for index in 0..self.hosts.len() {
            let Some(process) = &self.hosts[index].process else { continue };
            let trust = process.node.slots();
            let left = trust.incomplete().len() + trust.unconfirmed().len();
            if left > 0 {
                let evidence = format!("{} is still not readable for {left} slots", host::name(index));
                self.violations.push(Violation::general(Invariant::Liveness, evidence));
            } else if process.node.has_forgotten_votes() {
                let evidence = format!("{} still cannot vote on ring changes", host::name(index));
                self.violations.push(Violation::general(Invariant::Liveness, evidence));
            }
        }
    }

    /// Whether a machine is readable ("votes") for a slot.
    pub(super) fn votes(&self, index: usize, slot: Slot) -> bool {
        let host = &self.hosts[index];
        let votes = |process: &Process| process.node.slots().status(slot) == SlotStatus::Votes;
        !host.needs_refill && host.process.as_ref().is_some_and(votes)
    }
}
