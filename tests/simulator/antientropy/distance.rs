//! Repair and rebuilds over long links.

use starling_core::ring::member::RingMember;
use starling_core::ring::version::{RingMembers, VersionedRing};
use starling_core::wire::antientropy::SESSION_MESSAGE_BYTES_MAX;

use super::*;

const KEYS: usize = 20_000;

/// How long the repair budget needs for all keys.
const AT_FULL_RATE: Duration = Duration::from_secs(10);

fn capped(keys_per_second: u64) -> AntiEntropyConfig {
    AntiEntropyConfig { keys_per_second, idle_speedup: 1, ..AntiEntropyConfig::default() }
}

/// Nodes that are 100 ms apart, of which the `holders` have all keys.
fn distant(nodes: u64, holders: &[usize], value_bytes: usize) -> World {
    let keys_per_second = KEYS as u64 / AT_FULL_RATE.as_secs();
    let mut world = World::with(nodes, capped(keys_per_second), 1);
    world.delay = Duration::from_millis(50);
    (0..KEYS).for_each(|number| world.put(holders, &key(number), &record(1, number as u64, value_bytes)));
    world
}

#[test]
fn rebuild_is_limited_by_the_repair_rate_and_not_by_round_trips() {
    let mut world = distant(3, &[1, 2], 20);
    world.lose_disk(0, &[1, 2]);
    let took = world.run_until_rebuilt(0, AT_FULL_RATE * 2);
    assert!(took >= AT_FULL_RATE && world.are_equal(), "{took:?}");
}

#[test]
fn rebuild_is_faster_only_while_neither_side_has_clients() {
    let [idle, busy_requester, busy_source] = [None, Some(0), Some(1)].map(|busy: Option<usize>| {
        let mut world = distant(2, &[1], 20);
        world.lose_disk(0, &[1]);
        let (now, config) = (world.now, AntiEntropyConfig { keys_per_second: 200, ..Default::default() });
        world.hosts.iter_mut().for_each(|host| host.antientropy.budget_mut().set_rates(now, &config));
        for _ in 0..100 {
            if let Some(busy) = busy {
                world.hosts[busy].antientropy.budget_mut().on_requests(world.now, 100);
            }
            world.run(Duration::from_millis(100));
        }
        world.hosts[0].antientropy.counts().keys_received / 10
    });
    assert!(idle > 5 * 200, "{idle}");
    for keys_per_second in [busy_requester, busy_source] {
        assert!((100..=200).contains(&keys_per_second), "{busy_requester}, {busy_source}");
    }
}

#[test]
fn anti_entropy_is_limited_by_the_repair_rate_and_not_by_round_trips() {
    for holder in 0..2 {
        let mut world = distant(2, &[holder], 20);
        world.run_until_equal(AT_FULL_RATE * 2);
        assert!(world.longest <= SESSION_MESSAGE_BYTES_MAX as u64);
    }
}

#[test]
fn rebuild_fills_a_narrow_link_without_resending() {
    let mut world = distant(2, &[1], 1_000);
    world.time_per_byte = Duration::from_micros(2);
    world.lose_disk(0, &[1]);
    let bytes = KEYS as u64 * record(1, 1, 1_000).encoded_len();
    world.run_until_rebuilt(0, world.time_per_byte * bytes as u32 * 5 / 4);
    // The second reply to a resent request would not count as received.
    assert_eq!(world.moved(), world.hosts[0].antientropy.counts().keys_received);
}

/// Lets a fourth node join for 20 s. Returns how many records it has received after each tenth of a second,
/// and how many it needs.
fn join(keys_per_second: u64) -> (Vec<u64>, u64) {
    let members =
        |first| RingMembers::new((first..=4).map(|id| RingMember::new(NodeId(id))).collect()).unwrap();
    // The new node has the lowest id, so it initiates the anti-entropy sessions.
    let ring = VersionedRing::bootstrapped(members(2)).prepare(members(1)).unwrap();
    let view = RingView::of_version(ClusterId(7), Replicas::THREE, &ring, |_| 0);
    let (mut world, gained) = (distant(4, &[1, 2, 3], 20), view.changed_slots());
    let now = world.now;
    world.hosts.iter_mut().for_each(|host| host.antientropy.on_ring_change(now, &view));
    let config = capped(keys_per_second);
    world.hosts.iter_mut().for_each(|host| host.antientropy.budget_mut().set_rates(now, &config));
    world.hosts[0].antientropy.synchronise(now, gained.clone());
    let received = (0..200).map(|_| {
        world.run(Duration::from_millis(100));
        world.hosts[0].antientropy.counts().keys_received
    });
    let needed = (0..KEYS).filter(|number| gained.contains(Slot::of_key(&key(*number))));
    (received.collect(), needed.count() as u64)
}

/// A burst would delay a real node's timers, and the repair budget would then back off for seconds.
#[test]
fn join_copies_without_bursts() {
    let (received, needed) = join(2_000);
    assert_eq!(received.last(), Some(&needed));
    assert!(received.windows(2).all(|pair| pair[1] - pair[0] <= 2 * 200), "{received:?}");
}

#[test]
fn join_copies_each_record_once() {
    let (received, needed) = join(20_000);
    assert_eq!(received.last(), Some(&needed));
}
