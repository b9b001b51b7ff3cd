//! Tests for retried writes.

use super::*;

#[test]
fn retry_reads_a_majority_and_adopts_the_dot_of_an_earlier_attempt() {
    let mut first = Harness::new();
    let made = start_put(&mut first, put("v1"));
    let earlier = first.stored();

    let mut harness = Harness::new();
    harness.writes.dots = DotIssuer::new(OTHER);
    harness.writes.dots.became_durable(OTHER);
    assert_eq!(harness.send_request(retry("v1")), [harness.announce(B)]);
    assert_eq!(harness.run_disk(), []);
    assert_eq!(harness.stored(), pinned(&Record::default()));
    harness.sync_disk();
    assert_eq!(harness.fetched_from(B, Some(&earlier)), []);
    assert!(harness.disk_requests.is_empty(), "a reply without the pin does not count");
    harness.fetched_from(B, Some(&pinned(&earlier)));
    // The replicas are asked to acknowledge with their version-vector entry for the actor that issued the
    // dot, rather than for this node's actor.
    let (sent, pinned) = (harness.run_disk(), harness.stored());
    assert_eq!(sent, [harness.replicate(B, &pinned), harness.replicate(C, &pinned)]);
    assert_eq!((pinned.siblings(), earlier.pins(), pinned.pins()), (earlier.siblings(), 0, 1));
    harness.sync_disk();
    assert_eq!(harness.stored_by(B, Timestamp(made.at.0 - 1)), [], "it has not merged the write");
    let written = written_answer(&harness.stored_by(C, made.at));
    assert_eq!((written.outcome, written.dot, written.siblings), (Outcome::Committed, Some(made), 1));
}

#[test]
fn retry_of_a_superseded_write_does_not_restore_its_value() {
    let mut first = Harness::new();
    let made = start_put(&mut first, put("v1"));
    let earlier = first.stored();
    let newer = overwritten(&earlier, 9, Some("v2"));

    let mut harness = Harness::new();
    harness.records.insert(key(), earlier);
    harness.send_request(retry("v1"));
    harness.run_disk();
    harness.sync_disk();
    harness.fetched_from(B, Some(&pinned(&newer)));
    harness.run_disk();
    assert_eq!(harness.stored().values(), ["v2"]);
    harness.sync_disk();
    let written = written_answer(&harness.stored_by(B, made.at));
    assert_eq!((written.outcome, written.dot, written.context), (Outcome::Committed, Some(made), None));
}

#[test]
fn first_attempt_starts_over_with_a_pin_if_a_replica_has_heard_of_its_retry() {
    let mut harness = Harness::new();
    let dot = start_put(&mut harness, put("v1"));
    harness.sync_disk();
    let (before, record) = (harness.last_request(), pinned(&harness.stored()));
    let out = harness.refused_by(B, PeerRefusal::Unpinned(vec![operation(1)]));
    assert_eq!(out, [harness.replicate(B, &record), harness.replicate(C, &record)]);
    assert_eq!(harness.receive(C, stored(before, dot.at)), []);
    assert_eq!(harness.stored_by(B, dot.at), [], "the local replica has no pin yet");
    harness.run_disk();
    assert_eq!((outcome(&harness.sync_disk()), harness.stored()), ((Outcome::Committed, None), record));
}

#[test]
fn retry_is_not_applied_when_no_majority_replies() {
    let mut harness = Harness::new();
    harness.send_request(retry("v1"));
    harness.run_disk();
    let out = harness.wait_for(TIMEOUT);
    assert_eq!(outcome(&out[out.len() - 1..]), (Outcome::NotApplied, Some(Code::Timeout)));
    assert!(harness.disk_requests.is_empty() && harness.stored().siblings().is_empty());
    assert_eq!(harness.fetched_from(B, None), []);
}

#[test]
fn retry_is_unknown_when_its_operation_is_expired() {
    let mut harness = Harness::new();
    harness.wait_for(Duration::from_millis(60_001));
    let out = harness.send_request(retry("v1"));
    assert_eq!(outcome(&out), (Outcome::Unknown, Some(Code::OperationExpired)));
    assert!(harness.disk_requests.is_empty());
}

#[test]
fn local_clock_skew_does_not_expire_a_retry() {
    let mut harness = Harness::new();
    harness.peers.clock_offset = 3_600_000;
    harness.now.wall = WallTime(WALL.0 + 3_600_000);
    harness.receive_forwarded(B, 1, retry("v1"));
    assert_eq!(harness.coordinator.len(), 1);
}
