use bytes::Bytes;
use starling_core::causality::Refusal;
use starling_core::id::SessionId;
use starling_core::ring::view::SlotDigest;
use starling_core::time::Timestamp;
use starling_core::wire::client::RangeRequest;
use starling_core::wire::peer::PeerRefusal;

use crate::replication::harness::{
    B, C, Harness, OTHER, OWN, STRANGER, TIMEOUT, WALL, key, operation, pinned, put, written, written_answer,
};
use starling_core::id::GcEpoch;

use super::*;
use crate::output::{Destination, Output};

fn start(harness: &mut Harness, keys: &[&'static str], w: Level) -> Vec<Output> {
    let entries = keys.iter().map(|key| (Bytes::from(*key), Mutation::plain(Some("v".into()), None)));
    start_with(harness, entries.collect(), w)
}

fn start_with(harness: &mut Harness, entries: Vec<(Bytes, Mutation)>, w: Level) -> Vec<Output> {
    let request = RangeRequest::Insert(Insert { entries, operation: operation(1), w });
    let origin = Origin::Client { session: SessionId(1), id: 1 };
    let mut out =
        harness.with_env(|coordinator, env| coordinator.start_on_range(origin, request, TIMEOUT, env));
    out.extend(harness.run_disk());
    out
}

/// Delivers a replica's reply, and runs the local disk without syncing it.
fn reply(harness: &mut Harness, from: NodeId, reply: InsertReply) -> Vec<Output> {
    let request = harness.last_request();
    let mut out =
        harness.with_env(|coordinator, env| coordinator.handle(request, Event::Insert { from, reply }, env));
    out.extend(harness.run_disk());
    out
}

/// A replica acknowledges each of these keys that exists locally, and refuses the rest.
fn stored(harness: &mut Harness, from: NodeId, keys: &[&'static str]) -> Vec<Output> {
    let entry = |key: &&str| harness.records.get(key.as_bytes()).map(|record| record.siblings()[0].dot.at);
    let entries = keys.iter().map(|key| entry(key).unwrap_or_default()).collect();
    reply(harness, from, InsertReply::Stored(entries))
}

/// Renders the response, which must be the only output, as one character per entry.
fn outcomes(out: &[Output]) -> String {
    let [Output::Respond { answer: Answer::Inserted(inserted), .. }] = out else { panic!("{out:?}") };
    let letter = |outcome: &Insertion| match outcome {
        Insertion::Committed(_) => 'c',
        Insertion::Unknown => '?',
        Insertion::NotApplied => '-',
    };
    inserted.outcomes.iter().map(letter).collect()
}

/// The nodes that were sent records, and how many each was sent.
fn replicated(out: &[Output]) -> Vec<(NodeId, usize)> {
    let records = |output: &Output| match output {
        Output::Send {
            to: Destination::Node { id, .. },
            message: PeerMessage::Insert(InsertMessage::Replicate { records, .. }),
        } => (*id, records.len()),
        other => panic!("{other:?}"),
    };
    out.iter().map(records).collect()
}

#[test]
fn only_absent_keys_are_written_and_each_needs_its_own_quorum() {
    let mut harness = Harness::new();
    harness.records.insert("here".into(), written(5, None));
    assert_eq!(start(&mut harness, &["a", "here", "", "there", "b"], Level::Majority).len(), 2);
    assert_eq!(harness.records.len(), 1, "the local replica alone is not a majority");
    let out = reply(&mut harness, B, InsertReply::Absent(vec![true, true, false, true]));
    assert_eq!(replicated(&out), [(B, 2), (C, 2)]);
    assert_eq!(
        reply(&mut harness, C, InsertReply::Absent(vec![true; 4])),
        [],
        "a late probe is not an acknowledgement"
    );
    assert_eq!(stored(&mut harness, B, &["a", "refused"]), []);
    assert_eq!(harness.sync_disk(), []);
    assert_eq!(stored(&mut harness, B, &["a", "b"]), [], "a duplicate reply is ignored");
    assert_eq!(outcomes(&stored(&mut harness, C, &["refused", "refused"])), "c---?");
}

#[test]
fn entry_with_a_context_needs_no_probe_and_replaces_what_the_context_covers() {
    for value in [None, Some(Bytes::from("new"))] {
        let (mut harness, record) = (Harness::new(), written(5, Some("old")));
        let mutation = Mutation::plain(value.clone(), Some(harness.context(&record)));
        harness.records.insert(key(), record);
        let out = start_with(&mut harness, vec![(key(), mutation)], Level::Majority);
        assert_eq!(replicated(&out), [(B, 1), (C, 1)]);
        let [sibling] = harness.records[&key()].siblings().to_vec().try_into().unwrap();
        assert_eq!((sibling.value, harness.sync_disk()), (value, Vec::new()));
        assert_eq!(outcomes(&reply(&mut harness, B, InsertReply::Stored(vec![sibling.dot.at]))), "c");
    }
}

#[test]
fn entry_that_a_put_would_refuse_or_that_needs_more_than_a_plain_write_is_not_applied() {
    let (mut harness, record) = (Harness::new(), written(5, Some("old")));
    let delete = |record| Mutation::plain(None, Some(harness.context(record)));
    let entries = vec![
        ("another key".into(), delete(&record)),
        (key(), delete(&written(6, Some("missed by this replica")))),
        (key(), Mutation::plain(None, None)),
        (key(), Mutation::Increment { by: 1 }),
        (key(), put("v").mutation.expiring(Some(WALL.plus(TIMEOUT)))),
    ];
    harness.records.insert(key(), record.clone());
    assert_eq!(outcomes(&start_with(&mut harness, entries, Level::Majority)), "-----");
    assert_eq!(harness.records[&key()], record);
}

#[test]
fn local_replica_counts_once_it_is_synced() {
    let mut harness = Harness::new();
    start(&mut harness, &["a"], Level::Majority);
    reply(&mut harness, B, InsertReply::Absent(vec![true]));
    assert_eq!(stored(&mut harness, B, &["a"]), []);
    assert_eq!(outcomes(&harness.sync_disk()), "c");
}

#[test]
fn keys_that_need_another_coordinator_or_hints_are_left_to_the_client() {
    let faults: [fn(&mut Harness); 6] = [
        |harness| *harness = Harness::with_members(&[B, C, STRANGER]),
        |harness| harness.peers.unreachable = vec![C],
        |harness| harness.peers.clock_offset = 2_000,
        |harness| harness.make_unreadable(false),
        |harness| harness.limits.value_bytes_max = 0,
        |harness| assert!(harness.gained.insert(Slot::of_key(&key()))),
    ];
    for fault in faults {
        let mut harness = Harness::new();
        fault(&mut harness);
        assert_eq!(outcomes(&start(&mut harness, &["starling"], Level::One)), "-");
    }
}

#[test]
fn logged_keys_are_unknown_after_a_deadline_or_ring_change() {
    let endings: [fn(&mut Harness) -> Vec<Output>; 2] =
        [|harness| harness.wait_for(TIMEOUT), |harness| harness.change_ring(&[OWN, B, C])];
    for end in endings {
        let mut harness = Harness::new();
        start(&mut harness, &["a"], Level::All);
        assert_eq!(outcomes(&end(&mut harness)), "-");
        let mut harness = Harness::new();
        start(&mut harness, &["a"], Level::All);
        reply(&mut harness, B, InsertReply::Absent(vec![true]));
        harness.sync_disk();
        stored(&mut harness, B, &["a"]);
        assert_eq!(outcomes(&end(&mut harness)), "?");
        assert!(harness.coordinator.is_empty());
    }
}

#[test]
fn concurrently_written_or_duplicate_key_is_left_to_the_client() {
    let mut harness = Harness::new();
    start(&mut harness, &["a", "a", "raced"], Level::One);
    harness.records.insert("raced".into(), written(5, Some("other")));
    assert_eq!(replicated(&reply(&mut harness, B, InsertReply::Absent(vec![true; 3]))), [(B, 1), (C, 1)]);
    assert_eq!(outcomes(&harness.sync_disk()), "c??");
}

#[test]
fn put_that_repeats_an_unknown_insert_takes_its_dot() {
    let mut harness = Harness::new();
    let dot = harness.dot();
    start(&mut harness, &["starling"], Level::Majority);
    reply(&mut harness, B, InsertReply::Absent(vec![true]));
    harness.sync_disk();
    assert_eq!(harness.refused_by(B, PeerRefusal::Overloaded), []);
    assert_eq!(outcomes(&harness.wait_for(TIMEOUT)), "?");
    assert_eq!(harness.reports.unresponsive, [C]);
    harness.send_request(Write { attempt: 2, ..put("v") });
    harness.run_disk();
    harness.sync_disk();
    harness.fetched_from(B, Some(&pinned(&Default::default())));
    harness.run_disk();
    harness.sync_disk();
    assert_eq!(written_answer(&harness.stored_by(B, dot.at)).dot, Some(dot));
}

#[test]
fn insert_is_not_applied_when_the_local_disk_refuses_it() {
    let mut harness = Harness::new();
    start(&mut harness, &["a"], Level::One);
    harness.disk_refusal = Some(Refusal::Overloaded);
    assert_eq!(outcomes(&reply(&mut harness, B, InsertReply::Absent(vec![true]))), "-");
}

#[test]
fn request_with_too_many_entries_is_refused() {
    let out = start(&mut Harness::new(), &["a"; INSERT_ENTRIES_MAX + 1], Level::One);
    let [Output::Respond { answer: Answer::Refused(problem), .. }] = &out[..] else { panic!("{out:?}") };
    assert_eq!(problem.code, Code::BadRequest);
}

/// The reply to another coordinator, which must be the only output.
fn replied(out: &[Output]) -> InsertReply {
    let [Output::Send { message: PeerMessage::Insert(InsertMessage::Reply { reply, .. }), .. }] = out else {
        panic!("{out:?}")
    };
    reply.clone()
}

#[test]
fn replica_acknowledges_only_merged_records_and_only_after_the_sync() {
    let mut harness = Harness::new();
    let record =
        |digest| InsertedRecord { digest, epoch: GcEpoch(0), key: key(), record: written(5, Some("v")) };
    let records = vec![record(SlotDigest(0)), record(harness.digest())];
    assert_eq!(harness.with_env(|_, env| replica::on_replicate(B, RequestId(7), OTHER, records, env)), []);
    assert_eq!(harness.run_disk(), []);
    assert_eq!(replied(&harness.sync_disk()), InsertReply::Stored(vec![Timestamp(0), Timestamp(5)]));
    let records = vec![record(SlotDigest(0))];
    let out = harness.with_env(|_, env| replica::on_replicate(B, RequestId(8), OTHER, records, env));
    assert_eq!(replied(&out), InsertReply::Stored(vec![Timestamp(0)]));
}

#[test]
fn replica_reports_a_key_absent_only_if_readable_and_under_the_same_digest() {
    let probe = |harness: &mut Harness, digest| {
        harness.with_env(|_, env| replica::on_probe(B, RequestId(7), vec![(digest, key())], env));
        replied(&harness.run_disk()) == InsertReply::Absent(vec![true])
    };
    let mut harness = Harness::new();
    let digest = harness.digest();
    assert!(probe(&mut harness, digest) && !probe(&mut harness, SlotDigest(0)));
    harness.make_unreadable(false);
    assert!(!probe(&mut harness, digest));
}
