//! Tests of one node, message by message.

mod newcomers;
mod outdated_processes;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::ClusterSecret;
use starling_core::config::NodeConfig;
use starling_core::id::{ClusterId, Incarnation, Lsn, NodeId};
use starling_core::ring::entry::{Entry, Name, Stage};
use starling_core::ring::replicas::Replicas;
use starling_core::rng::Rng;
use starling_core::time::{Moment, Now, WallTime};
use starling_core::wire::boot::{BootClaim, BootRecord, LogProgress};
use starling_core::wire::client::Health;
use starling_core::wire::gossip::{Body, Cluster, Gossip, InitialMembers, MemberUpdate};
use starling_storage::op::MetaKey;

use super::testing::{address_of, entry, update};
use super::{Effect, Membership, OwnBootRecord, PersistToken, Recovered};
use crate::output::{Destination, Notice};

const OWN: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

fn now(ms: u64) -> Now {
    Now { monotonic: Moment(ms * 1_000), wall: WallTime(1_000_000 + ms) }
}

fn cluster() -> Cluster {
    Cluster {
        id: ClusterId(77),
        secret: ClusterSecret::draw(&mut Rng::from_number(1)),
        replicas: Replicas::THREE,
        initial_members: InitialMembers::new(&[entry(1), entry(2), entry(3)]).unwrap(),
    }
}

/// The nonce of the node's boot record.
const NONCE: u64 = 11;

fn boot_record() -> OwnBootRecord {
    OwnBootRecord::first(Incarnation(5), NONCE)
}

fn config(found: Option<u16>) -> NodeConfig {
    let mut config = NodeConfig::new(Name::new("n1").unwrap(), address_of(OWN));
    config.found = found;
    config.seeds = vec![address_of(PEER)];
    config
}

/// A member of a cluster of three that has just started.
fn member() -> Membership {
    let members = vec![update(1, Health::Alive), update(2, Health::Alive), update(3, Health::Alive)];
    let recovered = Recovered { cluster: Some(cluster()), members, ..Recovered::default() };
    let mut own = entry(1);
    own.incarnation = Incarnation(5);
    let mut member = Membership::new(&config(None), own, boot_record(), recovered, Rng::from_number(1));
    let mut out = Vec::new();
    member.start(now(0), &mut out);
    assert!(out.contains(&Effect::Bootstrapped));
    for (token, _) in persists(&out) {
        member.persisted(now(5), token, &mut Vec::new());
    }
    member
}

fn candidate(found: Option<u16>) -> Membership {
    let recovered = Recovered::default();
    let mut candidate =
        Membership::new(&config(found), entry(1), boot_record(), recovered, Rng::from_number(1));
    candidate.start(now(0), &mut Vec::new());
    candidate
}

fn deliver_from(to: &mut Membership, from: NodeId, cluster: Option<ClusterId>, body: Body) -> Vec<Effect> {
    let mut out = Vec::new();
    to.handle(now(10), from, Gossip::new(cluster, body), &mut out);
    out
}

fn deliver(to: &mut Membership, body: Body) -> Vec<Effect> {
    deliver_from(to, PEER, Some(ClusterId(77)), body)
}

/// The messages that were sent to nodes, with their receivers.
fn sent(effects: &[Effect]) -> Vec<(NodeId, Body)> {
    effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Send { to: Destination::Node { id, .. }, message } => Some((*id, message.body.clone())),
            _ => None,
        })
        .collect()
}

fn persists(effects: &[Effect]) -> Vec<(PersistToken, Vec<MetaKey>)> {
    effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Persist { token, entries } => {
                Some((*token, entries.iter().map(|(key, _)| key.clone()).collect()))
            }
            _ => None,
        })
        .collect()
}

fn has_trouble(effects: &[Effect], words: &str) -> bool {
    effects
        .iter()
        .any(|effect| matches!(effect, Effect::Notice(Notice::Trouble(text)) if text.contains(words)))
}

#[test]
fn messages_are_neither_sent_nor_handled_before_startup() {
    let recovered = Recovered { cluster: Some(cluster()), ..Recovered::default() };
    let mut member = Membership::new(&config(None), entry(1), boot_record(), recovered, Rng::from_number(1));
    assert_eq!(deliver(&mut member, Body::Digest { hash: 0 }), []);
    let mut out = Vec::new();
    member.tick(now(5_000), &mut out);
    assert_eq!(out, []);
    assert_eq!(member.next_deadline(), Moment::NEVER);
}

#[test]
fn up_to_date_ping_gets_only_an_ack() {
    let mut member = member();
    let (incarnation, version) = member.own().age();
    let ping = Body::Ping { number: 9, incarnation, version, health: Health::Alive };
    let effects = deliver(&mut member, ping);
    let acks: Vec<_> = sent(&effects);
    assert_eq!(
        acks,
        [(PEER, Body::Ack { number: 9, wall: WallTime(1_000_010), progress: progress(NONCE, 0) })]
    );
}

#[test]
fn a_ping_with_an_old_entry_or_a_suspicion_is_answered_with_the_current_entry() {
    let mut member = member();
    let (incarnation, version) = member.own().age();
    let old = Body::Ping { number: 9, incarnation: Incarnation(1), version: 0, health: Health::Down };
    let effects = deliver(&mut member, old);
    assert!(
        matches!(&sent(&effects)[1], (PEER, Body::Items { updates }) if updates[0].entry == *member.own())
    );
    assert_eq!(member.own().version, version, "a report about an older entry needs no refutation");

    let suspicion = Body::Ping { number: 10, incarnation, version, health: Health::Suspect };
    let effects = deliver(&mut member, suspicion);
    assert_eq!(member.own().version, version + 1);
    assert!(
        matches!(&sent(&effects)[1], (PEER, Body::Items { updates }) if updates[0].entry.version == version + 1)
    );
}

#[test]
fn a_digest_is_answered_with_a_listing_only_if_tables_differ() {
    let mut member = member();
    let hash = member.table().hash();
    assert_eq!(sent(&deliver(&mut member, Body::Digest { hash })), []);
    let effects = deliver(&mut member, Body::Digest { hash: hash ^ 1 });
    assert!(matches!(&sent(&effects)[..], [(PEER, Body::Listing { members, .. })] if members.len() == 3));
}

#[test]
fn an_outdated_update_is_corrected_and_a_correction_is_not_answered() {
    let mut member = member();
    let mut newer = update(3, Health::Alive);
    newer.entry.version = 4;
    deliver(&mut member, Body::Items { updates: vec![newer.clone()] });
    let effects = deliver(&mut member, Body::Items { updates: vec![update(3, Health::Down)] });
    let Some((PEER, Body::Correction { updates: better })) = sent(&effects).pop() else {
        panic!("{effects:?}")
    };
    assert_eq!(better[0].entry.version, 4);
    assert_eq!(better[0].health, Health::Alive);
    // A correction is never answered: corrections of corrections would multiply without end.
    let late = Body::Correction { updates: vec![update(3, Health::Down)] };
    assert_eq!(sent(&deliver(&mut member, late)), []);
    newer.entry.version = 5;
    deliver(&mut member, Body::Correction { updates: vec![newer] });
    assert_eq!(member.entry(NodeId(3)).unwrap().version, 5, "a correction is learned");
}

#[test]
fn a_message_from_another_cluster_is_ignored_with_a_warning() {
    let mut member = member();
    let foreign = Body::Items { updates: vec![update(9, Health::Alive)] };
    let effects = deliver_from(&mut member, NodeId(9), Some(ClusterId(78)), foreign.clone());
    assert!(has_trouble(&effects, &ClusterId(78).to_string()) && has_trouble(&effects, "000000000000004d"));
    assert!(member.entry(NodeId(9)).is_none());
    let again = deliver_from(&mut member, NodeId(9), Some(ClusterId(78)), foreign);
    assert!(!has_trouble(&again, "cluster"), "the warning is limited to once a minute");
}

#[test]
fn ring_entries_take_effect_once_durable() {
    let mut member = member();
    let mut recovered_without_data = update(3, Health::Alive);
    recovered_without_data.entry.incarnation = Incarnation(2);
    recovered_without_data.entry.amnesia = 1;
    let effects = deliver(&mut member, Body::Items { updates: vec![recovered_without_data] });
    let (token, keys) = persists(&effects).remove(0);
    assert_eq!(keys, [MetaKey::Member(NodeId(3))]);
    let amnesia =
        |member: &Membership| member.ring_entries().active().map(|entry| entry.amnesia).sum::<u32>();
    assert!(!effects.contains(&Effect::Changed));
    assert_eq!(amnesia(&member), 0);
    assert_eq!(member.entry(NodeId(3)).unwrap().amnesia, 1);
    let mut out = Vec::new();
    member.persisted(now(20), token, &mut out);
    assert!(out.contains(&Effect::Changed));
    assert_eq!(amnesia(&member), 1);
}

#[test]
fn updates_outside_the_ring_are_written_in_batches() {
    let mut member = member();
    for version in 1..50 {
        let mut newer = update(3, Health::Alive);
        newer.entry.version = version;
        assert_eq!(persists(&deliver(&mut member, Body::Items { updates: vec![newer] })), []);
    }
    let mut count = 0;
    let mut out = Vec::new();
    for ms in (100..10_000).step_by(100) {
        member.tick(now(ms), &mut out);
        for (token, _) in persists(&std::mem::take(&mut out)) {
            count += 1;
            member.persisted(now(ms), token, &mut out);
        }
    }
    assert!((1..=2).contains(&count), "{count} writes");
}

#[test]
fn a_change_of_health_does_not_change_the_ring() {
    let mut member = member();
    let before: Vec<_> = member.ring_entries().active().cloned().collect();
    let effects = deliver(&mut member, Body::Items { updates: vec![update(3, Health::Down)] });
    assert!(effects.contains(&Effect::Notice(Notice::Health { member: NodeId(3), health: Health::Down })));
    assert!(!effects.contains(&Effect::Changed) && persists(&effects).is_empty());
    assert_eq!(member.ring_entries().active().cloned().collect::<Vec<_>>(), before);
}

#[test]
fn only_pings_sent_by_this_node_make_a_member_reachable() {
    let mut member = member();
    deliver(&mut member, Body::Items { updates: vec![update(3, Health::Alive)] });
    deliver(&mut member, Body::IndirectAck { target: NodeId(3) });
    member.on_message(now(20), NodeId(3));
    assert!(!member.is_reachable(NodeId(3)));
    let mut out = Vec::new();
    member.tick(now(2_000), &mut out);
    let number = sent(&out).into_iter().find_map(|(to, body)| match body {
        Body::Ping { number, .. } if to == NodeId(3) => Some(number),
        _ => None,
    });
    let version = member.version();
    let ack = Body::Ack { number: number.unwrap(), wall: WallTime(1), progress: progress(3, 0) };
    let gossip = Gossip::new(Some(ClusterId(77)), ack);
    member.handle(now(2_010), NodeId(3), gossip, &mut Vec::new());
    assert!(member.is_reachable(NodeId(3)));
    assert_ne!(member.version(), version);
}

#[test]
fn a_helper_pings_the_target_and_reports_its_ack() {
    let mut member = member();
    let effects = deliver(&mut member, Body::PingRequest { target: NodeId(3) });
    let Some((NodeId(3), Body::Ping { number, .. })) = sent(&effects).first().cloned() else {
        panic!("{effects:?}")
    };
    let ack = Body::Ack { number, wall: WallTime(5), progress: progress(3, 0) };
    let effects = deliver_from(&mut member, NodeId(3), Some(ClusterId(77)), ack);
    assert!(sent(&effects).contains(&(PEER, Body::IndirectAck { target: NodeId(3) })));
}

#[test]
fn a_stopping_node_announces_it_and_sends_nothing_more() {
    let mut member = member();
    let mut out = Vec::new();
    member.announce_stop(now(100), &mut out);
    let notified: Vec<NodeId> = sent(&out)
        .into_iter()
        .filter(|(_, body)| {
            matches!(body, Body::Items { updates } if updates[0].entry.id == OWN && updates[0].health == Health::Stopped)
        })
        .map(|(to, _)| to)
        .collect();
    assert_eq!(notified.len(), 2);
    assert_eq!(member.next_deadline(), Moment::NEVER);
    assert_eq!(deliver(&mut member, Body::Digest { hash: 1 }), []);
}

#[test]
fn second_process_with_the_same_identity_causes_a_warning() {
    let mut member = member();
    let mut seen = false;
    for _ in 0..5 {
        let mut other: MemberUpdate = member.table().get(OWN).cloned().unwrap();
        other.entry.version += 1;
        other.entry.addresses = vec![address_of(NodeId(9))];
        seen |= has_trouble(
            &deliver(&mut member, Body::Items { updates: vec![other] }),
            "another process is running as n1",
        );
    }
    assert!(seen);
}

#[test]
fn a_higher_incarnation_is_sent_only_once_durable() {
    let mut member = member();
    let mut other: MemberUpdate = member.table().get(OWN).cloned().unwrap();
    other.entry.incarnation = Incarnation(9);
    let effects = deliver(&mut member, Body::Items { updates: vec![other] });
    let (token, keys) = persists(&effects).remove(0);
    assert_eq!(keys, [MetaKey::Member(OWN)]);
    assert_eq!(member.own().incarnation, Incarnation(5));
    member.persisted(now(20), token, &mut Vec::new());
    assert_eq!(member.own().age(), (Incarnation(9), 1));
}

#[test]
fn a_confirmation_is_sent_only_once_durable() {
    let mut candidate = candidate(Some(3));
    let initial_members = cluster().initial_members;
    let propose =
        Body::Propose { ballot: 4, replicas: Replicas::THREE, initial_members: initial_members.clone() };
    let effects = deliver_from(&mut candidate, PEER, None, propose.clone());
    assert!(sent(&effects).is_empty());
    let (token, keys) = persists(&effects).remove(0);
    assert_eq!(keys, [MetaKey::Bootstrap]);
    let mut out = Vec::new();
    candidate.persisted(now(20), token, &mut out);
    assert_eq!(sent(&out), [(PEER, Body::Confirm { ballot: 4, rival: None })]);

    // The candidate stays bound to that proposer, whatever other nodes send, even across a restart.
    let effects = deliver_from(&mut candidate, NodeId(3), None, propose);
    assert_eq!(sent(&effects), [(NodeId(3), Body::Bound { ballot: 4, proposer: PEER })]);
    assert!(
        persists(&deliver_from(&mut candidate, NodeId(3), None, Body::Released { ballot: 4 })).is_empty()
    );
    assert!(persists(&deliver_from(&mut candidate, PEER, None, Body::Released { ballot: 3 })).is_empty());
    let effects = deliver_from(&mut candidate, PEER, None, Body::Released { ballot: 4 });
    assert_eq!(persists(&effects).len(), 1);
}

/// When two proposers compete for the same candidate, the proposer with the higher id yields. It does not
/// matter which of the two the candidate is bound to.
#[test]
fn the_proposer_with_the_higher_id_yields() {
    for is_bound_to_the_rival in [true, false] {
        let recovered = Recovered::default();
        let mut proposer =
            Membership::new(&config(Some(3)), entry(5), boot_record(), recovered, Rng::from_number(1));
        proposer.start(now(0), &mut Vec::new());
        let hail =
            |id: u64| Body::Candidate { found: Some(3), replicas: Replicas::THREE, entries: vec![entry(id)] };
        deliver_from(&mut proposer, NodeId(6), None, hail(6));
        let effects = deliver_from(&mut proposer, NodeId(7), None, hail(7));
        let mut out = Vec::new();
        proposer.persisted(now(20), persists(&effects)[0].0, &mut out);
        let proposals = sent(&out).into_iter().filter(|(_, body)| matches!(body, Body::Propose { .. }));
        assert_eq!(proposals.map(|(to, _)| to).collect::<Vec<_>>(), [NodeId(6), NodeId(7)]);

        let (higher, lower) = if is_bound_to_the_rival {
            let bound = |to| Body::Bound { ballot: 1, proposer: NodeId(to) };
            (bound(6), bound(3))
        } else {
            let confirm = |rival| Body::Confirm { ballot: 1, rival: Some(NodeId(rival)) };
            (confirm(6), confirm(3))
        };
        assert!(persists(&deliver_from(&mut proposer, NodeId(6), None, higher)).is_empty());
        let effects = deliver_from(&mut proposer, NodeId(6), None, lower);
        let (token, keys) = persists(&effects).remove(0);
        assert_eq!(keys, [MetaKey::Bootstrap]);
        proposer.persisted(now(30), token, &mut Vec::new());
        let effects = deliver_from(&mut proposer, NodeId(7), None, Body::Confirm { ballot: 1, rival: None });
        assert_eq!(sent(&effects), [(NodeId(7), Body::Released { ballot: 1 })]);
        assert!(persists(&effects).is_empty(), "it does not propose again at once");
    }
}

#[test]
fn a_promise_survives_a_restart() {
    let mut candidate = candidate(Some(3));
    let propose =
        Body::Propose { ballot: 4, replicas: Replicas::THREE, initial_members: cluster().initial_members };
    let effects = deliver_from(&mut candidate, PEER, None, propose);
    let Some(Effect::Persist { entries, .. }) =
        effects.iter().find(|effect| matches!(effect, Effect::Persist { .. }))
    else {
        panic!("{effects:?}")
    };
    let disk: BTreeMap<MetaKey, Bytes> =
        entries.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect();
    let recovered = Recovered::parse(&disk).unwrap();
    // Even without `--found` and without seeds, the node does not bootstrap its own cluster.
    let lonely = NodeConfig::new(Name::new("n1").unwrap(), address_of(OWN));
    let mut again = Membership::new(&lonely, entry(1), boot_record(), recovered, Rng::from_number(2));
    let mut out = Vec::new();
    again.start(now(0), &mut out);
    for s in 1..60 {
        again.tick(now(s * 1_000), &mut out);
    }
    assert!(persists(&out).is_empty());
    assert!(again.waiting_for().unwrap().contains("has confirmed the proposal of"));
    assert!(sent(&out).contains(&(PEER, Body::Confirm { ballot: 4, rival: None })));
}

/// This initial member learned of the cluster before it received the other members' entries. If it started
/// serving now, it would be alone in its ring and would commit writes by itself.
#[test]
fn initial_member_does_not_serve_without_the_entries_of_the_others() {
    let mut initial_member = candidate(Some(3));
    let effects = deliver_from(&mut initial_member, PEER, Some(ClusterId(77)), Body::Bootstrapped(cluster()));
    let (token, _) = persists(&effects).remove(0);
    let mut out = Vec::new();
    initial_member.persisted(now(20), token, &mut out);
    assert_eq!(initial_member.own().phase.stage, Stage::Active);
    assert!(!out.contains(&Effect::Bootstrapped) && !out.contains(&Effect::Changed));
    assert_eq!(initial_member.ring_entries().active().count(), 0);
    assert!(initial_member.waiting_for().unwrap().contains("1 of 3"));
}

#[test]
fn a_member_is_pinged_soon_after_a_request_timed_out() {
    let mut member = member();
    let mut out = Vec::new();
    member.tick(now(1_000), &mut out);
    out.clear();
    member.probe_soon(now(1_400), PEER);
    let deadline = member.next_deadline();
    assert!(deadline <= now(1_400).monotonic + Duration::from_millis(250));
    member.tick(Now { monotonic: deadline, wall: WallTime(0) }, &mut out);
    assert!(sent(&out).iter().any(|(to, body)| *to == PEER && matches!(body, Body::Ping { .. })));
}

fn progress(nonce: u64, position: u64) -> LogProgress {
    LogProgress { nonce, position: Lsn(position) }
}

/// The node's reply to a boot claim from its peer.
fn answer_to(member: &mut Membership, claim: &BootClaim) -> Option<BootRecord> {
    let replies = sent(&deliver(member, Body::BootClaim(claim.clone())));
    match &replies[..] {
        [(PEER, Body::Known { nonce, boot_record: known })] if *nonce == claim.now.nonce => *known,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_claim_that_does_not_follow_the_remembered_boot_record_is_contradicted() {
    let mut member = member();
    let ack =
        |nonce, position| Body::Ack { number: 0, wall: WallTime(1), progress: progress(nonce, position) };
    assert_eq!(sent(&deliver(&mut member, ack(21, 1))), [(PEER, Body::Unknown { nonce: 21 })]);
    let first = OwnBootRecord::first(Incarnation(1), 21);
    assert_eq!(answer_to(&mut member, first.claim()), None);
    assert_eq!(sent(&deliver(&mut member, ack(21, 40))), []);
    let far = BootRecord { position: Lsn(40), ..first.claim().now };
    let copy = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(30), 22);
    assert_eq!(answer_to(&mut member, copy.claim()), Some(far));
    let asks = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(45), 23);
    assert_eq!(answer_to(&mut member, asks.claim()), None);
    assert_eq!(
        answer_to(&mut member, first.claim()),
        None,
        "the sender may be a copy that other members can detect"
    );
    let second = BootClaim { is_confirmed: true, ..asks.claim().clone() };
    assert_eq!(answer_to(&mut member, &second), None);
    let clone = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(45), 24);
    assert_eq!(answer_to(&mut member, clone.claim()), Some(second.now));
    assert_eq!(sent(&deliver(&mut member, ack(24, 50))), [(PEER, Body::Unknown { nonce: 24 })]);

    let mut out = Vec::new();
    member.tick(now(60_000), &mut out);
    let entries = out.into_iter().filter_map(|effect| match effect {
        Effect::Persist { entries, .. } => Some(entries),
        _ => None,
    });
    let kept: BTreeMap<MetaKey, Bytes> =
        entries.flatten().filter_map(|(key, value)| Some((key, value?))).collect();
    assert_eq!(Recovered::parse(&kept).unwrap().boot_records, BTreeMap::from([(PEER, second.now)]));
}

#[test]
fn log_progress_in_acknowledgements_is_remembered_without_a_write() {
    let mut member = member();
    let acknowledge = |member: &mut Membership, progress| {
        let mut out = Vec::new();
        member.on_progress(now(1_000), PEER, progress, &mut out);
        out
    };
    let unknown = [(PEER, Body::Unknown { nonce: 21 })];
    assert_eq!(sent(&acknowledge(&mut member, progress(21, 7))), unknown);
    assert_eq!(acknowledge(&mut member, progress(21, 8)), [], "a burst causes only one request");
    let first = OwnBootRecord::first(Incarnation(1), 21);
    assert_eq!(answer_to(&mut member, first.claim()), None);
    member.tick(now(60_000), &mut Vec::new());

    // From here on only acknowledgements carry the log position.
    for position in 41..=50 {
        assert_eq!(acknowledge(&mut member, progress(21, position)), [], "no message and no disk write");
    }
    let far = BootRecord { position: Lsn(50), ..first.claim().now };
    assert_eq!(member.runs().record_of(PEER), Some(&far));
    let copy = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(49), 22);
    assert_eq!(answer_to(&mut member, copy.claim()), Some(far));
    let after_a_crash = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(50), 23);
    assert_eq!(answer_to(&mut member, after_a_crash.claim()), None);
}

#[test]
fn a_start_is_denied_if_a_member_remembers_a_later_boot_record() {
    let mut member = member();
    let claim = member.runs().claim().clone();
    let effects = deliver(&mut member, Body::Unknown { nonce: NONCE });
    assert_eq!(sent(&effects), [(PEER, Body::BootClaim(claim.clone()))]);
    assert_eq!(deliver(&mut member, Body::Unknown { nonce: 1 }), [], "the nonce of an earlier boot");
    let believed = Effect::ClaimConfirmed(PEER);
    assert_eq!(
        deliver(&mut member, Body::Known { nonce: NONCE, boot_record: None }),
        std::slice::from_ref(&believed)
    );
    let remembers = BootRecord { directory: Incarnation(6), ..claim.now };
    assert_eq!(deliver(&mut member, Body::Known { nonce: 1, boot_record: Some(remembers) }), []);
    let less = BootRecord { directory: Incarnation(4), ..claim.now };
    assert_eq!(deliver(&mut member, Body::Known { nonce: NONCE, boot_record: Some(less) }), [believed]);
    let denied = Effect::Denied { by: PEER, remembers };
    assert_eq!(deliver(&mut member, Body::Known { nonce: NONCE, boot_record: Some(remembers) }), [denied]);
}

#[test]
fn updates_about_this_node_are_not_answered_while_a_higher_incarnation_is_written() {
    let mut member = member();
    let mut foreign = member.own().clone();
    foreign.incarnation = Incarnation(9);
    let update = |entry: &Entry| vec![MemberUpdate { entry: entry.clone(), health: Health::Alive }];
    let items = |entry: &Entry| Body::Items { updates: update(entry) };
    let effects = deliver(&mut member, items(&foreign));
    let kept = persists(&effects);
    let [(token, _)] = &kept[..] else { panic!("{effects:?}") };
    assert_eq!(sent(&effects), []);
    assert_eq!(deliver(&mut member, items(&foreign)), [], "a repeated message changes nothing either");
    member.persisted(now(20), *token, &mut Vec::new());
    assert!(member.own().age() > foreign.age());
    let answer = sent(&deliver(&mut member, items(&foreign)));
    assert_eq!(answer, [(PEER, Body::Correction { updates: update(member.own()) })]);
}
