use std::time::Duration;

use starling_core::causality::Record;
use starling_core::config::HintConfig;
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::time::Timestamp;
use starling_core::wire::boot::LogProgress;
use starling_core::wire::client::{Level, Outcome, Write};
use starling_core::wire::peer::{PeerMessage, PeerRefusal};
use starling_storage::op::{DiskRequest, MetaKey};

use super::*;
use crate::output::Output;
use crate::repair::hints::store::is_replay;
use crate::replication::harness::*;

const REPLAY_EVERY: Duration = Duration::from_millis(100);

/// The target replica and the record of the hint sent to `to`.
fn hint_to(out: &[Output], to: NodeId) -> Option<(NodeId, Record)> {
    let hints = messages_in(out, |id, message| match message {
        PeerMessage::Hint { target, record, .. } if id == to => Some((*target, record.clone())),
        _ => None,
    });
    hints.into_iter().next()
}

#[test]
fn hint_is_sent_only_after_its_holder_is_registered_durably() {
    let mut harness = coordinator();
    let [first, _] = fallback_nodes(&harness);
    harness.peers.unreachable = vec![C];
    let dot = harness.dot();
    harness.send_request(put("v1"));
    let out = harness.run_disk();
    assert_eq!(out, [harness.replicate(B, &harness.stored())], "the hint must wait");
    let written = harness.meta.get(&MetaKey::HintHolders(Slot::of_key(&key()))).cloned().flatten();
    assert!(written.is_some(), "the holder is being registered");
    let out = harness.sync_disk();
    assert_eq!(hint_to(&out, first), Some((C, harness.stored())));
    // The next hint for the slot can be sent immediately.
    let out = harness.stored_by(B, dot.at);
    assert_eq!(written_answer(&out).outcome, Outcome::Committed);
    harness.send_request(Write { operation: operation(2), ..put("v2") });
    assert!(hint_to(&harness.run_disk(), first).is_some());
}

#[test]
fn former_replica_stops_looking_for_fallback_nodes() {
    let mut harness = coordinator();
    let [first, second] = fallback_nodes(&harness);
    harness.peers.unreachable = vec![C];
    harness.send_request(put("v1"));
    harness.run_disk();
    harness.sync_disk();
    let out = harness.change_ring(&[B, C, first, second]);
    assert_eq!(written_answer(&out).outcome, Outcome::Unknown);
    assert!(harness.coordinator.is_empty(), "it could choose itself, and would never leave its own list");
}

#[test]
fn hint_counts_towards_a_sloppy_quorum_and_not_towards_a_strict_one() {
    for sloppy in [false, true] {
        let mut harness = coordinator();
        let [first, _] = fallback_nodes(&harness);
        harness.peers.unreachable = vec![C];
        harness.send_request(Write { sloppy, ..put("v1") });
        harness.run_disk();
        harness.sync_disk();
        let out = hinted_by(&mut harness, first);
        if sloppy {
            let written = written_answer(&out);
            assert_eq!(
                (written.outcome, written.acks, written.hinted),
                (Outcome::Committed, vec![OWN], vec![first])
            );
        } else {
            assert_eq!(out, []);
            let entry = harness.stored().siblings()[0].dot.at;
            let written = written_answer(&harness.stored_by(B, entry));
            assert_eq!((written.acks, written.hinted), (vec![OWN, B], vec![first]));
        }
        assert!(harness.coordinator.is_empty());
    }
}

#[test]
fn sloppy_write_needs_one_fallback_node_per_missing_replica() {
    let mut harness = coordinator();
    let [first, second] = fallback_nodes(&harness);
    harness.peers.unreachable = vec![B, C];
    assert_eq!(outcome(&harness.send_request(put("v1"))).0, Outcome::NotApplied, "a strict write is refused");
    let all = Write { sloppy: true, w: Level::All, operation: operation(2), ..put("v2") };
    harness.send_request(all);
    harness.run_disk();
    let out = harness.sync_disk();
    let targets = [hint_to(&out, first).unwrap().0, hint_to(&out, second).unwrap().0];
    assert_eq!(sorted(targets.to_vec()), [B, C], "one fallback node for each replica");
    assert_eq!(hinted_by(&mut harness, first), []);
    assert_eq!(written_answer(&hinted_by(&mut harness, second)).outcome, Outcome::Committed);

    harness.peers.unreachable = vec![B, C, second];
    let all = Write { sloppy: true, w: Level::All, operation: operation(3), ..put("v3") };
    assert_eq!(outcome(&harness.send_request(all)).0, Outcome::NotApplied, "three copies on two nodes");
}

#[test]
fn second_fallback_node_is_asked_when_the_first_refuses() {
    let mut harness = coordinator();
    let [first, second] = fallback_nodes(&harness);
    harness.peers.unreachable = vec![C];
    harness.send_request(put("v1"));
    harness.run_disk();
    harness.sync_disk();
    let out = harness.refused_by(first, PeerRefusal::Overloaded);
    assert_eq!(hint_to(&out, second), None, "the second node is registered first");
    harness.run_disk();
    assert!(hint_to(&harness.sync_disk(), second).is_some());
    assert_eq!(harness.refused_by(second, PeerRefusal::Overloaded), []);
    let entry = harness.stored().siblings()[0].dot.at;
    assert_eq!(
        written_answer(&harness.stored_by(B, entry)).outcome,
        Outcome::Committed,
        "refused hints do not matter to a strict quorum"
    );
    assert!(harness.coordinator.is_empty(), "no third fallback node is tried");
}

/// A node that is not a replica of the key and can hold hints for it. In these tests, [`STRANGER`] is one of
/// the key's replicas, and is unreachable.
fn hint_holder() -> Harness {
    let mut harness = Harness::with_members(&[B, C, STRANGER]);
    harness.peers.unreachable = vec![STRANGER];
    harness
}

fn hint(harness: &Harness, request: u64, record: &Record) -> PeerMessage {
    PeerMessage::Hint {
        request: RequestId(request),
        digest: harness.digest(),
        epoch: GcEpoch(0),
        target: STRANGER,
        key: key(),
        record: record.clone(),
    }
}

/// The records sent to replicas, with their request ids.
fn replays(out: &[Output]) -> Vec<(NodeId, RequestId, Record)> {
    messages_in(out, |to, message| match message {
        PeerMessage::Replicate { request, record, .. } => Some((to, *request, record.clone())),
        _ => None,
    })
}

fn run_replay(harness: &mut Harness, after: Duration) -> Vec<(NodeId, RequestId, Record)> {
    assert_eq!(harness.tick_hints(after), []);
    replays(&harness.run_disk())
}

fn acknowledge(harness: &mut Harness, node: NodeId, request: RequestId) {
    let out = harness.receive(node, stored(request, Timestamp(0)));
    assert_eq!(out, []);
}

#[test]
fn hint_is_acknowledged_after_it_is_durable() {
    let mut harness = hint_holder();
    let record = written(7, Some("v1"));
    assert_eq!(harness.receive(B, hint(&harness, 3, &record)), []);
    assert_eq!(harness.run_disk(), []);
    let hinted = PeerMessage::Hinted { request: RequestId(3), progress: LogProgress::default() };
    assert_eq!(harness.sync_disk(), [send(B, hinted)]);
    assert_eq!((harness.stored(), harness.hints.len()), (record, 1));
    let bytes = key().len() as u64 + harness.stored().encoded_len();
    assert_eq!(harness.hints.bytes_to_move(), bytes);
}

#[test]
fn hint_is_removed_only_after_every_replica_has_it_on_disk() {
    let mut harness = hint_holder();
    let record = written(7, Some("v1"));
    harness.receive(B, hint(&harness, 3, &record));
    harness.run_disk();
    harness.sync_disk();
    let sent = run_replay(&mut harness, REPLAY_EVERY);
    let request = sent[0].1;
    assert_eq!(
        sorted(sent.iter().map(|(node, ..)| *node).collect()),
        [B, C],
        "the hint is sent to the reachable replicas"
    );
    assert!(is_replay(request));
    acknowledge(&mut harness, B, request);
    acknowledge(&mut harness, C, request);
    assert_eq!(
        run_replay(&mut harness, REPLAY_EVERY * 100),
        [],
        "the hint is not resent to replicas that have acknowledged it"
    );

    harness.peers.unreachable.clear();
    let sent = run_replay(&mut harness, REPLAY_EVERY);
    assert_eq!(sent.iter().map(|(node, ..)| *node).collect::<Vec<_>>(), [STRANGER]);
    acknowledge(&mut harness, STRANGER, request);
    assert_eq!(
        (harness.run_disk(), harness.hints.len()),
        (vec![], 1),
        "an acknowledgement of the earlier replay does not count"
    );
    acknowledge(&mut harness, STRANGER, sent[0].1);
    harness.run_disk();
    assert_eq!(harness.hints.len(), 1, "the removal is not durable yet");
    harness.sync_disk();
    assert_eq!((harness.hints.len(), harness.hints.bytes(), harness.hints.counts().delivered), (0, 0, 1));
    assert!(harness.records.is_empty());
}

#[test]
fn hint_that_is_stored_and_removed_twice_is_tracked_until_its_last_removal_is_durable() {
    let mut harness = hint_holder();
    harness.peers.unreachable.clear();
    let removals = [3, 4].map(|request| {
        harness.receive(B, hint(&harness, request, &written(7, Some("v1"))));
        harness.run_disk();
        for (replica, request, ..) in run_replay(&mut harness, REPLAY_EVERY * request as u32) {
            acknowledge(&mut harness, replica, request);
        }
        harness.run_disk();
        assert!(harness.records.is_empty());
        harness.log_end
    });
    let tracked = removals.map(|lsn| {
        harness.sync_disk_through(lsn);
        harness.hints.len()
    });
    assert_eq!(tracked, [1, 0]);
}

#[test]
fn replay_backoff_doubles_up_to_32_s() {
    let mut harness = hint_holder();
    harness.peers.unreachable = vec![B, C];
    harness.receive(B, hint(&harness, 3, &written(7, Some("v1"))));
    harness.run_disk();
    harness.sync_disk();
    let mut requests = vec![run_replay(&mut harness, REPLAY_EVERY)[0].1];
    for pause in [1, 2, 4, 8, 16, 32, 32] {
        assert_eq!(run_replay(&mut harness, Duration::from_secs(pause) / 2), []);
        let sent = run_replay(&mut harness, Duration::from_secs(pause) / 2 + REPLAY_EVERY);
        requests.push(sent[0].1);
    }
    requests.dedup();
    assert_eq!((requests.len(), harness.hints.len()), (8, 1));
}

#[test]
fn hint_that_changes_during_its_replay_is_replayed_again() {
    let mut harness = hint_holder();
    harness.peers.unreachable.clear();
    let first = written(7, Some("v1"));
    let second = overwritten(&first, 8, Some("v2"));
    harness.receive(B, hint(&harness, 3, &first));
    harness.run_disk();
    harness.sync_disk();
    let request = run_replay(&mut harness, REPLAY_EVERY)[0].1;
    for node in [B, C, STRANGER] {
        acknowledge(&mut harness, node, request);
    }
    // The disk stores the second hint before it executes the removal of the first.
    let removal = harness.disk_requests.pop_back().unwrap();
    harness.receive(B, hint(&harness, 4, &second));
    harness.disk_requests.push_back(removal);
    harness.run_disk();
    harness.sync_disk();
    assert_eq!((harness.hints.len(), harness.stored()), (1, second.clone()));
    let sent = run_replay(&mut harness, REPLAY_EVERY);
    assert_eq!((sent.len(), &sent[0].2), (3, &second));
}

#[test]
fn hint_above_the_size_bound_is_refused() {
    let mut harness = hint_holder();
    harness.hint_config = HintConfig { bytes_per_target_max: 1_000, ..HintConfig::default() };
    harness.receive(B, hint(&harness, 3, &written(7, Some("v1"))));
    harness.run_disk();
    harness.sync_disk();
    let big: &'static str = "v2 is a value so large that the two of them are more than a thousand bytes, with all that a \
                             hint costs in memory beside its key and its value, which is said to be four hundred bytes";
    let out = harness.receive(B, hint(&harness, 4, &written(9, Some(big.repeat(3).leak()))));
    let reason = PeerRefusal::Overloaded;
    assert_eq!(out, [send(B, PeerMessage::Refused { request: RequestId(4), reason })]);
    assert_eq!(harness.hints.len(), 1);
}

#[test]
fn hint_is_refused_by_a_replica_or_with_a_different_digest() {
    let mut harness = Harness::new();
    let record = written(7, Some("v1"));
    let out = harness.receive(B, hint(&harness, 3, &record));
    assert!(matches!(
        out[..],
        [Output::Send { message: PeerMessage::Refused { reason: PeerRefusal::OtherRing(_), .. }, .. }]
    ));
    let mut harness = hint_holder();
    let old = hint(&harness, 3, &record);
    harness.change_ring(&[B, C, STRANGER]);
    let out = harness.receive(B, old);
    assert!(matches!(
        out[..],
        [Output::Send { message: PeerMessage::Refused { reason: PeerRefusal::OtherRing(_), .. }, .. }]
    ));
}

#[test]
fn write_is_reported_as_missed_when_no_fallback_node_keeps_a_hint() {
    let slot = Slot::of_key(&key());
    let mut harness = coordinator();
    let [first, second] = fallback_nodes(&harness);
    harness.peers.unreachable = vec![C];
    harness.send_request(put("v1"));
    harness.run_disk();
    harness.sync_disk();
    hinted_by(&mut harness, first);
    assert_eq!(harness.reports.missed_writes, [], "the fallback node keeps a hint");

    harness.peers.unreachable = vec![C, first, second];
    harness.send_request(Write { operation: operation(2), ..put("v2") });
    harness.run_disk();
    assert_eq!(harness.reports.missed_writes, [(C, slot)]);

    let mut harness = coordinator();
    harness.peers.unreachable = vec![C];
    harness.send_request(put("v1"));
    harness.run_disk();
    harness.sync_disk();
    harness.refused_by(first, PeerRefusal::Overloaded);
    harness.run_disk();
    harness.sync_disk();
    assert_eq!(harness.reports.missed_writes, []);
    harness.refused_by(second, PeerRefusal::DiskFull);
    assert_eq!(harness.reports.missed_writes, [(C, slot)]);
}

#[test]
fn hint_that_is_still_being_stored_counts_as_held() {
    let mut harness = hint_holder();
    let slots = vec![Slot::of_key(&key())];
    let ask = PeerMessage::AskHints { request: RequestId(9), slots: slots.clone() };
    let none = PeerMessage::NoHints { request: RequestId(9), slots };
    assert_eq!(harness.receive(B, ask.clone()), [send(B, none)]);
    harness.receive(B, hint(&harness, 3, &written(7, Some("v1"))));
    assert_eq!(harness.receive(B, ask.clone()), []);
    harness.run_disk();
    assert_eq!(harness.receive(B, ask), []);
}

#[test]
fn hints_of_a_slot_share_one_gc_epoch_that_is_written_first_and_sent_with_replays() {
    let slot = Slot::of_key(&key());
    let mut harness = hint_holder();
    harness.peers.unreachable = vec![B, STRANGER];
    let of_epoch = |harness: &Harness, request, epoch| match hint(harness, request, &written(7, Some("v1"))) {
        PeerMessage::Hint { request, digest, target, key, record, .. } => {
            PeerMessage::Hint { request, digest, epoch: GcEpoch(epoch), target, key, record }
        }
        other => other,
    };
    let epochs_sent = |out: Vec<Output>| -> Vec<u64> {
        let epoch = |output: &Output| match output {
            Output::Send { message: PeerMessage::Replicate { epoch, .. }, .. } => Some(epoch.0),
            _ => None,
        };
        out.iter().filter_map(epoch).collect()
    };
    for (request, epoch, is_kept) in [(3, 5, true), (4, 7, false), (5, 2, false), (6, 5, true)] {
        let hint = of_epoch(&harness, request, epoch);
        let refused = PeerMessage::Refused { request: RequestId(request), reason: PeerRefusal::Overloaded };
        let expected = if is_kept { vec![] } else { vec![send(B, refused)] };
        assert_eq!(harness.receive(B, hint), expected, "{request}");
        let is_meta = matches!(harness.disk_requests.front(), Some((_, DiskRequest::Meta { .. })));
        assert_eq!(is_meta, request == 3, "only the first hint writes the epoch");
        harness.run_disk();
        harness.tick_hints(REPLAY_EVERY);
        assert_eq!(epochs_sent(harness.run_disk()), if is_kept { vec![5] } else { vec![] });
    }
    // The epoch survives a restart, and applies to the hints that the scan finds.
    harness.restart_hints();
    assert_eq!(harness.hints.epoch(slot, &harness.slots()), GcEpoch(5));
    harness.tick_hints(REPLAY_EVERY);
    harness.run_disk();
    assert!(harness.handover.is_scan_complete());
    assert_eq!(harness.receive(B, of_epoch(&harness, 7, 6)).len(), 1);
    assert_eq!(harness.receive(B, of_epoch(&harness, 8, 5)), []);
}

#[test]
fn corrupt_hint_is_neither_sent_nor_forgotten() {
    let mut harness = hint_holder();
    harness.receive(B, hint(&harness, 3, &written(7, Some("v1"))));
    harness.run_disk();
    harness.corrupt_keys.push(key());
    assert_eq!(run_replay(&mut harness, REPLAY_EVERY), []);
    assert_eq!(harness.hints.len(), 1);
    harness.corrupt_keys.clear();
    assert_eq!(run_replay(&mut harness, Duration::from_secs(31)), []);
    assert_ne!(run_replay(&mut harness, Duration::from_secs(2)), []);
    // The scan after a restart cannot read the hint either.
    harness.corrupt_keys.push(key());
    harness.restart_hints();
    for _ in 0..40 {
        harness.tick_hints(Duration::from_secs(1));
        harness.run_disk();
    }
    assert!(harness.hints.is_empty() && !harness.handover.is_scan_complete());
    harness.corrupt_keys.clear();
    for _ in 0..4 {
        harness.tick_hints(Duration::from_secs(1));
        harness.run_disk();
    }
    assert!(harness.hints.len() == 1 && harness.handover.is_scan_complete());
}

#[test]
fn replay_acks_under_an_old_digest_do_not_count() {
    let mut harness = hint_holder();
    harness.peers.unreachable = vec![];
    harness.receive(B, hint(&harness, 3, &written(7, Some("v1"))));
    harness.run_disk();
    let replicas = harness.view.slot(Slot::of_key(&key())).read_set().to_vec();
    let request = run_replay(&mut harness, REPLAY_EVERY)[0].1;
    // The members stay the same, but their generations change, as if they had lost their disks.
    let members: Vec<NodeId> = harness.view.ring().members().iter().map(|member| member.node).collect();
    harness.change_ring(&members);
    harness.tick_hints(REPLAY_EVERY);
    replicas.iter().for_each(|replica| acknowledge(&mut harness, *replica, request));
    assert!(!harness.disk_requests.iter().any(|(_, request)| matches!(request, DiskRequest::Remove { .. })));
    let again = replays(&harness.run_disk());
    assert_eq!(again.len(), replicas.len(), "the hint is resent to all replicas");
    replicas.iter().for_each(|replica| acknowledge(&mut harness, *replica, again[0].1));
    assert!(harness.disk_requests.iter().any(|(_, request)| matches!(request, DiskRequest::Remove { .. })));
}

#[test]
fn replay_waits_for_the_repair_budget() {
    let mut harness = hint_holder();
    harness.peers.unreachable = vec![B, STRANGER];
    harness.receive(B, hint(&harness, 3, &written(7, Some("v1"))));
    harness.run_disk();
    let now = harness.now.monotonic;
    harness.repair_budget.charge(now, 5_000, 0);
    assert_eq!(run_replay(&mut harness, REPLAY_EVERY), [], "the budget of half a second is spent");
    assert_eq!(run_replay(&mut harness, REPLAY_EVERY), []);
    assert_eq!(run_replay(&mut harness, Duration::from_secs(30)).len(), 1);
}

#[test]
fn replay_continues_where_it_stopped_after_a_tick_without_budget() {
    let mut harness = hint_holder();
    harness.hint_config.replay_batch = 1;
    for (request, key) in [(3, "a"), (4, "b")] {
        let (request, digest) = (RequestId(request), harness.view.slot(Slot::of_key(key.as_bytes())).digest);
        let (epoch, key, record) = (GcEpoch(0), key.into(), written(7, Some("v1")));
        harness.receive(B, PeerMessage::Hint { request, digest, epoch, target: STRANGER, key, record });
    }
    harness.run_disk();
    let replayed_key = |harness: &mut Harness, after| {
        harness.tick_hints(after);
        harness.run_disk().into_iter().find_map(|output| match output {
            Output::Send { message: PeerMessage::Replicate { key, .. }, .. } => Some(key),
            _ => None,
        })
    };
    let first = replayed_key(&mut harness, REPLAY_EVERY).unwrap();
    let now = harness.now.monotonic;
    harness.repair_budget.charge(now, 5_000, 0);
    assert_eq!(replayed_key(&mut harness, REPLAY_EVERY), None);
    assert_ne!(replayed_key(&mut harness, Duration::from_secs(30)).unwrap(), first);
}
