//! Status, readiness and topology reporting.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::entry::{Entry, Stage};
use starling_core::ring::slot::Slot;
use starling_core::ring::version::{RingStage, VersionedRing};
use starling_core::time::Now;
use starling_core::wire::client::{Status, Topology};
use starling_core::wire::count::Count;

use super::{Node, RunState};
use crate::recovery::RING_VOTE_LOST;
use crate::repair::antientropy::Counts;
use crate::replication::env::Origin;
use crate::replication::wait::Wait;

/// A node's current memory usage. Each figure must stay below a cap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceUsage {
    /// Operations that the node is coordinating or has forwarded.
    pub requests: usize,
    /// Disk requests in flight, plus those waiting for a log sync.
    pub disk_waiters: usize,
    /// The members that this node has a gossip entry for, including itself.
    pub members: usize,
    /// The bytes of the hints that the node holds, including their memory overhead.
    pub hint_bytes: u64,
}

impl Node {
    /// The node's current memory usage.
    #[must_use]
    pub fn resource_usage(&self) -> ResourceUsage {
        ResourceUsage {
            requests: self.coordinator.len(),
            disk_waiters: self.disk_tracker.len(),
            members: self.membership.table().entries().len(),
            hint_bytes: self.handoff.store.bytes(),
        }
    }

    /// Returns the wait reason of each read and write in flight.
    pub fn waits(&self) -> impl Iterator<Item = (Origin, Wait)> {
        self.coordinator.waits()
    }

    /// Anti-entropy counters since startup.
    #[must_use]
    pub fn antientropy_counts(&self) -> Counts {
        self.antientropy.counts()
    }

    /// A human-readable reason why the node is refusing requests.
    pub(super) fn why_not_serving(&self) -> String {
        match self.run_state {
            RunState::Starting => "the node is starting".to_owned(),
            RunState::Stopping | RunState::Stopped => "the node is stopping; use another one".to_owned(),
            RunState::Running => match self.membership.waiting_for() {
                Some(waiting) => format!("the node is not serving yet: {waiting}"),
                None => "the node is not serving yet: it has not learned the ring".to_owned(),
            },
        }
    }

    /// A human-readable reason why clients should prefer another node; `None` if the node is ready.
    #[must_use]
    pub fn why_unready(&self) -> Option<String> {
        let Some(view) = self.view.as_ref().filter(|_| self.is_serving()) else {
            return Some(self.why_not_serving());
        };
        let members = view.ring().members().len();
        let reached = members - self.unreachable_members().len();
        if 2 * reached <= members {
            return Some(format!(
                "the node can reach only {reached} of {members} members, which is not a majority"
            ));
        }
        let unreadable = self.recovery.slots().unreadable();
        let slots = unreadable.iter().filter(|slot| view.slot(*slot).is_replica(self.id())).count();
        if slots > 0 {
            return Some(format!(
                "{slots} of the node's slots have yet to be confirmed by, or rebuilt from, the other \
                 replicas"
            ));
        }
        // Stay unready until this node has also recovered its Paxos state for ring changes, because an
        // orchestrator that is replacing machines one by one moves on as soon as this node reports ready.
        self.has_forgotten_votes().then(|| RING_VOTE_LOST.to_owned())
    }

    /// The number of this node's slots that are unreadable, although they need no rebuild.
    fn slots_unconfirmed(&self) -> u64 {
        let (Some(view), slots) = (&self.view, self.recovery.slots()) else { return 0 };
        let closed = slots.unreadable() - &slots.incomplete();
        closed.iter().filter(|slot| view.slot(*slot).is_replica(self.id())).count() as u64
    }

    /// The number of slots for which this node cannot reach a majority of the replicas.
    fn slots_without_quorum(&self) -> u64 {
        let unreachable = self.unreachable_members();
        let Some(view) = self.view.as_ref().filter(|_| !unreachable.is_empty()) else { return 0 };
        let lacks_majority = |replicas: &&[NodeId]| {
            2 * replicas.iter().filter(|replica| unreachable.contains(replica)).count() >= replicas.len()
        };
        Slot::all().map(|slot| view.ring().replicas_of(slot)).filter(lacks_majority).count() as u64
    }

    #[must_use]
    pub fn topology(&self, now: Now) -> Topology {
        let (mut members, mut version) = (self.membership.members(), self.membership.version());
        if let Some(ring) = self.ring.changed() {
            // Both versions only increase, so their sum changes whenever either does.
            version += ring.version().0;
            members.retain(|member| !ring.is_released(member.entry.id));
            members.iter_mut().for_each(|member| describe_in_ring(&mut member.entry, ring));
        }
        let time = self.membership.time(now);
        let initial = self.membership.cluster().map_or(self.config.replicas, |cluster| cluster.replicas);
        Topology {
            node: self.id(),
            cluster: self.cluster(),
            replicas: self.ring().map_or(initial, |ring| ring.replicas(initial)),
            members,
            knows_time: self.cluster().is_none() || time.is_known(),
            time: time.now,
            version,
        }
    }

    /// The node's status and counters.
    #[must_use]
    pub fn status(&self, now: Now) -> Status {
        let slots_owned = self.view.as_ref().map_or(0, |view| view.ring().load(self.id()));
        let (antientropy, hints) = (self.antientropy.counts(), self.handoff.store.counts());
        let budget = self.antientropy.budget();
        let (repairs, (keys_per_second, bytes_per_second)) = (budget.read_repairs(), budget.rates());
        let (gc, recovery) = (self.collector.counts(), self.recovery.counts());
        let slots = self.recovery.slots();
        let slots_to_collect =
            self.view.as_ref().map_or(0, |view| self.collector.waiting(view, &self.membership));
        let gc_lag = self.view.as_ref().map(|view| self.collector.lag(now.monotonic, view, &self.membership));
        let incarnation_of = |peer| self.membership.entry(peer).map(|entry| entry.incarnation);
        let pending =
            self.antientropy.compared().filter(|(peer, compared)| *compared != incarnation_of(*peer));
        let disputes =
            self.membership.clock().disputed_by(now).filter(|node| self.membership.is_reachable(*node));
        let counts = [
            (Count::TimeUnknown, u64::from(!self.membership.time(now).is_known())),
            (Count::TimeDisputes, disputes.count() as u64),
            (Count::ActorChanges, self.counts.actor_changes),
            (Count::ExchangeBytesReceived, antientropy.bytes_received),
            (Count::ExchangeBytesSent, antientropy.bytes_sent),
            (Count::ExchangeKeysReceived, antientropy.keys_received),
            (Count::ExchangeKeysSent, antientropy.keys_sent),
            (Count::ExchangePeersPending, pending.count() as u64),
            (Count::ExchangeRounds, antientropy.rounds),
            (Count::ExchangeRoundsEqual, antientropy.rounds_equal),
            (Count::ExchangeSlotsCompared, antientropy.slots_compared),
            (Count::ExchangeSlotsDiffering, self.antientropy.slots_differing()),
            (Count::HintBytes, self.handoff.store.bytes()),
            (Count::HintHoldersRegistered, self.handoff.holders.len() as u64),
            (Count::HintSlotsToScan, self.handover.slots_left() as u64),
            (Count::Hints, self.handoff.store.len() as u64),
            (Count::HintsDelivered, hints.delivered),
            (Count::HintsRefused, hints.refused),
            (Count::ReadRepairs, repairs.done),
            (Count::ReadRepairsLeft, repairs.left),
            (Count::ReapRounds, gc.rounds),
            (Count::ReapRoundsAgreed, gc.agreed),
            (Count::RecordsCompacted, gc.compacted),
            (Count::SlotsToReap, slots_to_collect as u64),
            (Count::GcLagSeconds, gc_lag.unwrap_or_default().as_secs()),
            (Count::ExpiredDeletes, self.counts.expired_deletes),
            (Count::TombstonesBlocked, self.collector.blocked_tombstones()),
            (Count::TombstonesReaped, gc.collected),
            (Count::DirectReads, self.counts.direct_reads),
            (Count::Reads, self.counts.reads),
            (Count::RecordsDropped, recovery.records_dropped),
            (Count::RecordsFetchedForPeers, self.counts.fetched),
            (Count::RecordsRefilled, self.antientropy.rebuilding().1),
            (Count::RecordsReplicatedFromPeers, self.counts.replicated),
            (Count::RepairBytesCharged, budget.bytes_charged()),
            (Count::RepairBytesPerSecond, bytes_per_second),
            (Count::RepairDebtBytes, self.antientropy.backlog_bytes() + self.handoff.store.bytes_to_move()),
            (Count::RepairDebtKeys, self.antientropy.backlog_keys() + self.handoff.store.len() as u64),
            (Count::RepairKeysPerSecond, keys_per_second),
            (Count::RepairRatePerMille, budget.ease_per_mille()),
            (Count::RingAwaitingAdmission, u64::from(self.ring.awaits_admission(now.monotonic))),
            (
                Count::RingChanging,
                u64::from(self.ring().is_some_and(|ring| *ring.stage() != RingStage::Stable)),
            ),
            (Count::RingCopyingPaused, u64::from(self.antientropy.is_paused())),
            (Count::RingJoinNeedsBytes, self.ring.space_needed_to_join(now.monotonic).unwrap_or(0)),
            (Count::RingVersion, self.ring().map_or(0, |ring| ring.version().0)),
            (Count::RingVoteLost, u64::from(self.has_forgotten_votes())),
            (Count::SlotsDoubted, recovery.slots_corrupt),
            (Count::SlotsRefilled, recovery.slots_rebuilt),
            (Count::SlotsRefilling, self.slots_to_rebuild() as u64),
            (Count::SlotsSynchronising, self.antientropy.unsynchronised().len() as u64),
            (Count::SlotsUnconfirmed, self.slots_unconfirmed()),
            (Count::SlotsWithoutQuorum, self.slots_without_quorum()),
            (Count::StalenessReadsCompared, self.reads.staleness.compared),
            (Count::StalenessReadsStale, self.reads.staleness.stale),
            (Count::StalenessReadsUnanswered, self.reads.staleness.unanswered),
            (Count::Ballots, self.writes.counts.ballots),
            (Count::BallotsFast, self.writes.counts.fast_ballots),
            (Count::TransactionAborts, self.writes.settler.aborts),
            (Count::TransactionCommits, self.writes.counts.commits),
            (Count::TransactionConflicts, self.writes.counts.conflicts),
            (Count::Writes, self.counts.writes),
        ];
        let unsynchronised = self.antientropy.unsynchronised();
        let copying = self.synchronisation.counts(now.monotonic, unsynchronised, antientropy.bytes_received);
        let mut status = Status {
            node: self.id(),
            name: self.config.name.clone(),
            address: self.membership.own().addresses.first().copied(),
            cluster: self.cluster(),
            waiting_for: (!self.is_serving()).then(|| self.why_not_serving()),
            incarnation: self.incarnation,
            uptime_ms: u64::try_from(now.monotonic.since(self.started_at).as_millis()).unwrap_or(u64::MAX),
            slots_owned,
            requests: u32::try_from(self.coordinator.len()).unwrap_or(u32::MAX),
            clock_offset_ms: self.membership.clock().offset(),
            counts: counts
                .into_iter()
                .chain(copying)
                .map(|(count, n)| (count.name().to_owned(), n))
                .collect(),
            dirty: Vec::new(),
            unreachable: self.unreachable_members(),
            down_seconds: [].into(),
        };
        status.add_dirty(self.antientropy.dirty());
        if let Some(view) = &self.view {
            // Report only this node's own slots. A slot that it is not a replica of can be unreadable too,
            // until the corrupt records in that slot have been dropped.
            let unreadable = slots.unreadable();
            status.add_dirty(unreadable.iter().filter(|slot| view.slot(*slot).is_replica(self.id())));
        }
        status
    }

    /// Charges the bytes read by the scrub to the repair budget. Returns how long the scrub must wait before
    /// reading more. No other call changes a running node without an input.
    pub fn charge_scrub(&mut self, now: Now, bytes: u64) -> Duration {
        let budget = self.antientropy.budget_mut();
        if bytes > 0 {
            budget.charge(now.monotonic, 0, bytes);
        }
        budget.available_at(now.monotonic).since(now.monotonic)
    }

    /// The ring members that this node cannot currently reach.
    fn unreachable_members(&self) -> Vec<NodeId> {
        let Some(view) = &self.view else { return Vec::new() };
        let members = view.ring().members().iter().map(|member| member.node);
        members.filter(|node| *node != self.id() && !self.membership.is_reachable(*node)).collect()
    }
}

/// Overwrites an entry's placement fields with those from the ring, because clients compute placement from
/// the entries.
fn describe_in_ring(entry: &mut Entry, ring: &VersionedRing) {
    let member = ring.members().get(entry.id);
    entry.phase.stage = if member.is_some() { Stage::Active } else { Stage::Learning };
    if let Some(member) = member {
        (entry.place, entry.zone, entry.weight) = (member.place, member.zone.clone(), member.weight);
    }
}
