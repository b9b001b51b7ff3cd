use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, GcEpoch, NodeId};
use starling_core::ring::view::SlotDigest;
use starling_core::wire::client::{Request, Write};
use starling_core::wire::direct_read::agreed;

use super::*;
use crate::replication::harness::*;

fn ask(harness: &mut Harness, key: Bytes, wants_values: bool) -> Vec<Output> {
    let mut out = harness
        .with_env(|_, env| on_request(SessionId(1), 7, DirectRead { key, wants_values, atomic: false }, env));
    out.extend(harness.run_disk());
    out
}

/// The reply among these outputs; `None` if the node declined.
fn reply_in(out: Vec<Output>) -> Option<DirectReply> {
    match &out[..] {
        [Output::Respond { id: 7, answer: Answer::Direct(reply), .. }] => reply.clone(),
        _ => panic!("{out:?}"),
    }
}

fn reply_of(mut harness: Harness) -> Option<DirectReply> {
    reply_in(ask(&mut harness, key(), true))
}

#[test]
fn replica_sends_the_hash_and_on_request_the_values() {
    let (mut harness, record) = (Harness::new(), written(5, Some("v1")));
    assert_eq!(reply_in(ask(&mut harness, key(), false)).unwrap().hash, RecordHash::ABSENT);
    harness.records.insert(key(), record.clone());
    let of_hash = DirectReply {
        node: OWN,
        digest: harness.digest(),
        majority: 2,
        hash: record.hash(&key()),
        shown: None,
        time: None,
    };
    assert_eq!(reply_in(ask(&mut harness, key(), false)), Some(of_hash.clone()));
    let shown = Shown {
        values: record.siblings().to_vec(),
        context: Some(harness.context(&record)),
        ..Shown::default()
    };
    assert_eq!(reply_of(harness), Some(DirectReply { shown: Some(shown), ..of_hash }));
}

/// A harness with a direct read that is waiting for the record to become durable.
fn waiting_for_sync(write: Write) -> Harness {
    let mut harness = Harness::new();
    harness.send_request(Request::Write(write));
    harness.run_disk();
    assert_eq!(ask(&mut harness, key(), true), []);
    harness
}

fn reply_after_sync(mut harness: Harness) -> Option<DirectReply> {
    let mut out = harness.sync_disk();
    out.retain(|output| matches!(output, Output::Respond { id: 7, .. }));
    reply_in(out)
}

#[test]
fn record_is_visible_once_durable_and_until_it_expires() {
    let expiring = || write_of(put("v1").mutation.with_ttl(Some(Duration::from_secs(2))));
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
    let of_hash = DirectReply {
        node: B,
        digest: SlotDigest(1),
        majority: 2,
        hash: RecordHash(2),
        shown: None,
        time: None,
    };
    let shown = Some(Shown { values: values.clone(), ..Shown::default() });
    let of_values = DirectReply { node: C, shown, ..of_hash.clone() };
    let of = |replies: &[Option<DirectReply>]| agreed(replies.iter().cloned().map(Answer::Direct));
    let beside = |other: DirectReply| of(&[Some(other), Some(of_values.clone())]);
    let answer = beside(of_hash.clone()).unwrap();
    assert_eq!((answer.values, answer.replies), (values, vec![B, C]));
    assert_eq!(beside(DirectReply { hash: RecordHash(3), ..of_hash.clone() }), None);
    assert_eq!(beside(DirectReply { digest: SlotDigest(3), ..of_hash.clone() }), None);
    assert_eq!(beside(DirectReply { node: C, ..of_hash.clone() }), None);
    assert_eq!(of(&[Some(of_values.clone())]), None);
    assert_eq!(of(&[Some(of_values.clone()), None]), None);
    assert_eq!(of(&[Some(of_hash.clone()), Some(DirectReply { node: NodeId(4), ..of_hash.clone() })]), None);
    assert_eq!(of(&[of_hash, of_values].map(|reply| Some(DirectReply { majority: 3, ..reply }))), None);
}

#[test]
fn atomic_read_reports_the_log_position_once_and_shows_no_unsettled_register() {
    let mut harness = Harness::new();
    let mut record = written(5, Some("v1"));
    record.merge(&Record::promise(Ballot { round: 9, actor: Actor(1) }, GcEpoch::default()));
    harness.records.insert(key(), record);
    for reports in [2, 0] {
        let read = DirectRead { key: key(), wants_values: true, atomic: true };
        harness.with_env(|_, env| on_request(SessionId(1), 7, read, env));
        let mut out = harness.run_disk();
        let reply = reply_in(out.split_off(reports)).unwrap();
        assert_eq!((reply.shown, reply.time), (None, Some(WALL)));
        assert!(
            out.iter()
                .all(|output| matches!(output, Output::Send { message: PeerMessage::Stored { .. }, .. }))
        );
    }
}

#[test]
fn value_that_has_expired_for_either_replica_needs_a_coordinator() {
    let shown = Some(Shown { expires: Some(WallTime(10)), ..Shown::default() });
    let behind = DirectReply {
        node: B,
        digest: SlotDigest(1),
        majority: 2,
        hash: RecordHash(2),
        shown,
        time: Some(WallTime(1)),
    };
    let is_agreed = |time| {
        let other = DirectReply { node: C, shown: None, time: Some(WallTime(time)), ..behind.clone() };
        agreed([behind.clone(), other].map(|reply| Answer::Direct(Some(reply)))).is_some()
    };
    assert!(is_agreed(9) && !is_agreed(10));
}
