use std::time::Duration;

use starling_core::id::RequestId;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, GcCause, GcWait, KeyRequest, Mutation, Outcome, Write};
use starling_core::wire::frame::RESPONSE_BYTES_MAX;
use starling_core::wire::gc::GcMessage;
use starling_core::wire::peer::{PeerMessage, PeerRefusal};

use crate::output::Output;
use crate::replication::harness::*;

fn explain() -> KeyRequest {
    KeyRequest::Explain { key: key() }
}

#[test]
fn requests_above_the_maximum_are_refused_as_overloaded() {
    let mut harness = Harness::new();
    harness.config.requests_max = 1;
    harness.send_request(get());
    let out = harness.send_request(put("v1"));
    assert_eq!(outcome(&out), (Outcome::NotApplied, Some(Code::Overloaded)));
    let answer = read_answer(&harness.send_request(get()));
    assert_eq!(answer.problem.map(|problem| problem.code), Some(Code::Overloaded));
    assert_eq!(harness.coordinator.len(), 1);
}

#[test]
fn large_writes_are_refused_until_earlier_ones_time_out_or_stop_counting_as_load() {
    let mut harness = Harness::new();
    let value = Some(bytes::Bytes::from(vec![0; 1 << 20]));
    let keys = (0_u32..).map(|number| bytes::Bytes::from(number.to_string()));
    let mut keys = keys.filter(|other| Slot::of_key(other) == Slot::of_key(&key()));
    let mut large = |number| {
        KeyRequest::Write(Write {
            key: keys.next().unwrap(),
            operation: operation(number),
            ..write_of(Mutation::plain(value.clone(), None))
        })
    };
    // The first batch times out. The later ones wait for replicas that never reply.
    for (first, timeout_ms, running) in [(100, 10, 31), (200, 60_000, 31), (300, 60_000, 62)] {
        for number in first..first + 31 {
            harness.send_request_within(Duration::from_millis(timeout_ms), large(number));
        }
        assert_eq!(harness.coordinator.len(), running);
        assert_eq!(outcome(&harness.send_request(large(1))), (Outcome::NotApplied, Some(Code::Overloaded)));
        harness.run_disk();
        harness.wait_for(Duration::from_secs(1));
    }
}

#[test]
fn requests_are_refused_while_the_disk_is_behind() {
    let mut harness = Harness::new();
    harness.config.requests_max = 1;
    for number in 1..=4 {
        let write = Write { operation: operation(number), ..put("v1") };
        harness.send_request_within(Duration::from_millis(10), write);
        harness.wait_for(Duration::from_millis(10));
        assert!(harness.coordinator.is_empty(), "the operation has ended at its deadline");
    }
    let out = harness.send_request(Write { operation: operation(5), ..put("v1") });
    assert_eq!(outcome(&out), (Outcome::NotApplied, Some(Code::Overloaded)));
    let answer = read_answer(&harness.send_request(get()));
    assert_eq!(answer.problem.map(|problem| problem.code), Some(Code::Overloaded));
}

#[test]
fn expired_request_is_not_started() {
    let mut harness = Harness::new();
    let out = harness.send_request_within(Duration::ZERO, put("v1"));
    assert_eq!(outcome(&out), (Outcome::NotApplied, Some(Code::Timeout)));
    assert!(harness.disk_requests.is_empty());
}

#[test]
fn operation_timeout_is_capped_at_60_s() {
    let mut harness = Harness::new();
    harness.send_request_within(Duration::from_secs(4_000_000), put("v1"));
    let out = harness.wait_for(Duration::from_secs(60));
    assert_eq!(outcome(&out), (Outcome::Unknown, Some(Code::Timeout)));
    assert_eq!(harness.coordinator.next_deadline(), Moment::NEVER);
}

#[test]
fn reply_with_a_different_request_id_is_ignored() {
    let mut harness = Harness::new();
    harness.send_request(get());
    harness.run_disk();
    let ours = harness.request();
    assert!(ours.0 > 1 << 32, "request numbers must start at a random value");
    for request in [RequestId(0), RequestId(1), RequestId(ours.0 - 1), RequestId(ours.0 + 1)] {
        assert_eq!(harness.receive(B, fetched(request, Some(&written(5, Some("old"))))), []);
    }
    assert_eq!(read_answer(&harness.fetched_from(B, None)).values, []);
}

#[test]
fn explain_shows_the_record_of_each_replica_and_changes_nothing() {
    let mut harness = Harness::new();
    let (old, new) = (written(5, Some("v1")), overwritten(&written(5, Some("v1")), 6, Some("v2")));
    harness.records.insert(key(), old.clone());
    let asked = harness.send_request(explain());
    assert_eq!(asked.len(), 2);
    harness.run_disk();
    harness.fetched_from(B, Some(&new));
    let out = harness.refused_by(C, PeerRefusal::Lost);
    let [crate::output::Output::Respond { answer: Answer::Explained(explained), .. }] = &out[..] else {
        panic!("{out:?}")
    };
    let replicas = harness.view.ring().replicas_of_key(&key());
    assert_eq!(explained.replicas.iter().map(|replica| replica.node).collect::<Vec<_>>(), replicas);
    for replica in &explained.replicas {
        let record = replica.record.clone().map_err(|problem| problem.code);
        let expected = match replica.node {
            OWN => Ok(Some(old.clone())),
            B => Ok(Some(new.clone())),
            _ => Err(Code::RecordLost),
        };
        assert_eq!(record, expected);
    }
    assert!(harness.disk_requests.is_empty() && harness.stored() == old);
}

#[test]
fn explain_omits_records_that_do_not_fit_in_the_response() {
    // Each replica has a different record, as large as merges can make it.
    let value: &'static str = "x".repeat(12 << 20).leak();
    let large = |at| written(at, Some(value));
    let mut harness = Harness::new();
    harness.records.insert(key(), large(1));
    harness.send_request(explain());
    harness.run_disk();
    harness.fetched_from(B, Some(&large(2)));
    let out = harness.fetched_from(C, Some(&large(3)));
    let [Output::Respond { answer: answer @ Answer::Explained(explained), .. }] = &out[..] else {
        panic!("{out:?}")
    };
    let held = explained.replicas.iter().filter(|replica| matches!(replica.record, Ok(Some(_)))).count();
    let left_out = explained.replicas.iter().filter_map(|replica| replica.record.as_ref().err());
    assert_eq!(
        (held, left_out.map(|problem| problem.code).collect::<Vec<_>>()),
        (2, vec![Code::RecordTooLarge])
    );
    let mut bytes = Vec::new();
    starling_core::codec::encode_into(&answer, &mut bytes);
    assert!(bytes.len() < RESPONSE_BYTES_MAX);
}

#[test]
fn explain_asks_the_gc_driver_why_a_tombstone_is_kept() {
    let explained = |out: &[Output]| match out {
        [Output::Respond { answer: Answer::Explained(explained), .. }] => explained.reaping.clone(),
        _ => panic!("{out:?}"),
    };
    let mut harness = Harness::new();
    let driver = harness.view.ring().replicas_of_key(&key())[0];
    let slot = Slot::of_key(&key());
    harness.records.insert(key(), written(5, None));
    let wait = GcWait { cause: GcCause::Unreachable(C), again_in_ms: 900 };
    for is_answered in [true, false] {
        harness.send_request(explain());
        let mut out = harness.run_disk();
        out.extend(harness.fetched_from(B, None));
        out.extend(harness.fetched_from(C, Some(&written(5, None))));
        if driver == OWN {
            assert_eq!(
                explained(&out).unwrap().wait.unwrap().cause,
                GcCause::Young,
                "the reason comes from the local GC state"
            );
            continue;
        }
        let request = harness.last_request();
        assert_eq!(out, [send(driver, PeerMessage::Gc(GcMessage::Ask { request, slot }))]);
        let stranger = PeerMessage::Gc(GcMessage::Told { request, wait: wait.clone() });
        let other = if driver == B { C } else { B };
        assert_eq!(harness.receive(other, stranger.clone()), [], "only the driver can answer");
        let gc_status = match is_answered {
            true => explained(&harness.receive(driver, stranger)).unwrap(),
            false => explained(&harness.wait_for(Duration::from_secs(2))).unwrap(),
        };
        assert_eq!(gc_status.driver, driver);
        assert_eq!(
            gc_status.wait.map_err(|problem| problem.code),
            match is_answered {
                true => Ok(wait.clone()),
                false => Err(Code::Timeout),
            }
        );
    }
}

#[test]
fn explain_shows_gc_status_even_if_a_replica_is_unreachable() {
    let mut harness = Harness::new();
    let driver = harness.view.ring().replicas_of_key(&key())[0];
    harness.records.insert(key(), written(5, None));
    harness.peers.unreachable = vec![if driver == C { B } else { C }];
    harness.send_request(explain());
    harness.run_disk();
    let wait = GcWait { cause: GcCause::Unreachable(C), again_in_ms: 900 };
    let request = harness.last_request();
    harness.receive(driver, PeerMessage::Gc(GcMessage::Told { request, wait }));
    let out = harness.wait_for(Duration::from_secs(2));
    let [Output::Respond { answer: Answer::Explained(explained), .. }] = &out[..] else { panic!("{out:?}") };
    let gc_status = explained.reaping.clone().unwrap();
    assert!(gc_status.driver == driver && gc_status.wait.is_ok(), "{gc_status:?}");
}

#[test]
fn explain_responds_before_the_clients_deadline_when_replicas_are_silent() {
    let mut harness = Harness::new();
    harness.peers.unreachable = vec![C];
    harness.send_request_within(Duration::from_millis(800), explain());
    harness.run_disk();
    assert_eq!(harness.wait_for(Duration::from_millis(699)), []);
    let out = harness.wait_for(Duration::from_millis(1));
    let [crate::output::Output::Respond { answer: Answer::Explained(explained), .. }] = &out[..] else {
        panic!("{out:?}")
    };
    for replica in &explained.replicas {
        let code = replica.record.as_ref().err().map(|problem| problem.code);
        assert_eq!(code, (replica.node != OWN).then_some(Code::Timeout));
        assert_eq!(replica.reachable, replica.node != C);
    }
}
