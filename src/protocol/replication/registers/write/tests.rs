//! Tests for the coordinator's side of conditional writes.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Condition, Record};
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, GcEpoch, NodeId};
use starling_core::ring::slot::Slot;
use starling_core::wire::client::{Answer, Code, KeyRequest, Level, Mutation, Outcome, Write};
use starling_core::wire::gc::GcState;
use starling_core::wire::peer::{PeerMessage, PeerRefusal};

use crate::output::{Destination, Output};
use crate::replication::harness::{
    B, C, Harness, WALL, equal, fetched, get, key, operation, outcome, put_with, write_of, written,
    written_answer,
};

fn conditional(condition: Condition, value: &'static str) -> Write {
    write_of(Mutation::PutIf { condition, value: value.into(), expires: None, is_lease: false })
}

fn put_if(condition: Condition, attempt: u32) -> KeyRequest {
    KeyRequest::Write(Write { attempt, ..conditional(condition, "new") })
}

/// The records sent to `node`.
fn sent_to(node: NodeId, out: &[Output]) -> Vec<Record> {
    let record = |output: &Output| match output {
        Output::Send { to: Destination::Node { id, .. }, message: PeerMessage::Replicate { record, .. } }
            if *id == node =>
        {
            Some(record.clone())
        }
        _ => None,
    };
    out.iter().filter_map(record).collect()
}

/// The value on which a write's condition has failed.
fn refused_on(out: &[Output]) -> Bytes {
    let [Output::Respond { answer: Answer::ConditionFailed { found, is_final: false }, .. }] = out else {
        panic!("{out:?}")
    };
    found.values[0].value.clone().unwrap()
}

/// Runs and syncs the local disk, and returns the node's outputs.
fn run_disk(harness: &mut Harness) -> Vec<Output> {
    let mut out = harness.run_disk();
    out.extend(harness.sync_disk());
    out
}

/// Sends a write whose ballot takes both phases.
fn send_ordinary(harness: &mut Harness, request: KeyRequest) {
    harness.writes.is_promise_slow = true;
    harness.send_request(request);
}

/// Runs a put of a new key until its fast accept has been sent, and returns the proposed state.
fn proposed_fast(harness: &mut Harness) -> Record {
    harness.send_request(put_if(Condition::Absent, 1));
    run_disk(harness);
    assert!(harness.fetched_from(B, None).is_empty() && harness.run_disk().is_empty(), "no sync yet");
    sent_to(C, &harness.sync_disk()).remove(0)
}

/// Runs a put until two replicas have promised its ballot, and returns the proposed state.
fn proposed(harness: &mut Harness, request: KeyRequest) -> Record {
    send_ordinary(harness, request);
    harness.run_disk();
    harness.sync_disk();
    let out = harness.fetched_from(B, harness.records.get(&key()).cloned().as_ref());
    let promise = sent_to(B, &out).remove(0);
    assert!(promise.is_register() && promise.accepted().is_none());
    run_disk(harness);
    let out = harness.fetched_from(B, Some(&promise));
    sent_to(C, &out).remove(0)
}

#[test]
fn put_commits_when_a_majority_has_accepted_it() {
    let mut harness = Harness::new();
    let state = proposed(&mut harness, put_if(Condition::Absent, 1));
    assert!(run_disk(&mut harness).is_empty(), "one replica is not a majority");
    let out = harness.fetched_from(C, Some(&state));
    let written = written_answer(&out);
    assert_eq!((written.outcome, written.found), (Outcome::Committed, None));
    assert_eq!(harness.stored(), state);
    assert_eq!(state.values(), ["new"]);
}

#[test]
fn fast_ballot_stores_its_state_after_the_first_vote() {
    let mut harness = Harness::new();
    let state = proposed_fast(&mut harness);
    assert!(run_disk(&mut harness).is_empty() && harness.stored().accepted().is_none());
    assert!(harness.receive(B, equal(harness.request(), &state)).is_empty());
    assert_eq!(outcome(&run_disk(&mut harness)), (Outcome::Committed, None));
    assert_eq!(harness.stored(), state);
}

#[test]
fn refused_fast_accept_is_followed_by_a_higher_ballot() {
    let mut harness = Harness::new();
    let state = proposed_fast(&mut harness);
    let promise = sent_to(C, &harness.refused_by(B, PeerRefusal::OtherState)).remove(0);
    assert!(promise.promised() > state.promised() && promise.accepted().is_none());
}

#[test]
fn fast_ballot_prepares_the_other_replicas_if_the_local_disk_hangs() {
    let mut harness = Harness::new();
    harness.send_request(put_if(Condition::Absent, 1));
    run_disk(&mut harness);
    harness.fetched_from(B, None);
    let promise = sent_to(B, &harness.wait_for(Duration::from_millis(20))).remove(0);
    assert!(promise.is_unsettled() && harness.writes.is_promise_slow);
}

#[test]
fn put_is_not_proposed_if_gc_has_forgotten_its_operation_since_it_started() {
    let mut harness = Harness::new();
    send_ordinary(&mut harness, put_if(Condition::Absent, 1));
    run_disk(&mut harness);
    let promise = sent_to(B, &harness.fetched_from(B, None)).remove(0);
    run_disk(&mut harness);

    // The round may have removed the record in which a retry of this operation was refused.
    let forgotten = WALL.plus(Duration::from_millis(1));
    let state = GcState { raised: GcEpoch(1), committed: GcEpoch(0), forgotten };
    let _ = harness.gc_epochs.set(Slot::of_key(&key()), state, harness.now.monotonic);
    let out = harness.fetched_from(B, Some(&promise));
    assert_eq!(outcome(&out), (Outcome::NotApplied, Some(Code::OperationExpired)));
    assert!(sent_to(C, &out).is_empty());
}

#[test]
fn slow_coordinator_disk_does_not_delay_the_other_replicas() {
    let mut harness = Harness::new();
    assert!(
        harness.send_request(put_if(Condition::Absent, 1)).is_empty(),
        "it reads the local replica first"
    );
    let out = harness.wait_for(Duration::from_secs(1));
    let asks = |output: &Output| matches!(output, Output::Send { message: PeerMessage::Fetch { .. }, .. });
    assert!(out.iter().any(asks), "{out:?}");
}

#[test]
fn put_fails_early_if_a_replica_cannot_adopt_the_plain_value() {
    let mut harness = Harness::new();
    harness.records.insert(key(), written(5, Some("old")));
    harness.send_request_within(Duration::from_secs(60), put_if(Condition::Absent, 1));
    let answer = (0..20).find_map(|_| {
        run_disk(&mut harness);
        let out = harness.fetched_from(B, None);
        let is_over = matches!(&out[..], [Output::Respond { .. }]);
        harness.wait_for(Duration::from_millis(500));
        is_over.then(|| outcome(&out))
    });
    assert_eq!(answer, Some((Outcome::NotApplied, Some(Code::NotReady))));
}

#[test]
fn put_waits_for_the_requested_consistency_level() {
    let mut harness = Harness::new();
    let state = proposed(
        &mut harness,
        KeyRequest::Write(Write { w: Level::All, ..conditional(Condition::Absent, "new") }),
    );
    assert!(run_disk(&mut harness).is_empty() && harness.fetched_from(C, Some(&state)).is_empty());
    assert_eq!(written_answer(&harness.fetched_from(B, Some(&state))).acks.len(), 3);
}

#[test]
fn writes_to_one_key_are_serialised_and_pass_their_result_to_the_next() {
    let other = |nonce| {
        let write = Write { operation: operation(nonce), ..conditional(Condition::Absent, "b") };
        KeyRequest::Write(write)
    };
    let mut harness = Harness::new();
    send_ordinary(&mut harness, put_if(Condition::Absent, 1));
    let first = harness.request();
    assert!(harness.send_request(other(2)).is_empty());
    run_disk(&mut harness);
    harness.receive(B, fetched(first, None));
    let out = run_disk(&mut harness);
    assert!(out.is_empty(), "only the first write has gone to the disk: {out:?}");
    let promise = harness.stored();
    harness.now.monotonic = harness.now.monotonic + Duration::from_millis(1);
    let state = sent_to(C, &harness.receive(B, fetched(first, Some(&promise)))).remove(0);
    harness.send_request(other(3));
    run_disk(&mut harness);
    let out = harness.receive(C, fetched(first, Some(&state)));
    let [Output::Respond { answer: Answer::Written(done), .. }, second @ ..] = &out[..] else {
        panic!("{out:?}")
    };
    assert_eq!(done.outcome, Outcome::Committed);
    assert_eq!(refused_on(second), "new", "the second write sees the first");
    assert_eq!(
        harness.coordinator.len(),
        1,
        "another node may have changed the key before the third write came"
    );
    run_disk(&mut harness);
    run_disk(&mut harness);
    assert_eq!(refused_on(&harness.fetched_from(B, Some(&state))), "new");
}

#[test]
fn vote_of_a_replica_that_has_promised_a_higher_ballot_does_not_count() {
    let mut harness = Harness::new();
    let state = proposed(&mut harness, put_if(Condition::Absent, 1));
    run_disk(&mut harness);
    let higher = Ballot { round: u64::MAX / 2, actor: Actor(9) };
    let theirs = state.merged(&Record::promise(higher, GcEpoch::default()));
    assert!(harness.fetched_from(C, Some(&theirs)).is_empty());
    let out = harness.wait_for(Duration::from_millis(20));
    let next = sent_to(B, &out).remove(0);
    assert!(next.promised() > Some(higher), "it starts a higher ballot");
}

#[test]
fn put_with_a_context_replaces_a_register_unless_that_has_changed() {
    let mut harness = Harness::new();
    let first = proposed(&mut harness, put_if(Condition::Absent, 1));
    harness.fetched_from(C, Some(&first));
    let seen = harness.context(&first);
    let with_context = |nonce| {
        KeyRequest::Write(Write { operation: operation(nonce), ..put_with(Some(seen.clone()), "newer") })
    };
    run_disk(&mut harness);
    send_ordinary(&mut harness, with_context(2));
    let out: Vec<Output> = (0..3).flat_map(|_| run_disk(&mut harness)).collect();
    let promise = sent_to(B, &out).remove(0);
    let second = sent_to(C, &harness.fetched_from(B, Some(&first.merged(&promise)))).remove(0);
    assert_eq!(second.values(), ["newer"]);
    harness.fetched_from(C, Some(&second));
    harness.send_request(with_context(3));
    for _ in 0..3 {
        run_disk(&mut harness);
    }
    assert_eq!(refused_on(&harness.fetched_from(B, Some(&second))), "newer");
}

#[test]
fn failed_condition_does_not_turn_a_plain_key_into_a_register() {
    let mut harness = Harness::new();
    let plain = written(5, Some("old"));
    harness.records.insert(key(), plain.clone());
    harness.send_request(put_if(Condition::Absent, 1));
    run_disk(&mut harness);
    assert_eq!(refused_on(&harness.fetched_from(B, Some(&plain))), "old");
    assert_eq!(harness.stored(), plain);
}

#[test]
fn read_first_confirms_a_state_that_only_one_replica_has() {
    let mut harness = Harness::new();
    let state = proposed(&mut harness, put_if(Condition::Absent, 1));
    run_disk(&mut harness);
    harness.send_request(get());
    run_disk(&mut harness);
    let out = harness.fetched_from(B, None);
    assert_eq!(sent_to(B, &out), std::slice::from_ref(&state), "no answer yet");
    run_disk(&mut harness);
    let out = harness.fetched_from(B, Some(&state));
    assert!(
        matches!(&out[..], [Output::Respond { answer: Answer::Read(read), .. }] if read.values.len() == 1)
    );
}
