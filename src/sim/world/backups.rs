//! Machines that start from a stale copy of their disk: a restored backup, or two directories of one node
//! that are used alternately.
//!
//! A copy is detectably stale if other nodes know more about the node than the copy contains. Either all of
//! them have a newer durable boot record for it, or a running node *relies* on a write that the copy is
//! missing, because it reported that write to a client. If no running node relies on the missing data, the
//! copy cannot be detected; this is a documented limitation.
//!
//! A node on a stale copy must exit before it becomes readable or votes. Its operator then moves the
//! directory aside and recovers the node. If all nodes that rely on the missing writes are down or
//! unreachable when the node becomes readable, nothing is checked, and the simulated operator stops the node
//! at that point.

use std::time::Duration;

use starling_check::invariants::{Invariant, Violation};
use starling_core::id::{Incarnation, Lsn, NodeId};
use starling_core::wire::boot::BootRecord;
use starling_protocol::membership::Recovered;
use starling_protocol::storage::op::MetaKey;

use super::super::disk::Disk;
use super::super::faults::FaultKind;
use super::super::host;
use super::super::trace::About;
use super::dependencies::Dependency;
use super::{Event, World};

/// The probability that a disk is copied before a fault.
const COPIES_PER_MILLE: u32 = 100;

/// The probability that a disk is copied after a clean shutdown.
const COPIED_WHEN_STOPPED_PER_MILLE: u32 = 300;

/// The probability that a disk is copied shortly before a crash, in runs with the `backup` fault.
const COPIED_BEFORE_CRASHES_PER_MILLE: u32 = 400;

/// The time between that copy and the crash. Often shorter than the heartbeat interval.
const COPIED_BEFORE_MS: (u64, u64) = (5, 1_200);

/// The probability that a node starts from its stale copy, if it has one.
const RESTORES_PER_MILLE: u32 = 400;

/// A copy of a disk.
pub(crate) struct DiskCopy {
    pub(super) disk: Disk,
    /// The directory, the incarnation and the highest log position of the copy.
    at: (Incarnation, Incarnation, Lsn),
    /// The dependencies on writes and votes that the node has acknowledged since the copy was made.
    pub(super) dependencies: Vec<Dependency>,
}

/// Whether a machine runs from a stale copy, and how that can be detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyState {
    /// Its own disk.
    Original,
    /// A copy that no running node can detect.
    Undetectable,
    /// A copy that is missing writes which a running node relies on.
    LacksAcknowledged,
    /// A copy for which all other nodes have a newer durable boot record.
    KnownOutdated,
}

impl World {
    /// Occasionally copies the disk of a running node.
    pub(super) fn maybe_copy_disk(&mut self) {
        if !self.swarm.kinds.contains(&FaultKind::Backup) || !self.rng.chance(COPIES_PER_MILLE) {
            return;
        }
        let index = self.rng.index(self.hosts.len());
        self.copy_disk(index);
    }

    /// Occasionally copies the disk of a node that has shut down cleanly.
    pub(super) fn maybe_copy_stopped_disk(&mut self, index: usize) {
        if self.swarm.kinds.contains(&FaultKind::Backup) && self.rng.chance(COPIED_WHEN_STOPPED_PER_MILLE) {
            self.copy_disk(index);
        }
    }

    /// Copies the disk of a running node.
    pub(super) fn copy_disk(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        if let Some(at) = disk_progress(&host.disk) {
            let disk = host.disk.copy(&mut self.rng);
            host.copy = Some(Box::new(DiskCopy { disk, at, dependencies: Vec::new() }));
            self.note(About::All, || format!("the disk of {} is copied", host::name(index)));
        }
    }

    /// Crashes a machine, sometimes shortly after copying its disk.
    pub(super) fn lose_power(&mut self, index: usize, down: Duration) {
        let is_copied = self.swarm.kinds.contains(&FaultKind::Backup)
            && self.hosts[index].process.is_some()
            && self.rng.chance(COPIED_BEFORE_CRASHES_PER_MILLE);
        if !is_copied {
            return self.crash(index, down, "crashes");
        }
        self.copy_disk(index);
        let (least, most) = COPIED_BEFORE_MS;
        let at = self.now + Duration::from_millis(self.rng.between(least, most));
        let boot = self.hosts[index].boot;
        self.enqueue(at, Event::PowerLoss { host: index, boot, down });
    }

    /// Occasionally replaces the disk with a stale copy before a start.
    pub(super) fn maybe_restore_copy(&mut self, index: usize) {
        if self.in_safety_phase
            && self.may_lose_disk(index)
            && self.copy_state(index).0 != CopyState::Undetectable
            && self.rng.chance(RESTORES_PER_MILLE)
            && self.inject(FaultKind::Backup)
        {
            self.restore_copy(index);
        }
    }

    /// The state that a machine would be in if its copy were restored, and the processes that rely on data
    /// missing from the copy.
    pub(super) fn copy_state(&mut self, index: usize) -> (CopyState, Vec<(usize, u64)>) {
        let dependents = if self.is_copy_ahead(index) { Vec::new() } else { self.dependents(index) };
        match (self.is_copy_old(index), dependents.is_empty()) {
            (true, _) => (CopyState::KnownOutdated, dependents),
            (false, false) => (CopyState::LacksAcknowledged, dependents),
            (false, true) => (CopyState::Undetectable, dependents),
        }
    }

    /// Whether the copy comes from an aborted recovery that no other node knows about, and is newer than the
    /// current directory. To the other nodes it looks like the node's next recovery, and nothing that they
    /// know contradicts that.
    fn is_copy_ahead(&self, index: usize) -> bool {
        let Some(copy) = &self.hosts[index].copy else { return false };
        let known = self.remembered(index).map(|boot_record| boot_record.directory).max();
        known.is_some_and(|known| known < copy.at.0)
    }

    /// Whether all other nodes have a durable boot record for this node that is newer than its copy.
    pub(super) fn is_copy_old(&self, index: usize) -> bool {
        let Some(copy) = &self.hosts[index].copy else { return false };
        let is_beyond = |boot_record: &BootRecord| {
            (boot_record.directory, boot_record.incarnation, boot_record.position) > copy.at
        };
        self.remembered(index).filter(is_beyond).count() == self.hosts.len() - 1
    }

    /// The durable boot records that the other nodes keep for this node.
    fn remembered(&self, index: usize) -> impl Iterator<Item = BootRecord> + '_ {
        let others = self.hosts.iter().enumerate().filter(move |(other, _)| *other != index);
        let id = self.hosts[index].id;
        others.filter_map(move |(_, other)| {
            let boot_records = Recovered::parse(other.disk.durable_boot_records()).ok()?.boot_records;
            boot_records.get(&id?).copied()
        })
    }

    /// Replaces the disk of a stopped machine with its copy.
    pub(super) fn restore_copy(&mut self, index: usize) {
        let (copied, dependents) = self.copy_state(index);
        let Some(mut copy) = self.hosts[index].copy.take() else { return };
        self.note(About::All, || {
            let name = host::name(index);
            let known: Vec<String> = dependents.iter().map(|(by, _)| host::name(*by)).collect();
            match copied {
                CopyState::LacksAcknowledged => {
                    format!(
                        "{name} is restored from a stale backup, missing data relied on by {}",
                        known.join(", ")
                    )
                }
                _ => format!("{name} is restored from a stale backup"),
            }
        });
        std::mem::swap(&mut self.hosts[index].disk, &mut copy.disk);
        // The replaced disk may come back later, once the other nodes know of a newer directory. It is
        // complete for its own directory. If it is empty, any newer directory makes it stale.
        let begun = directory_incarnation(copy.disk.copy(&mut self.rng));
        let directories = self.remembered(index).map(|boot_record| boot_record.directory);
        let directory = directories.chain([begun]).max().unwrap_or_default();
        copy.at = (directory, Incarnation(u64::MAX), Lsn(u64::MAX));
        copy.dependencies.clear();
        let host = &mut self.hosts[index];
        host.copy = Some(copy);
        host.needs_refill |= copied != CopyState::Undetectable;
        host.copied = copied;
        host.dependents = dependents;
        self.observer.disk_lost(index);
        self.starts.restored(index);
        self.trace.disk_closed(index);
        self.workload.history.lost_disks.push((self.now, index));
    }

    /// A node was told that its directory is a stale copy, and has exited.
    pub(super) fn handle_denied(&mut self, index: usize) {
        let is_a_copy = self.hosts[index].copied != CopyState::Original;
        #[cfg(test)]
        let is_a_copy = is_a_copy || self.planted.restores_backups();
        if !is_a_copy {
            return self
                .report_malfunction(index, "was rejected as a stale copy, but runs from its own directory");
        }
        let down = self.down_time();
        self.crash(index, down, "exits because its directory is stale");
        self.lose_disk(index);
    }

    /// A second process of the node on `original` has confirmed the directory of the node on `index`. If that
    /// directory is also a stale copy, the two look like nodes that restarted together, so only the remaining
    /// members can detect it.
    pub(super) fn confirmed_by_duplicate(&mut self, index: usize, original: usize) {
        let host = &mut self.hosts[index];
        host.dependents.retain(|(by, _)| *by != original);
        if host.copied == CopyState::KnownOutdated {
            host.copied = CopyState::LacksAcknowledged;
        }
    }

    /// Checks that a node on a stale copy neither becomes readable nor votes on the ring.
    pub(super) fn check_old_copy_detected(&mut self, index: usize) {
        let host = &self.hosts[index];
        let is_old = matches!(host.copied, CopyState::LacksAcknowledged | CopyState::KnownOutdated);
        let Some(process) = host.process.as_ref().filter(|_| is_old) else { return };
        let node = &process.node;
        let votes = node
            .ring_view()
            .is_some_and(|view| node.slots().unconfirmed().len() < view.ring().load(node.id()) as usize);
        let votes = votes || (self.swarm.changes_ring() && node.is_ring_confirmed());
        if !votes || !self.violations.is_empty() {
            return;
        }
        let dependent = host.dependents.iter().find(|dependent| self.could_have_told(index, **dependent));
        let why = match (host.copied, dependent) {
            (CopyState::KnownOutdated, _) => "no node has noticed".to_owned(),
            (_, Some((by, _))) => format!("{} relies on missing data but was ignored", host::name(*by)),
            (_, None) if self.scenario_calls.is_some() => return,
            (_, None) => {
                let down = self.down_time();
                self.crash(
                    index,
                    down,
                    "is stopped by the operator, because no node can detect its stale copy",
                );
                return self.lose_disk(index);
            }
        };
        let evidence = format!("{} runs from a stale copy, and {why}", host::name(index));
        self.violations.push(Violation::general(Invariant::NoMalfunction, evidence));
    }

    /// Whether the dependent process `(by, boot)` is still running, and could have reached the node on
    /// `index` ever since that node started. A member that joined after the copy was made does not count,
    /// because the node does not know to ask it.
    fn could_have_told(&self, index: usize, (by, boot): (usize, u64)) -> bool {
        let since = self.hosts[index].started_at;
        let is_known = |id: NodeId| {
            let process = self.hosts[index].process.as_ref();
            process.is_some_and(|process| process.node.membership().entry(id).is_some())
        };
        self.hosts[by].id.is_some_and(is_known)
            && self.is_dependent_running(by, boot)
            && self.hosts[by].paused_until <= since
            && self.network.is_prompt_since(by, index, since)
    }
}

/// The incarnation that created a closed directory, as the next process will read it. This may be newer than
/// what was reported to the last process as durable.
fn directory_incarnation(mut disk: Disk) -> Incarnation {
    let own = disk.open().ok().and_then(|meta| Recovered::parse(&meta).ok()?.own_boot_record);
    own.map(|own| own.claim().now.directory).unwrap_or_default()
}

/// The progress of an open disk: directory, incarnation and log position.
fn disk_progress(disk: &Disk) -> Option<(Incarnation, Incarnation, Lsn)> {
    let (position, own) = disk.own_boot_record()?;
    let own = Recovered::parse(&[(MetaKey::OwnBootRecord, own)].into()).ok()?.own_boot_record?;
    let boot_record = own.claim().now;
    Some((boot_record.directory, boot_record.incarnation, position))
}
