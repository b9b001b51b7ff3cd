use std::time::Duration;

use bytes::Bytes;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::wire::client::{
    Answer, Code, KeyRequest, Mutation, Outcome, Problem, Replace, Write, Written,
};
use starling_core::wire::peer::{PeerMessage, PeerRefusal};

use crate::output::Output;
use crate::replication::answer::uncommitted;
use crate::replication::harness::*;

const D: NodeId = NodeId(4);
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// A node that owns no slots, and the key's replicas in the order in which it tries them.
fn non_replica() -> (Harness, [NodeId; 3]) {
    let harness = Harness::with_members(&[B, C, D]);
    let replicas = harness.view.ring().replicas_of_key(&key()).to_vec();
    (harness, [replicas[0], replicas[1], replicas[2]])
}

fn refused(code: Code) -> Answer {
    Answer::Written(uncommitted(Outcome::NotApplied, Problem::new(code, "no")))
}

fn write() -> KeyRequest {
    KeyRequest::Write(put("v1"))
}

fn attempt(attempt: u32) -> KeyRequest {
    KeyRequest::Write(Write { attempt, ..put("v1") })
}

fn committed() -> Answer {
    Answer::Written(Written {
        outcome: Outcome::Committed,
        context: None,
        dot: None,
        siblings: 1,
        acks: vec![],
        hinted: vec![],
        problem: None,
        found: None,
    })
}

#[test]
fn request_is_forwarded_to_the_first_replica_and_its_response_relayed() {
    let (mut harness, replicas) = non_replica();
    let out = harness.send_request(write());
    assert_eq!(out, [harness.forward(replicas[0], TIMEOUT * 7 / 8, write())]);
    let out = harness.answered_by(replicas[0], committed());
    assert_eq!(out, [harness.respond(committed())]);
    assert_eq!(harness.answered_by(replicas[0], committed()), []);
}

#[test]
fn unreachable_replicas_are_skipped() {
    let (mut harness, replicas) = non_replica();
    harness.peers.unreachable = vec![replicas[0]];
    let out = harness.send_request(write());
    assert_eq!(out, [harness.forward(replicas[1], TIMEOUT * 7 / 8, write())]);
    harness.peers.unreachable = replicas.to_vec();
    assert_eq!(outcome(&harness.send_request(write())), (Outcome::NotApplied, Some(Code::Unavailable)));
}

#[test]
fn forwarded_write_is_executed_once_and_never_forwarded_again() {
    let mut harness = Harness::new();
    assert_eq!(harness.receive_forwarded(STRANGER, 7, write()), []);
    assert_eq!(harness.disk_requests.len(), 1);
    assert_eq!(harness.receive_forwarded(STRANGER, 7, write()), []);
    assert_eq!((harness.disk_requests.len(), harness.coordinator.len()), (1, 1));

    let (mut harness, _) = non_replica();
    let out = harness.receive_forwarded(STRANGER, 7, write());
    let [crate::output::Output::Send { to, message }] = &out[..] else { panic!("{out:?}") };
    assert_eq!(*to, crate::output::Destination::Node { id: STRANGER, address: None });
    let starling_core::wire::peer::PeerMessage::Forwarded { answer: Answer::Written(written), .. } = message
    else {
        panic!("{message:?}")
    };
    assert_eq!(written.outcome, Outcome::NotApplied);
    assert_eq!(written.problem.as_ref().map(|p| p.code), Some(Code::RingChanged));
}

#[test]
fn operation_from_the_future_is_refused_even_if_it_was_forwarded() {
    let starting_in_an_hour = |attempt| {
        let started = starling_core::time::WallTime(WALL.0 + 3_600_000);
        let operation = starling_core::causality::OperationId { started, nonce: 1 };
        KeyRequest::Write(Write { operation, attempt, ..put("v1") })
    };
    // The client cannot resynchronise with this node, so it is told to try another.
    for attempt in [1, 2] {
        let mut harness = Harness::new();
        let out = harness.receive_forwarded(STRANGER, 7, starting_in_an_hour(attempt));
        let [Output::Send { message: PeerMessage::Forwarded { answer, .. }, .. }] = &out[..] else {
            panic!("{out:?}")
        };
        assert_eq!(answer.problem().map(|problem| problem.code), Some(Code::NotReady));
        assert!(answer.is_refusal() && harness.coordinator.is_empty());
    }
    // The node that receives the client's request checks the start time, whether or not it is a replica.
    for mut harness in [non_replica().0, Harness::new()] {
        let out = harness.send_request(starting_in_an_hour(1));
        let [Output::Respond { answer: Answer::Refused(problem), .. }] = &out[..] else { panic!("{out:?}") };
        assert_eq!(problem.code, Code::OperationExpired);
        assert!(harness.coordinator.is_empty());
    }
}

#[test]
fn write_that_cannot_be_forwarded_waits_for_the_first_pings() {
    let mut harness = Harness::new();
    let write = KeyRequest::Write(Write { w: starling_core::wire::client::Level::One, ..put("v1") });
    (harness.peers.unreachable, harness.peers.awaits_first_pings) = (vec![B, C], true);
    assert_eq!(outcome(&harness.send_request(write.clone())), (Outcome::NotApplied, Some(Code::NotReady)));
    (harness.peers.is_time_unknown, harness.peers.awaits_first_pings) = (true, false);
    harness.send_request(write);
    assert_eq!(harness.coordinator.len(), 1);
}

#[test]
fn late_copy_of_a_refused_write_is_not_applied() {
    let mut harness = Harness::new();
    harness.peers.unreachable = vec![B, C];
    assert_eq!(harness.receive_forwarded(STRANGER, 7, write()).len(), 1);
    harness.peers.unreachable = vec![];
    assert_eq!(harness.receive_forwarded(STRANGER, 7, write()), []);
    assert!(harness.disk_requests.is_empty() && harness.coordinator.is_empty());
    harness.receive_forwarded(STRANGER, 7, attempt(2));
    assert_eq!(harness.coordinator.len(), 1);
}

#[test]
fn silent_replicas_are_tried_round_robin() {
    let (mut harness, replicas) = non_replica();
    harness.send_request_within(Duration::from_secs(40), write());
    let mut left = Duration::from_secs(40);
    for (number, pause, replica) in
        [(2, FIRST_PAUSE, 1), (3, FIRST_PAUSE * 2, 2), (4, FIRST_PAUSE * 4, 0), (5, FIRST_PAUSE * 8, 1)]
    {
        left -= pause;
        let out = harness.wait_for(pause);
        assert_eq!(out, [harness.forward(replicas[replica], left * 7 / 8, attempt(number))]);
    }
    let out = harness.answered_by(replicas[2], committed());
    assert_eq!(out, [harness.respond(committed())]);
}

#[test]
fn forwarding_continues_from_the_clients_attempt_number() {
    let (mut harness, replicas) = non_replica();
    let out = harness.send_request(attempt(3));
    assert_eq!(out, [harness.forward(replicas[0], TIMEOUT * 7 / 8, attempt(3))]);
    let out = harness.wait_for(FIRST_PAUSE);
    assert_eq!(out, [harness.forward(replicas[1], Duration::from_secs(4) * 7 / 8, attempt(4))]);
}

#[test]
fn forwarded_write_is_not_applied_only_if_every_contacted_replica_refuses() {
    let (mut harness, replicas) = non_replica();
    harness.send_request(write());
    harness.wait_for(FIRST_PAUSE);
    assert_eq!(harness.answered_by(replicas[1], refused(Code::TooManySiblings)), []);
    let out = harness.answered_by(replicas[0], refused(Code::TooManySiblings));
    assert_eq!(outcome(&out), (Outcome::NotApplied, Some(Code::TooManySiblings)));
}

#[test]
fn replica_that_finds_a_retry_too_old_does_not_end_the_wait_for_the_first() {
    let expired = Answer::Written(uncommitted(Outcome::Unknown, Problem::new(Code::OperationExpired, "no")));
    for (first, expected) in [(committed(), committed()), (refused(Code::NotReady), expired.clone())] {
        let (mut harness, replicas) = non_replica();
        harness.send_request(write());
        harness.wait_for(FIRST_PAUSE);
        assert_eq!(harness.answered_by(replicas[1], expired.clone()), []);
        assert_eq!(harness.answered_by(replicas[0], first), [harness.respond(expected)]);
    }
}

#[test]
fn forwarded_write_is_unknown_when_one_replica_refuses_and_another_is_silent() {
    let (mut harness, replicas) = non_replica();
    harness.send_request(write());
    harness.wait_for(FIRST_PAUSE);
    assert_eq!(harness.answered_by(replicas[1], refused(Code::TooManySiblings)), []);
    let out = harness.wait_for(TIMEOUT);
    assert_eq!(outcome(&out[out.len() - 1..]), (Outcome::Unknown, Some(Code::Timeout)));
}

#[test]
fn single_refusal_from_a_replica_that_was_asked_twice_is_not_final() {
    let (mut harness, replicas) = non_replica();
    harness.peers.unreachable = vec![replicas[1], replicas[2]];
    harness.send_request(write());
    assert_eq!(harness.wait_for(FIRST_PAUSE).len(), 1);
    assert_eq!(harness.answered_by(replicas[0], refused(Code::TooManySiblings)), []);
    assert_eq!(harness.coordinator.len(), 1);
}

#[test]
fn next_replica_is_tried_250_ms_after_the_current_one_becomes_unreachable() {
    let (mut harness, replicas) = non_replica();
    harness.send_request(write());
    assert_eq!(harness.lose_connections_to(&replicas[1..2]), []);
    let soon = Duration::from_millis(250);
    assert_eq!(harness.lose_connections_to(&replicas[..2]), []);
    let next = harness.forward(replicas[2], (TIMEOUT - soon) * 7 / 8, attempt(2));
    assert_eq!(harness.wait_for(soon), [next]);
    assert_eq!(harness.lose_connections_to(&replicas), []);
    assert_eq!(outcome(&harness.wait_for(soon)), (Outcome::Unknown, Some(Code::Unavailable)));
    assert!(harness.coordinator.is_empty());
}

#[test]
fn next_replica_is_tried_after_a_replica_specific_refusal() {
    for code in [Code::NotReady, Code::Overloaded, Code::DiskFull, Code::RecordLost, Code::Unavailable] {
        let (mut harness, replicas) = non_replica();
        harness.send_request(write());
        let next = harness.forward(replicas[1], TIMEOUT * 7 / 8, attempt(1));
        assert_eq!(harness.answered_by(replicas[0], refused(code)), [next]);
    }
}

#[test]
fn forwarded_write_is_not_applied_when_no_replica_is_ready() {
    let (mut harness, replicas) = non_replica();
    harness.send_request(write());
    assert_eq!(harness.refused_by(replicas[0], PeerRefusal::NotReady).len(), 1);
    assert_eq!(harness.refused_by(replicas[1], PeerRefusal::NotReady).len(), 1);
    let out = harness.refused_by(replicas[2], PeerRefusal::NotReady);
    assert_eq!(outcome(&out), (Outcome::NotApplied, Some(Code::NotReady)));
}

#[test]
fn response_from_a_node_that_was_not_asked_is_ignored() {
    let (mut harness, _) = non_replica();
    harness.send_request(write());
    assert_eq!(harness.answered_by(STRANGER, committed()), []);
    assert_eq!(harness.coordinator.len(), 1);
}

#[test]
fn forwarded_read_fails_at_its_deadline() {
    let (mut harness, _) = non_replica();
    harness.send_request(get());
    let out = harness.wait_for(TIMEOUT);
    let answer = read_answer(&out);
    assert_eq!((answer.available, answer.problem.map(|p| p.code)), (false, Some(Code::Timeout)));
}

#[test]
fn retried_update_bypasses_the_earlier_replicas_until_they_reply() {
    let mut harness = Harness::new();
    let replicas_of = |key: &Bytes| harness.view.ring().replicas_of_key(key).to_vec();
    let key =
        (0..).map(|number| Bytes::from(format!("{number}"))).find(|key| replicas_of(key)[2] == OWN).unwrap();
    let replicas = replicas_of(&key);
    let is_forwarded_to = |harness: &mut Harness, attempt, replica| {
        let mutation = Mutation::Replace(Replace { reserve: Replace::RESERVATION_MAX, ..Replace::PROBE });
        let update = KeyRequest::Write(Write { key: key.clone(), attempt, mutation, ..put("") });
        harness.send_request(update.clone()) == [harness.forward(replica, TIMEOUT * 7 / 8, update)]
    };
    assert!(is_forwarded_to(&mut harness, 1, replicas[0]));
    assert!(!is_forwarded_to(&mut harness, 2, replicas[0]));
    assert!(!is_forwarded_to(&mut harness, 1, replicas[0]));
    for replica in [replicas[1], replicas[0]] {
        harness.fetched_from(replica, None);
        assert!(is_forwarded_to(&mut harness, 1, replica));
    }
}

#[test]
fn replica_with_a_skewed_clock_forwards_writes_but_not_reads() {
    let mut harness = Harness::new();
    harness.peers.clock_offset = -501;
    let [first, _] = {
        let replicas = harness.view.ring().replicas_of_key(&key());
        let others: Vec<NodeId> = replicas.iter().copied().filter(|node| *node != OWN).collect();
        [others[0], others[1]]
    };
    let out = harness.send_request(write());
    assert_eq!(out, [harness.forward(first, TIMEOUT * 7 / 8, write())]);
    harness.send_request(get());
    assert_eq!(harness.disk_requests.len(), 1, "the read is executed here");
    harness.receive_forwarded(B, 5, write());
    assert_eq!(harness.disk_requests.len(), 2, "a forwarded write is not forwarded again");
    harness.peers.unreachable = vec![B, C];
    harness.send_request(Write { w: starling_core::wire::client::Level::One, ..put("v") });
    assert_eq!(harness.disk_requests.len(), 3, "no other replica is reachable");
}

#[test]
fn replica_that_has_not_copied_its_slot_yet_coordinates_no_writes() {
    let mut harness = Harness::new();
    harness.gained.insert(Slot::of_key(&key()));
    harness.send_request(write());
    harness.receive_forwarded(B, 5, write());
    assert_eq!(harness.disk_requests.len(), 0);
    harness.send_request(get());
    assert_eq!(harness.disk_requests.len(), 1);
}

#[test]
fn increment_goes_to_a_second_replica_only_after_the_first_has_refused_it() {
    let increment = |attempt| KeyRequest::Write(Write { attempt, ..increment(5) });
    let (mut harness, replicas) = non_replica();
    let out = harness.send_request(increment(1));
    assert_eq!(out, [harness.forward(replicas[0], TIMEOUT * 7 / 8, increment(1))]);
    let out = harness.wait_for(FIRST_PAUSE);
    let left = (TIMEOUT - FIRST_PAUSE) * 7 / 8;
    assert_eq!(out, [harness.forward(replicas[0], left, increment(2))], "the same replica deduplicates it");
    let out = harness.send_request(increment(2));
    assert_eq!(outcome(&out), (Outcome::Unknown, Some(Code::OperationExpired)), "a retry may go elsewhere");

    let (mut harness, replicas) = non_replica();
    harness.send_request(increment(1));
    let out = harness.answered_by(replicas[0], refused(Code::Overloaded));
    assert_eq!(out, [harness.forward(replicas[1], TIMEOUT * 7 / 8, increment(1))]);
    let out = harness.wait_for(FIRST_PAUSE);
    assert_eq!(out, [harness.forward(replicas[1], left, increment(2))], "the refusing replica is skipped");
}

#[test]
fn forwarded_increment_is_not_applied_locally_after_this_node_becomes_a_replica() {
    let (mut harness, _) = non_replica();
    // Late enough that this node cannot have received the increment before its last restart.
    harness.wait_for(Duration::from_secs(71));
    let operation = starling_core::causality::OperationId { started: harness.now.wall, nonce: 1 };
    let increment = |attempt| KeyRequest::Write(Write { attempt, operation, ..increment(5) });
    harness.send_request(increment(1));
    harness.change_ring(&[OWN, B, C]);
    let out = harness.send_request(increment(2));
    assert_eq!(outcome(&out), (Outcome::Unknown, Some(Code::OperationExpired)));
    assert!(harness.disk_requests.is_empty());
}

#[test]
fn closed_slot_on_the_only_replica_is_not_blamed_on_the_network() {
    let mut harness = Harness::with_members(&[OWN]);
    harness.make_unreadable(true);
    let problem = read_answer(&harness.send_request(get())).problem.unwrap();
    assert_eq!(problem.code, Code::Unavailable);
    assert!(problem.message.contains("they are starting"), "{problem}");
}
