//! Tests for the hint-holder list: when nodes are added, and which replies remove them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::OperationId;
use starling_core::id::RequestId;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::wire::client::{KeyRequest, Write};
use starling_storage::op::MetaKey;

use super::*;
use crate::repair::hints::holders::HintHolders;
use crate::replication::harness::*;

/// A put that starts at the harness's current time.
fn put_now(harness: &Harness, nonce: u64) -> KeyRequest {
    KeyRequest::Write(Write { operation: OperationId { started: harness.now.wall, nonce }, ..put("v") })
}

#[test]
fn holder_without_hints_is_removed_unless_it_was_sent_one_since_the_query() {
    let slot = Slot::of_key(&key());
    let (mut harness, first) = Harness::with_hinted_write();
    hinted_by(&mut harness, first);
    assert_eq!(harness.hint_holders.holders(slot).collect::<Vec<_>>(), [first]);

    let old = harness.wait_for_polls();
    assert_eq!(old, [(first, RequestId(1), vec![slot])]);
    harness.send_request(put_now(&harness, 2));
    harness.run_disk();
    harness.receive(first, no_hints(&old[0]));
    assert_eq!(harness.hint_holders.len(), 1, "it was sent another hint after the query");

    let new = harness.wait_for_polls();
    assert_eq!(new, [(first, RequestId(2), vec![slot])]);
    harness.receive(first, no_hints(&old[0]));
    assert_eq!(harness.hint_holders.len(), 1, "the reply to the old query predates the last hint");
    harness.receive(first, no_hints(&new[0]));
    harness.run_disk();
    assert!(harness.hint_holders.is_empty());
    assert_eq!(harness.meta.get(&MetaKey::HintHolders(slot)), Some(&None));
}

#[test]
fn reply_to_an_older_query_or_an_earlier_run_does_not_remove_a_holder() {
    let slot = Slot::of_key(&key());
    let (mut harness, first) = Harness::with_hinted_write();
    let old = harness.wait_for_polls();
    harness.receive(first, no_hints(&old[0]));
    harness.run_disk();
    assert!(harness.hint_holders.is_empty());
    // The node is listed and polled again. Then a duplicate of its first reply arrives.
    harness.send_request(put_now(&harness, 2));
    harness.run_disk();
    harness.sync_disk();
    harness.wait_for_polls();
    harness.receive(first, no_hints(&old[0]));
    assert_eq!(harness.hint_holders.holders(slot).collect::<Vec<_>>(), [first]);

    let meta = harness.meta.clone().into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
    harness.hint_holders = HintHolders::parse(&meta).unwrap();
    harness.hint_holders.number_from(4_000);
    let new = harness.wait_for_polls();
    assert_eq!(new, [(first, RequestId(1_001), vec![slot])]);
    for number in [old[0].1.0, 1_000, 1_002, u64::MAX >> 2] {
        harness.receive(first, no_hints(&(first, RequestId(number), vec![slot])));
        assert_eq!(harness.hint_holders.len(), 1, "{number} is not a query from this run");
    }
    harness.receive(first, no_hints(&new[0]));
    assert!(harness.hint_holders.is_empty());
}

#[test]
fn reply_to_a_query_that_predates_the_suspicion_does_not_clear_it() {
    let slots = [Slot::of_key(&key())].into_iter().collect();
    let mut harness = coordinator();
    let [first, second] = fallback_nodes(&harness);
    harness.peers.unreachable = vec![C, second];
    let _ = harness.hint_holders.suspect_members(&slots, &harness.view);
    let old = harness.wait_for_polls();
    let _ = harness.hint_holders.suspect_members(&slots, &harness.view);
    harness.receive(first, no_hints(&old[0]));
    assert_eq!(harness.hint_holders.len(), 2);
    // A slot is not polled while one of its hints may be in flight.
    harness.send_request(put_now(&harness, 1));
    harness.run_disk();
    harness.sync_disk();
    assert_eq!(polls_in(&harness.tick_hints(Duration::from_secs(10))), []);
    let new = harness.wait_for_polls();
    harness.receive(first, no_hints(&new[0]));
    assert_eq!(harness.hint_holders.len(), 1);
}

#[test]
fn hint_holders_survive_a_restart() {
    let mut harness = coordinator();
    let [first, _] = fallback_nodes(&harness);
    harness.peers.unreachable = vec![C];
    harness.send_request(put("v1"));
    harness.run_disk();
    let meta =
        harness.meta.into_iter().filter_map(|(key, value): (_, Option<Bytes>)| Some((key, value?))).collect();
    let register = HintHolders::parse(&meta).unwrap();
    assert_eq!(register.holders(Slot::of_key(&key())).collect::<Vec<_>>(), [first]);
}

#[test]
fn losing_the_holder_list_makes_every_non_replica_suspect_until_it_reports_no_hints() {
    let slot = Slot::of_key(&key());
    let holders = |register: &HintHolders| sorted(register.holders(slot).collect());
    let mut harness = coordinator();
    let [first, second] = fallback_nodes(&harness);
    let (key, line) = harness.hint_holders.suspect_members(&[slot].into_iter().collect(), &harness.view);
    assert_eq!(holders(&harness.hint_holders), sorted(vec![first, second]));
    let read = HintHolders::parse(&BTreeMap::from([(key, line.unwrap())])).unwrap();
    assert_eq!(holders(&read), holders(&harness.hint_holders), "suspects survive a crash");

    harness.peers.unreachable = vec![second];
    let polls = harness.wait_for_polls();
    assert_eq!(polls, [(first, RequestId(1), vec![slot])]);
    harness.receive(first, no_hints(&polls[0]));
    harness.run_disk();
    assert_eq!(holders(&harness.hint_holders), [second]);
    assert!(harness.meta.get(&MetaKey::HintSuspects).is_some_and(Option::is_some));
    harness.peers.unreachable = vec![];
    let polls = harness.wait_for_polls();
    assert_eq!(polls, [(second, RequestId(2), vec![slot])]);
    harness.receive(second, no_hints(&polls[0]));
    harness.run_disk();
    assert!(harness.hint_holders.is_empty());
    assert_eq!(harness.meta.get(&MetaKey::HintSuspects), Some(&None));
}

#[test]
fn next_query_is_sent_immediately_while_suspected_slots_remain() {
    let mut harness = coordinator();
    let [first, _] = fallback_nodes(&harness);
    let suspected = |harness: &Harness| harness.hint_holders.len();
    let own: SlotSet = Slot::all().filter(|slot| harness.view.slot(*slot).is_replica(OWN)).collect();
    let _ = harness.hint_holders.suspect_members(&own, &harness.view);
    harness.peers.unreachable =
        harness.view.ring().members().iter().map(|m| m.node).filter(|n| *n != first).collect();
    let mut polls = harness.wait_for_polls();
    assert_eq!(polls[0].2.len(), 1_024);
    while polls[0].2.len() == 1_024 {
        let before = suspected(&harness);
        harness.receive(first, no_hints(&polls[0]));
        harness.run_disk();
        assert_eq!(suspected(&harness), before - 1_024);
        polls = polls_in(&harness.tick_hints(Duration::ZERO));
    }
}

#[test]
fn hint_on_a_removed_holder_does_not_count() {
    let slot = Slot::of_key(&key());
    let mut harness = coordinator();
    let [first, _] = fallback_nodes(&harness);
    harness.peers.unreachable = vec![C];
    harness.send_request(Write { sloppy: true, ..put("v1") });
    harness.run_disk();
    harness.sync_disk();
    // The holder replies to a poll before it receives the hint.
    let polls = harness.wait_for_polls();
    assert_eq!(polls, [(first, RequestId(1), vec![slot])]);
    harness.receive(first, no_hints(&polls[0]));
    harness.run_disk();
    assert!(harness.hint_holders.is_empty());
    assert_eq!(hinted_by(&mut harness, first), [], "tombstone GC would not know about this hint");
    assert_eq!(harness.coordinator.len(), 1);
}

#[test]
fn node_does_not_poll_itself() {
    let mut harness = coordinator();
    let foreign = Slot::all().filter(|slot| !harness.view.slot(*slot).is_replica(OWN)).take(1).collect();
    let _ = harness.hint_holders.suspect_members(&foreign, &harness.view);
    for poll in harness.wait_for_polls() {
        assert_ne!(poll.0, OWN);
        harness.receive(poll.0, no_hints(&poll));
    }
    assert!(harness.hint_holders.is_empty());
}

#[test]
fn many_suspects_are_polled_in_batches() {
    let mut harness = coordinator();
    let slots: SlotSet = [Slot::of_key(&key())].into_iter().collect();
    let suspects: Vec<_> = (100..170).map(|id| (starling_core::id::NodeId(id), &slots)).collect();
    let stored = starling_core::codec::encode(&suspects).into();
    harness.hint_holders = HintHolders::parse(&BTreeMap::from([(MetaKey::HintSuspects, stored)])).unwrap();
    let per_second = [(); 4].map(|()| polls_in(&harness.tick_hints(Duration::from_secs(1))).len());
    assert_eq!(per_second, [32, 32, 6, 0]);
}
