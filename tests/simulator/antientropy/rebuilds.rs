//! Tests of when the rebuild of a lost slot is complete.

use starling_core::ring::member::RingMember;
use starling_core::ring::version::{RingMembers, VersionedRing};

use super::*;

impl World {
    /// Restarts a host without its disk, under an amnesia generation that the others know.
    pub(super) fn lose_disk(&mut self, host: usize, believers: &[usize]) {
        self.hosts[host].engine =
            Engine::recover(MemoryStore::default(), Scanner::new(LogId(2)).finish()).unwrap();
        self.restart(host);
        let (view, now) = (self.view(1), self.now);
        for believer in believers.iter().chain([&host]) {
            self.hosts[*believer].antientropy.on_ring_change(now, &view);
        }
        self.rebuild(host, &SlotSet::all());
    }

    fn rebuild(&mut self, host: usize, slots: &SlotSet) {
        let id = self.hosts[host].id;
        let (view, now) = (self.view(1), self.now);
        let owned: SlotSet = slots.iter().filter(|slot| view.slot(*slot).is_replica(id)).collect();
        self.hosts[host].lost = owned.clone();
        self.hosts[host].antientropy.rebuild(now, owned.clone(), owned);
    }

    #[track_caller]
    pub(super) fn run_until_rebuilt(&mut self, host: usize, limit: Duration) -> Duration {
        let start = self.now;
        while self.hosts[host].antientropy.rebuilding().0 > 0 {
            let left = self.hosts[host].antientropy.rebuilding();
            assert!(self.now.since(start) < limit, "not rebuilt after {limit:?}: {left:?}");
            self.run(Duration::from_millis(20));
        }
        self.now.since(start)
    }
}

/// Each key is stored on two of its three replicas, chosen at random, like a write that reached a bare
/// majority. The keys that were on the lost disk must be restored.
#[test]
fn rebuild_restores_every_acknowledged_write_despite_network_faults() {
    for seed in 0..8 {
        let nodes = [3, 3, 4, 5][seed as usize % 4];
        let mut world = World::with(nodes, AntiEntropyConfig::default(), seed);
        let mut rng = Rng::from_number(seed);
        let view = world.view(0);
        let mut committed = Vec::new();
        for number in 0..300 {
            let key = key(number);
            let replicas = view.slot(Slot::of_key(&key)).read_set();
            let mut holders: Vec<usize> =
                replicas.iter().map(|id| usize::try_from(id.0).unwrap() - 1).collect();
            rng.shuffle(&mut holders);
            holders.truncate(2);
            let record = record(1 + number as u64, 1, 20);
            world.put(&holders, &key, &record);
            if holders.contains(&0) {
                committed.push((key, record));
            }
        }
        world.loss = if seed % 2 == 0 { 0 } else { 200 };
        let others: Vec<usize> = (1..nodes as usize).collect();
        world.lose_disk(0, &others);
        world.run_until_rebuilt(0, Duration::from_secs(300));
        for (key, record) in committed {
            assert_eq!(world.hosts[0].holds(&key), Stored::Present(record), "seed {seed}");
        }
        let owned = view.ring().slots_of(NodeId(1)).len();
        assert_eq!((world.hosts[0].rebuilt.len(), world.hosts[0].fenced.len()), (owned, owned));
    }
}

#[test]
fn rebuild_needs_both_other_replicas_and_ignores_an_unfenced_one() {
    let mut world = World::new(3);
    for number in 0..50 {
        world.put(&[0, 1, 2], &key(number), &record(1, number as u64, 20));
    }
    world.lose_disk(0, &[1]);
    world.run(Duration::from_secs(30));
    let host = &world.hosts[0];
    assert_eq!((host.rebuilt.len(), host.fenced.len()), (0, 0));
    assert_eq!(
        world.hosts[0].holds(&key(1)),
        Stored::Present(record(1, 1, 20)),
        "the available records were copied"
    );
    world.change_ring(1);
    let took = world.run_until_rebuilt(0, Duration::from_secs(10));
    assert_eq!(world.hosts[0].rebuilt.len(), usize::from(SLOTS));
    assert!(took > Duration::ZERO);
}

#[test]
fn stuck_rebuild_does_not_block_anti_entropy() {
    let mut world = World::new(3);
    world.put(&[0, 1, 2], &key(0), &record(1, 1, 20));
    world.lose_disk(0, &[1]);
    world.run(Duration::from_secs(30));
    assert_eq!(world.hosts[0].antientropy.rebuilding(), (usize::from(SLOTS), 1));
    // A rebuild only pulls, so this record can leave the node only in a session.
    world.put(&[0], &key(1), &record(2, 2, 20));
    world.run(Duration::from_secs(120));
    assert_eq!(world.hosts[1].holds(&key(1)), Stored::Present(record(2, 2, 20)));
}

#[test]
fn all_slots_are_compared_and_fenced_before_any_is_pulled() {
    let mut world = World::new(3);
    for number in 0..50 {
        world.put(&[0, 1, 2], &key(number), &record(1, number as u64, 20));
    }
    world.lose_disk(0, &[1, 2]);
    let (start, mut counts) = (world.now, BTreeSet::new());
    while world.hosts[0].fenced.len() < usize::from(SLOTS) {
        assert!(world.now.since(start) < Duration::from_secs(5));
        counts.insert(world.hosts[0].fenced.len());
        world.run(Duration::from_millis(1));
    }
    assert!(counts.len() > 2, "a reply fences only the slots that it compares");
    assert!(world.hosts[0].antientropy.rebuilding().1 < 25, "only the faster source has started pulling");
}

#[test]
fn rebuild_completes_when_the_missing_source_leaves_the_ring() {
    let mut world = World::new(3);
    for number in 0..50 {
        world.put(&[0, 1, 2], &key(number), &record(1, number as u64, 20));
    }
    world.lose_disk(0, &[1]);
    world.run(Duration::from_secs(30));
    assert!(world.hosts[0].rebuilt.is_empty());
    let entries = [entry(NodeId(1), 1), entry(NodeId(2), 1)];
    let pair = RingView::build(ClusterId(7), Replicas::default(), &entries).unwrap();
    let now = world.now;
    world.hosts[..2].iter_mut().for_each(|host| host.antientropy.on_ring_change(now, &pair));
    world.run_until_rebuilt(0, Duration::from_secs(10));
    assert_eq!(world.hosts[0].rebuilt.len(), usize::from(SLOTS));
}

#[test]
fn unreadable_source_does_not_complete_a_rebuild() {
    let mut world = World::new(3);
    let slot = Slot::of_key(&key(1));
    for number in 0..50 {
        world.put(&[0, 1, 2], &key(number), &record(1, number as u64, 20));
    }
    world.lose_disk(0, &[1, 2]);
    let now = world.now;
    let lost: SlotSet = [slot].into_iter().collect();
    // The source's copy may still contain corrupt records.
    world.hosts[2].antientropy.rebuild(now, lost, SlotSet::new());
    world.run(Duration::from_secs(30));
    assert_eq!(world.hosts[0].antientropy.rebuilding().0, 1);
    assert!(!world.hosts[0].rebuilt.contains(&slot));
    // The source can serve reads for the slot again.
    world.hosts[2].antientropy.rebuild(now, SlotSet::new(), SlotSet::new());
    world.run_until_rebuilt(0, Duration::from_secs(5));
}

#[test]
fn rebuild_pulls_a_large_slot_in_pages_and_skips_existing_records() {
    let mut world = World::new(3);
    let slot = Slot::of_key(&key(0));
    let keys: Vec<Bytes> =
        (0..40_000_000).map(key).filter(|key| Slot::of_key(key) == slot).take(700).collect();
    for (number, key) in keys.iter().enumerate() {
        world.put(&[1, 2], key, &record(1, number as u64, 200));
    }
    let fresh = keys.iter().step_by(2);
    for key in fresh.clone() {
        let number = keys.iter().position(|other| other == key).unwrap();
        world.put(&[0], key, &record(1, number as u64, 200));
    }
    world.change_ring(1);
    world.rebuild(0, &[slot].into_iter().collect());
    world.run_until_rebuilt(0, Duration::from_secs(20));
    for (number, key) in keys.iter().enumerate() {
        assert_eq!(world.hosts[0].holds(key), Stored::Present(record(1, number as u64, 200)));
    }
    let (_, records) = world.hosts[0].antientropy.rebuilding();
    assert_eq!(records, 350, "each missing record was copied once");
}

#[test]
fn rebuild_completes_after_copying_all_other_replicas_even_if_one_is_rebuilding() {
    let mut world = World::new(3);
    for number in 0..50 {
        world.put(&[0, 1, 2], &key(number), &record(1, number as u64, 20));
    }
    // No other node has these records, since two disks are gone.
    world.put(&[1], &key(60), &record(1, 60, 20));
    world.lose_disk(0, &[1, 2]);
    world.lose_disk(2, &[0, 1]);
    world.run_until_rebuilt(0, Duration::from_secs(20));
    world.run_until_rebuilt(2, Duration::from_secs(20));
    for host in [0, 2] {
        assert_eq!(world.hosts[host].holds(&key(60)), Stored::Present(record(1, 60, 20)));
    }
}

/// Node 4 copies the slots that it is gaining from nodes 2 and 3. Once node 1 is back, node 4 has everything
/// that any two replicas may have acknowledged, and stops copying what only node 3 has.
#[test]
fn rebuild_stops_pulling_once_enough_replicas_are_copied() {
    let members =
        |count: u64| RingMembers::new((1..=count).map(|id| RingMember::new(NodeId(id))).collect()).unwrap();
    let preparing = VersionedRing::bootstrapped(members(3)).prepare(members(4)).unwrap();
    let view = RingView::of_version(ClusterId(7), Replicas::default(), &preparing, |_| 0);
    let to_gain = view.changed_slots();
    for seed in 0..8 {
        let mut world = World::with(4, AntiEntropyConfig::default(), seed);
        for number in 0..4_000 {
            let hosts: &[usize] = if number < 100 { &[0, 1] } else { &[2] };
            world.put(hosts, &key(number), &record(1, 1 + number as u64, 20));
        }
        let now = world.now;
        world.hosts.iter_mut().for_each(|host| host.antientropy.on_ring_change(now, &view));
        world.hosts[3].antientropy.synchronise(now, to_gain.clone());
        world.loss = 300;
        world.alive.remove(&NodeId(1));
        world.run(Duration::from_secs(10));
        assert_eq!(world.hosts[3].antientropy.sessions_blocked_until(), Moment::NEVER);
        world.alive.insert(NodeId(1), 2);
        world.run_until_rebuilt(3, Duration::from_secs(300));
        for number in (0..100).filter(|number| to_gain.contains(Slot::of_key(&key(*number)))) {
            assert_eq!(world.hosts[3].holds(&key(number)), world.hosts[0].holds(&key(number)), "seed {seed}");
        }
        assert!(
            world.hosts[3].antientropy.sessions_blocked_until() <= world.now,
            "seed {seed}: the pull would block anti-entropy sessions"
        );
    }
}
