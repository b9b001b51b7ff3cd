//! The profiles of planted bugs: nodes, faults and clients under which a bug is found early. The kinds of faults
//! are those of the swarm, but some are more severe, and some clients are busier or more impatient than any drawn
//! ones, so a search takes tens of seeds instead of thousands. The control keeps this fair: without the bug the
//! same seed has no violation.

mod crowded;
mod features;
mod ring_changes;

use std::time::Duration;

pub(super) use self::crowded::{CROWDED_ABSENCES, CROWDED_HINTS, CROWDED_LOSSES, FEW_HINTS};
pub(super) use self::features::*;
pub(super) use self::ring_changes::{
    DEPARTURES, FIVE_REPLICAS, RING_CHANGES, RING_COPIES, RING_REAPS, RING_SCHEDULES,
};
use super::super::faults::{FaultKind, Swarm};
use super::super::network::NetworkConditions;
use super::super::workload::Profile as Clients;
use crate::protocol::config::{HintConfig, Limits};

/// The conditions of a search. `None` means drawn from the seed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Profile {
    /// The description in `docs/planted-bugs.md`.
    pub(super) description: &'static str,
    pub(super) nodes: Option<u16>,
    pub(super) replicas: u8,
    pub(super) keys: Option<u32>,
    /// How long the faults go on, in seconds.
    pub(super) seconds: u64,
    /// The number of clients.
    pub(super) client_count: Option<u32>,
    /// A further fault that a correct store survives, as far as the checkers of the bug see.
    pub(super) extra_fault: Option<ExtraFault>,
    pub(super) faults: fn(&mut Swarm),
    pub(super) clients: fn(&mut Clients),
}

/// A fault that the simulation does not have otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExtraFault {
    /// The directory of one node is copied after a stop in good order and restored after later ones.
    RestoredBackup,
    /// Now and then a replica loses a record on its way to the disk and acknowledges it with its old state.
    UnmergedAcks,
    /// Hints are delivered with an epoch that no round has reached, so that they never count as late.
    AgelessHints,
}

/// Whatever the seed draws.
pub(super) const SWARM: Profile = Profile {
    description: "whatever the seed draws",
    nodes: None,
    replicas: 3,
    keys: None,
    seconds: 20,
    client_count: Some(8),
    extra_fault: None,
    faults: |_| {},
    clients: |_| {},
};

/// Frequent crashes, three in ten with the loss of the disk, and a slow network.
pub(super) const LOST_DISKS: Profile = Profile {
    description: "3 nodes, 20 keys, every third write blind; a slow network; crashes, three in ten of which cost the disk",
    nodes: Some(3),
    keys: Some(20),
    seconds: 30,
    client_count: Some(12),
    clients: |clients| {
        calm(clients);
        clients.weights = [30, 30, 20, 10, 5, 0, 0];
    },
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Crash], 700, 1_500);
        swarm.conditions.delay_spread = Duration::from_millis(100);
        swarm.kinds.insert(FaultKind::LostDisk);
        swarm.lost_disk_per_mille = 300;
        swarm.from_the_start = false;
    },
    ..SWARM
};

/// With five replicas, of which two may be lost at a time.
pub(super) const OVERLAPPING_LOSSES: Profile = Profile {
    description: "5 nodes and replicas, 20 keys, every third write blind; a slow network that loses every fourth message; crashes, six in ten of which cost the disk",
    nodes: Some(5),
    replicas: 5,
    faults: |swarm| {
        (LOST_DISKS.faults)(swarm);
        swarm.lost_disk_per_mille = 600;
        swarm.conditions.loss_per_mille = 250;
    },
    ..LOST_DISKS
};

/// Frequent crashes, some followed by an older copy of the disk, and a slow network.
pub(super) const OLD_COPIES: Profile = Profile {
    description: "3 nodes, 20 keys, every third write blind; a slow network; crashes, after some of which an old copy of the disk is back",
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Crash], 700, 1_500);
        swarm.conditions.delay_spread = Duration::from_millis(100);
        swarm.kinds.insert(FaultKind::Backup);
        swarm.from_the_start = false;
    },
    ..LOST_DISKS
};

/// Second processes from copies of directories in use, and a slow network.
pub(super) const CLONES: Profile = Profile {
    description: "5 nodes, 20 keys, every third write blind; a slow network; clones beside their originals",
    nodes: Some(5),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Clone], 700, 1_500);
        swarm.conditions.delay_spread = Duration::from_millis(100);
    },
    ..LOST_DISKS
};

/// Running machines that are declared lost and recovered elsewhere.
pub(super) const ZOMBIES: Profile = Profile {
    description: "3 nodes, 20 keys, every third write blind; a slow network; machines that run on when their node is recovered elsewhere",
    faults: |swarm| {
        *swarm = single_faults(&[], 700, 1_500);
        swarm.conditions.delay_spread = Duration::from_millis(100);
        swarm.kinds.insert(FaultKind::Zombie);
    },
    ..LOST_DISKS
};

/// No faults; few keys with many conflicts.
pub(super) const CONFLICTS: Profile = Profile {
    description: "no faults; 3 keys, every third write blind",
    keys: Some(3),
    seconds: 5,
    faults: |swarm| *swarm = Swarm::calm(),
    clients: |clients| {
        calm(clients);
        clients.weights = [30, 30, 20, 10, 5, 0, 0];
    },
    ..SWARM
};

/// Crashes right after a disk has applied a write, and slow syncs.
pub(super) const CRASHES: Profile = Profile {
    description: "crashes, many right after *applied*; slow syncs",
    keys: Some(6),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Crash], 1_000, 3_000);
        swarm.crash_after_applied_per_mille = 20;
        swarm.sync_max = Duration::from_millis(200);
    },
    clients: |clients| {
        calm(clients);
        clients.weights = [40, 30, 30, 0, 0, 0, 0];
    },
    ..SWARM
};

/// The same with many keys that are hardly ever read, so that what a crash lost is still missing at the end.
pub(super) const CRASHES_AMONG_MANY: Profile = Profile {
    description: "crashes, many right after *applied*; slow syncs; blind puts to 400 keys",
    keys: Some(400),
    clients: |clients| {
        calm(clients);
        clients.weights = [1, 1, 98, 0, 0, 0, 0];
    },
    ..CRASHES
};

/// One node is stopped repeatedly, and old copies of its directory are restored.
pub(super) const BACKUPS: Profile = Profile {
    description: "stops in good order; a copy of one node's directory is put back now and then",
    nodes: Some(3),
    keys: Some(3),
    seconds: 30,
    extra_fault: Some(ExtraFault::RestoredBackup),
    faults: |swarm| *swarm = single_faults(&[FaultKind::Stop], 700, 500),
    clients: |clients| {
        calm(clients);
        clients.weights = [20, 10, 40, 0, 0, 0, 0];
    },
    ..SWARM
};

/// Clients and nodes that retry, in a network with loss and delay.
pub(super) const RETRIES: Profile = Profile {
    description: "answers and messages lost or late; up to 4 attempts; overwrites and deletes; 2 keys",
    nodes: Some(5),
    keys: Some(2),
    seconds: 20,
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Clog, FaultKind::Pause], 700, 3_000);
        swarm.conditions.delay_spread = Duration::from_millis(100);
        swarm.conditions.loss_per_mille = 100;
        swarm.client_loss_per_mille = 200;
    },
    clients: |clients| {
        calm(clients);
        clients.attempt = Duration::from_millis(250);
        clients.patience = Duration::from_millis(3_000);
        clients.attempts_max = 4;
        clients.weights = [20, 40, 5, 10, 20, 0, 0];
    },
    ..SWARM
};

/// The same with impatient clients.
pub(super) const TIMEOUTS: Profile = Profile {
    description: "partitions and pauses; clients that wait for less than a second",
    keys: Some(6),
    seconds: 15,
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Partition, FaultKind::Pause, FaultKind::Clog], 500, 3_000)
    },
    clients: |clients| {
        calm(clients);
        clients.attempt = Duration::from_millis(300);
        clients.patience = Duration::from_millis(900);
        clients.attempts_max = 3;
    },
    ..SWARM
};

/// Separated coordinators that each fill keys with siblings. More keys than the healed core writes, since a write
/// there resolves the siblings.
pub(super) const SIBLINGS: Profile = Profile {
    description: "partitions; blind puts to 24 keys; at most 3 siblings",
    nodes: Some(5),
    keys: Some(24),
    seconds: 10,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Partition], 1_000, 3_000),
    clients: |clients| {
        calm(clients);
        clients.odd_level_per_mille = 400;
        clients.weights = [20, 10, 70, 0, 0, 0, 0];
        clients.limits.siblings_max = 3;
    },
    ..SWARM
};

/// Wall clocks that are off by up to an hour.
pub(super) const SKEW: Profile = Profile {
    description: "wall clocks off by up to an hour",
    keys: Some(6),
    seconds: 5,
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.skew_ms = 3_600_000;
    },
    clients: calm,
    ..SWARM
};

/// Wall clocks that jump by little, and many writes.
pub(super) const JUMPS: Profile = Profile {
    description: "wall clocks that jump by up to 300 ms; many writes",
    nodes: Some(3),
    keys: Some(6),
    seconds: 20,
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Jump], 300, 500);
        swarm.jump_ms = 300;
    },
    clients: |clients| {
        calm(clients);
        clients.think_max = Duration::from_millis(20);
        clients.weights = [5, 20, 40, 0, 0, 0, 0];
    },
    ..SWARM
};

/// Many writes in the same millisecond.
pub(super) const BUSY: Profile = Profile {
    description: "no faults; many writes at once to few keys",
    nodes: Some(3),
    keys: Some(2),
    seconds: 5,
    faults: |swarm| *swarm = Swarm::calm(),
    clients: |clients| {
        calm(clients);
        clients.think_max = Duration::from_millis(10);
        clients.weights = [5, 20, 60, 0, 0, 0, 0];
    },
    ..SWARM
};

/// Partitions that last until the halves take each other for dead.
pub(super) const LONG_PARTITIONS: Profile = Profile {
    description: "partitions that last until the halves believe each other dead",
    nodes: Some(5),
    keys: Some(6),
    seconds: 40,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Partition], 10_000, 30_000),
    clients: calm,
    ..SWARM
};

/// Clients that use contexts of other keys, or damaged ones.
pub(super) const WRONG_CONTEXTS: Profile = Profile {
    description: "no faults; writes with a context of another key or with a bit of it changed",
    clients: |clients| {
        calm(clients);
        clients.weights = [30, 30, 10, 0, 0, 0, 20];
    },
    ..CONFLICTS
};

/// Coordinators that crash before their writes are durable, and whose messages are lost.
pub(super) const READ_AND_CRASH: Profile = Profile {
    description: "crashes right after *applied*, slow syncs, lost messages; reads of every level",
    nodes: Some(3),
    keys: Some(3),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Crash, FaultKind::Partition], 1_000, 2_000);
        swarm.crash_after_applied_per_mille = 20;
        swarm.sync_max = Duration::from_millis(200);
        swarm.conditions.loss_per_mille = 300;
    },
    clients: |clients| {
        calm(clients);
        clients.think_max = Duration::from_millis(50);
        clients.odd_level_per_mille = 700;
        clients.weights = [60, 20, 30, 0, 0, 0, 0];
    },
    ..SWARM
};

/// Atomic reads concurrent with writes whose messages are late.
pub(super) const ATOMIC: Profile = Profile {
    description: "messages late or lost; most reads atomic; 2 keys",
    nodes: Some(5),
    keys: Some(2),
    seconds: 15,
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.delay_spread = Duration::from_millis(100);
        swarm.conditions.loss_per_mille = 200;
        swarm.conditions.reorders = true;
    },
    clients: |clients| {
        calm(clients);
        clients.atomic_per_mille = 700;
        clients.weights = [70, 20, 10, 0, 0, 0, 0];
    },
    ..SWARM
};

/// Deletions that are forgotten at once, while nodes stop and start.
pub(super) const REAPS: Profile = Profile {
    description: "crashes and partitions; many deletes, forgotten after a second; 8 keys",
    nodes: Some(4),
    keys: Some(8),
    seconds: 30,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Crash, FaultKind::Partition], 2_000, 6_000),
    clients: |clients| {
        calm(clients);
        clients.attempts_max = 1;
        clients.reap_rest = Duration::from_secs(1);
        clients.weights = [30, 20, 20, 0, 30, 0, 0];
    },
    ..SWARM
};

/// Deletions that are forgotten at once, and messages that are repeated after that.
pub(super) const ECHOES: Profile = Profile {
    description: "many deletes, forgotten after a second; messages that arrive once more, much later; 4 keys",
    nodes: Some(4),
    keys: Some(4),
    seconds: 40,
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.kinds.insert(FaultKind::Echo);
        swarm.echo_per_mille = 100;
    },
    clients: |clients| {
        calm(clients);
        clients.think_max = Duration::from_millis(2_000);
        clients.attempts_max = 1;
        clients.reap_rest = Duration::from_secs(1);
        clients.weights = [20, 10, 25, 0, 35, 0, 0];
    },
    ..SWARM
};

/// Owners that are down for so long that others keep hints for them, and come back to deletions that are forgotten
/// at once.
pub(super) const REAPED_HINTS: Profile = Profile {
    description: "links and groups cut off for seconds among 6 nodes; many deletes, forgotten after a second; hints look ageless; 6 keys",
    nodes: Some(6),
    keys: Some(6),
    seconds: 40,
    extra_fault: Some(ExtraFault::AgelessHints),
    faults: |swarm| *swarm = single_faults(&[FaultKind::Odd, FaultKind::Partition], 2_000, 10_000),
    clients: |clients| {
        calm(clients);
        clients.think_max = Duration::from_millis(1_000);
        clients.attempts_max = 1;
        clients.reap_rest = Duration::from_secs(1);
        clients.weights = [20, 10, 25, 0, 35, 0, 0];
    },
    ..SWARM
};

/// Stores that lag far behind their logs, and deletions that are forgotten at once.
pub(super) const LAGGING_REAPS: Profile = Profile {
    description: "stores that lag behind their logs; many deletes, forgotten after a second; 4 keys",
    nodes: Some(3),
    keys: Some(4),
    seconds: 40,
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.feed_per_mille = 5;
    },
    clients: ECHOES.clients,
    ..SWARM
};

/// Clients whose later attempts arrive when the value was deleted and the deletion forgotten.
pub(super) const LATE_ATTEMPTS: Profile = Profile {
    description: "answers and messages lost; attempts several seconds apart; many deletes, forgotten after a second; 20 keys",
    nodes: Some(4),
    keys: Some(20),
    seconds: 40,
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.client_loss_per_mille = 300;
    },
    clients: |clients| {
        (ECHOES.clients)(clients);
        clients.attempt = Duration::from_secs(5);
        clients.patience = Duration::from_secs(20);
        clients.attempts_max = 4;
        clients.odd_level_per_mille = 500;
    },
    ..SWARM
};

/// Frequent starts, and contexts with room for few actors.
pub(super) const SHORT_CONTEXTS: Profile = Profile {
    description: "crashes; writes to 2 keys, whose contexts take 32 actors",
    nodes: Some(3),
    keys: Some(2),
    seconds: 60,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Crash], 700, 300),
    clients: |clients| {
        calm(clients);
        clients.reap_rest = Duration::from_secs(1);
        clients.limits.context_entries_max = 32;
    },
    ..SWARM
};

/// Records that may not grow.
pub(super) const SMALL_RECORDS: Profile = Profile {
    description: "no faults; blind puts to 3 keys, whose records take 300 bytes",
    clients: |clients| {
        (CONFLICTS.clients)(clients);
        clients.weights = [10, 0, 90, 0, 0, 0, 0];
        clients.limits.record_bytes_max = 300;
    },
    ..CONFLICTS
};

/// Logs that are damaged in the middle, with stores that lag far behind them.
pub(super) const DAMAGED_LOGS: Profile = Profile {
    description: "crashes, some of which damage the log; stores that lag behind their logs; 6 keys",
    nodes: Some(3),
    keys: Some(6),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Crash], 1_000, 1_500);
        swarm.kinds.insert(FaultKind::RotLog);
        swarm.feed_per_mille = 1;
    },
    clients: |clients| {
        calm(clients);
        clients.weights = [40, 30, 30, 0, 0, 0, 0];
    },
    ..SWARM
};

/// Damaged records, blind writes, and a network so bad that a refill takes long.
pub(super) const ROT: Profile = Profile {
    description: "records that rot; a slow network that loses every fifth message; blind puts to 2 keys",
    nodes: Some(3),
    keys: Some(2),
    seconds: 40,
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Rot], 500, 1_000);
        swarm.conditions.delay_spread = Duration::from_millis(100);
        swarm.conditions.loss_per_mille = 200;
    },
    clients: |clients| {
        calm(clients);
        clients.weights = [30, 10, 60, 0, 0, 0, 0];
    },
    ..SWARM
};

/// Replicas that acknowledge records which they lost.
pub(super) const UNMERGED_ACKS: Profile = Profile {
    description: "now and then a replica loses a record on its way to the disk and acknowledges it with what it has",
    keys: Some(4),
    extra_fault: Some(ExtraFault::UnmergedAcks),
    clients: |clients| {
        (CONFLICTS.clients)(clients);
        clients.attempts_max = 1;
    },
    ..CONFLICTS
};

/// Owners that are down when they are asked.
pub(super) const ABSENCES: Profile = Profile {
    description: "short crashes one after the other",
    nodes: Some(5),
    keys: Some(4),
    seconds: 15,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Crash], 400, 800),
    clients: |clients| {
        calm(clients);
        clients.weights = [50, 30, 20, 0, 0, 0, 0];
    },
    ..SWARM
};

/// Owners that are unreachable for long enough to be detected, with enough other nodes to keep hints.
pub(super) const HINTS: Profile = Profile {
    description: "partitions and crashes of several seconds among 6 nodes; 6 keys; some writes sloppy",
    nodes: Some(6),
    keys: Some(6),
    seconds: 30,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Partition, FaultKind::Crash], 3_000, 10_000),
    clients: |clients| {
        calm(clients);
        clients.sloppy_per_mille = 200;
    },
    ..SWARM
};

/// Many deletions while owners are down, and a run that waits until they are forgotten.
pub(super) const REAPS_IN_THE_END: Profile = Profile {
    description: "partitions and crashes of several seconds among 6 nodes; many deletes, forgotten after a second; 40 keys",
    keys: Some(40),
    clients: |clients| {
        (HINTS.clients)(clients);
        clients.awaits_reaps = true;
        clients.reap_rest = Duration::from_secs(1);
        clients.weights = [20, 10, 20, 0, 50, 0, 0];
    },
    ..HINTS
};

/// Nodes that only some others reach, and clients with time for one attempt only.
pub(super) const HURRY_BEHIND_CUTS: Profile = Profile {
    description: "single links cut, some of them for good; the healed core owes an answer within 800 ms; 24 keys",
    nodes: Some(5),
    keys: Some(24),
    seconds: 5,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Odd], 1_000, 2_000),
    clients: |clients| {
        calm(clients);
        clients.attempt = Duration::from_secs(2);
        clients.core_deadline = Duration::from_millis(800);
    },
    ..SWARM
};

/// Faults of these kinds only.
fn single_faults(kinds: &[FaultKind], interval_ms: u64, span_max_ms: u64) -> Swarm {
    Swarm {
        kinds: kinds.iter().copied().collect(),
        single_kinds: kinds.to_vec(),
        conditions: NetworkConditions::good(),
        interval: Duration::from_millis(interval_ms),
        span_max: Duration::from_millis(span_max_ms),
        ..Swarm::calm()
    }
}

/// Clients with pauses that read, read and write back, and write blindly, at level majority.
fn calm(clients: &mut Clients) {
    clients.think_max = Duration::from_millis(100);
    clients.attempt = Duration::from_millis(500);
    clients.patience = Duration::from_millis(1_500);
    clients.attempts_max = 2;
    clients.odd_level_per_mille = 0;
    clients.atomic_per_mille = 0;
    clients.limits = Limits::default();
    clients.requests_max = 4_096;
    clients.sloppy_per_mille = 0;
    clients.hint_bytes_max = HintConfig::default().bytes_max;
    (clients.page_keys, clients.watcher, clients.inserter, clients.direct_reader) = (None, None, None, None);
    (clients.lister, clients.expirer, clients.adder, clients.swappers) = (None, None, None, None);
    clients.awaits_reaps = false;
    clients.weights = [40, 30, 10, 5, 5, 0, 0];
}
