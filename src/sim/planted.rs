//! Planted bugs, which test the checkers. A checker that finds nothing in a correct store proves little.
//!
//! ```text
//! catalogue entry ─┬─▶ profile ─┬─▶ nodes, faults and clients that expose the bug           ┐
//!                  │            └─▶ an extra fault that a correct store survives            ├─▶ checkers
//!                  └─▶ bug ─────┬─▶ BugInjector: alters disks, messages, responses, starts  │
//!                               └─▶ starling_core::planted: bugs inside the node            ┘
//! ```
//!
//! Each bug either shipped in another store or came up while modelling this protocol. They exist only with the
//! feature `planted-bugs`, which only tests enable. As a control, the same profile and extra fault must cause no
//! violation without the bug. The searches are in `tests/simulator/planted`.

pub mod catalog;
mod profiles;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::{Applied, Change, Dot, OperationId, Put, Record};
use starling_core::codec;
use starling_core::config::{CLOCK_SKEW_MAX, NodeConfig};
use starling_core::id::{GcEpoch, Incarnation, Lsn, NodeId, RequestId};
pub use starling_core::planted::Planted;
use starling_core::planted::{self, PlantedGuard};
use starling_core::ring::member::Zone;
use starling_core::ring::slot::Slot;
use starling_core::rng::Rng;
use starling_core::time::{Moment, Timestamp, WallTime};
use starling_core::wire::antientropy::AntiEntropyMessage;
use starling_core::wire::boot::{BootClaim, LogProgress};
use starling_core::wire::client::{Answer, Health, KeyRequest, Outcome, Request};
use starling_core::wire::digest_read::Equal;
use starling_core::wire::gossip::{Body, Gossip};
use starling_core::wire::peer::{PeerMessage, Purpose};
use starling_core::wire::ring::RingMessage;
use starling_protocol::node::{Node, Start};
use starling_protocol::output::Destination;
use starling_storage::op::{DiskReply, DiskRequest, MetaKey};

use self::catalog::Entry;
use self::profiles::ExtraFault;
use super::disk::Disk;
use super::faults::Swarm;
use super::host::Host;
use super::hosts::Hosts;
use super::trace::key_of;
use super::workload::Profile as Clients;
pub use super::world::scenario::simulate_with_bug as run_scenario;

/// Which bug a run plants, and under which profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantMode {
    /// The bug, with its own profile and checkers.
    Favoured(Planted),
    /// The same profile and checkers without the bug.
    Control(Planted),
    /// The bug in an ordinary run, with parameters derived from the seed and all checkers.
    Alone(Planted),
}

/// Injects a run's planted bug from outside the node. Does nothing in a run without one.
pub(super) struct BugInjector {
    entry: Option<&'static Entry>,
    bug: Option<Planted>,
    rng: Rng,
    rngs: BTreeMap<usize, Rng>,
    starts: BTreeMap<usize, Bytes>,
    puts: BTreeMap<Dot, Put>,
    backup: Option<Disk>,
    incarnation: Incarnation,
    /// A substitute is a non-replica that receives a message in place of a replica. Maps (requesting host,
    /// request, substitute) to that replica.
    substitutes: BTreeMap<(usize, RequestId, NodeId), NodeId>,
    /// For each host, how far each peer's clock is ahead of its own, in milliseconds.
    clocks: BTreeMap<usize, BTreeMap<NodeId, i64>>,
    /// All nodes that have sent a message.
    nodes: BTreeSet<NodeId>,
    _guard: PlantedGuard,
}

impl BugInjector {
    pub(super) fn new(planting: Option<PlantMode>, seed: u64) -> BugInjector {
        let (entry, bug) = match planting {
            Some(PlantMode::Favoured(bug)) => (Some(catalog::entry(bug)), Some(bug)),
            Some(PlantMode::Control(bug)) => (Some(catalog::entry(bug)), None),
            Some(PlantMode::Alone(bug)) => (None, Some(bug)),
            None => (None, None),
        };
        BugInjector {
            entry,
            bug,
            // A separate generator, so that the bug does not affect the simulation's random numbers.
            rng: Rng::from_number(seed ^ 0x0b5e_55ed),
            rngs: BTreeMap::new(),
            starts: BTreeMap::new(),
            puts: BTreeMap::new(),
            backup: None,
            incarnation: Incarnation::default(),
            substitutes: BTreeMap::new(),
            clocks: BTreeMap::new(),
            nodes: BTreeSet::new(),
            _guard: planted::plant(bug),
        }
    }

    pub(super) fn is(&self, bug: Planted) -> bool {
        self.bug == Some(bug)
    }

    /// Whether to hide from a node what the other members remember about its last start. Hiding this is a
    /// planted bug in itself, and several other planted bugs need it, because a node that had this
    /// information would detect its stale data directory and exit before those bugs showed.
    fn drops_boot_records(&self) -> bool {
        matches!(
            self.bug,
            Some(
                Planted::BackupsUnnoticed
                    | Planted::ActorInTheBackup
                    | Planted::DurableBeforeTheSync
                    | Planted::LogCutInTheMiddle
            )
        )
    }

    /// Whether the injector restores stale backups without the simulated world knowing.
    pub(super) fn restores_backups(&self) -> bool {
        self.has(ExtraFault::RestoredBackup)
    }

    fn has(&self, extra_fault: ExtraFault) -> bool {
        self.entry.is_some_and(|entry| entry.profile.extra_fault == Some(extra_fault))
    }

    /// Called before a node receives its configuration.
    pub(super) fn alter_config(&self, config: &mut NodeConfig) {
        if self.is(Planted::ZonesUntold) {
            config.zone = Zone::default();
        }
    }

    /// Applies the fault settings of the bug's profile.
    pub(super) fn tune_faults(&self, mut swarm: Swarm) -> Swarm {
        if let Some(entry) = self.entry {
            (entry.profile.faults)(&mut swarm);
        }
        swarm
    }

    /// Applies the client settings of the bug's profile.
    pub(super) fn tune_clients(&self, clients: &mut Clients) {
        if let Some(entry) = self.entry {
            // The shared-key, lease, map and transaction clients are expensive, so they run only if the profile enables them.
            clients.transactors = false;
            (clients.sharers, clients.lessees, clients.map_editors) = (false, false, false);
            // Most bugs need requests on nodes that the library's routing would avoid.
            clients.routed_per_mille = 0;
            (clients.keyed_per_mille, clients.late_repeats_per_mille) = (0, 0);
            clients.ends_with_sessions = entry.checkers.contains(&Invariant::DeletionsForgotten);
            (entry.profile.clients)(clients);
        }
    }

    /// Discards violations that the bug's catalogue entry does not expect, since they would end the run too
    /// early. Malfunctions always count.
    pub(super) fn keep_counted(&self, violations: &mut Vec<Violation>) {
        if let Some(entry) = self.entry {
            violations
                .retain(|v| v.invariant == Invariant::NoMalfunction || entry.checkers.contains(&v.invariant));
        }
    }

    /// Called before a node starts.
    pub(super) fn alter_start(
        &mut self,
        host: usize,
        mut meta: BTreeMap<MetaKey, Bytes>,
        mut rng: Rng,
    ) -> (BTreeMap<MetaKey, Bytes>, Rng) {
        let has_run = meta.contains_key(&MetaKey::Identity);
        match self.bug {
            // Every restart draws the same random numbers, and therefore the same actor.
            Some(Planted::ActorSurvives | Planted::ActorInTheBackup) if has_run => {
                rng = self.rngs.entry(host).or_insert_with(|| rng.clone()).clone();
            }
            Some(Planted::IncarnationStays) if has_run => {
                if let Some(start) = meta.get(&MetaKey::Start).cloned() {
                    meta.insert(MetaKey::Start, self.starts.entry(host).or_insert(start).clone());
                }
            }
            _ => {}
        }
        // Keep the incarnation increasing across restores. If it went back, the node would learn from its
        // peers that it is stale.
        if self.has(ExtraFault::RestoredBackup)
            && host == 0
            && let Some(start) = meta.get(&MetaKey::Start)
            && let Ok(mut start) = codec::decode::<Start>(start)
        {
            start.incarnation = start.incarnation.max(self.incarnation);
            self.incarnation = start.incarnation.next();
            meta.insert(MetaKey::Start, codec::encode(&start).into());
        }
        (meta, rng)
    }

    /// Called after a clean shutdown. Backs up the first node's disk once, and restores that backup after
    /// half of its later shutdowns.
    pub(super) fn stopped(&mut self, host: usize, disk: &mut Disk) {
        if !self.has(ExtraFault::RestoredBackup) || host != 0 {
            return;
        }
        match &self.backup {
            Some(backup) if self.rng.chance(500) => *disk = backup.copy(&mut self.rng),
            Some(_) => {}
            None => self.backup = Some(disk.copy(&mut self.rng)),
        }
    }

    /// Called before a client sends a request.
    pub(super) fn alter_request(&mut self, mut request: Request) -> Request {
        match &mut request {
            Request::Key(KeyRequest::Write(write))
                if self.is(Planted::RetryIsANewPut) && write.attempt > 1 =>
            {
                write.attempt = 1;
                write.operation.nonce = self.rng.bits();
            }
            Request::Key(KeyRequest::Read(read)) if self.is(Planted::AtomicInNameOnly) => {
                read.atomic = Some(false)
            }
            _ => {}
        }
        request
    }

    /// Called before a node sends a response to a client.
    pub(super) fn alter_answer(&self, mut answer: Answer) -> Answer {
        if let Answer::Written(written) = &mut answer
            && self.is(Planted::UnknownAsNotApplied)
            && written.outcome == Outcome::Unknown
        {
            written.outcome = Outcome::NotApplied;
        }
        if let Answer::Written(written) = &mut answer
            && self.is(Planted::AcksNameEverybody)
            && written.dot.is_some()
        {
            written.acks = self.nodes.iter().copied().collect();
        }
        answer
    }

    /// Called after a node has submitted a disk request.
    pub(super) fn saw_disk_request(&mut self, request: &DiskRequest) {
        if let DiskRequest::Update { change: Change::Put(put), .. } = request
            && self.is(Planted::BareWrite)
        {
            self.puts.insert(put.dot, Put { base: Some(Record::default()), ..put.clone() });
        }
    }

    /// Called before a node receives a disk reply. Returns `None` to drop it.
    pub(super) fn alter_disk_reply(&mut self, mut reply: DiskReply) -> Option<DiskReply> {
        if self.is(Planted::RepliesDropped) && matches!(reply, DiskReply::Read { .. }) && self.rng.chance(10)
        {
            return None;
        }
        assert!(
            !(self.is(Planted::Panics) && matches!(reply, DiskReply::Applied { .. })),
            "planted for a test"
        );
        if let DiskReply::Read { lsn, .. } | DiskReply::ReadHash { lsn, .. } | DiskReply::Compared { lsn, .. } =
            &mut reply
            && self.is(Planted::ReadBeforeDurable)
        {
            *lsn = Lsn(0);
        }
        Some(reply)
    }

    /// Called after a host may have written its log up to `through`. With the bug `DurableBeforeTheSync`,
    /// returns a reply that reports the log as durable before it is synced.
    pub(super) fn replies_before_sync(&self, host: &Host, through: Option<Lsn>) -> Vec<DiskReply> {
        let through = through.filter(|_| self.is(Planted::DurableBeforeTheSync) && host.is_listening());
        Vec::from_iter(through.map(|through| DiskReply::Durable { through }))
    }

    /// Called before a node sends a message. Returns `None` to drop it.
    pub(super) fn alter_message(
        &mut self,
        sender: &Node,
        to: &Destination,
        message: PeerMessage,
    ) -> Option<PeerMessage> {
        if self.is(Planted::AcksNameEverybody) {
            self.nodes.insert(sender.id());
        }
        let is_silent = match &message {
            PeerMessage::Ring(_) => self.is(Planted::SilentVotes),
            _ => self.is(Planted::SilentAcks),
        };
        let message = if is_silent { without_progress(message) } else { message };
        match message {
            PeerMessage::Replicate { request, digest, epoch, actor, key, record, purpose }
                if self.is(Planted::BareWrite) && record.pins() == 0 =>
            {
                let newest = record.siblings().iter().filter_map(|sibling| self.puts.get(&sibling.dot));
                let bare = newest.last().map(|put| Record::apply(&Change::Put(put.clone()), None));
                let record = match bare {
                    Some(Applied::Changed { record, .. }) => record,
                    _ => record,
                };
                Some(PeerMessage::Replicate { request, digest, epoch, actor, key, record, purpose })
            }
            PeerMessage::Replicate { request, digest, actor, key, record, purpose, .. }
                if self.has(ExtraFault::AgelessHints)
                    && !sender
                        .ring_view()
                        .is_some_and(|view| view.slot(Slot::of_key(&key)).is_replica(sender.id())) =>
            {
                let epoch = GcEpoch(u64::MAX);
                Some(PeerMessage::Replicate { request, digest, epoch, actor, key, record, purpose })
            }
            PeerMessage::Forward { request, deadline_ms, ask: KeyRequest::Write(mut write) }
                if self.is(Planted::PutCoordinatedTwice) =>
            {
                // The next coordinator treats it as a new put.
                write.operation = OperationId { nonce: self.rng.bits(), ..write.operation };
                Some(PeerMessage::Forward { request, deadline_ms, ask: KeyRequest::Write(write) })
            }
            PeerMessage::Gossip(gossip) if self.is(Planted::DeadForgotten) => {
                let members = sender.membership();
                let is_forgotten = match to {
                    Destination::Node { id, .. } => members.health(*id) == Some(Health::Down),
                    // Nodes that have not joined a cluster yet must still reach the seed nodes.
                    Destination::Address(_) => sender.is_serving(),
                };
                (!is_forgotten).then_some(PeerMessage::Gossip(gossip))
            }
            message => Some(message),
        }
    }

    /// Picks a non-replica to receive a message meant for a replica that is not running. Its reply is later
    /// attributed to that replica.
    pub(super) fn substitute(
        &mut self,
        hosts: &Hosts,
        from: usize,
        to: usize,
        message: &PeerMessage,
    ) -> Option<usize> {
        if !self.is(Planted::StrangersAnswer) || hosts[to].is_listening() {
            return None;
        }
        let request = match message {
            PeerMessage::Replicate { request, .. } | PeerMessage::Fetch { request, .. } => *request,
            _ => return None,
        };
        let replicas = hosts[from].node()?.ring_view()?.slot(Slot::of_key(key_of(message)?)).read_set();
        let mut listening = hosts.iter().filter(|host| host.is_listening()).filter_map(|host| host.id);
        // Leave read repairs (which have no request id) alone, because they expect no acknowledgement.
        let stranger =
            listening.find(|id| !replicas.contains(id)).filter(|_| request != RequestId::default())?;
        self.substitutes.insert((from, request, stranger), hosts[to].id?);
        hosts.index_of(stranger)
    }

    /// Called when a message arrives. Returns an acknowledgement to send instead of delivering the message.
    pub(super) fn false_ack(&mut self, message: &PeerMessage, in_safety_phase: bool) -> Option<PeerMessage> {
        let PeerMessage::Replicate { request, .. } = message else { return None };
        let (entry, progress) = Default::default();
        (self.has(ExtraFault::UnmergedAcks) && in_safety_phase && self.rng.chance(100))
            .then_some(PeerMessage::Stored { request: *request, entry, progress, time: None })
    }

    /// Whether the bug makes a node with this wall clock and limit drop a record that a peer sends.
    fn refuses(&self, record: &Record, wall: WallTime, siblings_max: usize) -> bool {
        let latest = Timestamp::at(wall.plus(CLOCK_SKEW_MAX));
        match self.bug {
            Some(Planted::LimitOnRepairs) => record.siblings().len() > siblings_max,
            Some(Planted::FutureRefused) => record.siblings().iter().any(|sibling| sibling.dot.at > latest),
            _ => false,
        }
    }

    /// Called when a message arrives at host `to`. Returns the sender and message to deliver, if any.
    pub(super) fn alter_arrival(
        &mut self,
        hosts: &Hosts,
        to: usize,
        now: Moment,
        from: NodeId,
        message: PeerMessage,
    ) -> Option<(NodeId, PeerMessage)> {
        let (wall, siblings_max) = (hosts[to].clock.now(now).wall, hosts[to].config.limits.siblings_max);
        match &message {
            PeerMessage::Gossip(Gossip {
                cluster,
                body: Body::Known { nonce, boot_record: Some(_) },
                ..
            }) if self.drops_boot_records() => {
                let body = Body::Known { nonce: *nonce, boot_record: None };
                Some((from, PeerMessage::Gossip(Gossip::new(*cluster, body))))
            }
            // Make every peer appear to report the mean of all clocks, so that the median equals the mean.
            PeerMessage::Gossip(Gossip {
                cluster,
                body: Body::Ack { number, wall: theirs, progress },
                ..
            }) if self.is(Planted::ClocksAveraged) => {
                let clocks = self.clocks.entry(to).or_default();
                clocks.insert(from, theirs.offset_from(wall));
                let mean = clocks.values().sum::<i64>() / (clocks.len() as i64 + 1);
                let wall = WallTime(wall.0.saturating_add_signed(mean));
                let body = Body::Ack { number: *number, wall, progress: *progress };
                Some((from, PeerMessage::Gossip(Gossip::new(*cluster, body))))
            }
            // Claim that the sender already counts towards quorums, so that the receiver remembers its boot
            // record.
            PeerMessage::Gossip(Gossip { cluster, body: Body::BootClaim(claim), .. })
                if self.is(Planted::AskersRemembered) =>
            {
                let body = Body::BootClaim(BootClaim { is_confirmed: true, ..claim.clone() });
                Some((from, PeerMessage::Gossip(Gossip::new(*cluster, body))))
            }
            PeerMessage::Replicate { record, .. } if self.refuses(record, wall, siblings_max) => None,
            PeerMessage::AntiEntropy(AntiEntropyMessage::Records { digest, items }) => {
                let items = items
                    .iter()
                    .filter(|item| !self.refuses(&item.record, wall, siblings_max))
                    .cloned()
                    .collect();
                Some((from, PeerMessage::AntiEntropy(AntiEntropyMessage::Records { digest: *digest, items })))
            }
            PeerMessage::Stored { request, .. }
            | PeerMessage::Fetched { request, .. }
            | PeerMessage::Equal(Equal { request, .. }) => {
                let meant = self.substitutes.get(&(to, *request, from)).copied();
                Some((meant.unwrap_or(from), message))
            }
            _ => Some((from, message)),
        }
    }
}

/// Clears the sender's log progress from a message.
fn without_progress(mut message: PeerMessage) -> PeerMessage {
    match &mut message {
        PeerMessage::Stored { progress, .. }
        | PeerMessage::Replicate { purpose: Purpose::FastAccept { progress, .. }, .. }
        | PeerMessage::Fetched { progress, .. }
        | PeerMessage::Equal(Equal { progress, .. })
        | PeerMessage::Forwarded { progress, .. }
        | PeerMessage::Hinted { progress, .. }
        | PeerMessage::Ring(
            RingMessage::Response { progress, .. } | RingMessage::Progress { progress, .. },
        ) => {
            *progress = LogProgress::default();
        }
        _ => {}
    }
    message
}
