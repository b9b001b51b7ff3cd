use std::time::Duration;

use starling_core::causality::{Change, Compact, Record, Refusal, Revision};
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, GcEpoch, NodeId};
use starling_core::ring::slot::Slot;
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::client::{Answer, Code, KeyRequest, Level, Read, ReadAnswer};
use starling_core::wire::gc::GcState;
use starling_core::wire::peer::PeerRefusal;

use crate::output::Output;
use crate::replication::answer::peeked_revision;
use crate::replication::harness::*;

fn shown(harness: &Harness, record: &Record, replies: &[NodeId]) -> Answer {
    Answer::Read(ReadAnswer {
        available: true,
        values: record.siblings().iter().filter(|sibling| sibling.value.is_some()).cloned().collect(),
        deleted: record.is_tombstone(),
        context: Some(harness.context(record)),
        replies: replies.to_vec(),
        problem: None,
        expires: None,
        others_expire: Vec::new(),
        is_lease: false,
        has_expired: false,
        revision: None,
        fields: Vec::new(),
    })
}

fn non_atomic() -> KeyRequest {
    KeyRequest::Read(Read { atomic: Some(false), ..get() })
}

#[test]
fn non_atomic_get_merges_a_quorum_and_repairs_stale_replicas_after_responding() {
    let mut harness = Harness::new();
    let mine = written(5, Some("v1"));
    let theirs = overwritten(&mine, 6, Some("v2"));
    harness.records.insert(key(), mine.clone());
    assert_eq!(harness.send_request(non_atomic()), []);
    assert_eq!(harness.run_disk(), [harness.fetch_unless(B, &mine)]);
    let out = harness.fetched_from(B, Some(&theirs));
    assert_eq!(out, [harness.respond(shown(&harness, &theirs, &[OWN, B]))]);
    assert_eq!(harness.stored(), mine);
    harness.run_disk();
    assert_eq!(harness.stored(), theirs);
}

#[test]
fn same_hash_reply_counts_towards_the_quorum_only_for_the_requested_hash() {
    let mut harness = Harness::new();
    let (mine, other) = (written(5, Some("v1")), written(6, Some("v2")));
    harness.records.insert(key(), mine.clone());
    harness.send_request(get());
    assert_eq!(harness.receive(B, equal(harness.request(), &mine)), [], "B was not asked yet");
    harness.run_disk();
    assert_eq!(harness.receive(B, equal(harness.request(), &other)), []);
    let out = harness.receive(B, equal(harness.request(), &mine));
    assert_eq!(out, [harness.respond(shown(&harness, &mine, &[OWN, B]))]);
}

#[test]
fn closed_register_has_a_new_revision_on_replicas_that_have_missed_the_gc_round() {
    let ballot = Ballot { round: 9, actor: Actor(1) };
    let unwritten = Record::promise(ballot, GcEpoch(0)).next_state(ballot, None, WallTime(0)).0;
    let (epoch, certified) = (GcEpoch(1), unwritten.hash(&key()));
    let round = Compact { certified, epoch, writing: Vec::new(), marks_before: WallTime(0) };
    let closed = Record::apply(&Change::Compact(round), Some(&unwritten)).into_record().unwrap();
    assert!(closed.closed().is_some());
    let mut revisions = Vec::new();
    Harness::new().with_env(|_, env| {
        revisions.extend([None, Some(&closed)].map(|record| peeked_revision(record, GcEpoch(0), env)));
    });
    assert_eq!(revisions, [GcEpoch(0), epoch].map(|epoch| Revision::UNWRITTEN.in_epoch(epoch)));
}

#[test]
fn hash_reply_older_than_a_completed_gc_round_does_not_count() {
    let (mut harness, mine) = (Harness::new(), written(5, Some("v1")));
    harness.records.insert(key(), mine.clone());
    let state = GcState { raised: GcEpoch(1), committed: GcEpoch(1), ..GcState::default() };
    let _ = harness.gc_epochs.set(Slot::of_key(&key()), state, harness.now.monotonic);
    harness.gc_epochs.became_durable(Slot::of_key(&key()), state);
    harness.send_request(get());
    harness.run_disk();
    assert_eq!(harness.receive(B, equal(harness.request(), &mine)), [harness.fetch(B)]);
}

#[test]
fn simultaneous_gets_ask_the_same_replica() {
    let mut harness = Harness::new();
    let get = |harness: &mut Harness| {
        harness.send_request(get());
        harness.run_disk()
    };
    harness.peers.unreachable = vec![B];
    assert_eq!(get(&mut harness), [harness.fetch(C)]);
    harness.peers.unreachable.clear();
    assert_eq!(get(&mut harness), [harness.fetch(C)]);
    harness.wait_for(Duration::from_micros(1));
    assert_eq!(get(&mut harness), [harness.fetch(B)]);
}

#[test]
fn get_does_not_wait_for_a_slow_local_disk() {
    let mut harness = Harness::new();
    harness.send_request(get());
    assert_eq!(harness.wait_for(Duration::from_millis(20)), [harness.fetch(B), harness.fetch(C)]);
    harness.fetched_from(B, None);
    assert_eq!(read_answer(&harness.fetched_from(C, None)).replies, [B, C]);
}

#[test]
fn non_atomic_get_returns_concurrent_values_and_repairs_both_replicas() {
    let mut harness = Harness::new();
    harness.send_request(put("mine"));
    harness.run_disk();
    harness.wait_for(TIMEOUT);
    harness.sync_disk();
    let (mine, theirs) = (harness.stored(), written(5, Some("theirs")));
    harness.send_request(non_atomic());
    harness.run_disk();
    let out = harness.fetched_from(B, Some(&theirs));
    let merged = mine.merged(&theirs);
    let answer = read_answer(&out);
    assert_eq!(
        answer.values.iter().map(|s| s.value.clone().unwrap()).collect::<Vec<_>>(),
        ["theirs", "mine"]
    );
    assert_eq!(answer.context, Some(harness.context(&merged)));
    assert_eq!(out[..1], [harness.repair(B, &merged)]);
    harness.run_disk();
    assert_eq!(harness.stored(), merged);
}

#[test]
fn non_atomic_get_repairs_a_missing_tombstone() {
    let mut harness = Harness::new();
    let old = written(5, Some("v1"));
    let deleted = overwritten(&old, 6, None);
    harness.records.insert(key(), deleted.clone());
    harness.send_request(non_atomic());
    harness.run_disk();
    let out = harness.fetched_from(B, Some(&old));
    assert_eq!(out, [harness.repair(B, &deleted), harness.respond(shown(&harness, &deleted, &[OWN, B]))]);
    assert!(read_answer(&out).deleted && read_answer(&out).values.is_empty());
}

#[test]
fn replica_that_replies_with_a_stale_gc_epoch_is_asked_once_more() {
    let mut harness = Harness::new();
    let (old, new) = (written(5, Some("collected long ago")), written(9, Some("v2")));
    harness.records.insert(key(), new.clone());
    let state = GcState { raised: GcEpoch(1), committed: GcEpoch(1), ..GcState::default() };
    let _ = harness.gc_epochs.set(Slot::of_key(&key()), state, harness.now.monotonic);
    harness.gc_epochs.became_durable(Slot::of_key(&key()), state);
    harness.send_request(get());
    harness.run_disk();
    let fetch = harness.fetch(B);
    assert_eq!(harness.fetched_from(B, Some(&old)), [fetch], "B had not joined the GC round yet");
    // A second outdated reply means that B has lost the epoch it had agreed to, so another replica is asked.
    let fetch = harness.fetch(C);
    assert_eq!(harness.fetched_from(B, Some(&old)), [fetch]);
    let out = harness.receive(C, fetched_under(harness.request(), GcEpoch(1), Some(&new)));
    assert_eq!(out, [harness.respond(shown(&harness, &new, &[OWN, C]))]);
}

#[test]
fn absent_key_has_no_values_and_no_context() {
    let mut harness = Harness::new();
    harness.send_request(get());
    harness.run_disk();
    let answer = read_answer(&harness.fetched_from(B, None));
    assert_eq!((answer.available, answer.deleted, answer.context), (true, false, None));
}

#[test]
fn equal_values_are_returned_once_with_the_oldest_dot() {
    let twice = written(9, Some("same"));
    let mut harness = Harness::new();
    harness.send_request(put("same"));
    harness.run_disk();
    harness.sync_disk();
    let mine = harness.stored();
    let merged = mine.merged(&twice);
    assert_eq!(merged.siblings().len(), 2);
    let shown = merged.distinct_values();
    assert_eq!(shown.iter().map(|sibling| sibling.dot.at).collect::<Vec<_>>(), [Timestamp(9)]);
}

#[test]
fn local_read_counts_only_after_the_record_is_durable() {
    let mut harness = Harness::new();
    harness.send_request(put("v1"));
    harness.run_disk();
    harness.send_request(get());
    assert_eq!(harness.run_disk(), [harness.fetch(B)], "the others are asked meanwhile");
    let mine = harness.stored();
    assert_eq!(harness.fetched_from(B, Some(&mine)), []);
    let out = harness.sync_disk();
    assert_eq!(read_answer(&out).replies, [B, OWN]);
}

#[test]
fn get_reads_as_many_replicas_as_the_consistency_level_requires() {
    let mut harness = Harness::new();
    assert_eq!(harness.send_request(Read { r: Level::One, ..get() }), []);
    assert_eq!(read_answer(&harness.run_disk()).replies, [OWN]);

    harness.send_request(Read { r: Level::All, ..get() });
    assert_eq!(harness.run_disk(), [harness.fetch(B), harness.fetch(C)]);
    assert_eq!(harness.fetched_from(B, None), []);
    assert_eq!(read_answer(&harness.fetched_from(C, None)).replies, [OWN, B, C]);
}

#[test]
fn get_resends_to_silent_replicas_but_not_to_the_local_disk() {
    let mut harness = Harness::new();
    harness.send_request(Read { r: Level::All, ..get() });
    let (asked, usual) = (harness.disk_requests.len(), Duration::from_millis(20));
    harness.wait_for(usual);
    assert_eq!(harness.wait_for(Duration::from_millis(250) - usual), [harness.fetch(B), harness.fetch(C)]);
    assert_eq!(harness.disk_requests.len(), asked);
    harness.fetched_from(B, None);
    assert_eq!(harness.wait_for(Duration::from_millis(500)), [harness.fetch(C)]);
}

#[test]
fn get_asks_the_next_replica_after_a_refusal() {
    let mut harness = Harness::new();
    harness.send_request(get());
    harness.run_disk();
    assert_eq!(harness.refused_by(B, PeerRefusal::NotReady), [harness.fetch(C)]);
    assert_eq!(read_answer(&harness.fetched_from(C, None)).replies, [OWN, C]);
}

#[test]
fn corrupt_record_does_not_count_as_a_reply() {
    let mut harness = Harness::new();
    harness.corrupt_keys.push(key());
    let record = written(5, Some("v1"));
    harness.send_request(get());
    assert_eq!(harness.run_disk(), [harness.fetch(B), harness.fetch(C)]);
    assert_eq!(harness.fetched_from(B, Some(&record)), []);
    let out = harness.refused_by(C, PeerRefusal::Lost);
    let answer = read_answer(&out);
    assert_eq!((answer.available, answer.problem.map(|p| p.code)), (false, Some(Code::RecordLost)));
}

#[test]
fn reply_from_a_node_that_was_not_asked_is_ignored() {
    let mut harness = Harness::new();
    let unconfirmed = written(5, Some("v1"));
    harness.send_request(get());
    harness.run_disk();
    assert_eq!(harness.fetched_from(STRANGER, Some(&unconfirmed)), []);
    assert_eq!(harness.fetched_from(C, Some(&unconfirmed)), []);
    assert_eq!(read_answer(&harness.fetched_from(B, None)).values, []);
}

#[test]
fn get_fails_immediately_when_no_quorum_is_reachable() {
    let mut harness = Harness::new();
    harness.peers.unreachable = vec![B, C];
    let answer = read_answer(&harness.send_request(get()));
    assert_eq!((answer.available, answer.problem.map(|p| p.code)), (false, Some(Code::Unavailable)));
    assert!(harness.disk_requests.is_empty());
}

#[test]
fn get_fails_250_ms_after_its_quorum_became_unreachable() {
    let (soon, first_repeats) = (Duration::from_millis(250), Duration::from_millis(750));
    let unavailable = |out: &[Output]| {
        let answer = read_answer(out);
        assert_eq!((answer.available, answer.problem.map(|p| p.code)), (false, Some(Code::Unavailable)));
    };
    let mut harness = Harness::new();
    harness.send_request(get());
    harness.wait_for(first_repeats);
    assert_eq!(harness.lose_connections_to(&[B, C]), []);
    unavailable(&harness.wait_for(soon));

    let mut harness = Harness::new();
    harness.records.insert(key(), written(5, Some("v1")));
    harness.send_request(get());
    harness.run_disk();
    assert_eq!(harness.fetched_from(B, None).len(), 2, "the record is written back to B and C");
    harness.wait_for(first_repeats);
    assert_eq!(harness.lose_connections_to(&[B, C]), []);
    unavailable(&harness.wait_for(soon));
}

#[test]
fn get_fails_at_its_deadline_when_no_replica_replies() {
    let mut harness = Harness::new();
    harness.send_request(get());
    let answer = read_answer(&harness.wait_for(TIMEOUT));
    assert_eq!((answer.available, answer.problem.map(|p| p.code)), (false, Some(Code::Timeout)));
    assert!(harness.coordinator.is_empty());
}

#[test]
fn atomic_get_writes_nothing_back_when_a_majority_agrees() {
    let mut harness = Harness::new();
    let record = written(5, Some("v1"));
    harness.records.insert(key(), record.clone());
    harness.send_request(get());
    harness.run_disk();
    let out = harness.fetched_from(B, Some(&record));
    assert_eq!(out, [harness.respond(shown(&harness, &record, &[OWN, B]))]);
}

#[test]
fn atomic_get_responds_after_a_majority_has_the_merged_record() {
    let mut harness = Harness::new();
    let newer = written(5, Some("v1"));
    harness.records.insert(key(), newer.clone());
    harness.send_request(get());
    harness.run_disk();
    let out = harness.fetched_from(B, None);
    assert_eq!(out, [harness.write_back(B, &newer), harness.write_back(C, &newer)]);
    let again = [harness.write_back(B, &newer), harness.write_back(C, &newer)];
    assert_eq!(harness.wait_for(Duration::from_millis(250)), again);
    // An acknowledgement does not count if the replica's version-vector entry is below the record's newest
    // dot.
    assert_eq!(harness.stored_by(C, Timestamp(4)), []);
    let out = harness.stored_by(C, Timestamp(5));
    assert_eq!(out, [harness.respond(shown(&harness, &newer, &[OWN, B]))]);
}

#[test]
fn atomic_get_counts_the_local_write_back_after_the_log_is_synced() {
    let mut harness = Harness::new();
    let newer = written(5, Some("v1"));
    harness.send_request(get());
    harness.run_disk();
    let out = harness.fetched_from(B, Some(&newer));
    assert_eq!(out, [harness.write_back(C, &newer)]);
    assert_eq!(harness.run_disk(), []);
    assert_eq!(harness.stored(), newer);
    let out = harness.sync_disk();
    assert_eq!(out, [harness.respond(shown(&harness, &newer, &[OWN, B]))]);
}

#[test]
fn write_back_starts_over_with_the_pins_that_a_replica_asks_for() {
    let mut harness = Harness::new();
    let newer = written(5, Some("v1"));
    let operation = newer.operations().iter().next().unwrap().operation;
    harness.records.insert(key(), newer.clone());
    harness.send_request(get());
    harness.run_disk();
    harness.fetched_from(B, None);
    let (before, mut pinned) = (harness.last_request(), newer);
    pinned.announce(operation);
    let out = harness.refused_by(B, PeerRefusal::Unpinned(vec![operation]));
    assert_eq!(out, [harness.write_back(B, &pinned), harness.write_back(C, &pinned)]);
    assert_eq!(harness.receive(C, stored(before, Timestamp(5))), []);
    assert_eq!(harness.stored_by(B, Timestamp(5)), [], "the local replica has no pin yet");
    harness.run_disk();
    assert_eq!((read_answer(&harness.sync_disk()).values.len(), harness.stored()), (1, pinned));
}

#[test]
fn late_acknowledgement_does_not_count_for_the_write_back_of_a_later_read() {
    let mut harness = Harness::new();
    harness.records.insert(key(), written(5, Some("v1")));
    harness.send_request(get());
    harness.run_disk();
    harness.fetched_from(B, None);
    let before = harness.last_request();
    harness.refused_by(B, PeerRefusal::Collected);
    // The second read finds another write, whose timestamp is lower.
    harness.records.insert(key(), written(4, Some("v2")));
    harness.run_disk();
    harness.fetched_from(B, None);
    assert_eq!(harness.receive(C, stored(before, Timestamp(5))), []);
    assert_eq!(read_answer(&harness.stored_by(C, Timestamp(4))).values.len(), 1);
}

#[test]
fn atomic_get_fails_when_too_few_replicas_can_store_the_merged_record() {
    let mut harness = Harness::new();
    harness.disk_refusal = Some(Refusal::DiskFull { free_bytes: 1 << 20, floor_bytes: 2 << 20 });
    harness.send_request(get());
    harness.run_disk();
    harness.fetched_from(B, Some(&written(5, Some("v1"))));
    assert_eq!(harness.run_disk(), []);
    let answer = read_answer(&harness.refused_by(C, PeerRefusal::DiskFull));
    assert_eq!((answer.available, answer.values.len()), (false, 0));
}

#[test]
fn get_restarts_on_a_ring_change_and_fails_if_the_coordinator_is_no_longer_a_replica() {
    let mut harness = Harness::new();
    harness.send_request(non_atomic());
    let before = harness.last_request();
    assert_eq!(harness.change_ring(&[OWN, B, C]), [harness.fetch(B)]);
    assert_eq!(harness.receive(B, fetched(before, None)), []);
    harness.run_disk();
    let answer = read_answer(&harness.fetched_from(B, Some(&written(5, Some("v1")))));
    assert_eq!((answer.available, answer.values.len()), (true, 1));

    let mut harness = Harness::new();
    harness.send_request(non_atomic());
    let answer = read_answer(&harness.change_ring(&[B, C, NodeId(8), NodeId(9)]));
    assert_eq!(answer.problem.map(|p| p.code), Some(Code::RingChanged));
}

#[test]
fn read_repair_beyond_the_budget_is_left_to_anti_entropy() {
    let older = written(5, Some("v1"));
    let newer = overwritten(&older, 6, None);
    let slot = starling_core::ring::slot::Slot::of_key(&key());
    for (mine, theirs) in [(&newer, &older), (&older, &newer)] {
        let mut harness = Harness::new();
        harness.records.insert(key(), mine.clone());
        // Other repair work has used up more than a second's budget.
        harness.repair_budget.charge(harness.now.monotonic, 10_000, 0);
        harness.send_request(non_atomic());
        harness.run_disk();
        let out = harness.fetched_from(B, Some(theirs));
        assert_eq!(out, [harness.respond(shown(&harness, &newer, &[OWN, B]))]);
        assert!(harness.disk_requests.is_empty(), "the local replica is not repaired either");
        assert_eq!(harness.reports.missed_writes, [(B, slot)]);
        assert_eq!(
            (harness.repair_budget.read_repairs().done, harness.repair_budget.read_repairs().left),
            (0, 1)
        );
        // Two seconds later the budget allows a repair again.
        harness.wait_for(Duration::from_secs(2));
        harness.send_request(non_atomic());
        harness.run_disk();
        let out = harness.fetched_from(B, Some(theirs));
        assert_eq!(out.len() + harness.disk_requests.len(), 2, "an answer and a repair");
        assert_eq!(
            (harness.repair_budget.read_repairs().done, harness.repair_budget.read_repairs().left),
            (1, 1)
        );
    }
}

#[test]
fn write_back_of_an_atomic_get_ignores_the_repair_budget() {
    let mut harness = Harness::new();
    let newer = written(5, Some("v1"));
    harness.records.insert(key(), newer.clone());
    harness.repair_budget.charge(harness.now.monotonic, 1_000_000, 0);
    harness.send_request(get());
    harness.run_disk();
    let out = harness.fetched_from(B, None);
    assert_eq!(out, [harness.write_back(B, &newer), harness.write_back(C, &newer)]);
    assert_eq!(harness.repair_budget.read_repairs(), Default::default());
}

#[test]
fn atomic_get_restarts_its_write_back_on_a_ring_change() {
    let mut harness = Harness::new();
    let newer = written(5, Some("v1"));
    harness.send_request(get());
    harness.run_disk();
    harness.fetched_from(B, Some(&newer));
    harness.run_disk();
    let before = harness.last_request();
    let out = harness.change_ring(&[OWN, B, C]);
    assert_eq!(out, [harness.write_back(B, &newer), harness.write_back(C, &newer)]);
    assert_eq!(harness.receive(C, stored(before, Timestamp(5))), []);
    harness.run_disk();
    harness.sync_disk();
    assert_eq!(read_answer(&harness.stored_by(C, Timestamp(5))).values.len(), 1);
}

#[test]
fn coordinator_that_cannot_serve_reads_needs_a_quorum_of_the_other_replicas() {
    let mut harness = Harness::new();
    harness.make_unreadable(false);
    let out = harness.send_request(get());
    assert_eq!(out, [harness.fetch(B), harness.fetch(C)]);
    assert!(harness.disk_requests.is_empty(), "the local replica is not read");
    assert_eq!(harness.fetched_from(B, None), []);
    let answer = read_answer(&harness.refused_by(C, PeerRefusal::Rebuilding));
    assert_eq!((answer.available, answer.problem.map(|p| p.code)), (false, Some(Code::RecordLost)));
}

#[test]
fn local_read_does_not_count_if_the_slot_becomes_unreadable() {
    let mut harness = Harness::new();
    harness.send_request(get());
    harness.make_unreadable(true);
    let out = harness.run_disk();
    assert_eq!(out, [harness.fetch(B), harness.fetch(C)]);
}

#[test]
fn sampled_single_replica_read_is_stale_if_it_missed_an_earlier_write() {
    let mut harness = Harness::new();
    harness.config.staleness_sample_per_mille = 500;
    let mine = written(5, Some("v1"));
    harness.records.insert(key(), mine.clone());
    let earlier = overwritten(&mine, 6, Some("v2"));
    let later = overwritten(&mine, u64::MAX / 2, Some("v3"));
    for (theirs, counts) in [(&mine, (1, 0)), (&later, (2, 0)), (&earlier, (3, 1))] {
        for is_sampled in [false, true] {
            harness.send_request(Read { r: Level::One, ..get() });
            let out = harness.run_disk();
            assert_eq!(out[0], harness.respond(shown(&harness, &mine, &[OWN])));
            assert_eq!(out.contains(&harness.fetch(B)), is_sampled);
        }
        harness.run_disk();
        assert_eq!(harness.fetched_from(B, Some(theirs)), []);
        assert_eq!((harness.reads.staleness.compared, harness.reads.staleness.stale), counts);
    }
}
