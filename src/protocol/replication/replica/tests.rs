use starling_core::causality::Refusal;
use starling_core::id::{GcEpoch, RequestId};
use starling_core::ring::view::SlotDigest;
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::peer::{PeerMessage, PeerRefusal, Purpose};

use crate::output::Output;
use crate::replication::harness::*;

const REQUEST: RequestId = RequestId(77);

fn replicate(harness: &Harness, record: &starling_core::causality::Record) -> PeerMessage {
    PeerMessage::Replicate {
        request: REQUEST,
        digest: harness.digest(),
        epoch: GcEpoch(0),
        actor: OTHER,
        key: key(),
        record: record.clone(),
        purpose: Purpose::Write,
    }
}

fn fetch(harness: &Harness) -> PeerMessage {
    PeerMessage::Fetch {
        request: REQUEST,
        digest: harness.digest(),
        key: key(),
        known: None,
        attempt: None,
        wants_time: false,
    }
}

fn refused(reason: PeerRefusal) -> Output {
    send(B, PeerMessage::Refused { request: REQUEST, reason })
}

#[test]
fn replicated_record_is_acknowledged_after_the_log_is_synced() {
    let mut harness = Harness::new();
    let record = written(5, Some("v1"));
    assert_eq!(harness.receive(B, replicate(&harness, &record)), []);
    assert_eq!(harness.run_disk(), []);
    let stored = [send(B, stored(REQUEST, Timestamp(5)))];
    assert_eq!(harness.sync_disk(), stored);
    // A repeated record is acknowledged at once, because it is durable already.
    harness.receive(B, replicate(&harness, &record));
    assert_eq!(harness.run_disk(), stored);
}

#[test]
fn repeated_record_is_acknowledged_after_the_log_is_synced() {
    let mut harness = Harness::new();
    let record = written(5, Some("v1"));
    harness.receive(B, replicate(&harness, &record));
    harness.run_disk();
    harness.receive(B, replicate(&harness, &record));
    assert_eq!(harness.run_disk(), []);
    assert_eq!(harness.sync_disk().len(), 2);
}

#[test]
fn record_is_merged_but_not_acknowledged_without_the_replicas_pins_or_during_a_rebuild() {
    let record = written(5, Some("v1"));
    let operation = record.operations().iter().next().unwrap().operation;
    let (mut announced, mut rebuilding) = (Harness::new(), Harness::new());
    announced.records.entry(key()).or_default().announce(operation);
    rebuilding.make_unreadable(false);
    for (mut harness, reason) in
        [(announced, PeerRefusal::Unpinned(vec![operation])), (rebuilding, PeerRefusal::Rebuilding)]
    {
        harness.receive(B, replicate(&harness, &record));
        assert_eq!((harness.run_disk(), harness.sync_disk()), (vec![refused(reason)], vec![]));
        assert_eq!(harness.stored().values(), ["v1"]);
    }
}

#[test]
fn record_with_future_timestamps_is_merged() {
    let mut harness = Harness::new();
    let ahead = Timestamp::at(WallTime(WALL.0 + 3_600_000));
    let record = written(ahead.0, Some("v1"));
    harness.receive(B, replicate(&harness, &record));
    harness.run_disk();
    assert_eq!(harness.stored(), record);
    let issued = harness.writes.dots.issue(harness.now.wall).unwrap();
    assert!(issued.at < Timestamp::at(WallTime(WALL.0 + 500)));
    assert!(harness.writes.dots.issue(harness.now.wall).is_some());
}

#[test]
fn read_repair_is_merged_without_an_ack() {
    let mut harness = Harness::new();
    let record = written(5, Some("v1"));
    let PeerMessage::Replicate { digest, epoch, actor, key, record, .. } = replicate(&harness, &record)
    else {
        unreachable!()
    };
    let repair = PeerMessage::Replicate {
        request: RequestId(0),
        digest,
        epoch,
        actor,
        key,
        record,
        purpose: Purpose::Copy,
    };
    harness.receive(B, repair);
    harness.run_disk();
    assert_eq!(harness.sync_disk(), []);
    assert_eq!(harness.stored().values(), ["v1"]);
    assert!(harness.disk_tracker.is_empty());
}

#[test]
fn fetch_returns_the_record_as_read_after_it_is_durable() {
    let mut harness = Harness::new();
    harness.send_request(put("v1"));
    harness.run_disk();
    let stood = harness.stored();
    harness.receive(B, fetch(&harness));
    assert_eq!(harness.run_disk(), []);
    harness.send_request(starling_core::wire::client::Write { operation: operation(2), ..put("v2") });
    harness.run_disk();
    assert_eq!(harness.sync_disk(), [send(B, fetched(REQUEST, Some(&stood)))]);
}

#[test]
fn digest_read_confirms_a_matching_record_once_durable_and_otherwise_sends_the_record() {
    let mut harness = Harness::new();
    harness.send_request(put("v1"));
    harness.run_disk();
    let (own, digest) = (harness.stored(), harness.digest());
    for named in [&own, &written(5, Some("v0"))] {
        let known = Some(named.hash(&key()));
        harness.receive(
            B,
            PeerMessage::Fetch {
                request: REQUEST,
                digest,
                key: key(),
                known,
                attempt: None,
                wants_time: false,
            },
        );
    }
    assert_eq!(harness.run_disk(), []);
    assert_eq!(harness.sync_disk(), [send(B, equal(REQUEST, &own)), send(B, fetched(REQUEST, Some(&own)))]);
}

#[test]
fn fetch_succeeds_for_an_absent_key_and_is_refused_for_a_corrupt_record() {
    let mut harness = Harness::new();
    harness.receive(B, fetch(&harness));
    assert_eq!(harness.run_disk(), [send(B, fetched(REQUEST, None))]);
    harness.corrupt_keys.push(key());
    harness.receive(B, fetch(&harness));
    assert_eq!(harness.run_disk(), [refused(PeerRefusal::Lost)]);
    harness.receive(B, replicate(&harness, &written(5, None)));
    assert_eq!(harness.run_disk(), [refused(PeerRefusal::Lost)]);
}

#[test]
fn replicate_is_refused_when_the_disk_refuses_it() {
    for (refusal, reason) in [
        (Refusal::DiskFull { free_bytes: 1, floor_bytes: 2 }, PeerRefusal::DiskFull),
        (Refusal::Overloaded, PeerRefusal::Overloaded),
    ] {
        let mut harness = Harness::new();
        harness.disk_refusal = Some(refusal);
        harness.receive(B, replicate(&harness, &written(5, None)));
        assert_eq!(harness.run_disk(), [refused(reason)]);
    }
}

#[test]
fn request_with_a_different_digest_is_refused_with_the_replicas_entries() {
    let mut harness = Harness::new();
    let replicas = harness.view.ring().replicas_of_key(&key()).to_vec();
    let reason = PeerRefusal::OtherRing(replicas.into_iter().map(entry).collect());
    let digest = SlotDigest(harness.digest().0 + 1);
    let out = harness.receive(
        B,
        PeerMessage::Fetch {
            request: REQUEST,
            digest,
            key: key(),
            known: None,
            attempt: None,
            wants_time: false,
        },
    );
    assert_eq!(out, [refused(reason.clone())]);
    let record = written(5, Some("v1"));
    let (epoch, actor) = (GcEpoch(0), OTHER);
    let other = PeerMessage::Replicate {
        request: REQUEST,
        digest,
        epoch,
        actor,
        key: key(),
        record,
        purpose: Purpose::Write,
    };
    assert_eq!(harness.receive(B, other), [refused(reason)]);
    assert!(harness.disk_requests.is_empty());
}

#[test]
fn replicate_is_refused_by_a_non_replica() {
    let mut harness = Harness::with_members(&[B, C, STRANGER]);
    let out = harness.receive(B, replicate(&harness, &written(5, Some("v1"))));
    assert!(matches!(
        &out[..],
        [Output::Send {
            message: PeerMessage::Refused { reason: PeerRefusal::OtherRing(entries), .. },
            ..
        }] if entries.len() == 3
    ));
    assert!(harness.disk_requests.is_empty());
}

#[test]
fn fetch_is_refused_while_the_disk_is_behind() {
    let mut harness = Harness::new();
    harness.config.requests_max = 1;
    for _ in 0..4 {
        assert_eq!(harness.receive(B, fetch(&harness)), []);
    }
    assert_eq!(harness.receive(B, fetch(&harness)), [refused(PeerRefusal::Overloaded)]);
    harness.run_disk();
    assert_eq!(harness.receive(B, fetch(&harness)), []);
}
