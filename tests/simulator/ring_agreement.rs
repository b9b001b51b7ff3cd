//! Randomised tests of ring agreement, with competing proposals, crashes, and a network that drops,
//! duplicates and reorders messages.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_core::codec;
use starling_core::consensus::{Request, Response};
use starling_core::id::{Actor, NodeId};
use starling_core::planted::{self, Planted};
use starling_core::ring::RingMember;
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::version::{LostMembers, RingMembers, RingVersion, VersionedRing};
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::boot::LogProgress;
use starling_core::wire::ring::RingMessage;

use starling_protocol::ring_change::{Agreement, Effect, PersistToken, SavedRing};
use starling_storage::op::MetaKey;

/// The number of potential members. The first three are the initial members.
const NODES: u64 = 6;

fn members(ids: impl IntoIterator<Item = u64>) -> RingMembers {
    RingMembers::new(ids.into_iter().map(|id| RingMember::new(NodeId(id))).collect()).unwrap()
}

/// A write in flight: its token and entries.
type Write = (PersistToken, Vec<(MetaKey, Option<Bytes>)>);

struct Host {
    running: Option<Agreement>,
    disk: BTreeMap<MetaKey, Bytes>,
    /// Writes that are not durable yet, in order.
    writes: Vec<Write>,
    /// The latest version that has taken effect on this host.
    newest: RingVersion,
}

struct Cluster {
    rng: Rng,
    now: Moment,
    hosts: BTreeMap<NodeId, Host>,
    network: Vec<(NodeId, NodeId, RingMessage)>,
    /// The ring for each version that has taken effect on any node.
    chosen: BTreeMap<RingVersion, VersionedRing>,
    /// The nodes that were ever proposed as the only member. They keep their disks, because nobody could
    /// restore their votes.
    sole_members: BTreeSet<NodeId>,
    violation: Option<String>,
}

impl Cluster {
    fn new(seed: u64) -> Cluster {
        let first = VersionedRing::bootstrapped(members(1..=3));
        let host =
            |_| Host { running: None, disk: BTreeMap::new(), writes: Vec::new(), newest: RingVersion::FIRST };
        let mut cluster = Cluster {
            rng: Rng::from_number(seed),
            now: Moment(0),
            hosts: (1..=NODES).map(|id| (NodeId(id), host(id))).collect(),
            network: Vec::new(),
            chosen: BTreeMap::from([(first.version(), first)]),
            sole_members: BTreeSet::new(),
            violation: None,
        };
        (1..=NODES).for_each(|id| cluster.start(NodeId(id)));
        cluster
    }

    fn start(&mut self, id: NodeId) {
        let (actor, rng) = (Actor(self.rng.bits()), self.rng.fork());
        let first = self.chosen[&RingVersion::FIRST].clone();
        let host = self.hosts.get_mut(&id).unwrap();
        host.writes.clear();
        let agreement = Agreement::new(id, first, SavedRing::parse(&host.disk).unwrap(), actor, rng);
        let newest = agreement.newest().version();
        if newest < host.newest {
            self.violation = Some(format!("{id} has forgotten {:?}, which it had adopted", host.newest));
        }
        // A version may have become durable just before the crash, without taking effect.
        host.newest = newest;
        host.running = Some(agreement);
    }

    fn with(&mut self, id: NodeId, act: impl FnOnce(&mut Agreement, Moment, &mut Vec<Effect>)) {
        let mut out = Vec::new();
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let Some(agreement) = &mut host.running else { return };
        let may_skip = agreement.has_forgotten_votes();
        act(agreement, self.now, &mut out);
        for effect in out {
            match effect {
                Effect::Send { to, message } => self.network.push((id, to, message)),
                Effect::Persist { token, entries } => host.writes.push((token, entries)),
                Effect::Adopted(ring) => {
                    let mut passed = self
                        .chosen
                        .range(host.newest..)
                        .take_while(|(version, _)| **version < ring.version());
                    let was_outside = ring.version() > host.newest
                        && !ring.concerns(id)
                        && passed.all(|(_, ring)| !ring.concerns(id));
                    if ring.version() != host.newest.next() && !may_skip && !was_outside {
                        self.violation = Some(format!("{id} goes from {:?} to {ring:?}", host.newest));
                    }
                    host.newest = host.newest.max(ring.version());
                    let first = self.chosen.entry(ring.version()).or_insert_with(|| ring.clone());
                    if *first != ring {
                        self.violation = Some(format!("two rings of one version: {first:?} and {ring:?}"));
                    }
                }
                Effect::VoteRestored | Effect::Warn(_) | Effect::NameTaken(_) => {}
            }
        }
    }

    fn any(&mut self) -> NodeId {
        NodeId(1 + self.rng.below(NODES))
    }

    fn step(&mut self, is_calm: bool) {
        match self.rng.below(if is_calm { 85 } else { 100 }) {
            0..45 => (0..3).for_each(|_| self.deliver(is_calm)),
            45..65 => {
                let id = self.any();
                self.sync(id);
            }
            65..85 => {
                self.now = self.now + Duration::from_millis(self.rng.below(if is_calm { 10 } else { 300 }));
                let id = self.any();
                self.with(id, |agreement, now, out| agreement.tick(now, out));
            }
            85..86 => {
                let id = self.any();
                self.hosts.get_mut(&id).unwrap().running = None;
            }
            86..99 => {
                let id = self.any();
                if self.hosts[&id].running.is_none() {
                    if self.rng.chance(300) {
                        self.lose_disk(id);
                    }
                    self.start(id);
                }
            }
            _ => self.propose(),
        }
    }

    /// Wipes a stopped node's disk, unless it may become the only member or another node is still recovering
    /// its acceptor state.
    fn lose_disk(&mut self, id: NodeId) {
        let is_recovering = |host: &Host| host.disk.contains_key(&MetaKey::ForgottenVotes);
        if self.sole_members.contains(&id) || self.hosts.values().any(is_recovering) {
            return;
        }
        let host = self.hosts.get_mut(&id).unwrap();
        host.disk = BTreeMap::from([(MetaKey::ForgottenVotes, Bytes::new())]);
        host.newest = RingVersion::FIRST;
    }

    fn deliver(&mut self, is_calm: bool) {
        if self.network.is_empty() {
            return;
        }
        let at = self.rng.index(self.network.len());
        let (from, to, message) = self.network.swap_remove(at);
        if !is_calm && self.rng.chance(100) {
            self.network.push((from, to, message.clone()));
        }
        if is_calm || !self.rng.chance(150) {
            assert_eq!(codec::decode(&codec::encode(&message)).as_ref(), Ok(&message));
            self.with(to, |agreement, now, out| agreement.handle(now, from, message, out));
        }
    }

    /// Makes a node's oldest pending write durable.
    fn sync(&mut self, id: NodeId) {
        let host = self.hosts.get_mut(&id).unwrap();
        if host.writes.is_empty() {
            return;
        }
        let (token, entries) = host.writes.remove(0);
        if planted::is(Planted::VotesNotDurable) && entries.iter().all(|(key, _)| *key == MetaKey::RingVote) {
            return self.with(id, |agreement, now, out| {
                agreement.persisted(now, token, LogProgress::default(), out)
            });
        }
        for (key, value) in entries {
            match value {
                Some(value) => drop(host.disk.insert(key, value)),
                None => drop(host.disk.remove(&key)),
            }
        }
        self.with(id, |agreement, now, out| agreement.persisted(now, token, LogProgress::default(), out));
    }

    /// Makes a random node propose a random step from the latest version it knows.
    fn propose(&mut self) {
        let id = self.any();
        let wanted: Vec<u64> = (1..=NODES).filter(|_| self.rng.chance(600)).collect();
        if let [only] = wanted[..] {
            if self.hosts[&NodeId(only)].disk.contains_key(&MetaKey::ForgottenVotes) {
                return;
            }
            self.sole_members.insert(NodeId(only));
        }
        let choice = self.rng.below(4);
        self.with(id, |agreement, now, out| {
            let ring = agreement.newest();
            let next = match choice {
                0 => ring.cancel(LostMembers::Return),
                _ if wanted.is_empty() => None,
                _ => ring
                    .enter_joint()
                    .or_else(|| ring.finish())
                    .or_else(|| ring.prepare(members(wanted)).ok()),
            };
            if let Some(next) = next {
                agreement.propose(now, next, &[], out);
            }
        });
    }

    /// Makes all writes durable and delivers the messages that `passes` lets through, until there are none.
    fn settle(&mut self, passes: impl Fn(u64, u64, &RingMessage) -> bool) {
        loop {
            for id in 1..=NODES {
                while !self.hosts[&NodeId(id)].writes.is_empty() {
                    self.sync(NodeId(id));
                }
            }
            if self.network.is_empty() {
                return;
            }
            for (from, to, message) in std::mem::take(&mut self.network) {
                if passes(from.0, to.0, &message) {
                    self.with(to, |agreement, now, out| agreement.handle(now, from, message, out));
                }
            }
        }
    }

    /// Whether every member of the latest version has adopted it.
    fn agrees(&self) -> bool {
        let (newest, ring) = self.chosen.last_key_value().unwrap();
        self.hosts.iter().all(|(id, host)| !ring.concerns(*id) || host.newest == *newest)
            && self
                .hosts
                .values()
                .filter_map(|host| host.running.as_ref())
                .all(|agreement| !agreement.is_proposing() && !agreement.has_forgotten_votes())
    }
}

/// Runs one schedule. Returns the number of versions, or the invariant violation.
fn run(seed: u64) -> Result<usize, String> {
    let mut cluster = Cluster::new(seed);
    for _ in 0..3_000 {
        cluster.step(false);
        if let Some(violation) = cluster.violation {
            return Err(violation);
        }
    }
    for id in (1..=NODES).map(NodeId) {
        if cluster.hosts[&id].running.is_none() {
            cluster.start(id);
        }
    }
    for _ in 0..200_000 {
        cluster.step(true);
        if cluster.violation.is_some() || cluster.agrees() {
            break;
        }
    }
    match cluster.violation {
        Some(violation) => Err(violation),
        None if cluster.agrees() => Ok(cluster.chosen.len()),
        None => Err("on a fault-free network, a node is missing the newest version or never stops proposing"
            .to_owned()),
    }
}

#[test]
fn each_version_has_one_ring_and_reaches_every_member() {
    let versions: usize =
        (0..250).map(|seed| run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"))).sum();
    assert!(versions > 1_000, "only {versions} versions were chosen");
}

#[test]
fn each_planted_bug_is_found() {
    for bug in [
        Planted::VotesNotDurable,
        Planted::VotesOnOldVersions,
        Planted::VersionsSkipped,
        Planted::RingUsedBeforeDurable,
    ] {
        let _planted = planted::plant(Some(bug));
        assert!((0..2_000).any(|seed| run(seed).is_err()), "{bug:?} was not detected");
    }
}

/// Nodes 1 and 2 choose a version. Node 2 loses its disk before learning the outcome, and node 3 proposes a
/// different one.
fn lose_a_vote() -> Cluster {
    let mut cluster = Cluster::new(1);
    let propose = |joining: u64| {
        move |agreement: &mut Agreement, now, out: &mut Vec<Effect>| {
            let next = agreement.newest().prepare(members([1, 2, 3, joining])).unwrap();
            assert!(agreement.propose(now, next, &[], out));
        }
    };
    cluster.with(NodeId(1), propose(4));
    cluster.settle(|from, to, message| {
        from != 3 && to != 3 && !matches!(message, RingMessage::Deltas { .. } | RingMessage::Newest { .. })
    });
    assert_eq!(cluster.hosts[&NodeId(1)].newest, RingVersion(2));
    cluster.lose_disk(NodeId(2));
    cluster.start(NodeId(2));
    cluster.with(NodeId(3), propose(5));
    cluster.settle(|from, to, _| from != 1 && to != 1);
    cluster
}

#[test]
fn member_that_lost_its_disk_votes_again_only_after_asking_the_others() {
    let mut cluster = lose_a_vote();
    assert_eq!(cluster.hosts[&NodeId(3)].newest, RingVersion::FIRST, "node 2 may not vote yet");
    for _ in 0..5 {
        cluster.now = cluster.now + Duration::from_secs(5);
        for id in 1..=3 {
            cluster.with(NodeId(id), |agreement, now, out| agreement.tick(now, out));
        }
        cluster.settle(|_, _, _| true);
    }
    assert_eq!(cluster.violation, None);
    assert!(cluster.agrees() && cluster.chosen[&RingVersion(2)].concerns(NodeId(4)));

    let _planted = planted::plant(Some(Planted::VotesWithoutADisk));
    assert!(lose_a_vote().violation.unwrap().starts_with("two rings of one version"));
}

fn has_whole_ring(message: &RingMessage) -> bool {
    matches!(
        message,
        RingMessage::Request { request: Request::Accept(_), .. }
            | RingMessage::Response { response: Response::Promised { accepted: Some(_), .. }, .. }
            | RingMessage::Versions { .. }
            | RingMessage::Snapshot { .. }
    )
}

/// Nodes 1 to 3 admit node 4, in versions 2 to 4.
fn admit_a_node() -> Cluster {
    let mut cluster = Cluster::new(1);
    for _ in 0..3 {
        cluster.with(NodeId(1), |agreement, now, out| {
            let ring = agreement.newest();
            let next = ring.enter_joint().or(ring.finish()).or(ring.prepare(members(1..=4)).ok());
            assert!(agreement.propose(now, next.unwrap(), &[], out));
        });
        cluster.settle(|_, _, message| !has_whole_ring(message));
    }
    cluster
}

#[test]
fn members_change_the_ring_without_sending_whole_member_lists() {
    assert_eq!(admit_a_node().hosts[&NodeId(3)].newest, RingVersion(4));
}

#[test]
fn new_node_stores_all_versions_but_applies_only_the_latest() {
    let mut cluster = admit_a_node();
    cluster.chosen.retain(|version, _| *version == RingVersion::FIRST);
    cluster.network.push((
        NodeId(5),
        NodeId(1),
        RingMessage::Join { version: RingVersion::FIRST, disk: DiskSpace::UNKNOWN, unreached: Vec::new() },
    ));
    cluster.settle(|_, _, _| true);
    assert_eq!(cluster.hosts[&NodeId(5)].disk.len(), 3);
    assert!(cluster.chosen.keys().map(|version| version.0).eq([1, 4]));
}

#[test]
fn node_with_a_different_predecessor_asks_for_whole_versions() {
    let mut cluster = admit_a_node();
    // A majority that was later removed by force had chosen another version 2.
    let rival = cluster.chosen[&RingVersion::FIRST].prepare(members(1..=5)).unwrap();
    cluster.network.push((NodeId(6), NodeId(4), RingMessage::Versions { rings: vec![rival] }));
    cluster.settle(|_, _, _| true);
    assert!(cluster.violation.take().is_some());
    cluster.network.push((NodeId(4), NodeId(1), RingMessage::Newest { version: RingVersion(2) }));
    cluster.settle(|_, _, _| true);
    assert_eq!((cluster.hosts[&NodeId(4)].newest, cluster.violation), (RingVersion(4), None));
}
