//! The [`aim`](FaultKind::Aim) fault: puts the keys that are in use into [fragile states](crate::coverage), and
//! keeps them there.
//!
//! Left alone, the cluster passes through a joint stage, a rebuild or a GC round in milliseconds. A *hold* prolongs
//! such a state by delaying or dropping only the messages that would end it, so requests keep flowing. Holds
//! overlap, which combines the states: a slot may be copied from a stale replica while a GC round is open.

use std::time::Duration;

use bytes::Bytes;
use starling_core::ring::slot::Slot;
use starling_core::ring::version::RingStage;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::antientropy::AntiEntropyMessage;
use starling_core::wire::client::{KeyRequest, Request};
use starling_core::wire::gc::GcMessage;
use starling_core::wire::peer::PeerMessage;
use starling_core::wire::ring::RingMessage;
use starling_protocol::output::Notice;

use super::coverage_meter::keys_of;
use super::disk_faults;
use crate::coverage::OperationKind;
use crate::faults::FaultKind;
use crate::host;
use crate::world::cluster::{Cluster, Event};

/// Selects an independent random stream.
const STREAM: u64 = 0x0061_696d_6564;

/// The time between two faults.
const INTERVAL_MS: (u64, u64) = (200, 2_000);

/// The next fault waits this long for a request of the kind that it is aimed at.
const PATIENCE: Duration = Duration::from_secs(1);

/// The first of the choices that corrupt a record.
const CORRUPTION: usize = 3;

const TARGETS: [OperationKind; 7] = [
    OperationKind::Read,
    OperationKind::Put,
    OperationKind::Delete,
    OperationKind::Increment,
    OperationKind::Cas,
    OperationKind::MapEdit,
    OperationKind::Insert,
];

pub(crate) struct Aim {
    rng: Rng,
    next_at: Moment,
    target: OperationKind,
    holds: Vec<Hold>,
}

/// Keeps one kind of traffic from a host, or from all of them.
struct Hold {
    traffic: Traffic,
    to: Option<usize>,
    until: Moment,
    /// Whether the messages are lost, rather than delivered at the end.
    drops: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Traffic {
    /// Replication and repair. The receiver becomes stale.
    Records,
    /// The records for a rebuild or a ring change.
    Copies,
    /// Reports of progress, without which a ring change stays in its stage.
    Progress,
    /// New ring versions. The receiver keeps using the old one.
    Versions,
    /// A former replica's offers of its records.
    Offers,
    /// The commits of GC rounds.
    Commits,
    /// Attempts of writes, which their retries then overtake.
    Attempts,
}

impl Traffic {
    fn of(message: &PeerMessage) -> Option<Traffic> {
        Some(match message {
            PeerMessage::Replicate { .. } | PeerMessage::AntiEntropy(AntiEntropyMessage::Records { .. }) => {
                Traffic::Records
            }
            PeerMessage::AntiEntropy(AntiEntropyMessage::PulledRecords { .. }) => Traffic::Copies,
            PeerMessage::Ring(RingMessage::Progress { .. }) => Traffic::Progress,
            PeerMessage::Ring(
                RingMessage::Versions { .. } | RingMessage::Deltas { .. } | RingMessage::Snapshot { .. },
            ) => Traffic::Versions,
            PeerMessage::Ring(RingMessage::Offer { .. }) => Traffic::Offers,
            PeerMessage::Gc(GcMessage::Commit { .. }) => Traffic::Commits,
            PeerMessage::Forward { ask: KeyRequest::Write(_), .. } => Traffic::Attempts,
            _ => return None,
        })
    }
}

/// Whether faults are being aimed.
pub(crate) fn is_active(cluster: &Cluster) -> bool {
    cluster.in_safety_phase && cluster.swarm.kinds.contains(&FaultKind::Aim)
}

impl Aim {
    pub(crate) fn new(seed: u64) -> Aim {
        let rng = Rng::from_number(seed ^ STREAM);
        Aim { rng, next_at: Moment::default(), target: OperationKind::Put, holds: Vec::new() }
    }

    /// Returns the event unless a hold delays or drops it.
    pub(crate) fn admit(&mut self, cluster: &mut Cluster, event: Event) -> Option<Event> {
        let now = cluster.now();
        self.holds.retain(|hold| now < hold.until && cluster.in_safety_phase);
        let (to, traffic) = match &event {
            _ if self.holds.is_empty() => return Some(event),
            Event::Deliver { to, message, .. } => (*to, Traffic::of(message)),
            Event::Asked { host, request, .. } if matches!(**request, Request::Key(KeyRequest::Write(_))) => {
                (*host, Some(Traffic::Attempts))
            }
            _ => return Some(event),
        };
        let applies = |hold: &&Hold| Some(hold.traffic) == traffic && hold.to.is_none_or(|held| held == to);
        let Some(hold) = self.holds.iter().find(applies) else { return Some(event) };
        if !hold.drops {
            cluster.queue.push(hold.until, event);
        }
        None
    }

    /// Called before a node handles a client's request. May inject a fault at one of the request's keys. Returns
    /// whether the node should propose a ring change.
    pub(crate) fn on_request(&mut self, cluster: &mut Cluster, request: &Request) -> bool {
        let now = cluster.now();
        let is_target = OperationKind::of(request) == Some(self.target) || now >= self.next_at + PATIENCE;
        if now < self.next_at || !is_target || !is_active(cluster) {
            return false;
        }
        let Some(key) = keys_of(request).into_iter().next() else { return false };
        let Some(replica) = self.pick_replica(cluster, Slot::of_key(&key)) else { return false };
        self.next_at = now + self.span(INTERVAL_MS);
        self.target = TARGETS[self.rng.index(TARGETS.len())];
        let choice = self.rng.index(12);
        // Counters, maps and conditional writes have few keys, so runs take every chance to combine them with
        // corruption.
        let corrupts = matches!(
            OperationKind::of(request),
            Some(OperationKind::Increment | OperationKind::MapEdit | OperationKind::Cas)
        ) && cluster.swarm.kinds.contains(&FaultKind::Rot)
            && cluster.may_lose_disk(replica);
        let choice = if corrupts { CORRUPTION } else { choice };
        cluster.inject(FaultKind::Aim) && self.inject(cluster, choice, replica, &key)
    }

    fn inject(&mut self, cluster: &mut Cluster, choice: usize, replica: usize, key: &Bytes) -> bool {
        let may_lose = |kind| cluster.swarm.kinds.contains(&kind) && cluster.may_lose_disk(replica);
        match choice {
            0 | 1 => return !cluster.hosts.newest_view().is_some_and(|view| view.is_changing()),
            2 if may_lose(FaultKind::LostDisk) && cluster.hosts[replica].process.is_some() => {
                let down = self.span((10, 300));
                cluster.crash(replica, down, "crashes");
                cluster.lose_disk(replica);
                self.hold(cluster, Traffic::Copies, Some(replica), (1_000, 4_000));
                self.maybe_restart(cluster, replica, cluster.hosts[replica].boot + 1);
            }
            CORRUPTION..=7 if may_lose(FaultKind::Rot) => {
                if disk_faults::corrupt_any_record(cluster, replica, key) && self.rng.chance(400) {
                    self.hold(cluster, Traffic::Copies, Some(replica), (200, 2_000));
                    self.maybe_restart(cluster, replica, cluster.hosts[replica].boot);
                }
            }
            8 | 9 => {
                self.hold(cluster, Traffic::Attempts, Some(replica), (300, 2_500));
                // The attempts then arrive at a replica that knows nothing of their retries.
                if self.rng.chance(500) && !self.is_held(Traffic::Records) {
                    self.hold(cluster, Traffic::Records, Some(replica), (2_500, 3_500));
                }
            }
            // Two stale replicas would leave no majority.
            _ if self.is_held(Traffic::Records) => {}
            _ => self.hold(cluster, Traffic::Records, Some(replica), (1_000, 6_000)),
        }
        false
    }

    /// Prolongs the stage of a ring change that a node has just entered.
    pub(crate) fn on_notice(&mut self, cluster: &mut Cluster, notice: &Notice) {
        let Notice::Ring(ring) = notice else { return };
        let traffic = match ring.stage() {
            RingStage::Preparing { .. } => Traffic::Copies,
            RingStage::Joint { .. } => Traffic::Progress,
            RingStage::Stable => Traffic::Offers,
        };
        let is_first = cluster.hosts.nodes().filter(|node| node.ring() == Some(ring)).count() == 1;
        if !is_active(cluster) || !is_first || !cluster.inject(FaultKind::Aim) {
            return;
        }
        // If only one host gets no copies, the change goes on without it.
        let some_host = Some(self.rng.index(cluster.hosts.len()));
        self.hold(cluster, traffic, some_host.filter(|_| traffic == Traffic::Copies), (500, 4_000));
        if self.rng.chance(400) && !self.is_held(Traffic::Records) {
            let stale = self.rng.index(cluster.hosts.len());
            self.hold(cluster, Traffic::Records, Some(stale), (2_000, 6_000));
        }
        if self.rng.chance(400) {
            let lagging = self.rng.index(cluster.hosts.len());
            self.hold(cluster, Traffic::Versions, Some(lagging), (100, 2_000));
        }
    }

    /// Keeps a GC round open on a replica that is about to agree to it.
    pub(crate) fn on_message(&mut self, cluster: &mut Cluster, to: usize, message: &PeerMessage) {
        if matches!(message, PeerMessage::Gc(GcMessage::Propose { .. }))
            && is_active(cluster)
            && !self.holds.iter().any(|hold| hold.traffic == Traffic::Commits && hold.to == Some(to))
            && self.rng.chance(600)
            && cluster.inject(FaultKind::Aim)
        {
            self.hold(cluster, Traffic::Commits, Some(to), (1_000, 5_000));
        }
    }

    /// Sometimes crashes this process of the host while it is still in the state that it is being held in.
    fn maybe_restart(&mut self, cluster: &mut Cluster, host: usize, boot: u64) {
        if self.rng.chance(400) {
            let (after, down) = (self.span((300, 1_500)), self.span((10, 300)));
            cluster.queue.push_after(after, Event::PowerLoss { host, boot, down });
        }
    }

    fn is_held(&self, traffic: Traffic) -> bool {
        self.holds.iter().any(|hold| hold.traffic == traffic)
    }

    fn hold(&mut self, cluster: &mut Cluster, traffic: Traffic, to: Option<usize>, span_ms: (u64, u64)) {
        let (span, drops) = (self.span(span_ms), traffic != Traffic::Attempts && self.rng.chance(700));
        cluster.note(|| {
            let (to, fate) =
                (to.map_or("all".to_owned(), host::name), if drops { "lost" } else { "delayed" });
            format!("{traffic:?} for {to} are {fate} for {span:?}")
        });
        self.holds.push(Hold { traffic, to, until: cluster.now() + span, drops });
    }

    fn pick_replica(&mut self, cluster: &Cluster, slot: Slot) -> Option<usize> {
        let replicas = cluster.hosts.newest_view()?.slot(slot).read_set();
        cluster.hosts.index_of(*self.rng.pick(replicas)?)
    }

    fn span(&mut self, (least, most): (u64, u64)) -> Duration {
        Duration::from_millis(self.rng.between(least, most))
    }
}
