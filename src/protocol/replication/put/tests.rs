mod increments;
mod retries;
mod time;

use std::time::Duration;

use starling_core::causality::{ContextToken, Dot, Record, Refusal};
use starling_core::id::{GcEpoch, NodeId};
use starling_core::ring::slot::Slot;
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::client::{Answer, Code, Level, Mutation, Outcome, Write, Written};
use starling_core::wire::gc::GcState;
use starling_core::wire::peer::{PeerMessage, PeerRefusal};

use crate::output::{Destination, Output, Suspension};
use crate::replication::harness::*;
use crate::replication::state::dot_issuer::DotIssuer;

fn committed(harness: &Harness, dot: Dot, acks: &[NodeId]) -> Written {
    Written {
        outcome: Outcome::Committed,
        context: Some(harness.context(&harness.stored())),
        dot: Some(dot),
        siblings: 1,
        acks: acks.to_vec(),
        hinted: vec![],
        problem: None,
        found: None,
    }
}

/// Starts a put and applies it locally. No other replica has acknowledged it yet.
fn start_put(harness: &mut Harness, write: Write) -> Dot {
    let dot = harness.dot();
    harness.send_request(write);
    harness.run_disk();
    dot
}

#[test]
fn put_is_replicated_once_applied_and_commits_once_a_majority_has_it_on_disk() {
    let mut harness = Harness::new();
    let dot = harness.dot();
    assert_eq!(harness.send_request(put("v1")), []);
    let out = harness.run_disk();
    let record = harness.stored();
    assert_eq!(record.values(), ["v1"]);
    assert_eq!(out, [harness.replicate(B, &record), harness.replicate(C, &record)]);
    assert_eq!(harness.sync_disk(), []);
    let out = harness.stored_by(C, dot.at);
    assert_eq!(out, [harness.respond(Answer::Written(committed(&harness, dot, &[OWN, C])))]);
    assert!(harness.coordinator.is_empty());
    assert_eq!(harness.stored_by(B, dot.at), []);
}

#[test]
fn local_write_counts_only_after_the_log_is_synced() {
    let mut harness = Harness::new();
    let dot = start_put(&mut harness, put("v1"));
    assert_eq!(harness.stored_by(B, dot.at), []);
    let out = harness.sync_disk();
    assert_eq!(out, [harness.respond(Answer::Written(committed(&harness, dot, &[B, OWN])))]);
}

#[test]
fn put_commits_without_local_sync_when_two_other_replicas_acknowledge() {
    let mut harness = Harness::new();
    let dot = start_put(&mut harness, put("v1"));
    assert_eq!(harness.stored_by(B, dot.at), []);
    assert_eq!(written_answer(&harness.stored_by(C, dot.at)).acks, [B, C]);
}

#[test]
fn put_commits_when_the_consistency_level_is_reached() {
    for (level, acks) in [(Level::One, vec![OWN]), (Level::All, vec![OWN, B, C])] {
        let mut harness = Harness::new();
        let dot = start_put(&mut harness, Write { w: level, ..put("v1") });
        let mut out = harness.sync_disk();
        for node in &acks[1..] {
            assert_eq!(out, []);
            out = harness.stored_by(*node, dot.at);
        }
        assert_eq!((written_answer(&out).outcome, written_answer(&out).acks), (Outcome::Committed, acks));
    }
}

#[test]
fn duplicate_acks_and_acks_from_non_replicas_do_not_count() {
    let mut harness = Harness::new();
    let dot = start_put(&mut harness, put("v1"));
    assert_eq!(harness.stored_by(B, dot.at), []);
    assert_eq!(harness.stored_by(B, dot.at), []);
    assert_eq!(harness.stored_by(STRANGER, dot.at), []);
    assert_eq!(harness.coordinator.len(), 1);
}

#[test]
fn ack_below_the_dot_or_above_the_last_issued_timestamp_does_not_count() {
    let mut harness = Harness::new();
    let dot = start_put(&mut harness, put("v1"));
    harness.sync_disk();
    assert_eq!(harness.stored_by(B, Timestamp(dot.at.0 - 1)), []);
    assert!(harness.writes.dots.suspension().is_none());
    assert_eq!(harness.stored_by(C, Timestamp(dot.at.0 + 1)), []);
    assert_eq!(harness.writes.dots.suspension(), Some(Suspension::LostWrite));
}

#[test]
fn ack_for_a_replaced_actor_still_counts() {
    let mut harness = Harness::new();
    let dot = start_put(&mut harness, put("v1"));
    harness.sync_disk();
    harness.writes.dots.replace(OTHER);
    assert_eq!(outcome(&harness.stored_by(B, dot.at)), (Outcome::Committed, None));
    assert!(harness.writes.dots.suspension().is_none());
}

#[test]
fn record_is_resent_only_to_replicas_that_have_not_replied() {
    let mut harness = Harness::new();
    let dot = start_put(&mut harness, Write { w: Level::All, ..put("v1") });
    harness.stored_by(B, dot.at);
    let again = [harness.replicate(C, &harness.stored())];
    assert_eq!(harness.wait_for(Duration::from_millis(249)), []);
    assert_eq!(harness.wait_for(Duration::from_millis(1)), again);
    assert_eq!(harness.wait_for(Duration::from_millis(499)), []);
    assert_eq!(harness.wait_for(Duration::from_millis(1)), again);
    // The failure detector is notified too.
    assert_eq!(harness.reports.unresponsive, [C]);
}

#[test]
fn put_commits_after_temporary_refusals() {
    let mut harness = Harness::new();
    let dot = start_put(&mut harness, put("v1"));
    harness.sync_disk();
    for reason in [PeerRefusal::NotReady, PeerRefusal::Overloaded, PeerRefusal::OtherRing(vec![])] {
        assert_eq!(harness.refused_by(B, reason.clone()), []);
        assert_eq!(harness.refused_by(C, reason), []);
    }
    assert_eq!(outcome(&harness.stored_by(B, dot.at)), (Outcome::Committed, None));
}

#[test]
fn put_is_unknown_when_too_few_replicas_can_store_it() {
    let mut harness = Harness::new();
    let dot = start_put(&mut harness, put("v1"));
    harness.sync_disk();
    assert_eq!(harness.refused_by(B, PeerRefusal::Lost), []);
    let written = written_answer(&harness.refused_by(C, PeerRefusal::DiskFull));
    assert_eq!((written.outcome, written.dot, written.acks), (Outcome::Unknown, Some(dot), vec![OWN]));
}

#[test]
fn put_is_unknown_at_its_deadline_and_reports_its_dot() {
    let mut harness = Harness::new();
    let dot = start_put(&mut harness, put("v1"));
    harness.sync_disk();
    harness.wait_for(Duration::from_millis(4_999));
    let written = written_answer(&harness.wait_for(Duration::from_millis(1)));
    assert_eq!(written.problem.as_ref().map(|problem| problem.code), Some(Code::Timeout));
    assert_eq!((written.outcome, written.dot, written.acks), (Outcome::Unknown, Some(dot), vec![OWN]));
    assert!(harness.coordinator.is_empty());
}

#[test]
fn put_is_unknown_when_the_local_disk_has_not_replied_by_the_deadline() {
    let mut harness = Harness::new();
    harness.send_request(put("v1"));
    assert_eq!(outcome(&harness.wait_for(TIMEOUT)), (Outcome::Unknown, Some(Code::Timeout)));
    assert_eq!(harness.run_disk(), []);
}

#[test]
fn put_is_not_applied_when_the_local_disk_refuses_it() {
    for (refusal, code) in [
        (Refusal::DiskFull { free_bytes: 1 << 20, floor_bytes: 2 << 20 }, Code::DiskFull),
        (Refusal::Overloaded, Code::Overloaded),
        (Refusal::TooManySiblings(64), Code::TooManySiblings),
    ] {
        let mut harness = Harness::new();
        harness.disk_refusal = Some(refusal);
        harness.send_request(put("v1"));
        let written = written_answer(&harness.run_disk());
        assert_eq!((written.outcome, written.context, written.dot), (Outcome::NotApplied, None, None));
        assert_eq!(written.problem.map(|problem| problem.code), Some(code));
    }
    let mut harness = Harness::new();
    harness.corrupt_keys.push(key());
    harness.send_request(put("v1"));
    assert_eq!(outcome(&harness.run_disk()), (Outcome::NotApplied, Some(Code::RecordLost)));
}

#[test]
fn put_is_not_applied_when_no_quorum_is_reachable() {
    let mut harness = Harness::new();
    harness.peers.unreachable = vec![B, C];
    let out = harness.send_request(put("v1"));
    assert_eq!(outcome(&out), (Outcome::NotApplied, Some(Code::Unavailable)));
    let message = written_answer(&out).problem.unwrap().message;
    assert!(message.contains("from n1 (reachable: n1; unreachable: n2, n3)"), "{message}");
    assert!(harness.disk_requests.is_empty());
}

#[test]
fn put_is_unknown_when_its_quorum_becomes_unreachable() {
    let mut harness = Harness::new();
    start_put(&mut harness, put("v1"));
    harness.sync_disk();
    harness.peers.unreachable = vec![B, C];
    let out = harness.wait_for(Duration::from_millis(250));
    assert_eq!(outcome(&out), (Outcome::Unknown, Some(Code::Unavailable)));
}

#[test]
fn put_fails_250_ms_after_its_quorum_became_unreachable() {
    let (soon, first_repeats) = (Duration::from_millis(250), Duration::from_millis(750));
    let mut harness = Harness::new();
    start_put(&mut harness, put("v1"));
    harness.wait_for(first_repeats);
    assert_eq!(harness.lose_connections_to(&[B]), []);
    assert_eq!(harness.wait_for(soon), [], "OWN and C are a majority");
    assert_eq!(harness.lose_connections_to(&[B, C]), []);
    let written = written_answer(&harness.wait_for(soon));
    assert_eq!(written.outcome, Outcome::Unknown);
    assert!(written.problem.unwrap().message.ends_with("from n1 (reachable: n1; unreachable: n2, n3)"));

    let mut harness = Harness::new();
    harness.send_request(Write { attempt: 2, ..put("v1") });
    harness.wait_for(first_repeats);
    assert_eq!(harness.lose_connections_to(&[B, C]), []);
    assert_eq!(outcome(&harness.wait_for(soon)), (Outcome::NotApplied, Some(Code::Unavailable)));
}

#[test]
fn invalid_write_is_refused_before_anything_is_logged() {
    let elsewhere = Harness::new();
    let foreign = ContextToken::seal(written(5, Some("v")).context(), b"another key", &elsewhere.secret);
    let corrupt = ContextToken::from(bytes::Bytes::from_static(b"no context"));
    let large = bytes::Bytes::from(vec![0; (1 << 20) + 1]);
    for (write, code) in [
        (put_with(Some(foreign), "v"), Code::ContextOfAnotherKey),
        (put_with(Some(corrupt), "v"), Code::ContextDamaged),
        (write_of(Mutation::plain(Some(large.clone()), None)), Code::ValueTooLarge),
        (Write { key: bytes::Bytes::new(), ..put("v") }, Code::BadKey),
        (Write { key: large.slice(..4_097), ..put("v") }, Code::BadKey),
    ] {
        let mut harness = Harness::new();
        assert_eq!(outcome(&harness.send_request(write)), (Outcome::NotApplied, Some(code)));
        assert!(harness.disk_requests.is_empty());
    }
}

#[test]
fn put_returns_the_record_context_only_when_there_is_no_other_sibling() {
    let mut harness = Harness::new();
    let other = written(5, Some("unseen"));
    harness.records.insert(key(), other.clone());
    let dot = start_put(&mut harness, put("v1"));
    harness.sync_disk();
    let blind = written_answer(&harness.stored_by(B, dot.at));
    assert_eq!((blind.outcome, blind.context, blind.siblings), (Outcome::Committed, None, 2));

    harness.wait_for(Duration::from_millis(1));
    let seen = harness.context(&other);
    let second = Write { operation: operation(2), ..put_with(Some(seen.clone()), "v2") };
    let dot = start_put(&mut harness, second);
    harness.sync_disk();
    let partly = written_answer(&harness.stored_by(B, dot.at));
    assert_eq!((partly.context, partly.siblings), (Some(seen), 2));

    harness.wait_for(Duration::from_millis(1));
    let all = Some(harness.context(&harness.stored()));
    let dot = start_put(&mut harness, Write { operation: operation(3), ..put_with(all, "v3") });
    harness.sync_disk();
    let written = written_answer(&harness.stored_by(B, dot.at));
    assert_eq!((written.context, written.siblings), (Some(harness.context(&harness.stored())), 1));
}

/// A get returns equal values once, and hides a deletion next to a value. If a put counted them, clients
/// would try to resolve conflicts that they cannot see.
#[test]
fn put_reports_the_same_sibling_count_as_a_get() {
    for beside in [Some("v1"), None] {
        let mut harness = Harness::new();
        harness.records.insert(key(), written(5, beside));
        let dot = start_put(&mut harness, put("v1"));
        assert_eq!(harness.stored().siblings().len(), 2);
        harness.sync_disk();
        let response = written_answer(&harness.stored_by(B, dot.at));
        assert_eq!(
            (response.siblings, response.context),
            (1, Some(harness.context(&harness.stored()))),
            "{beside:?}"
        );
    }

    let mut harness = Harness::new();
    let seen = written(5, Some("v1"));
    harness.records.insert(key(), seen.merged(&written(6, Some("v2"))));
    let context = Some(harness.context(&seen));
    let dot = start_put(&mut harness, write_of(Mutation::Delete { context: context.clone() }));
    harness.sync_disk();
    let response = written_answer(&harness.stored_by(B, dot.at));
    assert_eq!(
        (response.siblings, response.context),
        (2, context),
        "the deletion and the concurrent value both remain"
    );
}

/// The tombstone carries the operation's mark. Without it, a repetition with the same idempotency key would remove
/// values written in the meantime.
#[test]
fn delete_of_an_absent_key_writes_a_tombstone_with_its_mark() {
    let mut harness = Harness::new();
    let context = Some(harness.context(&Record::default()));
    let dot = start_put(&mut harness, write_of(Mutation::Delete { context }));
    assert!(harness.stored().is_tombstone() && mark(&harness.stored(), operation(1)).is_some());
    harness.sync_disk();
    assert_eq!(outcome(&harness.stored_by(B, dot.at)), (Outcome::Committed, None));
}

#[test]
fn level_above_the_number_of_replicas_is_refused() {
    let mut harness = Harness::with_members(&[OWN]);
    let out = harness.send_request(Write { w: Level::Count(2), ..put("v1") });
    assert_eq!(outcome(&out), (Outcome::NotApplied, Some(Code::BadRequest)));
    assert!(harness.disk_requests.is_empty());
}

#[test]
fn losing_the_key_makes_a_put_unknown_if_logged_and_not_applied_otherwise() {
    let others = [B, C, NodeId(8), NodeId(9)];
    let mut harness = Harness::new();
    start_put(&mut harness, put("v1"));
    let out = harness.change_ring(&others);
    assert_eq!(outcome(&out), (Outcome::Unknown, Some(Code::RingChanged)));

    let mut harness = Harness::new();
    harness.send_request(retry("v1"));
    harness.run_disk();
    let out = harness.change_ring(&others);
    assert_eq!(outcome(&out), (Outcome::NotApplied, Some(Code::RingChanged)));
    assert!(harness.coordinator.is_empty());
}

/// B acknowledges the write and loses its disk. It returns with a higher amnesia generation, and is rebuilt
/// from C before C has received the write. Counting both B's and C's acknowledgements would commit the write
/// with one copy too few.
#[test]
fn acks_under_an_old_digest_do_not_count_under_a_new_one() {
    let mut harness = Harness::new();
    harness.config.requests_max = 100;
    let w = Level::All;
    let dot = start_put(&mut harness, Write { w, ..put("v1") });
    harness.sync_disk();
    let before = harness.last_request();
    assert_eq!(harness.stored_by(B, dot.at), []);
    let record = harness.stored();
    let out = harness.change_ring(&[OWN, B, C]);
    assert_eq!(
        out,
        [harness.replicate(B, &record), harness.replicate(C, &record)],
        "the record is resent to all replicas"
    );
    assert_ne!(harness.last_request(), before);
    // Late acknowledgements from before the ring change carry the old request id and are ignored.
    harness.run_disk();
    harness.sync_disk();
    assert_eq!(harness.receive(B, stored(before, dot.at)), []);
    assert_eq!(harness.receive(C, stored(before, dot.at)), []);
    assert_eq!(harness.stored_by(C, dot.at), []);
    let written = written_answer(&harness.stored_by(B, dot.at));
    assert_eq!(
        (written.outcome, written.dot, written.acks),
        (Outcome::Committed, Some(dot), vec![OWN, C, B])
    );
}

#[test]
fn put_restarts_its_read_when_the_digest_changes() {
    let (mut harness, intent) = (Harness::new(), pinned(&Record::default()));
    harness.send_request(retry("v1"));
    harness.run_disk();
    let before = harness.last_request();
    let out = harness.change_ring(&[OWN, B, C]);
    assert_eq!(out, [harness.announce(B)]);
    assert_eq!(harness.receive(B, fetched(before, Some(&intent))), []);
    harness.run_disk();
    harness.sync_disk();
    harness.fetched_from(B, Some(&intent));
    harness.run_disk();
    harness.sync_disk();
    assert_eq!(harness.stored().values(), ["v1"]);
}

#[test]
fn unreadable_replica_coordinates_puts_unless_its_slot_is_closed() {
    let mut harness = Harness::new();
    harness.make_unreadable(false);
    let dot = start_put(&mut harness, put("v1"));
    harness.sync_disk();
    assert_eq!(harness.stored_by(B, dot.at), [], "the local replica may have lost a promise");
    assert_eq!(written_answer(&harness.stored_by(C, dot.at)).acks, [B, C]);

    let mut harness = Harness::new();
    harness.make_unreadable(true);
    let out = harness.send_request(put("v1"));
    assert!(matches!(out[..], [Output::Send { message: PeerMessage::Forward { .. }, .. }]), "{out:?}");
    let out = harness.receive_forwarded(B, 1, put("v2"));
    assert!(
        matches!(
            &out[..],
            [Output::Send { message: PeerMessage::Forwarded { answer: Answer::Written(written), .. }, .. }]
                if written.outcome == Outcome::NotApplied
        ),
        "{out:?}"
    );
}

#[test]
fn put_is_not_applied_while_the_actor_is_being_replaced() {
    let mut harness = Harness::new();
    harness.writes.dots.doubt(Suspension::Routine);
    let out = harness.send_request(put("v1"));
    assert_eq!(outcome(&out), (Outcome::NotApplied, Some(Code::NotReady)));
    assert!(harness.disk_requests.is_empty());
}

#[test]
fn unreachable_replica_is_reported_as_having_missed_the_write() {
    let mut harness = Harness::new();
    harness.peers.unreachable.push(C);
    start_put(&mut harness, put("v1"));
    assert_eq!(harness.reports.missed_writes, [(C, Slot::of_key(&key()))]);
}

#[test]
fn coordinator_behind_the_clients_context_reads_a_majority_first() {
    let mut harness = Harness::new();
    let seen = written(7, Some("v1"));
    let context = Some(harness.context(&seen));
    harness.send_request(put_with(context.clone(), "v2"));
    let out = harness.run_disk();
    assert_eq!(out, [harness.fetch(B)], "the local disk is read again too");
    harness.run_disk();
    assert_eq!(harness.fetched_from(B, Some(&seen)), []);
    harness.run_disk();
    let record = harness.stored();
    assert_eq!(record.values(), ["v2"]);
    // The mark of the operation that wrote v1 is kept, so that its retries are recognised.
    assert!(mark(&record, seen.operations().iter().next().unwrap().operation).is_some());

    // A write with W = 1 succeeds even if no other replica can be read.
    let mut harness = Harness::new();
    harness.peers.unreachable = vec![B, C];
    harness.send_request(Write { w: Level::One, ..put_with(context, "v2") });
    harness.run_disk();
    harness.run_disk();
    assert_eq!(written_answer(&harness.sync_disk()).outcome, Outcome::Committed);
}

#[test]
fn coordinator_behind_the_clients_context_proceeds_if_other_replicas_become_unreachable() {
    let mut harness = Harness::new();
    let seen = written(7, Some("v1"));
    let context = Some(harness.context(&seen));
    harness.send_request(Write { w: Level::One, ..put_with(context, "v2") });
    harness.run_disk();
    harness.run_disk();
    harness.peers.unreachable = vec![B, C];
    harness.wait_for(harness.config.resend_after);
    harness.run_disk();
    assert_eq!(written_answer(&harness.sync_disk()).outcome, Outcome::Committed);
}

#[test]
fn put_refused_after_a_gc_round_resends_the_record_under_the_new_epoch() {
    let mut harness = Harness::new();
    harness.send_request(put("v1"));
    harness.run_disk();
    let sent = harness.stored();
    // This node has not agreed to that GC round yet, so rereading the local store would not help.
    assert_eq!(harness.refused_by(B, PeerRefusal::Collected), []);
    assert_eq!(harness.run_disk(), []);

    let state = GcState { raised: GcEpoch(1), ..GcState::default() };
    harness.gc_epochs.became_durable(Slot::of_key(&key()), state);
    assert_eq!(harness.refused_by(B, PeerRefusal::Collected), []);
    harness.run_disk();
    let out = harness.sync_disk();
    let replicated = |to| {
        out.iter().any(|output| {
            matches!(output, Output::Send { to: Destination::Node { id, .. },
                message: PeerMessage::Replicate { epoch: GcEpoch(1), record, .. } } if *id == to && *record == sent)
        })
    };
    assert!(replicated(B) && replicated(C), "{out:?}");
}
