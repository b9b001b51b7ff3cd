use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, GcEpoch};
use starling_core::ring::view::SlotDigest;
use starling_core::wire::client::Write;
use starling_core::wire::direct_read::agreed;

use super::*;
use crate::replication::harness::*;

fn ask_for(harness: &mut Harness, read: DirectRead) -> Vec<Output> {
    let mut out = harness.with_env(|_, env| on_request(SessionId(1), 7, read, env));
    out.extend(harness.run_disk());
    out
}

fn ask(harness: &mut Harness, key: Bytes, wants_values: bool) -> Vec<Output> {
    ask_for(harness, DirectRead::new([key], wants_values, false))
}

/// The reply among these outputs; `None` if the node declined the whole request.
fn vector_in(out: &[Output]) -> Option<&DirectReply> {
    match out {
        [Output::Respond { id: 7, answer: Answer::Direct(reply), .. }] => reply.as_ref(),
        _ => panic!("{out:?}"),
    }
}

/// The state of the only key; `None` if the node declined it.
fn reply_in(out: Vec<Output>) -> Option<Held> {
    let [state] = &vector_in(&out)?.keys[..] else { panic!("{out:?}") };
    assert_ne!(*state, Err(Skipped::Later));
    state.clone().ok()
}

fn reply_of(mut harness: Harness) -> Option<Held> {
    reply_in(ask(&mut harness, key(), true))
}

/// Why each key was skipped, if it was.
fn skipped(harness: &mut Harness, read: DirectRead) -> Vec<Option<Skipped>> {
    let out = ask_for(harness, read);
    assert!(harness.with_env(|_, env| assert!(env.reads.vectors.is_empty())).is_empty());
    vector_in(&out).unwrap().keys.iter().map(|state| state.clone().err()).collect()
}

#[test]
fn each_key_of_a_vector_has_its_own_result_and_none_waits() {
    let mut harness = Harness::new();
    harness.send_request(put("not synced"));
    harness.run_disk();
    harness.records.insert("plain".into(), written(5, Some("v1")));
    harness.records.insert("large".into(), written(5, Some("v".repeat(LARGE_BYTES).leak())));
    harness.corrupt_keys.push("corrupt".into());
    let others = ["plain", "large", "absent", "corrupt", "", "forbidden"].map(Bytes::from);
    let mut read = DirectRead::new([key()].into_iter().chain(others), true, false);
    read.skip(Skipped::Declined, |key| key == "forbidden");
    let (later, declined) = (Some(Skipped::Later), Some(Skipped::Declined));
    assert_eq!(skipped(&mut harness, read), [later, None, later, None, declined, declined, declined]);
    assert!(reply_in(ask(&mut harness, "large".into(), true)).is_some());
}

#[test]
fn vector_is_limited_in_keys_and_its_reply_in_bytes() {
    let mut harness = Harness::new();
    harness.records.insert(key(), written(5, Some("v".repeat(30_000).leak())));
    let read = |keys| DirectRead::new(vec![key(); keys], true, false);
    assert_eq!(skipped(&mut harness, read(5)), [None, None, None, None, Some(Skipped::Later)]);
    let out = ask_for(&mut harness, read(KEYS_MAX + 1));
    assert!(matches!(out[..], [Output::Respond { answer: Answer::Refused(_), .. }]), "{out:?}");
}

#[test]
fn only_a_reason_that_holds_for_other_keys_too_declines_the_whole_request() {
    let mut harness = Harness::new();
    harness.corrupt_keys.push(key());
    assert!(vector_in(&ask(&mut harness, key(), true)).is_some());
    harness.make_unreadable(false);
    assert!(vector_in(&ask(&mut harness, key(), true)).is_none());
}

#[test]
fn position_includes_only_older_records_of_the_same_run_and_ring_version() {
    let mut harness = Harness::new();
    let earlier = vector_in(&ask(&mut harness, key(), false)).unwrap().position;
    let held =
        Held { changed_by: earlier.log.position, ..reply_in(ask(&mut harness, key(), false)).unwrap() };
    let (mut restarted, mut moved) = (earlier, earlier);
    restarted.log.nonce += 1;
    moved.ring.0 += 1;
    assert_eq!([earlier, restarted, moved].map(|now| earlier.includes(&held, now)), [true, false, false]);
    assert!(!earlier.includes(&Held { changed_by: Lsn(held.changed_by.0 + 1), ..held }, earlier));
}

#[test]
fn replica_sends_the_hash_and_on_request_the_values() {
    let (mut harness, record) = (Harness::new(), written(5, Some("v1")));
    assert_eq!(reply_in(ask(&mut harness, key(), false)).unwrap().hash, RecordHash::ABSENT);
    harness.records.insert(key(), record.clone());
    let of_hash = Held {
        digest: harness.digest(),
        majority: 2,
        hash: record.hash(&key()),
        changed_by: Lsn(0),
        shown: None,
    };
    assert_eq!(reply_in(ask(&mut harness, key(), false)), Some(of_hash.clone()));
    let shown = Shown {
        values: record.siblings().to_vec(),
        context: Some(harness.context(&record)),
        ..Shown::default()
    };
    assert_eq!(reply_of(harness), Some(Held { shown: Some(shown), ..of_hash }));
}

/// A harness with a direct read that is waiting for the record to become durable.
fn waiting_for_sync(write: Write) -> Harness {
    let mut harness = Harness::new();
    harness.send_request(write);
    harness.run_disk();
    assert_eq!(ask(&mut harness, key(), true), []);
    harness
}

fn reply_after_sync(mut harness: Harness) -> Option<Held> {
    let mut out = harness.sync_disk();
    out.retain(|output| matches!(output, Output::Respond { id: 7, .. }));
    reply_in(out)
}

#[test]
fn record_is_visible_once_durable_and_until_it_expires() {
    let expiring = || write_of(put("v1").mutation.expiring(Some(WALL.plus(Duration::from_secs(2)))));
    let shown = reply_after_sync(waiting_for_sync(expiring())).unwrap().shown.unwrap();
    assert_eq!((shown.values.len(), shown.expires.map(|at| at.0 - WALL.0)), (1, Some(2_000)));
    let mut harness = waiting_for_sync(expiring());
    harness.wait_for(Duration::from_secs(2));
    assert_eq!(reply_after_sync(harness), None, "only a coordinator may say that a value has expired");
}

#[test]
fn replica_declines_if_its_readability_or_the_digest_changes_while_it_waits() {
    let mut harness = waiting_for_sync(put("v1"));
    harness.make_unreadable(false);
    assert_eq!(reply_after_sync(harness), None);
    let mut harness = waiting_for_sync(put("v1"));
    harness.change_ring(&[OWN, B, C]);
    assert_eq!(reply_after_sync(harness), None);
}

#[test]
fn node_declines_if_its_reply_could_not_count_towards_a_quorum() {
    let spoiled = |spoil: fn(&mut Harness)| {
        let mut harness = Harness::new();
        spoil(&mut harness);
        reply_of(harness)
    };
    assert!(spoiled(|_| {}).is_some());
    assert_eq!(spoiled(|harness| harness.make_unreadable(false)), None);
    assert_eq!(spoiled(|harness| harness.corrupt_keys.push(key())), None);
    assert_eq!(spoiled(|harness| harness.config.requests_max = 0), None);
    let promise = |harness: &mut Harness| {
        harness.records.insert(key(), Record::promise(Ballot { round: 1, actor: OTHER }, GcEpoch(0)));
    };
    assert_eq!(spoiled(promise), None);
    assert_eq!(reply_of(Harness::with_members(&[B, C])), None);
    assert_eq!(reply_of(Harness::in_joint_stage(&[OWN, B, C], &[OWN, B, STRANGER])), None);
    assert_eq!(reply_in(ask(&mut Harness::new(), Bytes::new(), true)), None);
}

#[test]
fn client_accepts_a_majority_with_the_same_record_and_digest() {
    let values = written(5, Some("v1")).siblings().to_vec();
    let of_hash =
        Held { digest: SlotDigest(1), majority: 2, hash: RecordHash(2), changed_by: Lsn(0), shown: None };
    let shown = Some(Shown { values: values.clone(), ..Shown::default() });
    let of_values = Held { shown, ..of_hash.clone() };
    let beside = |node, other: Held| agreed([(node, None, other), (C, None, of_values.clone())]);
    let answer = beside(B, of_hash.clone()).unwrap();
    assert_eq!((answer.values, answer.replies), (values, vec![B, C]));
    assert_eq!(beside(B, Held { hash: RecordHash(3), ..of_hash.clone() }), None);
    assert_eq!(beside(B, Held { digest: SlotDigest(3), ..of_hash.clone() }), None);
    assert_eq!(beside(C, of_hash.clone()), None);
    assert_eq!(agreed([(C, None, of_values.clone())]), None);
    assert_eq!(agreed([B, C].map(|node| (node, None, of_hash.clone()))), None);
    assert_eq!(agreed([B, C].map(|node| (node, None, Held { majority: 3, ..of_values.clone() }))), None);
}

#[test]
fn atomic_read_reports_the_log_position_once_and_shows_no_unsettled_register() {
    let mut harness = Harness::new();
    let mut record = written(5, Some("v1"));
    record.merge(&Record::promise(Ballot { round: 9, actor: Actor(1) }, GcEpoch::default()));
    harness.records.insert(key(), record);
    for reports in [2, 0] {
        let read = DirectRead::new([key()], true, true);
        harness.with_env(|_, env| on_request(SessionId(1), 7, read, env));
        let mut out = harness.run_disk();
        let response = out.split_off(reports);
        assert_eq!(vector_in(&response).unwrap().time, Some(WALL));
        assert_eq!(reply_in(response).unwrap().shown, None);
        assert!(
            out.iter()
                .all(|output| matches!(output, Output::Send { message: PeerMessage::Stored { .. }, .. }))
        );
    }
}

#[test]
fn value_that_has_expired_for_either_replica_needs_a_coordinator() {
    let shown = Some(Shown { expires: Some(WallTime(10)), ..Shown::default() });
    let behind = Held { digest: SlotDigest(1), majority: 2, hash: RecordHash(2), changed_by: Lsn(0), shown };
    let is_agreed = |time| {
        let other = Held { shown: None, ..behind.clone() };
        agreed([(B, Some(WallTime(1)), behind.clone()), (C, Some(WallTime(time)), other)]).is_some()
    };
    assert!(is_agreed(9) && !is_agreed(10));
}
