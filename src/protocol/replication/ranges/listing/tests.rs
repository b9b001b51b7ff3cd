use std::time::Duration;

use starling_core::id::SessionId;
use starling_core::ring::view::SlotDigest;
use starling_core::wire::client::RangeRequest;
use starling_core::wire::keys::KeyRange;
use starling_storage::op::Ticket;

use super::*;
use crate::disk_tracker::{DiskPurpose, ReplicaPurpose};
use crate::output::Output;
use crate::replication::harness::{B, C, Harness, OWN, key, messages_in};

fn page(keys: &[(&'static str, KeyState)], through: Option<&'static str>) -> KeyPage {
    let keys = keys.iter().map(|(key, state)| (Bytes::from_static(key.as_bytes()), *state)).collect();
    KeyPage { keys, through: through.map(|key| Bytes::from_static(key.as_bytes())), gaps: SlotSet::new() }
}

fn listed(keys: &[&'static str], undecided: &[u32], through: Option<&'static str>) -> ListedKeys {
    let bytes = |key: &&'static str| Bytes::from_static(key.as_bytes());
    ListedKeys {
        keys: keys.iter().map(bytes).collect(),
        undecided: undecided.to_vec(),
        through: through.as_ref().map(bytes),
    }
}

use KeyState::{Deleted, Mixed, Unexpired, Values};

/// Merges the pages of `OWN` and `B`, when keys have these sets of replicas.
fn merged(pages: &[KeyPage], ask: ListKeys, sets: &[&[NodeId]]) -> ListedKeys {
    let pages = [OWN, B].into_iter().zip(pages.iter().cloned()).collect();
    merge(pages, &ask, |_| Quorum::over(sets.iter().copied(), Level::Majority))
}

#[test]
fn pages_are_merged_up_to_the_end_of_the_shortest() {
    let one = page(&[("a", Values), ("b", Values), ("c", Values), ("d", Deleted), ("e", Mixed)], Some("e"));
    let other = page(&[("a", Values), ("b", Values), ("c", Deleted), ("d", Deleted), ("f", Values)], None);
    let pages = [one, other];
    let first = |keys_max| merged(&pages, ListKeys { keys_max, ..ask() }, &[&[OWN, B, C]]);
    assert_eq!(
        first(9),
        listed(&["a", "b", "c", "e"], &[2, 3], Some("e")),
        "only one replica has listed all keys after e"
    );
    assert_eq!(first(3), listed(&["a", "b", "c"], &[2], Some("c")));
    assert_eq!(merged(&pages[1..], ask(), &[&[OWN]]), listed(&["a", "b", "f"], &[], None));
    assert_eq!(merged(&[page(&[("a", Deleted)], Some("a"))], ask(), &[&[OWN]]), listed(&[], &[], Some("a")));
}

#[test]
fn merged_page_is_bounded_in_bytes() {
    let key = |byte| Bytes::from(vec![byte; KEY_PAGE_BYTES_MAX / 2]);
    let page_of =
        |bytes: [u8; 2]| KeyPage { keys: bytes.map(|byte| (key(byte), Values)).into(), ..KeyPage::default() };
    let listed = merged(&[page_of([1, 3]), page_of([2, 4])], ask(), &[&[OWN, B, C]]);
    assert!(listed.keys == [key(1), key(2)] && listed.through == Some(key(2)));
}

#[test]
fn reverse_pages_are_merged_down_to_the_greatest_end() {
    let one = page(&[("d", Values), ("c", Values)], Some("c"));
    let other = page(&[("d", Values), ("b", Values), ("a", Values)], Some("a"));
    let ask = ListKeys { range: KeyRange { reverse: true, ..KeyRange::default() }, ..ask() };
    assert_eq!(merged(&[one, other], ask, &[&[OWN, B, C]]), listed(&["d", "c"], &[1], Some("c")));
}

#[test]
fn key_is_decided_only_by_a_majority_of_each_replica_set() {
    let pages = [page(&[("a", Values), ("b", Values)], None), page(&[("a", Values), ("c", Deleted)], None)];
    assert_eq!(merged(&pages, ask(), &[&[OWN, B, C]]), listed(&["a", "b", "c"], &[1, 2], None));
    assert_eq!(merged(&pages, ask(), &[&[OWN, B, C], &[OWN, C]]).undecided, [0, 1, 2]);
}

#[test]
fn key_with_a_ttl_is_decided_only_on_request_and_by_a_majority() {
    let one = page(&[("a", Unexpired), ("b", Unexpired), ("c", Unexpired), ("d", Unexpired)], None);
    let pages = [one, page(&[("a", Unexpired), ("c", Mixed), ("d", Values)], None)];
    let undecided =
        |judges_expiry| merged(&pages, ListKeys { judges_expiry, ..ask() }, &[&[OWN, B, C]]).undecided;
    assert_eq!(undecided(true), [1, 2, 3]);
    assert_eq!(undecided(false), [0, 1, 2, 3]);
}

#[test]
fn deleted_key_is_listed_only_on_request_and_as_undecided() {
    let pages = [(); 2].map(|()| page(&[("a", Values), ("b", Deleted)], None));
    let list = |includes_deleted| merged(&pages, ListKeys { includes_deleted, ..ask() }, &[&[OWN, B, C]]);
    assert_eq!(list(false), listed(&["a"], &[], None));
    assert_eq!(list(true), listed(&["a", "b"], &[1], None));
}

fn ask() -> ListKeys {
    ListKeys { keys_max: 9, judges_expiry: true, ..ListKeys::default() }
}

fn start(harness: &mut Harness) -> Vec<Output> {
    start_with(harness, Level::Majority)
}

fn start_with(harness: &mut Harness, r: Level) -> Vec<Output> {
    let origin = Origin::Client { session: SessionId(1), id: 1 };
    harness.with_env(|coordinator, env| {
        coordinator.start_on_range(origin, ListKeys { r, ..ask() }.into(), Duration::from_secs(5), env);
    })
}

/// The recipient and request id of each listing request among these outputs.
fn asked(out: &[Output]) -> Vec<(NodeId, RequestId)> {
    messages_in(out, |to, message| match message {
        PeerMessage::Keys(KeysMessage::Ask { request, .. }) => Some((to, *request)),
        _ => None,
    })
}

fn answers(out: Vec<Output>) -> Vec<Answer> {
    let answer = |output| match output {
        Output::Respond { answer, .. } => Some(answer),
        _ => None,
    };
    out.into_iter().filter_map(answer).collect()
}

fn reply(
    harness: &mut Harness,
    from: NodeId,
    request: RequestId,
    keys: &[(&'static str, KeyState)],
) -> Vec<Answer> {
    let event = Event::KeysListed { from, page: page(keys, None) };
    answers(harness.with_env(|coordinator, env| coordinator.handle(request, event, env)))
}

#[test]
fn listing_needs_replies_from_a_majority_of_replicas() {
    let mut harness = Harness::new();
    let asked = asked(&start(&mut harness));
    assert_eq!(asked.iter().map(|(node, _)| *node).collect::<Vec<_>>(), [B, C]);
    let request = asked[0].1;
    assert_eq!(reply(&mut harness, B, request, &[("a", Values)]), []);
    assert_eq!(reply(&mut harness, B, request, &[("a", Values)]), [], "a duplicate reply is ignored");
    let expected = Answer::Keys(listed(&["a", "b"], &[1], None));
    assert_eq!(reply(&mut harness, C, request, &[("a", Values), ("b", Values)]), [expected]);
}

#[test]
fn local_page_counts_once_it_is_durable() {
    let mut harness = Harness::new();
    let request = asked(&start(&mut harness))[0].1;
    assert_eq!(reply(&mut harness, B, request, &[("a", Values)]), []);
    assert_eq!(answers(harness.run_disk()), [Answer::Keys(listed(&["a"], &[0], None))]);
    assert_eq!(reply(&mut harness, C, request, &[]), [], "the listing has finished");
}

#[test]
fn silent_replicas_are_retried_and_named_in_the_error() {
    let mut harness = Harness::new();
    let first = asked(&start(&mut harness));
    let again = harness.wait_for(Duration::from_millis(300));
    assert_eq!(asked(&again), first);
    let out = answers(harness.wait_for(Duration::from_secs(6)));
    let [Answer::Refused(problem)] = &out[..] else { panic!("{out:?}") };
    assert_eq!(problem.code, Code::Timeout);
    assert!(!problem.message.contains("r=one"), "no replica has replied: {problem}");
}

#[test]
fn listing_restarts_when_the_ring_changes() {
    let mut harness = Harness::new();
    let request = asked(&start(&mut harness))[0].1;
    assert_eq!(reply(&mut harness, B, request, &[("a", Values)]), []);
    let fresh = asked(&harness.change_ring(&[OWN, B]))[0].1;
    assert_ne!(fresh, request);
    assert_eq!(
        reply(&mut harness, C, request, &[("a", Values)]),
        [],
        "a reply under the old ring is ignored"
    );
    assert_eq!(reply(&mut harness, B, fresh, &[]), []);
    assert_eq!(answers(harness.run_disk()), [Answer::Keys(listed(&[], &[], None))]);
}

#[test]
fn listing_fails_immediately_if_too_few_replicas_can_be_reached() {
    let mut harness = Harness::new();
    harness.lose_connections_to(&[B, C]);
    let out = answers(start(&mut harness));
    let [Answer::Refused(problem)] = &out[..] else { panic!("{out:?}") };
    assert_eq!(problem.code, Code::Unavailable);
    assert!(problem.message.contains("r=one would succeed"), "{problem}");
    assert_eq!(answers(start_with(&mut harness, Level::One)), []);
    assert_eq!(answers(harness.run_disk()), [Answer::Keys(listed(&[], &[], None))]);
    harness.lose_connections_to(&[C]);
    assert_eq!(asked(&start(&mut harness)).len(), 1);
}

#[test]
fn listing_of_available_slots_waits_only_for_reachable_replicas_and_names_its_gaps() {
    let mut harness = Harness::new();
    harness.lose_connections_to(&[C]);
    harness.make_unreadable(false);
    let request = RangeRequest::ListAvailable(ListKeys { r: Level::One, ..ask() });
    let origin = Origin::Client { session: SessionId(1), id: 1 };
    let out = harness.with_env(|coordinator, env| {
        coordinator.start_on_range(origin, request, Duration::from_secs(5), env)
    });
    let [(B, request)] = asked(&out)[..] else { panic!("{out:?}") };
    assert_eq!(answers(harness.run_disk()), [], "B may have the slot that this node cannot read");
    let refusal = Event::Refused { from: B, reason: PeerRefusal::Rebuilding };
    let out = harness.with_env(|coordinator, env| coordinator.handle(request, refusal, env));
    let available =
        AvailableKeys { gaps: SlotSet::from_iter([Slot::of_key(&key())]), ..AvailableKeys::default() };
    assert_eq!(answers(out), [Answer::AvailableKeys(Box::new(available))]);
}

#[test]
fn page_does_not_count_for_its_gaps() {
    let mut harness = Harness::new();
    let request = asked(&start(&mut harness))[0].1;
    let reply_without =
        |harness: &mut Harness, from, slot| {
            let page = KeyPage { gaps: SlotSet::from_iter(Slot::new(slot)), ..KeyPage::default() };
            answers(harness.with_env(|coordinator, env| {
                coordinator.handle(request, Event::KeysListed { from, page }, env)
            }))
        };
    assert_eq!(reply_without(&mut harness, B, 1), []);
    assert_eq!(reply_without(&mut harness, C, 1), []);
    assert_eq!(answers(harness.run_disk()), [], "only one replica has listed slot 1");
    assert_eq!(asked(&harness.wait_for(Duration::from_millis(300))), [(B, request), (C, request)]);
    assert_eq!(reply_without(&mut harness, C, 2), [Answer::Keys(listed(&[], &[], None))]);
}

#[test]
fn unreadable_slot_is_a_gap_unless_it_is_lost_during_the_read() {
    let mut harness = Harness::new();
    let (digest, request) = (harness.view.digest(), RequestId(1));
    let read = |harness: &mut Harness, digest| {
        let mut result = Ok(());
        harness.with_env(|_, env| result = key_pages::read(B, request, digest, KeyRange::default(), 9, env));
        harness.disk_requests.clear();
        result
    };
    let purpose =
        |gaps| Some(DiskPurpose::Replica(ReplicaPurpose::ListKeys { from: B, request, digest, gaps }));
    assert_eq!(read(&mut harness, digest), Ok(()));
    assert_eq!(harness.disk_tracker.take_purpose(Ticket(1)), purpose(SlotSet::new()));
    assert!(matches!(read(&mut harness, SlotDigest(7)), Err(PeerRefusal::OtherRing(_))));
    harness.make_unreadable(false);
    let gaps = SlotSet::from_iter([Slot::of_key(&key())]);
    assert_eq!(read(&mut harness, digest), Ok(()));
    assert_eq!(harness.disk_tracker.take_purpose(Ticket(2)), purpose(gaps.clone()));
    harness.with_env(|_, env| {
        let stored = KeyPage { keys: vec![(key(), Values)], ..KeyPage::default() };
        let on_read = |gaps| key_pages::on_read(digest, gaps, Some(stored.clone()), env);
        assert_eq!(on_read(SlotSet::new()), Err(PeerRefusal::Rebuilding), "lost during the read");
        let page = KeyPage { gaps: gaps.clone(), ..KeyPage::default() };
        assert_eq!(on_read(gaps.clone()), Ok(page));
    });
}
