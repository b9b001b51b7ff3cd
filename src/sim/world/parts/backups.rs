//! Machines that start from a stale copy of their disk: a restored backup, or two directories of one node
//! that are used alternately.
//!
//! A copy is detectably stale if other nodes know more about the node than the copy contains. That happens in
//! two cases. In the first, all other nodes have durably stored a newer boot record for the node (its last
//! start and log position). In the second, a running node *relies* on a write that the copy is missing: it
//! has told a client that this node has the write. In any other case the copy cannot be detected; this is a
//! documented limitation.
//!
//! A node on a stale copy must exit before it becomes readable or votes. Its operator then moves the
//! directory aside and recovers the node. If all nodes that rely on the missing writes are down or
//! unreachable when the node becomes readable, nothing is checked, and the simulated operator stops the node
//! at that point.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_check::invariants::Invariant;
use starling_core::causality::VersionVector;
use starling_core::id::{Incarnation, Lsn};
use starling_core::wire::boot::BootRecord;
use starling_protocol::membership::Recovered;
use starling_protocol::node::Node;
use starling_protocol::output::Output;
use starling_protocol::ring_change::SavedRing;
use starling_storage::op::MetaKey;

use super::dependencies::{Cause, Dependency};
use crate::disk::Disk;
use crate::faults::FaultKind;
use crate::host::{self, CopyState};
use crate::hosts::Hosts;
use crate::world::cluster::{Cluster, Event};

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

/// The copies of all hosts' disks.
#[derive(Default)]
pub(crate) struct Backups {
    /// An earlier copy of each host's disk or, once the copy has been restored, the disk that it replaced.
    copies: BTreeMap<usize, DiskCopy>,
    /// For each host that was restored, the processes that rely on data missing from its disk.
    dependents: BTreeMap<usize, BTreeSet<Dependent>>,
    /// The nonce of each host's last process that reported its start.
    nonces: BTreeMap<usize, u64>,
}

struct DiskCopy {
    disk: Disk,
    /// How far the copy had got: the incarnation that created its directory, its latest incarnation, and its
    /// highest log position.
    at: (Incarnation, Incarnation, Lsn),
    /// The writes and votes that the node has acknowledged since the copy was made, each with the process
    /// that relies on it.
    dependencies: Vec<(Dependent, Dependency)>,
    /// The hints that the node had delivered and removed before the copy was made. A slow write can still name
    /// the node as a hint holder afterwards, but that does not make the copy stale.
    delivered: BTreeMap<Bytes, VersionVector>,
}

/// A process that relies on data on another host's disk. When the process exits, it forgets any such
/// dependency that it has not persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Dependent {
    pub(crate) host: usize,
    boot: u64,
}

impl Dependent {
    /// Whether the process still runs and is not stopping.
    pub(crate) fn is_running(self, hosts: &Hosts) -> bool {
        let host = &hosts[self.host];
        host.boot == self.boot && host.process.as_ref().is_some_and(|process| !process.is_stopping)
    }
}

impl Backups {
    /// The copy of a host's disk, if there is one.
    pub(crate) fn disk(&self, index: usize) -> Option<&Disk> {
        self.copies.get(&index).map(|copy| &copy.disk)
    }

    pub(crate) fn discard(&mut self, index: usize) {
        self.copies.remove(&index);
    }

    /// Copies a host's disk, if it is open.
    pub(crate) fn copy(&mut self, cluster: &mut Cluster, index: usize) {
        let disk = &cluster.hosts[index].disk;
        if let Some(at) = disk_progress(disk) {
            let disk = disk.copy(&mut cluster.rng);
            let delivered = cluster.checkers.observer.delivered_hints(index);
            self.copies.insert(index, DiskCopy { disk, at, dependencies: Vec::new(), delivered });
            cluster.note(|| format!("the disk of {} is copied", host::name(index)));
        }
    }

    /// Occasionally copies the disk of a running node.
    pub(crate) fn maybe_copy_any(&mut self, cluster: &mut Cluster) {
        if cluster.swarm.kinds.contains(&FaultKind::Backup) && cluster.rng.chance(COPIES_PER_MILLE) {
            let index = cluster.rng.index(cluster.hosts.len());
            self.copy(cluster, index);
        }
    }

    /// Occasionally copies the disk of a node that has shut down cleanly.
    pub(crate) fn maybe_copy_stopped(&mut self, cluster: &mut Cluster, index: usize) {
        if cluster.swarm.kinds.contains(&FaultKind::Backup)
            && cluster.rng.chance(COPIED_WHEN_STOPPED_PER_MILLE)
        {
            self.copy(cluster, index);
        }
    }

    /// Crashes a host, sometimes shortly after copying its disk.
    pub(crate) fn maybe_copy_then_crash(&mut self, cluster: &mut Cluster, index: usize, down: Duration) {
        let is_copied = cluster.swarm.kinds.contains(&FaultKind::Backup)
            && cluster.hosts[index].process.is_some()
            && cluster.rng.chance(COPIED_BEFORE_CRASHES_PER_MILLE);
        if !is_copied {
            return cluster.crash(index, down, "crashes");
        }
        self.copy(cluster, index);
        let (delay, boot) = (cluster.random_millis(COPIED_BEFORE_MS), cluster.hosts[index].boot);
        cluster.queue.push_after(delay, Event::PowerLoss { host: index, boot, down });
    }

    /// Occasionally replaces the disk with a stale copy before a start.
    pub(crate) fn maybe_restore(&mut self, cluster: &mut Cluster, index: usize) {
        if cluster.in_safety_phase
            && self.may_restore(cluster, index)
            && cluster.rng.chance(RESTORES_PER_MILLE)
            && cluster.inject(FaultKind::Backup)
        {
            self.restore(cluster, index);
        }
    }

    /// Whether a host is down, can safely lose its disk, and has a copy that other nodes would detect.
    pub(crate) fn may_restore(&self, cluster: &mut Cluster, index: usize) -> bool {
        cluster.is_expendable(index) && self.state_if_restored(cluster, index).0 != CopyState::Undetectable
    }

    /// Replaces the disk of a stopped host with its copy.
    pub(crate) fn restore(&mut self, cluster: &mut Cluster, index: usize) {
        let (state, dependents) = self.state_if_restored(cluster, index);
        let Some(copy) = self.copies.get_mut(&index) else { return };
        cluster.note(|| {
            let mut text = format!("{} is restored from a stale backup", host::name(index));
            if state == CopyState::LacksAcknowledged {
                let names: Vec<String> = dependents.iter().map(|by| host::name(by.host)).collect();
                text += &format!(", missing data relied on by {}", names.join(", "));
            }
            text
        });
        std::mem::swap(&mut cluster.hosts[index].disk, &mut copy.disk);
        // The replaced disk may come back later, once the other nodes know of a newer directory. The replaced
        // disk has every write that was made in its own directory, so only a newer directory can make it
        // stale. The same goes for an empty disk.
        let own = directory_incarnation(copy.disk.copy(&mut cluster.rng));
        let known = boot_records(&cluster.hosts, index).map(|boot_record| boot_record.directory);
        copy.at = (known.fold(own, Ord::max), Incarnation(u64::MAX), Lsn(u64::MAX));
        copy.dependencies.clear();
        copy.delivered.clear();
        self.dependents.insert(index, dependents);
        cluster.hosts[index].needs_rebuild |= state != CopyState::Undetectable;
        cluster.hosts[index].copied = state;
        cluster.record_loss(index);
        cluster.checkers.starts.restored(index);
        cluster.trace.disk_closed(index);
    }

    /// The state that a host would be in if its copy were restored, and the processes that rely on data
    /// missing from the copy.
    pub(crate) fn state_if_restored(
        &self,
        cluster: &mut Cluster,
        index: usize,
    ) -> (CopyState, BTreeSet<Dependent>) {
        let is_ahead = self.is_ahead(&cluster.hosts, index);
        let dependents = if is_ahead { BTreeSet::new() } else { self.find_dependents(cluster, index) };
        match (self.is_outdated(&cluster.hosts, index), dependents.is_empty()) {
            (true, _) => (CopyState::KnownOutdated, dependents),
            (false, false) => (CopyState::LacksAcknowledged, dependents),
            (false, true) => (CopyState::Undetectable, dependents),
        }
    }

    /// Whether the copy comes from an aborted recovery that no other node knows about, and is newer than the
    /// current directory. To the other nodes such a copy looks like the node's next recovery, and nothing
    /// that they know contradicts that.
    fn is_ahead(&self, hosts: &Hosts, index: usize) -> bool {
        let Some(copy) = self.copies.get(&index) else { return false };
        let known = boot_records(hosts, index).map(|boot_record| boot_record.directory).max();
        known.is_some_and(|known| known < copy.at.0)
    }

    /// Whether all other nodes have a durable boot record for this node that is newer than its copy.
    pub(crate) fn is_outdated(&self, hosts: &Hosts, index: usize) -> bool {
        let Some(copy) = self.copies.get(&index) else { return false };
        let is_newer = |boot_record: &BootRecord| {
            (boot_record.directory, boot_record.incarnation, boot_record.position) > copy.at
        };
        // A scenario's unused hosts do not count. A node that is still leaving does count, because it may
        // confirm that the copy is up to date.
        let nodes = hosts.others(index).filter(|host| !hosts.are_scripted || host.id.is_some());
        boot_records(hosts, index).filter(is_newer).count() >= nodes.count()
    }

    /// The running processes that rely on data missing from the copy of a host's disk.
    pub(crate) fn find_dependents(&self, cluster: &mut Cluster, index: usize) -> BTreeSet<Dependent> {
        let Some(copy) = self.copies.get(&index) else { return BTreeSet::new() };
        let mut live = copy.dependencies.iter().filter(|(by, _)| by.is_running(&cluster.hosts)).peekable();
        if live.peek().is_none() {
            return BTreeSet::new();
        }
        let mut disk = copy.disk.copy(&mut cluster.rng);
        // A copy that cannot be opened is refused anyway.
        let Ok(meta) = disk.open() else { return BTreeSet::new() };
        let ring = SavedRing::parse(&meta).unwrap_or_default();
        let dots = &cluster.checkers.dots;
        live.filter(|(_, on)| on.is_missing(&mut disk, &ring, &copy.delivered, dots))
            .map(|(by, _)| *by)
            .collect()
    }

    /// A node reports that it has started.
    pub(crate) fn node_started(&mut self, index: usize, node: &Node) {
        self.nonces.insert(index, node.membership().runs().progress().nonce);
    }

    /// Records the dependencies that the node on `by` gained by handling an input.
    pub(crate) fn record_dependencies(&mut self, hosts: &Hosts, by: usize, cause: Cause, outputs: &[Output]) {
        let Some(node) = hosts[by].node().filter(|_| !self.copies.is_empty()) else { return };
        for (id, dependency) in cause.dependencies(outputs) {
            let Some(on) = hosts.index_of(id).filter(|on| *on != by) else { continue };
            // Record the dependency only if this node has the boot record of the other node's current
            // process, which takes one round trip. Until then it cannot distinguish that process's
            // acknowledgements from those of the previous process.
            let boot_record = node.membership().runs().record_of(id);
            if boot_record.is_some_and(|boot_record| self.nonces.get(&on) == Some(&boot_record.nonce))
                && let Some(copy) = self.copies.get_mut(&on)
            {
                copy.dependencies.push((Dependent { host: by, boot: hosts[by].boot }, dependency));
            }
        }
    }

    /// A clone or zombie of the node on `original` has confirmed that the directory of the node on `index` is
    /// up to date. If that directory is a stale copy too, the two processes look like nodes that restarted
    /// together, so only the remaining members can detect the copy.
    pub(crate) fn confirmed_by_duplicate(&mut self, hosts: &mut Hosts, index: usize, original: usize) {
        self.dependents.entry(index).or_default().retain(|by| by.host != original);
        if hosts[index].copied == CopyState::KnownOutdated {
            hosts[index].copied = CopyState::LacksAcknowledged;
        }
    }

    /// Checks that a node on a stale copy neither becomes readable nor votes on the ring.
    pub(crate) fn check_detected(&self, cluster: &mut Cluster, index: usize) {
        let host = &cluster.hosts[index];
        let is_stale = matches!(host.copied, CopyState::LacksAcknowledged | CopyState::KnownOutdated);
        let Some(node) = host.node().filter(|_| is_stale) else { return };
        let is_readable = node
            .ring_view()
            .is_some_and(|view| node.slots().unconfirmed().len() < view.ring().load(node.id()) as usize);
        let votes = cluster.swarm.changes_ring() && node.is_ring_confirmed();
        if !(is_readable || votes) || !cluster.is_ok() {
            return;
        }
        // A dependent process counts only if it has been able to reach the node the whole time since the node
        // started. A member that joined after the copy was made does not count, because the node does not
        // know to ask it.
        let could_object = |by: &&Dependent| {
            cluster.hosts[by.host].id.is_some_and(|id| node.membership().entry(id).is_some())
                && by.is_running(&cluster.hosts)
                && cluster.hosts[by.host].paused_until <= host.started_at
                && cluster.network.is_prompt_since(by.host, index, host.started_at)
        };
        let why = match (host.copied, self.dependents.get(&index).into_iter().flatten().find(could_object)) {
            (CopyState::KnownOutdated, _) => "no node has noticed".to_owned(),
            (_, Some(by)) => format!("{} relies on missing data but was ignored", host::name(by.host)),
            (_, None) if cluster.hosts.are_scripted => return,
            (_, None) => {
                let how = "is stopped by the operator, because no node can detect its stale copy";
                cluster.crash_for_a_while(index, how);
                return cluster.lose_disk(index);
            }
        };
        cluster.fail(
            Invariant::NoMalfunction,
            format!("{} runs from a stale copy, and {why}", host::name(index)),
        );
    }
}

/// The durable boot records that the other nodes keep for the node on a host.
fn boot_records(hosts: &Hosts, index: usize) -> impl Iterator<Item = BootRecord> {
    let id = hosts[index].id;
    hosts.others(index).filter_map(move |other| {
        other.disk.durable_membership(MetaKey::BootRecord(id?)).boot_records.remove(&id?)
    })
}

/// The incarnation that created the directory on this closed disk, as the next process will read it. This may
/// be newer than what was reported to the last process as durable.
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
