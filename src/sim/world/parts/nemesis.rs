//! Decides when random faults and ring changes happen, and applies the faults that need no state of their
//! own.

use std::time::Duration;

use starling_core::ring::edit::{self, RingEdit};
use starling_core::ring::version::{LostMembers, VersionedRing};
use starling_core::ring::{Replicas, Weight};
use starling_core::rng::Rng;
use starling_core::time::Moment;

use crate::faults::{Fault, FaultKind};
use crate::world::cluster::{Cluster, Event, FaultEnd};
use crate::{clock, host};

/// The views and rings of the nodes are compared once per this many faults.
const COMPARED_EVERY: u64 = 32;

/// The maximum number of edits in one ring change.
const EDITS_MAX: usize = 3;

/// The source of random faults.
pub(crate) struct Nemesis {
    /// Draws the individual faults, independently of all other random choices.
    rng: Rng,
    begun: Moment,
}

impl Nemesis {
    pub(crate) fn new(rng: Rng) -> Nemesis {
        Nemesis { rng, begun: Moment::default() }
    }

    /// Starts injecting faults.
    pub(crate) fn begin(&mut self, cluster: &mut Cluster) {
        self.begun = cluster.now();
        if !cluster.swarm.single_kinds.is_empty() {
            cluster.queue.push(self.begun, Event::NextFault);
        }
    }

    /// When the faults and the clients started.
    pub(crate) fn begun(&self) -> Moment {
        self.begun
    }

    /// Draws and numbers the next fault. Returns `None` if the options exclude it.
    pub(crate) fn draw(&mut self, cluster: &mut Cluster) -> Option<Fault> {
        let (kind, fault) = cluster.swarm.next(cluster.hosts.len(), &mut self.rng)?;
        if !cluster.inject(kind) {
            return None;
        }
        if cluster.counts.faults.is_multiple_of(COMPARED_EVERY) {
            cluster.checkers.compare_views(&cluster.hosts);
        }
        Some(fault)
    }

    pub(crate) fn schedule_next(&mut self, cluster: &mut Cluster) {
        cluster.queue.push_after(cluster.swarm.wait(&mut self.rng), Event::NextFault);
    }

    /// Occasionally crashes a host whose disk has just applied a write.
    pub(crate) fn maybe_crash_before_sync(&self, cluster: &mut Cluster, index: usize) {
        if self.crashes(cluster, FaultKind::CrashApplied, cluster.swarm.crash_after_applied_per_mille) {
            cluster.crash_for_a_while(index, "crashes after applying a write, before the sync");
        }
    }

    /// Occasionally crashes a host whose disk has just synced.
    pub(crate) fn maybe_crash_after_sync(&self, cluster: &mut Cluster, index: usize) {
        if self.crashes(cluster, FaultKind::CrashDurable, cluster.swarm.crash_after_durable_per_mille) {
            cluster.crash_for_a_while(index, "crashes after a sync");
        }
    }

    fn crashes(&self, cluster: &mut Cluster, kind: FaultKind, per_mille: u32) -> bool {
        let has_begun = cluster.swarm.from_the_start || self.begun > Moment::default();
        cluster.in_safety_phase && has_begun && cluster.rng.chance(per_mille) && cluster.inject(kind)
    }

    /// A ring version for a node to propose. It cancels the change in progress, or starts one in which members
    /// leave, are removed as lost, or change weight, or in which the replication factor changes.
    pub(crate) fn draw_ring(&mut self, cluster: &mut Cluster, index: usize) -> Option<VersionedRing> {
        let ring = cluster.hosts[index].node().filter(|_| cluster.swarm.changes_ring())?.ring()?;
        let is_cancelled = self.rng.chance(300);
        let next = ring.cancel(LostMembers::Return).filter(|_| is_cancelled).or_else(|| {
            let mut edits = Vec::new();
            while edits.is_empty() || (edits.len() < EDITS_MAX && self.rng.chance(300)) {
                edits.push(self.draw_edit(cluster, ring, edits.len())?);
            }
            edit::apply(ring, cluster.replicas, &edits, |_| None).ok().flatten()
        })?;
        cluster.note(|| {
            format!(
                "{} proposes ring version {} ({})",
                host::name(index),
                next.version().0,
                next.stage().name()
            )
        });
        Some(next)
    }

    /// The new factor may exceed the number of members.
    fn draw_replicas(&mut self, cluster: &Cluster) -> Option<RingEdit> {
        let least = u64::from(cluster.swarm.replicas_min?);
        let most = (cluster.hosts.len() as u64 + 1).clamp(least, Replicas::MAX.into());
        Replicas::new(self.rng.between(least, most) as u8).ok().map(RingEdit::Replicas)
    }

    fn draw_edit(
        &mut self,
        cluster: &Cluster,
        ring: &VersionedRing,
        earlier_edits: usize,
    ) -> Option<RingEdit> {
        if cluster.swarm.replicas_min.is_some() && self.rng.chance(500) {
            return self.draw_replicas(cluster);
        }
        let members = ring.members().as_slice();
        let member = &members[self.rng.index(members.len())];
        if members.len() > members_min(cluster) + earlier_edits && self.rng.chance(500) {
            let is_lost = cluster.hosts.index_of(member.node).is_some_and(|host| cluster.is_expendable(host));
            return Some(RingEdit::Remove { node: member.node, is_lost });
        }
        let weight = Weight::new(member.weight.get() % 4 + 1).ok()?;
        Some(RingEdit::Set { node: member.node, zone: None, weight: Some(weight) })
    }
}

/// Enough members to hold all replicas, and to tolerate one failure.
fn members_min(cluster: &Cluster) -> usize {
    cluster.replicas.get().max(3)
}

/// The ring version in which a node starts to leave, if enough members would remain.
pub(crate) fn ring_without(cluster: &Cluster, index: usize) -> Option<VersionedRing> {
    let node = cluster.hosts[index].node()?;
    let ring = node.ring().filter(|ring| ring.members().as_slice().len() > members_min(cluster))?;
    edit::apply(ring, cluster.replicas, &[RingEdit::Remove { node: node.id(), is_lost: false }], |_| None)
        .ok()
        .flatten()
}

/// The ring version that starts a change to this replication factor.
pub(crate) fn ring_with_replicas(cluster: &Cluster, index: usize, count: u8) -> Option<VersionedRing> {
    let edit = RingEdit::Replicas(Replicas::new(count).ok()?);
    edit::apply(cluster.hosts[index].node()?.ring()?, cluster.replicas, &[edit], |_| None).ok().flatten()
}

/// Drops these links. They heal within `span`, either all at once or piece by piece in random order.
pub(crate) fn partition(cluster: &mut Cluster, shape: &str, mut links: Vec<(usize, usize)>, span: Duration) {
    cluster.note(|| format!("partition for {span:?}: {shape}"));
    cluster.network.cut(&links);
    let pieces = if cluster.rng.chance(300) { 3 } else { 1 };
    cluster.rng.shuffle(&mut links);
    let longest = clock::micros(span);
    for piece in links.chunks(links.len().div_ceil(pieces).max(1)) {
        let after = if pieces == 1 { longest } else { cluster.rng.between(longest / 4, longest) };
        cluster
            .queue
            .push_after(Duration::from_micros(after), Event::EndFault(FaultEnd::Cut(piece.to_vec())));
    }
}

pub(crate) fn clog(cluster: &mut Cluster, link: (usize, usize), delay: Duration, span: Duration) {
    cluster.note(|| {
        format!("{} to {} takes {delay:?} longer for {span:?}", host::name(link.0), host::name(link.1))
    });
    cluster.network.clog(link, delay);
    cluster.queue.push_after(span, Event::EndFault(FaultEnd::Clog(link)));
}

pub(crate) fn slow_disk(cluster: &mut Cluster, host: usize, slowness: u64, span: Duration) {
    cluster.note(|| format!("the disk of {} is slow for {span:?}", host::name(host)));
    cluster.hosts[host].slowness += slowness;
    cluster.queue.push_after(span, Event::EndFault(FaultEnd::SlowDisk { host, slowness }));
}

pub(crate) fn fail_next_sync(cluster: &mut Cluster, host: usize) {
    cluster.note(|| format!("the next sync of {} will fail", host::name(host)));
    cluster.hosts[host].sync_fails = true;
}

pub(crate) fn fill_disk(cluster: &mut Cluster, host: usize, span: Duration) {
    cluster.note(|| format!("the disk of {} is full for {span:?}", host::name(host)));
    cluster.hosts[host].disk.is_full = true;
    cluster.queue.push_after(span, Event::EndFault(FaultEnd::FullDisk { host }));
}

pub(crate) fn end_fault(cluster: &mut Cluster, end: FaultEnd) {
    match end {
        FaultEnd::Cut(links) => {
            cluster.note(|| "a partition heals, fully or in part".to_owned());
            cluster.network.heal(&links);
        }
        FaultEnd::Clog(link) => cluster.network.unclog(link),
        FaultEnd::SlowDisk { host, slowness } => cluster.hosts[host].slowness -= slowness,
        FaultEnd::FullDisk { host } => cluster.hosts[host].disk.is_full = false,
    }
}
