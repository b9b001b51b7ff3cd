//! Tests of anti-entropy sessions, with real storage engines and a simulated network.

mod bytes;
mod convergence;
mod distance;
mod faults;
mod rebuilds;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::SocketAddr;
use std::time::Duration;

use ::bytes::Bytes;
use starling_core::causality::{
    Applied, Change, Dot, MergeKind, OperationId, Put, PutKind, Record, RecordAge, RecordHash,
};
use starling_core::config::AntiEntropyConfig;
use starling_core::id::{Actor, ClusterId, Incarnation, NodeId, Place};
use starling_core::ring::entry::{Entry, Name, Phase, Stage};
use starling_core::ring::member::{Weight, Zone};
use starling_core::ring::replicas::Replicas;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_core::ring::slot_set::SlotSet;
use starling_core::ring::view::RingView;
use starling_core::rng::Rng;
use starling_core::time::{Moment, Timestamp, WallTime};
use starling_core::wire::antientropy::AntiEntropyMessage;

use starling_core::time::Now;
use starling_protocol::membership::{NodeTime, ReportedTime, TimeSource};
use starling_protocol::peers::Peers;
use starling_protocol::repair::antientropy::{AntiEntropy, Effect};
use starling_storage::engine::Engine;
use starling_storage::log::{LogId, Scanner};
use starling_storage::op::{DiskReply, DiskRequest, Stored, Ticket};
use starling_storage::store::MemoryStore;

fn entry(id: NodeId, incarnation: u64) -> Entry {
    Entry {
        id,
        place: Place(id.0),
        name: Name::new(format!("n{}", id.0)).unwrap(),
        addresses: Vec::new(),
        zone: Zone::default(),
        weight: Weight::default(),
        incarnation: Incarnation(incarnation),
        version: 0,
        amnesia: 0,
        phase: Phase { generation: 0, stage: Stage::Active },
    }
}

/// A record with one value of `bytes` bytes, written by `actor`.
fn record(actor: u64, at: u64, bytes: usize) -> Record {
    let put = Put::new(
        PutKind::plain(Some(Bytes::from(vec![at as u8; bytes]))),
        Dot { actor: Actor(actor), at: Timestamp(at + 1) },
        OperationId { started: WallTime(1_000), nonce: at },
    );
    match Record::apply(&Change::Put(put), None) {
        Applied::Changed { record, .. } => record,
        other => panic!("{other:?}"),
    }
}

fn key(number: usize) -> Bytes {
    Bytes::from(format!("key-{number:07}"))
}

/// One node.
struct Host {
    id: NodeId,
    engine: Engine<MemoryStore>,
    antientropy: AntiEntropy,
    untrusted: BTreeSet<Slot>,
    fenced: BTreeSet<Slot>,
    /// The slots that are still being rebuilt.
    lost: SlotSet,
    rebuilt: BTreeSet<Slot>,
    ticket: u64,
    /// When the last queued message will have left.
    sends_until: Moment,
}

impl Host {
    fn execute(&mut self, request: DiskRequest) -> DiskReply {
        let mut replies = Vec::new();
        self.engine.submit(Ticket(0), request, &mut replies).unwrap();
        let mut reply = replies.remove(0);
        // The real disk replies in the same way.
        match &mut reply {
            DiskReply::Sums { first, last, sums, .. } => {
                sums.retain(|(slot, _)| !self.untrusted.contains(slot));
                let untrusted = self.untrusted.iter().filter(|slot| (*first..=*last).contains(slot));
                sums.extend(untrusted.map(|slot| (*slot, None)));
                sums.sort_unstable_by_key(|(slot, _)| *slot);
            }
            DiskReply::ReadMany { found, .. } => {
                for (key, stored) in found {
                    if self.untrusted.contains(&Slot::of_key(key)) {
                        *stored = Stored::Lost;
                    }
                }
            }
            _ => {}
        }
        reply
    }

    fn put(&mut self, key: &Bytes, record: &Record) {
        let change = Change::Merge {
            kind: MergeKind::Plain,
            record: record.clone(),
            own: Actor(0),
            age: RecordAge::default(),
        };
        let slot = Slot::of_key(key);
        self.execute(DiskRequest::Update { slot, key: key.clone(), change });
        // Sync and flush after every second write, so that listings cover both the store and the memtable.
        if self.ticket.is_multiple_of(2) {
            self.flush();
        }
    }

    fn flush(&mut self) {
        while let Some(group) = self.engine.take_group() {
            self.engine.synced(group.through(), &mut Vec::new());
        }
        while let Some(flush_batch) = self.engine.take_flush_batch(10_000) {
            flush_batch.write_to(self.engine.store_mut()).unwrap();
            self.engine.flushed(flush_batch);
        }
    }

    fn holds(&mut self, key: &Bytes) -> Stored {
        let slot = Slot::of_key(key);
        match self.execute(DiskRequest::Read { slot, key: key.clone() }) {
            DiskReply::Read { stored, .. } => stored,
            other => panic!("{other:?}"),
        }
    }
}

/// The members and their incarnations; all of them are reachable.
struct Neighbours<'a>(&'a BTreeMap<NodeId, u64>);

impl Peers for Neighbours<'_> {
    fn reported_time(&self, _: NodeId) -> Option<ReportedTime> {
        None
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    fn entry(&self, node: NodeId) -> Option<Entry> {
        self.0.get(&node).map(|incarnation| entry(node, *incarnation))
    }

    fn address(&self, _: NodeId) -> Option<SocketAddr> {
        None
    }

    fn name(&self, node: NodeId) -> String {
        node.to_string()
    }

    fn clock_offset(&self) -> i64 {
        0
    }

    fn time(&self, now: Now) -> NodeTime {
        NodeTime { now: now.wall, source: TimeSource::Majority, is_settled: true }
    }
}

/// A message in flight.
struct Flying {
    at: Moment,
    number: u64,
    from: usize,
    to: usize,
    message: AntiEntropyMessage,
}

impl PartialEq for Flying {
    fn eq(&self, other: &Flying) -> bool {
        self.number == other.number
    }
}
impl Eq for Flying {}
impl PartialOrd for Flying {
    fn partial_cmp(&self, other: &Flying) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Flying {
    fn cmp(&self, other: &Flying) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

/// Nodes, the network between them, and the virtual time.
struct World {
    hosts: Vec<Host>,
    alive: BTreeMap<NodeId, u64>,
    flying: BinaryHeap<Reverse<Flying>>,
    now: Moment,
    rng: Rng,
    sent: u64,
    /// The per-mille rate at which messages are dropped, duplicated or delayed.
    loss: u32,
    /// Added to the delay of every message.
    delay: Duration,
    /// Limits each host's outgoing bandwidth.
    time_per_byte: Duration,
    bytes: u64,
    longest: u64,
    config: AntiEntropyConfig,
}

impl World {
    fn new(nodes: u64) -> World {
        World::with(nodes, AntiEntropyConfig::default(), 1)
    }

    fn with(nodes: u64, config: AntiEntropyConfig, seed: u64) -> World {
        let ids: Vec<NodeId> = (1..=nodes).map(NodeId).collect();
        let mut world = World {
            hosts: Vec::new(),
            alive: ids.iter().map(|id| (*id, 1)).collect(),
            flying: BinaryHeap::new(),
            now: Moment(1_000_000),
            rng: Rng::from_number(seed),
            sent: 0,
            loss: 0,
            delay: Duration::ZERO,
            time_per_byte: Duration::ZERO,
            bytes: 0,
            longest: 0,
            config,
        };
        for id in ids {
            let engine = Engine::recover(MemoryStore::default(), Scanner::new(LogId(1)).finish()).unwrap();
            let antientropy = AntiEntropy::new(id, &world.config, world.rng.fork());
            world.hosts.push(Host {
                id,
                engine,
                antientropy,
                untrusted: BTreeSet::new(),
                fenced: BTreeSet::new(),
                lost: SlotSet::new(),
                rebuilt: BTreeSet::new(),
                ticket: 0,
                sends_until: world.now,
            });
        }
        world.change_ring(0);
        world
    }

    /// Gives all nodes a ring with this amnesia generation.
    fn change_ring(&mut self, amnesia: u32) {
        let view = self.view(amnesia);
        let now = self.now;
        self.hosts.iter_mut().for_each(|host| host.antientropy.on_ring_change(now, &view));
    }

    fn view(&self, amnesia: u32) -> RingView {
        let entries: Vec<Entry> =
            self.hosts.iter().map(|host| Entry { amnesia, ..entry(host.id, 1) }).collect();
        RingView::build(ClusterId(7), Replicas::default(), &entries).unwrap()
    }

    /// Merges a record into the stores of the given hosts.
    fn put(&mut self, hosts: &[usize], key: &Bytes, record: &Record) {
        for host in hosts {
            self.hosts[*host].put(key, record);
        }
    }

    /// Restarts a node with the contents of its disk.
    fn restart(&mut self, host: usize) {
        let id = self.hosts[host].id;
        *self.alive.entry(id).or_insert(1) += 1;
        let rng = self.rng.fork();
        self.hosts[host].antientropy = AntiEntropy::new(id, &self.config, rng);
        let (view, now) = (self.view(0), self.now);
        self.hosts[host].antientropy.on_ring_change(now, &view);
    }

    fn carry_out(&mut self, from: usize, effects: Vec<Effect>) {
        // Depth first, with an explicit stack: a chain of disk requests can be thousands long.
        let mut pending = Vec::from_iter(effects.into_iter().rev());
        while let Some(effect) = pending.pop() {
            match effect {
                Effect::Send { to, message } => self.send(from, to, message),
                Effect::Rebuilt { fenced, rebuilt } => {
                    let host = &mut self.hosts[from];
                    host.fenced.extend(fenced);
                    if !rebuilt.is_empty() {
                        // As on a real node, rebuilt slots can serve reads again.
                        host.lost.subtract(&rebuilt.iter().copied().collect());
                        host.antientropy.rebuild(self.now, host.lost.clone(), host.lost.clone());
                    }
                    host.rebuilt.extend(rebuilt);
                }
                Effect::Merge { token, key, record, epoch } => {
                    let host = &mut self.hosts[from];
                    let age = RecordAge { read: epoch, ..RecordAge::default() };
                    let change = Change::Merge { kind: MergeKind::Plain, record, own: Actor(0), age };
                    let slot = Slot::of_key(&key);
                    let applied = if host.untrusted.contains(&slot) {
                        Applied::Refused(starling_core::causality::Refusal::Lost)
                    } else {
                        match host.execute(DiskRequest::Update { slot, key, change }) {
                            DiskReply::Applied { applied, .. } => applied,
                            other => panic!("{other:?}"),
                        }
                    };
                    let mut effects = Vec::new();
                    host.antientropy.on_merged(self.now, token, applied, &mut effects);
                    pending.extend(effects.into_iter().rev());
                }
                Effect::Disk { token, mut request } => {
                    let host = &mut self.hosts[from];
                    let reply = match &mut request {
                        DiskRequest::List { slot, .. } if host.untrusted.contains(slot) => {
                            DiskReply::Listed { ticket: Ticket(0), page: None }
                        }
                        request => {
                            // Small pages, so that a slot has several.
                            if let DiskRequest::List { keys_max, .. } = request {
                                *keys_max = 7.min(*keys_max);
                            }
                            host.execute(request.clone())
                        }
                    };
                    let mut effects = Vec::new();
                    host.antientropy.on_disk(self.now, token, reply, &mut effects).unwrap();
                    pending.extend(effects.into_iter().rev());
                }
            }
        }
    }

    fn send(&mut self, from: usize, to: NodeId, message: AntiEntropyMessage) {
        let bytes = message.wire_bytes();
        self.bytes += bytes;
        let is_single = matches!(&message, AntiEntropyMessage::Records { items, .. } if items.len() == 1);
        if !is_single {
            self.longest = self.longest.max(bytes);
        }
        let Some(to) = self.hosts.iter().position(|host| host.id == to) else { return };
        let leaves = self.now.max(self.hosts[from].sends_until) + self.time_per_byte * bytes as u32;
        self.hosts[from].sends_until = leaves;
        let copies = if self.rng.chance(self.loss) { self.rng.index(3) } else { 1 };
        for _ in 0..copies {
            let most = if self.loss > 0 { 200_000 } else { 1_000 };
            self.sent += 1;
            let at = leaves + self.delay + Duration::from_micros(self.rng.between(200, most));
            let flying = Flying { at, number: self.sent, from, to, message: message.clone() };
            self.flying.push(Reverse(flying));
        }
    }

    fn run(&mut self, span: Duration) {
        let end = self.now + span;
        loop {
            let due = self.hosts.iter().filter(|host| self.alive.contains_key(&host.id));
            let due = due.map(|host| host.antientropy.next_deadline()).min().unwrap_or(Moment::NEVER);
            let arrival = self.flying.peek().map_or(Moment::NEVER, |Reverse(flying)| flying.at);
            let next = due.min(arrival).max(self.now);
            if next > end {
                self.now = end;
                return;
            }
            self.now = next;
            if arrival <= self.now {
                let Some(Reverse(flying)) = self.flying.pop() else { return };
                let (from, to) = (self.hosts[flying.from].id, flying.to);
                if !self.alive.contains_key(&self.hosts[to].id) || !self.alive.contains_key(&from) {
                    continue;
                }
                let mut effects = Vec::new();
                let peers = Neighbours(&self.alive);
                self.hosts[to].antientropy.handle(self.now, from, flying.message, &peers, &mut effects);
                self.carry_out(to, effects);
                continue;
            }
            for host in 0..self.hosts.len() {
                if self.alive.contains_key(&self.hosts[host].id)
                    && self.hosts[host].antientropy.next_deadline() <= self.now
                {
                    let mut effects = Vec::new();
                    let peers = Neighbours(&self.alive);
                    self.hosts[host].antientropy.tick(self.now, &peers, &mut effects);
                    self.carry_out(host, effects);
                    let next = self.hosts[host].antientropy.next_deadline();
                    assert!(next > self.now, "host {host} keeps asking to be woken immediately");
                }
            }
        }
    }

    /// Runs until all replicas are equal. Returns how long that took; panics after `limit`.
    #[track_caller]
    fn run_until_equal(&mut self, limit: Duration) -> Duration {
        let start = self.now;
        while !self.are_equal() {
            assert!(self.now.since(start) < limit, "not converged after {limit:?}");
            self.run(Duration::from_millis(50));
        }
        self.now.since(start)
    }

    fn are_equal(&self) -> bool {
        let (first, last) = (Slot::new(0).unwrap(), Slot::new(SLOTS - 1).unwrap());
        let view = self.view(0);
        (first.get()..=last.get()).all(|slot| {
            let slot = Slot::new(slot).unwrap();
            let replicas = self.hosts.iter().filter(|host| view.slot(slot).is_replica(host.id));
            let mut sums = replicas.map(|host| host.engine.sums().get(slot));
            let one = sums.next();
            sums.all(|sum| Some(sum) == one)
        })
    }

    fn moved(&self) -> u64 {
        self.hosts.iter().map(|host| host.antientropy.counts().keys_sent).sum()
    }
}
