use std::time::Duration;

use bytes::Bytes;
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::time::Timestamp;
use starling_core::wire::peer::{PeerMessage, PeerRefusal};

use crate::output::Output;
use crate::repair::handover::Handover;
use crate::replication::harness::*;

/// A restarted node with a record for a key that it does not replicate.
fn restarted() -> Harness {
    let mut harness = Harness::with_members(&[B, C, STRANGER]);
    harness.records.insert(key(), written(7, Some("v1")));
    harness.restart_hints();
    harness
}

fn ask_for_hints(harness: &mut Harness) -> Vec<Output> {
    harness.receive(B, PeerMessage::AskHints { request: RequestId(9), slots: vec![Slot::of_key(&key())] })
}

fn targets(out: &[Output]) -> Vec<(NodeId, RequestId)> {
    messages_in(out, |to, message| match message {
        PeerMessage::Replicate { request, .. } => Some((to, *request)),
        _ => None,
    })
}

#[test]
fn hint_from_an_earlier_run_is_found_and_delivered() {
    let mut harness = restarted();
    assert_eq!(ask_for_hints(&mut harness), [], "the scan has not begun");
    assert_eq!(harness.tick_hints(Duration::ZERO), []);
    assert_eq!(harness.run_disk(), []);
    assert_eq!((harness.hints.len(), harness.handover.is_scan_complete()), (1, true));
    assert_eq!(ask_for_hints(&mut harness), [], "the node holds a hint");

    harness.tick_hints(Duration::from_millis(100));
    let sent = targets(&harness.run_disk());
    let mut nodes: Vec<NodeId> = sent.iter().map(|(node, _)| *node).collect();
    nodes.sort();
    assert_eq!(nodes, [B, C, STRANGER]);
    for (node, request) in sent {
        harness.receive(node, stored(request, Timestamp(0)));
    }
    harness.run_disk();
    harness.sync_disk();
    assert_eq!((harness.hints.len(), harness.records.len()), (0, 0));
    let slots = vec![Slot::of_key(&key())];
    assert_eq!(ask_for_hints(&mut harness), [send(B, PeerMessage::NoHints { request: RequestId(9), slots })]);
}

#[test]
fn new_hints_are_refused_until_the_scan_is_complete() {
    let mut harness = restarted();
    let another = Bytes::from_static(b"another key");
    let hint = |request| PeerMessage::Hint {
        request: RequestId(request),
        digest: harness.view.slot(Slot::of_key(&another)).digest,
        epoch: GcEpoch::default(),
        target: C,
        key: another.clone(),
        record: written(8, Some("v2")),
    };
    let (early, late) = (hint(1), hint(2));
    let refused = PeerMessage::Refused { request: RequestId(1), reason: PeerRefusal::Overloaded };
    assert_eq!(harness.receive(B, early), [send(B, refused)], "the scan may find more hints");
    assert_eq!((harness.hints.bytes(), harness.records.len()), (0, 1));

    harness.tick_hints(Duration::ZERO);
    harness.run_disk();
    assert_eq!(harness.receive(B, late), []);
    harness.run_disk();
    assert_eq!((harness.hints.len(), harness.records.len()), (2, 2));
}

#[test]
fn scan_skips_records_that_the_node_replicates() {
    let mut harness = Harness::new();
    harness.records.insert(key(), written(7, Some("v1")));
    harness.restart_hints();
    harness.tick_hints(Duration::ZERO);
    harness.run_disk();
    assert_eq!((harness.hints.len(), harness.handover.is_scan_complete()), (0, true));
}

#[test]
fn scan_retries_slots_that_the_disk_cannot_list_yet() {
    let mut harness = restarted();
    harness.can_list_slots = false;
    harness.tick_hints(Duration::ZERO);
    harness.run_disk();
    assert_eq!((harness.hints.len(), harness.handover.is_scan_complete()), (0, false));
    assert_eq!(ask_for_hints(&mut harness), []);
    harness.can_list_slots = true;
    harness.tick_hints(Duration::from_millis(500));
    harness.run_disk();
    assert!(!harness.handover.is_scan_complete(), "the slot is retried after 1 s");
    harness.tick_hints(Duration::from_millis(500));
    harness.run_disk();
    assert_eq!((harness.hints.len(), harness.handover.is_scan_complete()), (1, true));
}

#[test]
fn scan_retries_corrupt_records_until_the_disk_has_dropped_them() {
    let mut harness = restarted();
    harness.corrupt_keys.push(key());
    for _ in 0..3 {
        harness.tick_hints(Duration::from_secs(1));
        harness.run_disk();
        assert_eq!((harness.hints.len(), harness.handover.is_scan_complete()), (0, false));
    }
    harness.corrupt_keys.clear();
    harness.records.remove(&key());
    harness.tick_hints(Duration::from_secs(1));
    harness.run_disk();
    assert_eq!((harness.hints.len(), harness.handover.is_scan_complete()), (0, true));
}

#[test]
fn scan_also_runs_at_the_first_start() {
    // Even on its first start a node must scan, because it cannot tell that the disk is new.
    assert!(!Handover::at_startup().is_scan_complete());
}
