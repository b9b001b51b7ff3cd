use starling_core::causality::{
    Applied, Change, Compact, ConditionalWrite, Dot, Expected, Guard, OperationId, Put, PutKind, Record,
};
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, ClusterId, GcEpoch, Incarnation, Lsn, NodeId};
use starling_core::ring::replicas::Replicas;
use starling_core::ring::slot::Slot;
use starling_core::ring::version::RingVersion;
use starling_core::ring::view::RingView;
use starling_core::stored_value::StoredValue;
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::changes::{ChangePage, PollChanges, WatchCursor};
use starling_core::wire::client::Answer;
use starling_core::wire::history::{HistoryPage, HistoryReply, KeySnapshot};

use super::cursor::{self, Pages};
use super::states::{KeyStates, Report};
use super::versions::{self, KeyRecords, KeyVersions, Logs};
use crate::output::Output;
use crate::replication::harness::{B, C, Harness, OWN, TIMEOUT, entry, key};
use crate::replication::operation::Event;

const REPLICAS: [NodeId; 3] = [OWN, B, C];

/// The record after another actor has overwritten its values with the number `at`.
fn put(old: &Record, at: u64) -> Record {
    write(old, Actor(at), at, PutKind::plain(Some(at.to_string().into())))
}

fn write(old: &Record, actor: Actor, at: u64, kind: PutKind) -> Record {
    let operation = OperationId { started: WallTime(at), nonce: 1_000 + at };
    let put =
        Put { context: old.context().clone(), ..Put::new(kind, Dot { actor, at: Timestamp(at) }, operation) };
    let Applied::Changed { record, .. } = Record::apply(&Change::Put(put), Some(old)) else { panic!() };
    record
}

/// The record after a node has overwritten its values with the number `at`.
fn put_via(node: NodeId, old: &Record, at: u64) -> Record {
    write(old, Actor(node.0), at, PutKind::plain(Some(at.to_string().into())))
}

fn ballot(round: u64) -> Ballot {
    Ballot { round, actor: Actor(1) }
}

/// The register's state after the ballot with this `round` has written the number `round` as the value.
fn swap(old: &Record, round: u64) -> Record {
    let operation = OperationId { started: WallTime(round), nonce: round };
    let value = Some(round.to_string().into());
    let write = ConditionalWrite {
        is_lease: false,
        is_keyed: false,
        guard: Guard::Unchanged(old.context().clone()),
        value,
        expires: None,
        operation,
        is_repetition: false,
    };
    old.next_state(ballot(round), Some(&write.into()), WallTime(0)).0
}

/// Renders the reported states, with `...` before one that is marked, and then `?` if the key is undecided. `before`
/// has the records of `OWN`, `B` and `C` in that order; a shorter list means that the rest did not reply.
fn report(before: &[&Record], logged: &[(NodeId, &Record)]) -> String {
    Case::new(before, logged).report()
}

fn report_with_steady(steady: &[NodeId], before: &[&Record], logged: &[(NodeId, &Record)]) -> String {
    let mut case = Case::new(before, logged);
    case.logs.steady = steady.iter().copied().collect();
    case.report()
}

/// A poll's findings about one key.
struct Case {
    records: KeyRecords,
    logs: Logs,
    next_replicas: [NodeId; 3],
}

impl Case {
    /// All writes are recent. Each node's actor has the node's number.
    fn new(before: &[&Record], logged: &[(NodeId, &Record)]) -> Case {
        let records = KeyRecords {
            before: REPLICAS.into_iter().zip(before.iter().copied().cloned()).collect(),
            logged: (1..)
                .zip(logged)
                .map(|(lsn, (node, record))| (*node, Lsn(lsn), (*record).clone()))
                .collect(),
            ..KeyRecords::default()
        };
        let actors = REPLICAS.map(|node| (node, Actor(node.0))).into();
        Case {
            records,
            logs: Logs { steady: REPLICAS.into(), actors, ..Logs::default() },
            next_replicas: REPLICAS,
        }
    }

    fn states(&self) -> KeyStates<'_> {
        let replicas =
            versions::Replicas { current: &REPLICAS, next: &self.next_replicas, are_changing: false };
        KeyStates::new(KeyVersions::new(&self.records, replicas, &self.logs))
    }

    /// The report if the cursor passes every entry.
    fn report(&self) -> String {
        render(self.states().report(|_, _| true))
    }

    /// The report if the cursor stays before the entries that are in flight.
    fn report_early(&self) -> String {
        let states = self.states();
        let waits =
            Vec::from_iter(self.records.logged.iter().filter(|(.., record)| states.waits_for(record)));
        render(states.report(|node, lsn| !waits.iter().any(|entry| entry.0 == node && entry.1 <= lsn)))
    }
}

fn render(report: Report) -> String {
    let states = report.steps.iter().map(|step| {
        let values = step.state.shown_at(WallTime(0)).values().join(&b'+');
        format!("{}{}", if step.has_skipped { "..." } else { "" }, String::from_utf8(values).unwrap())
    });
    states.chain(report.is_undecided.then(|| "?".to_owned())).collect::<Vec<_>>().join(" ")
}

#[test]
fn logs_are_merged_in_causal_order_and_repairs_are_not_reported() {
    let none = &Record::default();
    let (one, rival) = (&put(none, 5), &put(none, 7));
    // This writer's clock is behind.
    let two = &put(one, 2);
    assert_eq!(report(&[none; 3], &[(OWN, two), (B, one), (B, two), (C, one)]), "5 2");
    assert_eq!(report(&[two, two, none], &[(C, one), (C, two)]), "");
    assert_eq!(report(&[two, none], &[(B, one)]), "?", "never older than what a replica had");
    let both = &one.merged(rival);
    assert_eq!(report(&[one, one, none], &[(C, rival)]), "?", "a later get may miss a write on one replica");
    assert_eq!(report(&[one, one, none], &[(C, rival), (C, both), (B, both)]), "5+7");
    assert_eq!(report(&[none], &[(OWN, one)]), "?", "a single replica cannot settle the state");
    assert_eq!(report(&[none; 3], &[(NodeId(99), one)]), "?", "a hint may predate tombstone GC");
}

#[test]
fn write_in_flight_is_left_for_the_next_poll() {
    let none = &Record::default();
    let one = &put_via(OWN, none, 1);
    let two = &put_via(OWN, one, 2);
    let report =
        |next_replicas, logged| Case { next_replicas, ..Case::new(&[none; 3], logged) }.report_early();
    let logs = [
        [(OWN, one), (OWN, two), (B, one)],
        [(OWN, one), (B, two), (C, two)],
        [(OWN, one), (OWN, two), (C, one)],
        [(OWN, one), (B, one), (NodeId(99), two)],
    ];
    assert_eq!(report(REPLICAS, &logs[0]), "1");
    assert_eq!(
        report(REPLICAS, &logs[1]),
        "1",
        "the coordinator's log may have other writes before the second"
    );
    // A ring change replaces C, so a quorum needs both of the others.
    let next = [OWN, B, NodeId(99)];
    assert_eq!(report(next, &logs[2]), "");
    assert_eq!(report(next, &logs[3]), "1");
}

#[test]
fn concurrent_writes_are_reported_before_any_replica_has_all_of_them() {
    let none = &Record::default();
    let [a, b, c] = &[(OWN, 1), (B, 2), (C, 3)].map(|(node, at)| put_via(node, none, at));
    let logged = [(OWN, a), (OWN, &a.merged(b)), (B, b), (B, &b.merged(c)), (C, c), (C, &c.merged(a))];
    assert_eq!(Case::new(&[none; 3], &logged).report_early(), "1 1+2 1+2+3");
}

#[test]
fn passed_entry_brings_in_the_writes_that_it_has_replaced() {
    let none = &Record::default();
    let one = &put_via(OWN, none, 1);
    let two = &put_via(OWN, one, 2);
    let case = Case::new(&[none; 3], &[(OWN, one), (OWN, two), (OWN, &put_via(OWN, two, 3)), (B, two)]);
    assert_eq!(render(case.states().report(|node, _| node == B)), "1 2");
}

#[test]
fn record_beyond_a_page_confirms_a_write() {
    let none = &Record::default();
    let one = &put_via(OWN, none, 1);
    let mut case = Case::new(&[none; 3], &[(OWN, one)]);
    case.records.latest.insert(B, put_via(OWN, one, 2));
    assert_eq!(case.report_early(), "1");
}

#[test]
fn state_is_marked_if_the_log_of_its_coordinator_may_have_others_before_it() {
    let none = &Record::default();
    let puts = Vec::from_iter((1..=70).scan(none.clone(), |record, at| {
        *record = put_via(C, record, at);
        Some(record.clone())
    }));
    let without_c = |old, new| report(&[old; 2], &[(OWN, new), (B, new)]);
    assert_eq!(without_c(&puts[0], &puts[1]), "2");
    assert_eq!(without_c(&puts[0], &puts[2]), "...3");
    assert_eq!(without_c(&puts[68], &puts[69]), "...70", "the window of marks is full");
    assert_eq!(report(&[&puts[68]; 3], &[(B, &puts[69]), (C, &puts[69])]), "70");
    let count = &write(none, Actor(C.0), 1, PutKind::Increment(1));
    assert_eq!(without_c(none, count), "...1", "increments leave no marks");
    assert_eq!(report(&[none; 3], &[(B, count), (C, count)]), "1");
}

#[test]
fn state_is_marked_if_the_cursor_has_passed_its_write_without_a_report() {
    let none = &Record::default();
    let one = &put_via(OWN, none, 1);
    let two = &put_via(OWN, one, 2);
    let mut case = Case::new(&[two, none, none], &[(B, one), (B, two)]);
    assert_eq!(case.report(), "2");
    case.logs.undecided_through = Some(Timestamp(2));
    assert_eq!(case.report(), "...2");
}

#[test]
fn key_that_is_written_again_after_gc_needs_no_read() {
    let deleted = &write(&Record::default(), Actor(OWN.0), 1, PutKind::Delete);
    let again = &put_via(B, &Record::default(), 2).merged(&Record::promise(ballot(3), GcEpoch(1)));
    assert_eq!(report(&[deleted; 3], &[(B, again), (C, again)]), "2");
}

#[test]
fn state_after_gc_is_marked_if_the_removed_write_was_not_confirmed() {
    let none = &Record::default();
    let deleted = &write(none, Actor(OWN.0), 1, PutKind::Delete);
    let again = &put_via(B, none, 2).merged(&Record::promise(ballot(3), GcEpoch(1)));
    assert_eq!(report(&[none; 3], &[(OWN, deleted), (B, again), (C, again)]), "...2 ?");
}

#[test]
fn write_that_races_with_a_gc_round_is_not_missed() {
    let old = &put(&put(&Record::default(), 1), 2);
    let (certified, writing, marks_before) = (old.hash(b"k"), Vec::new(), WallTime(3));
    let round = Compact { certified, epoch: GcEpoch(1), writing, marks_before };
    let Applied::Changed { record: compacted, .. } = Record::apply(&Change::Compact(round), Some(old)) else {
        panic!()
    };
    let new = &put(old, 5);
    assert_eq!(report(&[&compacted, old, old], &[(B, new), (C, new)]), "2 ?");
    assert_eq!(
        report(&[&compacted, old, old], &[(B, new), (C, new), (OWN, &compacted.merged(new))]),
        "2 ...5"
    );
}

#[test]
fn retry_that_only_an_old_record_recognises_is_undecided() {
    let first = &put(&Record::default(), 1);
    // This write is late enough to evict the mark of the first.
    let later = &put(first, 99_000);
    let (dot, operation) =
        (Dot { actor: Actor(2), at: Timestamp(2) }, OperationId { started: WallTime(1), nonce: 1_001 });
    let retry = Change::Put(Put::new(PutKind::plain(Some("1".into())), dot, operation));
    let Applied::Changed { record: both, .. } = &Record::apply(&retry, Some(later)) else { panic!() };
    assert_eq!(report(&[first; 3], &[(OWN, both), (B, both)]), "?");
}

#[test]
fn only_chosen_states_of_a_register_are_reported() {
    let first = &swap(&Record::default(), 1);
    let (dropped, third) = (&swap(first, 2), &swap(first, 3));
    let fourth = &swap(third, 4);
    let late_vote = &dropped.merged(&Record::promise(ballot(3), GcEpoch::default()));
    assert_eq!(Case::new(&[first; 3], &[(OWN, dropped)]).report_early(), "");
    assert_eq!(report(&[first; 3], &[(OWN, dropped)]), "?");
    assert_eq!(report(&[third, third, first], &[(C, third)]), "");
    let former = NodeId(99);
    assert_eq!(
        report(&[third, third, first], &[(former, third)]),
        "3",
        "its vote may have been the deciding one"
    );
    assert_eq!(report(&[first; 3], &[(OWN, dropped), (B, late_vote)]), "?");
    let logged = [(OWN, dropped), (B, third), (B, fourth), (C, fourth)];
    assert_eq!(Case::new(&[first; 3], &logged).report_early(), "3 4");
    let logged = [(OWN, dropped), (OWN, third), (B, third)];
    assert_eq!(Case::new(&[first; 2], &logged).report_early(), "");
    assert_eq!(report(&[first; 2], &logged), "...3", "the silent replica may have voted for the other state");
    assert_eq!(report(&[first; 2], &[(OWN, fourth), (B, fourth)]), "...4");
}

#[test]
fn votes_beyond_a_page_count() {
    let first = &swap(&Record::default(), 1);
    let mut case = Case::new(&[first; 3], &[(OWN, &swap(first, 3))]);
    case.records.later_votes = vec![(B, ballot(3))];
    assert_eq!(case.report_early(), "3");
    case.records.later_votes.push((B, ballot(2)));
    assert_eq!(case.report_early(), "", "C may have voted for an earlier ballot too");
}

#[test]
fn conversion_to_a_register_needs_no_read_and_a_refusal_is_no_change() {
    let none = &Record::default();
    let plain = &put_via(OWN, none, 5);
    let first = &swap(plain, 6);
    let logged = [(OWN, plain), (OWN, first), (B, first)];
    assert_eq!(Case::new(&[none; 3], &logged).report_early(), "5 6");
    assert_eq!(report(&[first, none, none], &[(B, plain), (C, plain)]), "");
    let unchanged = &first.next_state(ballot(7), None, WallTime(0)).0;
    assert_eq!(report(&[first; 3], &[(OWN, unchanged), (B, unchanged)]), "");
}

#[test]
fn plain_write_after_the_first_ballot_is_not_reported() {
    let none = &Record::default();
    let plain = &put(none, 5);
    let logged = [(OWN, plain), (B, plain), (OWN, &swap(plain, 6))];
    assert_eq!(report(&[none, none], &logged), "5 ?");
    assert_eq!(report(&[none, &put(none, 4)], &logged), "?", "its writer's clock may be behind");
    assert_eq!(report(&[none, &put(none, 7)], &logged), "?");
}

#[test]
fn register_that_was_collected_before_a_majority_showed_its_deletion_is_undecided() {
    let (none, first) = (&Record::default(), &swap(&Record::default(), 1));
    let last = &swap(first, 2);
    let (certified, marks_before) = (last.hash(b"k"), WallTime(9));
    let close = Change::Compact(Compact { certified, epoch: GcEpoch(1), writing: Vec::new(), marks_before });
    let Applied::Changed { record: closed, .. } = Record::apply(&close, Some(last)) else { panic!() };
    assert_eq!(report(&[first, none, none], &[(OWN, last), (OWN, &closed)]), "?");
    assert_eq!(report(&[last, last, none], &[(OWN, &closed)]), "");
}

#[test]
fn copy_of_a_discarded_proposal_is_not_a_vote() {
    let (none, first) = (&Record::default(), &swap(&Record::default(), 1));
    let (dropped, third) = (&swap(first, 2), &swap(first, 3));
    let logged = [(OWN, dropped), (B, first), (B, dropped)];
    assert_eq!(report_with_steady(&[OWN], &[first, none], &logged), "?");
    assert_eq!(report_with_steady(&[OWN, C], &[first, none, first], &logged), "?");
    let logged = [&logged[..], &[(B, third), (C, third), (OWN, third)]].concat();
    assert_eq!(report_with_steady(&[OWN, C], &[first, none, first], &logged), "...3");
}

#[test]
fn every_atomic_update_of_a_session_is_reported() {
    let update = |old: &Record, round: u64| {
        let (guard, value) = (Guard::Atomic(Expected::Anything), Some(round.to_string().into()));
        let operation = OperationId { started: WallTime(round), nonce: 0 };
        let write = ConditionalWrite {
            is_lease: false,
            is_keyed: false,
            guard,
            value,
            expires: None,
            operation,
            is_repetition: false,
        };
        old.next_state(ballot(round), Some(&write.into()), WallTime(0)).0
    };
    let first = &update(&Record::default(), 1);
    let second = &update(first, 2);
    let third = &update(second, 3);
    assert_eq!(third.operations().iter().count(), 1, "the session keeps only its latest mark");
    assert_eq!(report(&[first; 3], &[(OWN, second), (B, second), (OWN, third), (B, third)]), "2 3");
}

/// Runs a poll in which `voters` have logged the state `new`, and all members held `old` at the cursor.
fn poll(
    harness: &mut Harness,
    cursor: Option<WatchCursor>,
    voters: &[NodeId],
    [old, new]: [&Record; 2],
) -> ChangePage {
    let (origin, poll) = (harness.next_client_request(), PollChanges { prefix: key(), cursor });
    harness.with_env(|coordinator, env| coordinator.start_on_range(origin, poll.into(), TIMEOUT, env));
    let (request, members) = (harness.request(), Vec::from_iter(harness.view.members()));
    let pages = members.iter().map(|member| {
        let vote = voters.contains(member).then(|| (Lsn(1), key(), StoredValue::encode(&key(), new)));
        let (changes, end) = (Vec::from_iter(vote), Lsn(voters.contains(member).into()));
        let page = HistoryPage {
            after: Lsn(0),
            has_gap: false,
            changes,
            collected: Vec::new(),
            through: end,
            end,
            is_steady: true,
            actor: Actor(member.0),
        };
        (*member, HistoryReply::Changes(page))
    });
    let held = KeySnapshot { before: StoredValue::encode(&key(), old), latest: None, votes: Vec::new() };
    let snapshot = HistoryReply::Snapshot { through: Lsn(1), keys: vec![(key(), Some(held))] };
    for (from, reply) in pages.chain(members.iter().map(|member| (*member, snapshot.clone()))) {
        let event = Event::History { from, directory: Incarnation::default(), reply };
        for output in harness.with_env(|coordinator, env| coordinator.handle(request, event, env)) {
            if let Output::Respond { answer: Answer::Changes(page), .. } = output {
                return page;
            }
        }
    }
    panic!("the poll did not finish");
}

#[test]
fn votes_of_the_old_replicas_do_not_choose_a_state_while_its_slot_moves() {
    let first = &swap(&Record::default(), 1);
    let states = [first, &swap(first, 2)];
    let reported = |mut harness: Harness| {
        let cursor = poll(&mut harness, None, &[], states).cursor;
        let page = poll(&mut harness, Some(cursor), &[B, C], states);
        (page.changes.len(), page.undecided)
    };
    assert_eq!(reported(Harness::new()), (1, Vec::new()));
    let mut changing = (4..).map(|new| Harness::in_joint_stage(&[OWN, B, C], &[OWN, B, C, NodeId(new)]));
    let replaces_c = |harness: &Harness| {
        harness.view.slot(Slot::of_key(&key())).quorum_sets().any(|replicas| !replicas.contains(&C))
    };
    assert_eq!(reported(changing.find(replaces_c).unwrap()), (0, vec![key()]));
}

#[test]
fn unread_log_resets_a_watch_after_the_replica_count_has_halved() {
    let nodes = |count| Vec::from_iter([OWN, B, C].into_iter().chain((90..).map(NodeId)).take(count));
    let none = &Record::default();
    let states = [none; 2];
    // Changes the number of members between two polls. Returns the cursor's new peak, or `None` after a reset.
    let peak_after = |before, most_replicas, after| {
        let start = poll(&mut Harness::with_members(&nodes(before)), None, &[], states).cursor;
        let mut harness = Harness::after_ring_change(&nodes(before), &nodes(after));
        let page = poll(&mut harness, Some(WatchCursor { most_replicas, ..start }), &[], states);
        (!page.is_reset).then_some(page.cursor.most_replicas)
    };
    assert_eq!(peak_after(3, None, 1), None);
    assert_eq!(peak_after(5, Some(4), 2), None);
    assert_eq!(peak_after(7, Some(6), 6), None);
    assert_eq!(peak_after(3, None, 2), Some(None));
    assert_eq!(peak_after(7, None, 6), Some(None));
    assert_eq!(peak_after(7, Some(5), 6), Some(Some(5)));
    assert_eq!(peak_after(6, Some(6), 7), Some(None), "every log was read");
}

#[test]
fn unread_log_of_a_joining_node_does_not_reset_a_watch() {
    let none = &Record::default();
    let states = [none; 2];
    let mut harness = Harness::in_joint_stage(&[OWN], &[OWN, B, C]);
    let mut old = poll(&mut harness, None, &[], states).cursor;
    old.ring = RingVersion::FIRST;
    old.logs.entry(C).and_modify(|log| log.gap_at = Some(old.caught_up_at));
    assert!(!poll(&mut harness, Some(old), &[], states).is_reset);
}

#[test]
fn cursor_records_more_than_three_replicas() {
    let entries = Vec::from_iter((1..=6).map(|node| entry(NodeId(node))));
    let view = |count| RingView::build(ClusterId(7), Replicas::new(count).unwrap(), &entries).unwrap();
    let recorded = |count| cursor::at_present(&view(count), &Pages::new(), WallTime(0)).most_replicas;
    assert_eq!([3, 5, 7].map(recorded), [None, Some(5), Some(6)]);
}
