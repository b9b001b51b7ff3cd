//! Tests for handing over the records of a slot that a node no longer owns after a ring change.

use std::time::Duration;

use starling_core::id::{NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::time::Timestamp;
use starling_core::wire::boot::LogProgress;
use starling_core::wire::peer::PeerMessage;
use starling_core::wire::ring::OfferAnswer::{self, Held, Lacking, Unknown};
use starling_core::wire::ring::{OfferedRecord, RingMessage};

use crate::output::{Destination, Output};
use crate::replication::harness::*;

const REPLICAS: [NodeId; 3] = [B, C, STRANGER];

/// A node that has left the ring with one leftover record.
fn former_replica() -> Harness {
    let mut harness = Harness::after_ring_change(&[OWN, B, C], &REPLICAS);
    harness.tick_hints(Duration::ZERO);
    harness.run_disk();
    harness.records.insert(key(), written(7, Some("v1")));
    harness.handover.on_ring_change(OWN, &harness.view, Some(&Harness::new().view));
    harness
}

/// Runs the node's scan. Returns the recipient and request id of each offer.
fn offers(harness: &mut Harness) -> Vec<(NodeId, RequestId)> {
    let mut out = harness.tick_hints(Duration::ZERO);
    out.extend(harness.run_disk());
    let offer = |output: &Output| match output {
        Output::Send {
            to: Destination::Node { id, .. },
            message: PeerMessage::Ring(RingMessage::Offer { request, records }),
        } => {
            assert_eq!(records[..], [offered(harness)]);
            Some((*id, *request))
        }
        other => panic!("{other:?}"),
    };
    out.iter().filter_map(offer).collect()
}

fn offered(harness: &Harness) -> OfferedRecord {
    let digest = harness.view.slot(Slot::of_key(&key())).digest;
    OfferedRecord { digest, key: key(), hash: written(7, Some("v1")).hash(&key()) }
}

fn answer(harness: &mut Harness, from: NodeId, request: RequestId, answer: OfferAnswer) -> Vec<Output> {
    let progress = LogProgress::default();
    let message = RingMessage::Compared { request, answers: vec![answer], progress };
    harness.receive(from, PeerMessage::Ring(message))
}

fn replays(out: &[Output]) -> Vec<RequestId> {
    messages_in(out, |_, message| match message {
        PeerMessage::Replicate { request, .. } => Some(*request),
        _ => None,
    })
}

#[test]
fn record_that_all_replicas_have_is_removed_and_never_sent() {
    let mut harness = former_replica();
    let offers = offers(&mut harness);
    assert_eq!(offers.iter().map(|(replica, _)| *replica).collect::<Vec<_>>(), REPLICAS);
    for (replica, request) in offers {
        assert!(harness.records.len() == 1 && !harness.has_no_foreign_records());
        assert_eq!(answer(&mut harness, replica, request, Held), []);
        assert_eq!(harness.run_disk(), []);
    }
    assert!(
        harness.records.is_empty() && !harness.has_no_foreign_records(),
        "the removal is not durable yet"
    );
    assert_eq!(harness.sync_disk(), []);
    assert!(harness.has_no_foreign_records());
}

#[test]
fn record_missing_from_one_replica_is_sent_until_all_have_it() {
    let mut harness = former_replica();
    for (replica, request) in offers(&mut harness) {
        answer(&mut harness, replica, request, if replica == C { Lacking } else { Held });
    }
    harness.run_disk();
    harness.tick_hints(Duration::from_millis(100));
    let replays = replays(&harness.run_disk());
    assert_eq!((replays.len(), harness.records.len()), (REPLICAS.len(), 1));
    for (replica, request) in REPLICAS.into_iter().zip(replays) {
        harness.receive(replica, stored(request, Timestamp(0)));
    }
    harness.run_disk();
    harness.sync_disk();
    assert!(harness.records.is_empty() && harness.has_no_foreign_records());
}

#[test]
fn record_is_kept_and_offered_again_if_a_replica_is_undecided_or_silent() {
    for third in [Some(Unknown), None] {
        let mut harness = former_replica();
        let first = offers(&mut harness);
        for ((replica, request), said) in first.iter().zip([Some(Held), Some(Held), third]) {
            said.map(|said| answer(&mut harness, *replica, *request, said));
        }
        harness.tick_hints(Duration::from_secs(5));
        harness.run_disk();
        assert!(harness.records.len() == 1 && !harness.has_no_foreign_records());
        let slots = vec![Slot::of_key(&key())];
        let ask = PeerMessage::AskHints { request: RequestId(1), slots };
        assert_eq!(harness.receive(B, ask), [], "it must not report that it has no hints for the slot");
        harness.tick_hints(Duration::from_secs(1));
        let again = offers(&mut harness);
        assert_eq!(again.len(), REPLICAS.len());
        // Late replies to the first offer do not count for the second.
        first.iter().for_each(|(replica, request)| drop(answer(&mut harness, *replica, *request, Held)));
        harness.run_disk();
        assert_eq!(harness.records.len(), 1);
        again.iter().for_each(|(replica, request)| drop(answer(&mut harness, *replica, *request, Held)));
        harness.run_disk();
        assert!(harness.records.is_empty());
    }
}

#[test]
fn record_waits_for_a_replica_that_cannot_be_reached() {
    let mut harness = former_replica();
    harness.peers.unreachable = vec![C];
    for (replica, request) in offers(&mut harness) {
        assert_ne!(replica, C);
        answer(&mut harness, replica, request, Held);
    }
    for _ in 0..9 {
        harness.tick_hints(Duration::from_secs(1));
        assert_eq!(harness.run_disk(), []);
    }
    assert_eq!(harness.records.len(), 1);
    harness.peers.unreachable.clear();
    harness.tick_hints(Duration::from_secs(1));
    assert_eq!(offers(&mut harness).len(), REPLICAS.len());
}

#[test]
fn record_found_after_a_restart_counts_towards_the_limit_for_hints() {
    for (bytes_max, tracked) in [(1_000, 1), (0, 0)] {
        let mut harness = former_replica();
        harness.hint_config.bytes_max = bytes_max;
        harness.restart_hints();
        harness.peers.unreachable = vec![C];
        for (replica, request) in offers(&mut harness) {
            answer(&mut harness, replica, request, Held);
        }
        harness.run_disk();
        assert!(harness.handover.is_scan_complete() && !harness.has_no_foreign_records());
        assert_eq!(harness.hints.len(), tracked);
    }
}

#[test]
fn replica_confirms_a_record_only_once_it_is_durable() {
    let mut harness = Harness::new();
    let had = offered(&harness);
    let lacked = OfferedRecord { hash: written(8, Some("v2")).hash(&key()), ..had.clone() };
    let of_another_ring = OfferedRecord { digest: SlotDigest(1), ..had.clone() };
    harness.records.insert(key(), written(7, Some("v1")));
    harness.log_end.0 += 1;
    let offer = RingMessage::Offer { request: RequestId(5), records: vec![had, lacked, of_another_ring] };
    assert_eq!(harness.receive(STRANGER, PeerMessage::Ring(offer)), []);
    assert_eq!(harness.run_disk(), []);
    let answers = vec![Held, Lacking, Unknown];
    let progress = LogProgress::default();
    let answer = RingMessage::Compared { request: RequestId(5), answers, progress };
    assert_eq!(harness.sync_disk(), [send(STRANGER, PeerMessage::Ring(answer))]);
}
