//! Schedules: scripted sequences of faults and requests that a run executes from time to time. Some bugs need
//! twenty specific events in a row, which random faults rarely produce.
//!
//! A schedule assigns roles to hosts according to their relation to one key, and is a list of [`Step`]s for
//! those roles. It has no assertions; the usual checkers see its clients' operations. The seed's random
//! faults continue meanwhile, so no two executions are alike. Unlike a scenario ([`starling_scenario`]),
//! a schedule makes random choices and can wait for events inside nodes and disks.

mod repair;
mod ring_changes;

use std::time::Duration;

use starling_core::ring::version::RingStage;
use starling_core::rng::Rng;
use starling_core::wire::client::Level;

use super::faults::both_ways;
use super::workload::Task;

/// One step of a schedule. Hosts are indexes; clients are numbers within the schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// A client starts an operation on the schedule's key. Its attempts go to these hosts, in order.
    Request(usize, Task, Vec<usize>),
    /// Waits for an event, with a timeout.
    Await(Trigger),
    /// Waits this long.
    Wait(Duration),
    /// The host crashes and stays down until [`Step::Start`].
    Crash(usize),
    /// The node shuts down cleanly and restarts automatically.
    Stop(usize),
    /// Starts a host, if it is down.
    Start(usize),
    /// Suspends a host until [`Step::Resume`].
    Pause(usize),
    /// Resumes a host. Events that were held back are handled first.
    Resume(usize),
    /// Drops these links.
    Cut(Vec<(usize, usize)>),
    /// Delays all messages on these links by several seconds.
    Clog(Vec<(usize, usize)>),
    /// Drops messages of this kind that are sent to these hosts.
    Lose(Content, Vec<usize>),
    /// Restores all links and messages that the schedule has dropped or delayed.
    Heal,
    /// Disk operations take a hundred times as long until the schedule ends.
    SlowDisk(usize),
    /// A stopped host loses its disk, unless another host is still rebuilding.
    LoseDisk(usize),
    /// Copies the disk of a host.
    CopyDisk(usize),
    /// Replaces a stopped host's disk with its copy, if other nodes can detect that the copy is stale.
    RestoreCopy(usize),
    /// The node on this host starts to leave, unless a ring change is in progress or the ring has no member
    /// to spare.
    Leave(usize),
    /// The node on this host proposes this replication factor, unless a ring change is in progress.
    SetReplicas(usize, u8),
}

/// The kinds of message that a schedule can drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// A newer version of the ring.
    Ring,
    /// A write to replicate.
    Write,
    /// Records that anti-entropy sends. Rebuilds and ring changes are not affected.
    Repair,
}

/// An event that a schedule waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// This client has no operation in flight.
    Answered(usize),
    /// The disk of this host applied a write of the key, which is not durable yet.
    Applied(usize),
    /// The disk of this host applied a metadata change, such as a new incarnation.
    MetaApplied(usize),
    /// Everything in the log of this host is durable.
    Durable(usize),
    /// A record of the key arrived at this host.
    Received(usize),
    /// The node on this host is serving requests.
    Serves(usize),
    /// The disk of this host garbage-collected the key.
    Collected(usize),
    /// This host has finished rebuilding its lost records.
    Rebuilt(usize),
    /// This host's ring is in the preparing stage of a change.
    Prepares(usize),
    /// This host's ring is in the joint stage of a change.
    Joint(usize),
    /// This host's ring is stable.
    Changed(usize),
}

/// The hosts by their relation to the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Roles {
    /// The key's replicas, in any order.
    pub(super) replicas: Vec<usize>,
    /// All other hosts. In ring-change schedules, the first is the key's next replica.
    pub(super) others: Vec<usize>,
}

/// Builds the steps of a schedule for these roles.
type Schedule = fn(&Roles, &mut Rng) -> Vec<Step>;

/// The general schedules, with their names in the trace. They need at least [`REPLICAS_MIN`] replicas.
pub(super) const SCHEDULES: [(&str, Schedule); 17] = [
    ("the coordinator dies when one replica has the write", coordinator_dies),
    ("each replica is partitioned in turn", replicas_in_turn),
    ("a delayed write arrives after a delete", delayed_write),
    ("a delayed read repair arrives after a delete", delayed_repair),
    ("a paused coordinator resumes after a delete", zombie),
    ("a write is retried elsewhere, then the first coordinator returns", retry_elsewhere),
    ("writes on both sides of a partition", writes_in_both_partitions),
    ("a rolling restart", rolling_restart),
    ("repeated crashes during startup", crash_while_starting),
    ("a repaired replica is the only one running", last_repaired_replica),
    ("all replicas crash", all_replicas_crash),
    ("a write with a context from before a delete", delete_meets_write),
    ("a write with an unknown outcome becomes visible", unanswered_write),
    ("a key is recreated after tombstone GC", repair::collect_and_recreate),
    ("a hint is delivered after a delete", repair::late_hint),
    ("a replica rebuilds, then another one crashes", repair::rebuilt_replica),
    ("a replica restarts from a stale backup", repair::old_copy),
];

/// Schedules for five replicas.
pub(super) const SCHEDULES_OF_FIVE: [(&str, Schedule); 1] =
    [("a replica loses a write that it has acknowledged", repair::acknowledged_and_lost)];

/// Schedules for runs in which the ring changes.
pub(super) const RING_SCHEDULES: [(&str, Schedule); 4] = [
    ("a write after the new replica has copied the key", ring_changes::write_after_the_copying),
    ("old replicas miss the end of a ring change", ring_changes::former_replicas_stay_behind),
    ("a coordinator misses the joint stage", ring_changes::coordinator_stays_behind),
    ("the source replicas miss the joint stage", ring_changes::sources_stay_behind),
];

/// Schedules for runs with both ring changes and restored backups.
pub(super) const RING_SCHEDULES_WITH_COPIES: [(&str, Schedule); 5] = [
    RING_SCHEDULES[0],
    RING_SCHEDULES[1],
    RING_SCHEDULES[2],
    RING_SCHEDULES[3],
    ("a voter restarts from a stale backup", ring_changes::voter_comes_back_from_a_copy),
];

/// Schedules for runs in which the replication factor changes. They get the replicas in preference order.
pub(super) const REPLICA_SCHEDULES: [(&str, Schedule); 1] =
    [("some replicas miss a write while their number changes", ring_changes::write_while_the_count_changes)];

const MAJORITY: Level = Level::Majority;

/// The coordinator of a write crashes once another replica has received or synced the write.
fn coordinator_dies(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    vec![
        Step::Cut(vec![(a, c)]),
        Step::SlowDisk(a),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a]),
        Step::Await(if rng.chance(500) { Trigger::Received(b) } else { Trigger::Durable(b) }),
        Step::Crash(a),
        Step::Heal,
        Step::Request(1, Task::Read(MAJORITY), vec![b, c]),
        Step::Await(Trigger::Answered(1)),
        Step::Start(a),
        Step::Request(1, Task::Put(MAJORITY), vec![c, b]),
        Step::Await(Trigger::Serves(a)),
        Step::Request(2, Task::Read(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(2)),
    ]
}

/// Each write fails to reach one replica. That replica then coordinates a read while the write's coordinator
/// is partitioned.
fn replicas_in_turn(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut replicas = roles.replicas.clone();
    for round in 0..3 {
        rng.shuffle(&mut replicas);
        let (away, near) = (replicas[0], replicas[1]);
        steps.extend([
            Step::Cut(roles.links_of(away)),
            Step::Request(
                0,
                if round == 1 { Task::PutBlind(MAJORITY) } else { Task::Put(MAJORITY) },
                vec![near],
            ),
            Step::Await(Trigger::Answered(0)),
            Step::Heal,
            Step::Cut(roles.links_of(near)),
            Step::Request(1, Task::Read(MAJORITY), vec![away, replicas[2]]),
            Step::Await(Trigger::Answered(1)),
            Step::Heal,
        ]);
    }
    steps
}

/// The coordinator's messages are still in flight while its write is read and deleted.
fn delayed_write(roles: &Roles, _: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    vec![
        Step::Clog(vec![(a, c)]),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(0)),
        Step::Pause(a),
        Step::Request(1, Task::Read(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(1)),
        Step::Request(1, Task::Delete(MAJORITY), vec![b, c]),
        Step::Await(Trigger::Answered(1)),
        Step::Resume(a),
        Step::Request(2, Task::Read(MAJORITY), vec![c]),
        Step::Await(Trigger::Answered(2)),
        Step::Await(Trigger::Received(c)),
        Step::Request(2, Task::Read(Level::All), vec![c, a]),
        Step::Await(Trigger::Answered(2)),
    ]
}

/// A read finds a replica that missed a write, and the read repair reaches that replica after a delete.
fn delayed_repair(roles: &Roles, _: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let reader = roles.others.first().copied().unwrap_or(b);
    vec![
        Step::Cut(roles.links_of(c)),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(0)),
        Step::Heal,
        Step::Clog(vec![(reader, c), (b, c)]),
        Step::Request(1, Task::Read(Level::All), vec![reader, b]),
        Step::Await(Trigger::Answered(1)),
        Step::Request(1, Task::Delete(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(1)),
        Step::Await(Trigger::Received(c)),
        Step::Request(2, Task::Read(MAJORITY), vec![c]),
        Step::Await(Trigger::Answered(2)),
    ]
}

/// A node is suspended right after applying a write, and later resumes with its old messages still queued.
fn zombie(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    vec![
        Step::Request(0, Task::PutBlind(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(0)),
        Step::Request(1, Task::Read(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(1)),
        Step::Request(0, Task::Put(MAJORITY), vec![a, b]),
        Step::Await(Trigger::Applied(a)),
        Step::Pause(a),
        Step::Request(1, Task::Delete(MAJORITY), vec![b, c]),
        Step::Await(Trigger::Answered(1)),
        Step::Wait(Duration::from_millis(rng.between(10, 8_000))),
        Step::Request(2, Task::Read(MAJORITY), vec![c]),
        Step::Await(Trigger::Answered(2)),
        Step::Resume(a),
        Step::Request(2, Task::Read(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(2)),
    ]
}

/// A coordinator crashes, and the client retries through another replica. The write is superseded before the
/// first coordinator returns with its own copy.
fn retry_elsewhere(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let first_arrives = rng.chance(500);
    vec![
        if first_arrives { Step::Clog(vec![(a, b), (a, c)]) } else { Step::Cut(vec![(a, b), (a, c)]) },
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a, b, c]),
        Step::Await(if rng.chance(500) { Trigger::Applied(a) } else { Trigger::Durable(a) }),
        Step::Crash(a),
        Step::Await(Trigger::Answered(0)),
        Step::Request(1, Task::Read(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(1)),
        Step::Request(
            1,
            if rng.chance(500) { Task::Delete(MAJORITY) } else { Task::Put(MAJORITY) },
            vec![c, b],
        ),
        Step::Await(Trigger::Answered(1)),
        Step::Heal,
        Step::Start(a),
        Step::Await(Trigger::Serves(a)),
        Step::Request(2, Task::Read(Level::All), vec![a]),
        Step::Await(Trigger::Answered(2)),
    ]
}

/// Clients write on both sides of a partition, which heals in two steps.
fn writes_in_both_partitions(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let (mut one, mut other) = (vec![a], vec![b, c]);
    for &host in &roles.others {
        if rng.chance(500) { one.push(host) } else { other.push(host) }
    }
    let across = both_ways(&one, &other);
    let first: Vec<(usize, usize)> =
        across.iter().copied().filter(|&(from, to)| from != c && to != c).collect();
    let rest: Vec<(usize, usize)> = across.into_iter().filter(|link| !first.contains(link)).collect();
    vec![
        Step::Cut(first.clone()),
        Step::Cut(rest.clone()),
        Step::Request(0, Task::PutBlind(Level::One), vec![a]),
        Step::Request(1, Task::PutBlind(Level::One), vec![b]),
        Step::Await(Trigger::Answered(0)),
        Step::Await(Trigger::Answered(1)),
        Step::Request(0, Task::Put(Level::One), vec![a]),
        Step::Request(1, Task::Delete(MAJORITY), vec![c]),
        Step::Await(Trigger::Answered(1)),
        // The links in `rest` heal later.
        Step::Heal,
        Step::Cut(rest),
        Step::Request(2, Task::Read(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(2)),
        Step::Request(3, Task::Read(MAJORITY), vec![c]),
        Step::Await(Trigger::Answered(3)),
        Step::Heal,
        Step::Request(2, Task::Read(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(2)),
        Step::Request(2, Task::Put(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(2)),
    ]
}

/// All hosts restart in turn, by crash or clean shutdown, while a client writes.
fn rolling_restart(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let mut hosts = [roles.replicas.as_slice(), &roles.others].concat();
    rng.shuffle(&mut hosts);
    let mut steps = Vec::new();
    for (place, &host) in hosts.iter().enumerate() {
        let via = hosts[(place + 1) % hosts.len()];
        steps.push(Step::Request(
            0,
            if place == 0 { Task::PutBlind(MAJORITY) } else { Task::Put(MAJORITY) },
            vec![via],
        ));
        if rng.chance(500) {
            steps.extend([
                Step::Crash(host),
                Step::Wait(Duration::from_millis(rng.between(1, 2_000))),
                Step::Start(host),
            ]);
        } else {
            steps.push(Step::Stop(host));
        }
        steps.extend([Step::Await(Trigger::Serves(host)), Step::Await(Trigger::Answered(0))]);
    }
    steps.extend([Step::Request(1, Task::Read(MAJORITY), vec![hosts[0]]), Step::Await(Trigger::Answered(1))]);
    steps
}

/// A node crashes several times during startup. Each start finds what the previous one left on disk.
fn crash_while_starting(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, _] = roles.three();
    let mut steps =
        vec![Step::Request(0, Task::PutBlind(MAJORITY), vec![a]), Step::Await(Trigger::Answered(0))];
    for _ in 0..rng.between(2, 4) {
        let trigger = match rng.below(3) {
            0 => Step::Await(Trigger::MetaApplied(a)),
            1 => Step::Await(Trigger::Durable(a)),
            _ => Step::Wait(Duration::from_micros(rng.between(1, 5_000))),
        };
        steps.extend([Step::Crash(a), Step::Start(a), trigger]);
    }
    steps.extend([
        Step::Crash(a),
        Step::Start(a),
        Step::Await(Trigger::Serves(a)),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(0)),
        Step::Request(1, Task::Read(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(1)),
    ]);
    steps
}

/// A replica misses writes and is fixed by read repair. It is then the only replica left running.
fn last_repaired_replica(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let mut steps = vec![Step::Crash(a)];
    for write in 0..rng.between(2, 5) {
        let task = if write % 2 == 0 { Task::PutBlind(MAJORITY) } else { Task::Put(MAJORITY) };
        steps.extend([Step::Request(0, task, vec![b, c]), Step::Await(Trigger::Answered(0))]);
    }
    steps.extend([
        Step::Start(a),
        Step::Await(Trigger::Serves(a)),
        Step::Wait(Duration::from_millis(rng.between(1, 3_000))),
        Step::Request(1, Task::Read(Level::All), vec![b]),
        Step::Await(Trigger::Answered(1)),
        Step::Await(Trigger::Durable(a)),
        Step::Crash(b),
        Step::Crash(c),
        Step::Request(2, Task::Read(Level::One), vec![a]),
        Step::Await(Trigger::Answered(2)),
        Step::Start(b),
        Step::Start(c),
        Step::Await(Trigger::Serves(c)),
        Step::Request(1, Task::Put(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(1)),
    ]);
    steps
}

/// All replicas crash right after a write is committed or read.
fn all_replicas_crash(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    let mut steps = vec![Step::Request(0, Task::PutBlind(MAJORITY), vec![a])];
    if rng.chance(500) {
        steps.extend([
            Step::Await(Trigger::Applied(b)),
            Step::Request(1, Task::Read(if rng.chance(500) { Level::One } else { MAJORITY }), vec![b]),
            Step::Await(Trigger::Answered(1)),
        ]);
    } else {
        steps.push(Step::Await(Trigger::Answered(0)));
    }
    steps.extend([a, b, c].map(Step::Crash));
    steps.extend([a, b, c].map(Step::Start));
    steps.extend([
        Step::Await(Trigger::Serves(b)),
        Step::Request(1, Task::Put(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(1)),
        Step::Request(2, Task::Read(MAJORITY), vec![c, a]),
        Step::Await(Trigger::Answered(2)),
    ]);
    steps
}

/// A client writes with a context from before a delete, through a replica that missed the delete.
fn delete_meets_write(roles: &Roles, _: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    vec![
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a]),
        Step::Await(Trigger::Answered(0)),
        Step::Request(1, Task::Read(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(1)),
        Step::Cut(roles.links_of(a)),
        Step::Request(1, Task::Delete(MAJORITY), vec![b, c]),
        Step::Await(Trigger::Answered(1)),
        Step::Request(0, Task::Put(Level::One), vec![a]),
        Step::Await(Trigger::Answered(0)),
        Step::Heal,
        Step::Request(2, Task::Read(MAJORITY), vec![c]),
        Step::Await(Trigger::Answered(2)),
        Step::Request(2, Task::Read(Level::All), vec![a, b]),
        Step::Await(Trigger::Answered(2)),
    ]
}

/// A write with an unknown outcome is on only one disk. Once a read has returned it, it must not disappear.
fn unanswered_write(roles: &Roles, rng: &mut Rng) -> Vec<Step> {
    let [a, b, c] = roles.three();
    vec![
        Step::Cut(vec![(a, b), (a, c)]),
        Step::Request(0, Task::PutBlind(MAJORITY), vec![a]),
        Step::Await(Trigger::Durable(a)),
        if rng.chance(500) { Step::Crash(a) } else { Step::Pause(a) },
        Step::Heal,
        Step::Request(1, Task::Read(MAJORITY), vec![b]),
        Step::Await(Trigger::Answered(1)),
        Step::Start(a),
        Step::Resume(a),
        Step::Await(Trigger::Serves(a)),
        Step::Cut(both_ways(&[a], &[c])),
        Step::Request(2, Task::Read(MAJORITY), vec![a, b]),
        Step::Await(Trigger::Answered(2)),
        Step::Crash(a),
        Step::Heal,
        Step::Request(1, Task::Read(MAJORITY), vec![c, b]),
        Step::Await(Trigger::Answered(1)),
        Step::Start(a),
    ]
}

impl Trigger {
    /// The trigger for this host's ring reaching `stage`.
    pub(super) fn of_stage(host: usize, stage: &RingStage) -> Trigger {
        match stage {
            RingStage::Preparing { .. } => Trigger::Prepares(host),
            RingStage::Joint { .. } => Trigger::Joint(host),
            RingStage::Stable => Trigger::Changed(host),
        }
    }
}

impl Roles {
    /// The first three replicas.
    fn three(&self) -> [usize; 3] {
        [self.replicas[0], self.replicas[1], self.replicas[2]]
    }

    /// All links of a host, in both directions.
    fn links_of(&self, host: usize) -> Vec<(usize, usize)> {
        let all = self.replicas.iter().chain(&self.others);
        let others: Vec<usize> = all.copied().filter(|&other| other != host).collect();
        both_ways(&[host], &others)
    }
}

/// The minimum number of replicas for a schedule.
pub(super) const REPLICAS_MIN: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn all_schedules() -> impl Iterator<Item = (&'static str, Schedule)> {
        SCHEDULES
            .into_iter()
            .chain(SCHEDULES_OF_FIVE)
            .chain(RING_SCHEDULES_WITH_COPIES)
            .chain(REPLICA_SCHEDULES)
    }

    /// The steps of a schedule under many seeds.
    fn drawn_steps(schedule: Schedule) -> Vec<Vec<Step>> {
        let all_roles = [
            Roles { replicas: vec![2, 0, 1], others: vec![] },
            Roles { replicas: vec![4, 1, 0], others: vec![3, 2] },
            Roles { replicas: vec![4, 1, 0, 3, 2], others: vec![] },
        ];
        all_roles
            .iter()
            .flat_map(|roles| {
                (0..20).map(|seed| schedule(roles, &mut Rng::from_number(seed))).collect::<Vec<_>>()
            })
            .collect()
    }

    #[test]
    fn schedules_await_only_clients_with_a_request() {
        for (name, schedule) in all_schedules() {
            for steps in drawn_steps(schedule) {
                for (place, step) in steps.iter().enumerate() {
                    let Step::Await(Trigger::Answered(client)) = step else { continue };
                    let asked = |step: &Step| matches!(step, Step::Request(by, ..) if by == client);
                    assert!(steps[..place].iter().any(asked), "{name}: client {client} has no request");
                }
            }
        }
    }

    #[test]
    fn schedules_leave_no_host_down_or_paused() {
        for (name, schedule) in all_schedules() {
            for steps in drawn_steps(schedule) {
                let last = |wanted: &dyn Fn(&Step) -> bool| steps.iter().rposition(wanted);
                for host in 0..5 {
                    assert!(
                        last(&|step| *step == Step::Crash(host)) <= last(&|step| *step == Step::Start(host)),
                        "{name}"
                    );
                    assert!(
                        last(&|step| *step == Step::Pause(host)) <= last(&|step| *step == Step::Resume(host)),
                        "{name}"
                    );
                }
            }
        }
    }
}
