//! Schedules that exercise repair: tombstone GC, hints, lost disks and restored backups.

use std::time::Duration;

use starling_core::rng::Rng;
use starling_core::wire::client::Level;

use super::super::faults::both_ways;
use super::super::workload::Task;
use super::{Content, MAJORITY, Roles, Step, Trigger};

/// The replicas garbage-collect a tombstone, one of them crashes meanwhile, and the key is recreated.
pub(super) fn collect_and_recreate(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let mut steps = vec![
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(0)),
        Step::Request(1, Task::Read(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(1)),
        Step::Request(1, Task::Delete(MAJORITY), vec![b, c]),
        Step::Await(Trigger::Answered(1)),
        Step::Await(Trigger::Collected(if rng.chance(500) { a } else { b })),
    ];
    if rng.chance(700) {
        steps.extend([
            Step::Crash(a),
            Step::Request(2, Task::PutBlind(MAJORITY), vec![b, c]),
            Step::Await(Trigger::Answered(2)),
        ]);
        steps.extend([Step::Start(a), Step::Await(Trigger::Serves(a))]);
    } else {
        steps
            .extend([Step::Request(2, Task::PutBlind(MAJORITY), vec![c]), Step::Await(Trigger::Answered(2))]);
    }
    steps.extend([Step::Request(0, Task::Read(Level::All), vec![a, b]), Step::Await(Trigger::Answered(0))]);
    steps
}

/// A hint holder crashes, and delivers its hint only after the value has been deleted.
pub(super) fn late_hint(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let keeper = roles.others.first().copied().unwrap_or(b);
    vec![
        Step::Crash(c),
        // Wait for failure detection, because a coordinator creates hints only for nodes that it believes to
        // be down.
        Step::Wait(Duration::from_millis(rng.between(500, 4_000))),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(0)),
        Step::Crash(keeper),
        Step::Request(1, Task::Read(MAJORITY), vec![a, b]),
        Step::Await(Trigger::Answered(1)),
        Step::Start(c),
        Step::Await(Trigger::Serves(c)),
        Step::Request(1, Task::Delete(MAJORITY), vec![c, a]),
        Step::Await(Trigger::Answered(1)),
        Step::Start(keeper),
        Step::Await(Trigger::Serves(keeper)),
        Step::Await(Trigger::Received(c)),
        Step::Request(2, Task::Read(Level::All), vec![c]),
        Step::Await(Trigger::Answered(2)),
    ]
}

/// A replica loses its disk. As soon as it has rebuilt, one of the replicas that it copied from crashes.
pub(super) fn rebuilt_replica(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let mut steps = vec![
        Step::Request(0, Task::PutBlind(Level::All), vec![a]),
        Step::Await(Trigger::Answered(0)),
        Step::Crash(c),
    ];
    if rng.chance(500) {
        steps.extend([Step::Request(0, Task::Put(MAJORITY), vec![b]), Step::Await(Trigger::Answered(0))]);
    }
    steps.extend([Step::LoseDisk(c), Step::Start(c)]);
    steps.extend(after_rebuild(roles, c));
    steps
}

/// Two of five replicas have a write: the coordinator and one other. The second one loses its disk, and
/// rebuilds from replicas that are missing the write. A third replica then receives the write, and a client
/// reads from the three replicas that do not have it.
pub(super) fn acknowledged_and_lost(roles: &Roles, _: &mut Rng) -> Vec<Step> {
    let &[a, b, c, d, e] = &roles.replicas[..] else { return Vec::new() };
    vec![
        Step::Lose(Content::Write, vec![c, d, e]),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a]),
        Step::Await(Trigger::Durable(b)),
        Step::Wait(Duration::from_millis(5)),
        Step::Crash(b),
        Step::LoseDisk(b),
        Step::Cut(both_ways(&[a], &[b])),
        Step::Start(b),
        Step::Await(Trigger::Rebuilt(b)),
        Step::Heal,
        Step::Lose(Content::Write, vec![b, d, e]),
        Step::Await(Trigger::Answered(0)),
        Step::Cut(both_ways(&[a, c], &[b, d, e])),
        Step::Request(1, Task::Read(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(1)),
    ]
}

/// A replica starts from a copy of its disk that predates the last write.
pub(super) fn old_copy(roles: &Roles, _: &mut Rng) -> Vec<Step> {
    let [a, _, c] = roles.three();
    let mut steps = vec![
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(0)),
        Step::CopyDisk(c),
        Step::Request(0, Task::Put(Level::All), vec![a]),
        Step::Await(Trigger::Answered(0)),
        Step::Crash(c),
        Step::RestoreCopy(c),
        Step::Start(c),
    ];
    steps.extend(after_rebuild(roles, c));
    steps
}

/// Checks that a replica can stand in for the others as soon as it has rebuilt.
fn after_rebuild(roles: &Roles, host: usize) -> [Step; 8] {
    let [a, b, _] = roles.three();
    [
        Step::Await(Trigger::Rebuilt(host)),
        Step::Crash(a),
        Step::Request(1, Task::Read(MAJORITY), vec![host, b]),
        Step::Await(Trigger::Answered(1)),
        Step::Request(1, Task::Put(MAJORITY), vec![host]),
        Step::Await(Trigger::Answered(1)),
        Step::Start(a),
        Step::Await(Trigger::Serves(a)),
    ]
}
