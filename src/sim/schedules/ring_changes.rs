//! Schedules for ring changes, with writes that only some replicas have when the replica set changes.

use std::time::Duration;

use starling_core::rng::Rng;

use super::super::faults::both_ways;
use super::super::workload::Task;
use super::{Content, MAJORITY, Roles, Step, Trigger};

/// A replica leaves after a write that another replica missed. The node that takes over from the leaving
/// replica copied the key before the write, and is paused throughout the joint stage. After the change, a
/// read goes to the two nodes that missed the write.
pub(super) fn write_after_the_copying(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let next = roles.others.first().copied().unwrap_or(c);
    vec![
        Step::Await(Trigger::Changed(b)),
        Step::Leave(a),
        Step::Await(Trigger::Prepares(b)),
        Step::Wait(Duration::from_millis(rng.between(1, 900))),
        Step::Cut(vec![(a, c), (b, c)]),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(0)),
        Step::Await(Trigger::Joint(b)),
        Step::Pause(next),
        Step::Await(Trigger::Changed(c)),
        Step::Cut(roles.links_of(a)),
        Step::Cut(roles.links_of(b)),
        Step::Resume(next),
        Step::Request(1, Task::Read(MAJORITY), vec![c, next]),
        Step::Await(Trigger::Answered(1)),
    ]
}

/// A replica leaves, and two old replicas do not learn that the change has finished. One client writes to the
/// new replicas, and another reads from the old ones.
pub(super) fn former_replicas_stay_behind(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let others: Vec<usize> = roles.others.iter().copied().chain([c]).collect();
    vec![
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(0)),
        Step::Await(Trigger::Changed(b)),
        Step::Leave(a),
        Step::Await(Trigger::Joint(b)),
        Step::Wait(Duration::from_millis(rng.between(1, 900))),
        Step::Cut(both_ways(&[a, b], &others)),
        Step::Await(Trigger::Changed(c)),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![c]),
        Step::Await(Trigger::Answered(0)),
        Step::Request(1, Task::Read(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(1)),
    ]
}

/// A coordinator misses the joint stage, but another old replica does not. After the new replicas have copied
/// the key, the coordinator stores a write on itself and on that old replica. After the change, a client
/// reads from the new replicas.
pub(super) fn coordinator_stays_behind(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, _] = roles.three();
    let mut steps = vec![
        Step::Await(Trigger::Changed(b)),
        Step::Leave(a),
        Step::Await(Trigger::Prepares(b)),
        Step::Cut(roles.links_of(b)),
        Step::Await(Trigger::Joint(a)),
        Step::Wait(Duration::from_millis(rng.between(1, 900))),
        Step::Heal,
    ];
    steps.extend(write_unseen(roles));
    steps
}

/// Two replicas never learn of the joint stage. The new replicas copy the key from them, and one of the two
/// old replicas then coordinates a write of the key. After the change, a client reads from the new replicas.
pub(super) fn sources_stay_behind(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let mut steps = vec![
        Step::Await(Trigger::Changed(b)),
        Step::Leave(a),
        Step::Await(Trigger::Prepares(b)),
        Step::Lose(Content::Ring, vec![a, b]),
        Step::Await(Trigger::Joint(c)),
        Step::Wait(Duration::from_millis(rng.between(100, 1_000))),
    ];
    steps.extend(write_unseen(roles));
    steps
}

/// Two old replicas are partitioned from the rest, and one of them writes. After the change, a client reads
/// from the new replicas.
fn write_unseen(roles: &Roles) -> [Step; 6] {
    let [a, b, c] = roles.three();
    let others: Vec<usize> = roles.others.iter().copied().chain([c]).collect();
    [
        Step::Cut(both_ways(&[a, b], &others)),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(0)),
        Step::Await(Trigger::Changed(c)),
        Step::Request(1, Task::Read(MAJORITY), vec![c]),
        Step::Await(Trigger::Answered(1)),
    ]
}

/// A member votes on a ring version, loses power, and restarts from a copy of its disk that predates the
/// vote.
pub(super) fn voter_comes_back_from_a_copy(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let voted = [Trigger::Prepares(b), Trigger::Joint(b), Trigger::Changed(b)][rng.index(3)];
    vec![
        Step::Await(Trigger::Changed(b)),
        Step::CopyDisk(b),
        Step::Leave(a),
        Step::Await(Trigger::Prepares(b)),
        Step::Await(voted),
        Step::Crash(b),
        Step::RestoreCopy(b),
        Step::Start(b),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![c]),
        Step::Await(Trigger::Answered(0)),
    ]
}

/// The replication factor goes up from three, or down to three. A majority of the new replicas misses a write
/// before or during the change, and anti-entropy does not repair it. After the change, those replicas are
/// partitioned from the rest and serve a read.
pub(super) fn write_while_the_count_changes(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let hosts = [roles.replicas.as_slice(), &roles.others].concat();
    let (first_two, rest) = hosts.split_at(2);
    let (count, reached, missed) = match roles.replicas.len() {
        3 => (rng.between(5, 7) as u8, first_two, rest),
        _ => (3, rest, first_two),
    };
    let (writer, reader) = (reached[0], missed[0]);
    let stage = if rng.chance(500) { Trigger::Prepares(writer) } else { Trigger::Joint(writer) };
    let change = vec![
        Step::SetReplicas(writer, count),
        Step::Await(stage),
        Step::Wait(Duration::from_millis(rng.between(1, 900))),
    ];
    let write = vec![
        Step::Lose(Content::Write, missed.to_vec()),
        Step::Lose(Content::Repair, missed.to_vec()),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![writer]),
    ];
    let mut steps = vec![Step::Await(Trigger::Changed(writer))];
    steps.extend(if count == 3 && rng.chance(500) { [write, change] } else { [change, write] }.concat());
    steps.extend([
        Step::Await(Trigger::Changed(reader)),
        Step::Wait(Duration::from_millis(10)),
        Step::Cut(both_ways(reached, missed)),
        Step::Request(1, Task::Read(MAJORITY), vec![reader]),
        Step::Await(Trigger::Answered(1)),
    ]);
    steps
}
