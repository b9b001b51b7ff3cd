//! Tests for counter increments.

use starling_core::causality::OperationId;

use super::*;
use crate::replication::state::increments::RecentIncrements;

fn sum(harness: &Harness) -> Vec<bytes::Bytes> {
    harness.stored().shown_at(WALL).values()
}

#[test]
fn retried_increment_is_applied_once_and_acknowledged_again() {
    let mut harness = Harness::new();
    let dot = start_put(&mut harness, increment(5));
    let record = harness.stored();
    harness.send_request(Write { attempt: 2, ..increment(5) });
    assert_eq!(harness.run_disk(), [harness.replicate(B, &record), harness.replicate(C, &record)]);
    assert_eq!(sum(&harness), ["5"]);
    harness.sync_disk();
    let written = written_answer(&harness.stored_by(B, dot.at));
    assert_eq!((written.outcome, written.dot), (Outcome::Committed, Some(dot)));
    assert_eq!((written.siblings, written.context), (1, None), "an increment does not return the sum");
}

#[test]
fn retry_is_unknown_if_an_earlier_process_may_have_applied_it() {
    let mut harness = Harness::new();
    let out = harness.send_request(Write { attempt: 2, ..increment(5) });
    assert_eq!(outcome(&out), (Outcome::Unknown, Some(Code::OperationExpired)));
    assert!(harness.disk_requests.is_empty());
    // After this wait, any increment from before the restart is too old to be retried.
    harness.wait_for(Duration::from_secs(71));
    let operation = OperationId { started: harness.now.wall, ..increment(5).operation };
    start_put(&mut harness, Write { attempt: 2, operation, ..increment(5) });
    assert_eq!(sum(&harness), ["5"]);
}

#[test]
fn forwarded_increment_is_compared_with_the_restart_in_node_time() {
    let hour = Duration::from_secs(3_600);
    for (wall, clock_offset) in [(WALL.minus(hour), -3_600_000), (WALL.plus(hour), 3_600_000)] {
        let mut harness = Harness::new();
        (harness.now.wall, harness.peers.clock_offset) = (wall, clock_offset);
        harness.writes.increments = RecentIncrements::new(harness.now);
        let uptime = Duration::from_secs(30);
        harness.wait_for(uptime);
        let started_at = |started| Write { operation: OperationId { started, nonce: 1 }, ..increment(5) };
        harness.receive_forwarded(B, 1, started_at(WALL));
        assert!(harness.disk_requests.is_empty(), "the previous process may have applied it");
        harness.receive_forwarded(B, 2, started_at(WALL.plus(uptime)));
        harness.run_disk();
        assert_eq!(sum(&harness), ["5"]);
    }
}

#[test]
fn retry_is_unknown_once_the_replicas_have_changed() {
    let mut harness = Harness::new();
    start_put(&mut harness, increment(5));
    harness.change_ring(&[OWN, B, C, NodeId(77)]);
    harness.run_disk();
    let out = harness.send_request(Write { attempt: 2, ..increment(5) });
    assert_eq!(outcome(&out), (Outcome::Unknown, Some(Code::OperationExpired)));
}

#[test]
fn increment_of_a_counter_deleted_elsewhere_is_unknown_and_the_next_one_counts() {
    let mut harness = Harness::new();
    start_put(&mut harness, increment(5));
    // Another replica has a deletion that this node has missed.
    let deleted = overwritten(&harness.stored(), 9, None);
    assert_eq!(
        outcome(&harness.fetched_from(B, Some(&deleted))),
        (Outcome::Unknown, Some(Code::OperationExpired))
    );
    harness.run_disk();
    assert_eq!(sum(&harness), [""; 0]);
    start_put(&mut harness, Write { operation: operation(2), ..increment(3) });
    assert_eq!(sum(&harness), ["3"]);
}

#[test]
fn increment_is_unknown_if_its_partial_sum_is_gone_when_the_record_is_reread() {
    let mut harness = Harness::new();
    start_put(&mut harness, increment(5));
    // Repair brings a deletion, and a GC round then makes the coordinator reread its record.
    let deleted = overwritten(&harness.stored(), 9, None);
    harness.records.insert(key(), deleted);
    let state = GcState { raised: GcEpoch(1), ..GcState::default() };
    harness.gc_epochs.became_durable(Slot::of_key(&key()), state);
    harness.refused_by(B, PeerRefusal::Collected);
    let mut out = harness.run_disk();
    out.extend(harness.sync_disk());
    assert_eq!(outcome(&out), (Outcome::Unknown, Some(Code::OperationExpired)));
}

#[test]
fn retry_is_unknown_once_its_partial_sum_is_deleted() {
    let mut harness = Harness::new();
    start_put(&mut harness, increment(5));
    // Repair brings a deletion that may have been committed before the increment started.
    let deleted = overwritten(&harness.stored(), 9, None);
    harness.records.insert(key(), deleted);
    harness.send_request(Write { attempt: 2, ..increment(5) });
    assert_eq!(outcome(&harness.run_disk()), (Outcome::Unknown, Some(Code::OperationExpired)));
}

#[test]
fn refused_increment_can_be_retried() {
    let mut harness = Harness::new();
    harness.records.insert(key(), written(5, Some("apples")));
    harness.send_request(increment(5));
    assert_eq!(outcome(&harness.run_disk()), (Outcome::NotApplied, Some(Code::BadRequest)));
    harness.records.clear();
    start_put(&mut harness, increment(5));
    assert_eq!(sum(&harness), ["5"]);
}
