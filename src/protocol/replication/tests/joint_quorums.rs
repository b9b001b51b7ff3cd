//! Requests in the joint stage of a ring change.

use starling_core::causality::Record;
use starling_core::consensus::Ballot;
use starling_core::wire::client::{Answer, Code, Level, Outcome, Read};
use starling_core::wire::peer::PeerRefusal;

use super::*;

/// The key's replicas are [`OWN`], [`B`] and [`C`], and a ring change is replacing B or C. Returns the
/// replicas that are leaving, staying and joining.
fn changing() -> (Harness, [NodeId; 3]) {
    (4..)
        .find_map(|id| {
            let harness = Harness::in_joint_stage(&[OWN, B, C], &[OWN, B, C, NodeId(id)]);
            let sets: Vec<_> = harness.view.slot(Slot::of_key(&key())).quorum_sets().collect();
            let [_, next] = sets[..] else { return None };
            let leaving = [B, C].into_iter().find(|node| !next.contains(node))?;
            let staying = if leaving == B { C } else { B };
            next.contains(&OWN).then_some((harness, [leaving, staying, NodeId(id)]))
        })
        .unwrap()
}

fn asked(out: &[Output]) -> Vec<NodeId> {
    sorted(messages_in(out, |to, _| Some(to)))
}

#[test]
fn put_needs_a_majority_of_both_old_and_new_replicas() {
    let (mut harness, [leaving, staying, new]) = changing();
    harness.send_request(put("v1"));
    assert_eq!(asked(&harness.run_disk()), sorted(vec![leaving, staying, new]));
    harness.sync_disk();
    let entry = harness.stored().siblings()[0].dot.at;
    assert_eq!(harness.stored_by(leaving, entry), [], "two old replicas, but only one new replica");
    let out = harness.stored_by(new, entry);
    let [Output::Respond { answer: Answer::Written(written), .. }] = &out[..] else { panic!("{out:?}") };
    assert_eq!((written.outcome, &written.acks), (Outcome::Committed, &vec![OWN, leaving, new]));
}

#[test]
fn get_needs_a_majority_of_both_old_and_new_replicas() {
    let (mut harness, [leaving, staying, new]) = changing();
    let record = written(5, Some("v1"));
    harness.records.insert(key(), record.clone());
    harness.ping_took(staying, 40);
    assert_eq!(harness.send_request(get()), []);
    assert_eq!(asked(&harness.run_disk()), sorted(vec![leaving, new]));
    assert_eq!(harness.fetched_from(new, None), [], "two new replicas, but only one old replica");
    assert_eq!(harness.fetched_from(leaving, Some(&record)).len(), 2, "only one new replica has the record");
    let out = harness.stored_by(new, record.siblings()[0].dot.at);
    assert_eq!(read_answer(&out).values.len(), 1);
}

#[test]
fn near_replica_in_both_sets_is_enough_until_it_refuses() {
    let (mut harness, [leaving, staying, new]) = changing();
    harness.ping_took(new, 40);
    harness.send_request(get());
    assert_eq!(asked(&harness.run_disk()), [staying]);
    assert_eq!(asked(&harness.refused_by(staying, PeerRefusal::NotReady)), sorted(vec![leaving, new]));
}

#[test]
fn single_replica_get_asks_an_old_replica() {
    let (mut harness, _) = changing();
    harness.records.insert(key(), written(5, Some("v1")));
    assert_eq!(harness.send_request(Read { r: Level::One, ..get() }), []);
    assert_eq!(read_answer(&harness.run_disk()).values.len(), 1);
}

#[test]
fn errors_name_the_replica_set_that_has_no_quorum() {
    let (mut harness, [_, staying, new]) = changing();
    harness.lose_connections_to(&[staying, new]);
    let read = read_answer(&harness.send_request(get())).problem.unwrap();
    assert_eq!(read.code, Code::Unavailable);
    let expected = "need 2 of the key's 3 new replicas during a ring change, and 1 can be reached";
    assert!(read.message.starts_with(expected), "{}", read.message);
}

#[test]
fn numeric_majority_does_not_return_a_register_state_that_is_not_chosen() {
    let (mut harness, [_, staying, new]) = changing();
    harness.ping_took(new, 40);
    harness.send_request(Read { r: Level::Count(2), ..get() });
    harness.run_disk();
    let promise = Record::promise(Ballot { round: 9, actor: OTHER }, Default::default());
    assert_eq!(harness.fetched_from(staying, Some(&promise)), [], "two of three is a majority of each set");
}
