use std::collections::BTreeSet;

use super::super::testing::{entry, update};
use super::*;

const PEER: NodeId = NodeId(2);

fn at(ms: u64) -> Moment {
    Moment(ms * 1_000)
}

fn table(members: u64) -> MemberTable {
    let mut table = MemberTable::new(entry(1), None, Vec::new(), 100);
    (2..=members).for_each(|id| {
        table.merge(update(id, Health::Alive));
    });
    table
}

/// The same table on another member.
fn seen_by(own: u64, table: &MemberTable) -> MemberTable {
    MemberTable::new(entry(own), None, table.iter().cloned().collect(), 100)
}

fn detector() -> Heartbeats {
    Heartbeats::new(&MembershipConfig::default(), 0)
}

#[test]
fn every_member_watches_all_others_in_a_small_cluster() {
    assert_eq!(detector().prober.choose_watched(&table(8)).len(), 7);
}

#[test]
fn each_member_of_a_large_cluster_has_the_configured_number_of_observers() {
    let table = table(50);
    let mut watchers: BTreeMap<NodeId, usize> = BTreeMap::new();
    for own in 1..=50 {
        let watched = detector().prober.choose_watched(&seen_by(own, &table));
        assert_eq!(watched.len(), 5);
        watched.into_iter().for_each(|id| *watchers.entry(id).or_default() += 1);
    }
    assert!(watchers.values().all(|&count| count == 5));
}

#[test]
fn down_members_are_watched_but_do_not_count_as_observers() {
    let mut table = table(50);
    (2..=40).for_each(|id| {
        table.worsen_health(NodeId(id), Health::Down);
    });
    let mut watchers: BTreeMap<NodeId, usize> = BTreeMap::new();
    for own in (41..=50).chain([1]) {
        for id in detector().prober.choose_watched(&seen_by(own, &table)) {
            *watchers.entry(id).or_default() += 1;
        }
    }
    assert!((2..=40).all(|id| watchers[&NodeId(id)] >= 5));
}

/// Evaluates every 100 ms and returns each action with its time in milliseconds.
fn run(detector: &mut Heartbeats, table: &mut MemberTable, from: u64, until: u64) -> Vec<(u64, Action)> {
    detector.prober.watched = BTreeSet::from([PEER]);
    let mut actions = Vec::new();
    for ms in (from..=until).step_by(100) {
        for judgement in detector.evaluate(at(ms), table) {
            if let Action::Declare(id, health) = judgement {
                table.worsen_health(id, health);
            }
            actions.push((ms, judgement));
        }
    }
    actions
}

#[test]
fn a_silent_member_is_pinged_indirectly_then_suspected_then_down() {
    let (mut detector, mut table) = (detector(), table(2));
    detector.prober.links.record_ping(at(0), PEER, false);
    let actions = run(&mut detector, &mut table, 0, 10_000);
    let suspect = Action::Declare(PEER, Health::Suspect);
    let down = Action::Declare(PEER, Health::Down);
    assert_eq!(actions, [(1_500, Action::PingIndirectly(PEER)), (2_500, suspect), (5_500, down)]);
}

#[test]
fn an_indirect_ack_prevents_suspicion_and_a_refutation_restarts_detection() {
    let (mut detector, mut table) = (detector(), table(2));
    detector.prober.links.record_ping(at(0), PEER, false);
    run(&mut detector, &mut table, 0, 2_000);
    detector.on_indirect_ack(at(2_000), PEER);
    assert_eq!(run(&mut detector, &mut table, 2_000, 3_400), []);
    let actions = run(&mut detector, &mut table, 3_500, 4_500);
    assert_eq!(
        actions,
        [(3_500, Action::PingIndirectly(PEER)), (4_500, Action::Declare(PEER, Health::Suspect))]
    );
    let mut refutation = update(2, Health::Alive);
    refutation.entry.version += 1;
    table.merge(refutation);
    let number = detector.prober.links.record_ping(at(4_600), PEER, false);
    detector.prober.links.on_ack(at(4_650), PEER, number);
    assert_eq!(run(&mut detector, &mut table, 4_700, 20_000), []);
}

#[test]
fn member_that_sends_messages_but_no_acks_gets_more_time() {
    let (mut detector, mut table) = (detector(), table(2));
    detector.prober.links.record_ping(at(0), PEER, false);
    let mut first = None;
    for ms in (0..20_000).step_by(100) {
        detector.prober.links.on_message(at(ms), PEER);
        if let Some(&(when, judgement)) = run(&mut detector, &mut table, ms, ms).first() {
            first.get_or_insert((when, judgement));
        }
    }
    assert_eq!(first, Some((4_500, Action::PingIndirectly(PEER))));
}

#[test]
fn a_late_wakeup_stretches_the_timeouts() {
    let (mut detector, mut table) = (detector(), table(2));
    detector.prober.links.record_ping(at(0), PEER, false);
    detector.prober.local_health.on_late_wakeup(Duration::from_millis(700));
    let actions = run(&mut detector, &mut table, 0, 10_000);
    assert_eq!(actions.first(), Some(&(3_000, Action::PingIndirectly(PEER))));
}

#[test]
fn timeouts_grow_while_no_member_responds() {
    let (mut detector, table) = (detector(), table(4));
    detector.prober.watched = (2..=4).map(NodeId).collect();
    for id in (2..=4).map(NodeId) {
        let number = detector.prober.links.record_ping(at(0), id, false);
        detector.prober.links.on_ack(at(10), id, number);
        detector.prober.links.record_ping(at(1_000), id, false);
    }
    (0..5).for_each(|_| detector.prober.begin_period(at(2_000), &table));
    assert_eq!(detector.prober.local_health.timeout_factor(), 3);
    let number = detector.prober.links.record_ping(at(2_100), PEER, false);
    detector.prober.links.on_ack(at(2_110), PEER, number);
    detector.prober.begin_period(at(2_200), &table);
    assert_eq!(detector.prober.local_health.timeout_factor(), 2);
}

/// This leaves time for gossip in the 30 s that a cluster of this size may take to converge.
#[test]
fn a_thousand_members_are_checked_within_20_seconds_without_bursts() {
    let others = (2..=1_000).map(|id| update(id, Health::Alive)).collect();
    let mut table = MemberTable::new(entry(1), None, others, 100);
    let mut prober = Prober::new(&MembershipConfig::default(), 0);
    prober.update_watched(Moment(0), &mut table);
    (2..=1_000).for_each(|id| prober.links.probe_soon(Moment(0), NodeId(id)));
    for second in 0..20 {
        let now = Moment(0) + Duration::from_secs(second);
        prober.begin_period(now, &table);
        let due = prober.take_due(now, &table);
        assert!(due.len() < 100, "{} pings at once", due.len());
        for id in due {
            let number = prober.links.record_ping(now, id, false);
            prober.links.on_ack(now, id, number);
        }
    }
    assert!((2..=1_000).all(|id| prober.links.is_reachable(NodeId(id))));
}
