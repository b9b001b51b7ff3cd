//! Which replicas a coordinator asks, and how long it waits, when they are at different distances.

use super::*;

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A coordinator whose pings to [`B`] and [`C`] took this many milliseconds.
fn with_round_trips(to_b: u64, to_c: u64) -> Harness {
    let mut harness = Harness::new();
    harness.ping_took(B, to_b);
    harness.ping_took(C, to_c);
    harness
}

impl Harness {
    pub(super) fn ping_took(&mut self, peer: NodeId, took_ms: u64) {
        let sent = self.now.monotonic;
        self.wait_for(millis(took_ms));
        self.reads.latencies.record(peer, sent, self.now.monotonic);
    }
}

fn start_get(harness: &mut Harness) -> Vec<Output> {
    harness.send_request(get());
    harness.run_disk()
}

#[test]
fn get_asks_the_nearest_replica_and_hedges_after_its_latency() {
    let mut harness = with_round_trips(100, 40);
    assert_eq!(start_get(&mut harness), [harness.fetch(C)]);
    assert_eq!(harness.wait_for(millis(79)), []);
    assert_eq!(harness.wait_for(millis(1)), [harness.fetch(B)]);
}

#[test]
fn equally_near_replicas_are_asked_in_ring_order() {
    for (to_b, to_c) in [(2, 1), (44, 40)] {
        let mut harness = with_round_trips(to_b, to_c);
        assert_eq!(start_get(&mut harness), [harness.fetch(B)]);
    }
}

#[test]
fn stalled_replica_is_avoided_until_it_answers_a_ping() {
    let mut harness = with_round_trips(1, 5);
    assert_eq!(start_get(&mut harness), [harness.fetch(B)]);
    assert_eq!(harness.wait_for(millis(10)), [harness.fetch(C)]);
    harness.fetched_from(C, None);
    assert_eq!(start_get(&mut harness), [harness.fetch(C)]);
    harness.fetched_from(C, None);
    harness.ping_took(B, 1);
    assert_eq!(start_get(&mut harness), [harness.fetch(B)]);
}

#[test]
fn put_is_not_resent_before_the_nearest_quorum_can_reply() {
    for (to_c, resent_after) in [(300, 450), (5, 250)] {
        let mut harness = with_round_trips(400, to_c);
        harness.send_request(put("v1"));
        let sent = harness.run_disk();
        assert_eq!(harness.wait_for(millis(resent_after - 1)), []);
        assert_eq!(harness.wait_for(millis(1)), sent);
    }
}
