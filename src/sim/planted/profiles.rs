//! Profiles for planted bugs: the nodes, faults and clients that expose a bug quickly.
//!
//! The fault kinds are those of ordinary runs, but some faults are more severe, and some clients are busier
//! or less patient, so a search takes tens of seeds instead of thousands. The control run keeps this fair:
//! the same seed must pass without the bug.

mod crowded;
mod features;
mod outages;
mod ring_changes;
mod transactions;

use std::time::Duration;

use starling_core::config::{HintConfig, Limits};

pub(super) use self::crowded::{CROWDED_ABSENCES, CROWDED_HINTS, CROWDED_LOSSES, FEW_HINTS, LOST_COPIES};
pub(super) use self::features::*;
pub(super) use self::outages::*;
pub(super) use self::ring_changes::{
    DEPARTURES, FIVE_REPLICAS, REPLICA_CHANGES, RING_CHANGES, RING_COPIES, RING_GC, RING_SCHEDULES,
};
pub(super) use self::transactions::{
    LOSSY_TRANSACTIONS, PAGED_TRANSACTIONS, SPREAD_TRANSACTIONS, TRANSACTIONS,
};
use super::super::faults::{FaultKind, Swarm};
use super::super::network::NetworkConditions;
use super::super::workload::Profile as Clients;

/// The parameters of a search. A field that is `None` is derived from the seed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Profile {
    /// The description in `docs/reference/planted-bugs.md`.
    #[cfg_attr(not(test), expect(dead_code, reason = "a unit test generates the page"))]
    pub(super) description: &'static str,
    pub(super) nodes: Option<u16>,
    pub(super) replicas: u8,
    pub(super) keys: Option<u32>,
    /// How long faults are injected, in seconds.
    pub(super) seconds: u64,
    pub(super) client_count: Option<u32>,
    /// An additional fault. On its own, without the bug, the fault must not cause a violation in any of the
    /// bug's checkers.
    pub(super) extra_fault: Option<ExtraFault>,
    pub(super) faults: fn(&mut Swarm),
    pub(super) clients: fn(&mut Clients),
}

/// A fault that ordinary runs do not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExtraFault {
    /// One node's data directory is backed up after a clean shutdown, and restored after later shutdowns.
    RestoredBackup,
    /// A replica occasionally drops a record before it reaches the disk, but still acknowledges it.
    UnmergedAcks,
    /// Hints are delivered under a GC epoch that no round has reached, so they are never rejected as stale.
    AgelessHints,
}

/// The base profile, in which the seed determines the faults and the workload.
pub(super) const SWARM: Profile = Profile {
    description: "faults and workload derived from the seed",
    nodes: None,
    replicas: 3,
    keys: None,
    seconds: 20,
    client_count: Some(8),
    extra_fault: None,
    faults: |_| {},
    clients: |_| {},
};

/// Frequent crashes, 30% of which lose the disk, on a slow network.
pub(super) const LOST_DISKS: Profile = Profile {
    description: "3 nodes, 20 keys, a third of the writes blind; a slow network; crashes, 30% of which \
                  lose the disk",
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

/// Five replicas, two of which may lose their disks at the same time.
pub(super) const OVERLAPPING_LOSSES: Profile = Profile {
    description: "5 nodes, 5 replicas, 20 keys, a third of the writes blind; a slow network with 25% message \
                  loss; crashes, 60% of which lose the disk",
    nodes: Some(5),
    replicas: 5,
    faults: |swarm| {
        (LOST_DISKS.faults)(swarm);
        swarm.lost_disk_per_mille = 600;
        swarm.conditions.loss_per_mille = 250;
    },
    ..LOST_DISKS
};

/// Frequent crashes, some followed by a restore from a stale backup, on a slow network.
pub(super) const OLD_COPIES: Profile = Profile {
    description: "3 nodes, 20 keys, a third of the writes blind; a slow network; crashes, some followed by a \
                  restore from a stale backup",
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Crash], 700, 1_500);
        swarm.conditions.delay_spread = Duration::from_millis(100);
        swarm.kinds.insert(FaultKind::Backup);
        swarm.from_the_start = false;
    },
    ..LOST_DISKS
};

/// A second process starts from a copy of a live data directory, on a slow network.
pub(super) const CLONES: Profile = Profile {
    description: "5 nodes, 20 keys, a third of the writes blind; a slow network; clones that run alongside \
                  their originals",
    nodes: Some(5),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Clone], 700, 1_500);
        swarm.conditions.delay_spread = Duration::from_millis(100);
    },
    ..LOST_DISKS
};

/// Machines keep running after they are declared lost and their nodes are recovered elsewhere.
pub(super) const ZOMBIES: Profile = Profile {
    description: "3 nodes, 20 keys, a third of the writes blind; a slow network; machines that keep running \
                  after their node is recovered elsewhere",
    faults: |swarm| {
        *swarm = single_faults(&[], 700, 1_500);
        swarm.conditions.delay_spread = Duration::from_millis(100);
        swarm.kinds.insert(FaultKind::Zombie);
    },
    ..LOST_DISKS
};

/// No faults; few keys with many conflicts.
pub(super) const CONFLICTS: Profile = Profile {
    description: "no faults; 3 keys, a third of the writes blind",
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
    description: "crashes, many right after a write is applied; slow syncs",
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

/// Like `CRASHES`, but with many keys that are rarely read, so that read repair does not restore what a crash
/// has lost.
pub(super) const CRASHES_AMONG_MANY: Profile = Profile {
    description: "crashes, many right after a write is applied; slow syncs; blind puts to 400 keys",
    keys: Some(400),
    clients: |clients| {
        calm(clients);
        clients.weights = [1, 1, 98, 0, 0, 0, 0];
    },
    ..CRASHES
};

/// Nodes are shut down repeatedly, and one of them is restored from a stale backup.
pub(super) const BACKUPS: Profile = Profile {
    description: "clean shutdowns; one node is occasionally restored from a backup",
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

/// Clients and nodes retry on a slow, lossy network.
pub(super) const RETRIES: Profile = Profile {
    description: "responses and messages lost or delayed; up to 4 attempts; overwrites and deletes; 2 keys",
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
        clients.deadline = Duration::from_millis(3_000);
        clients.attempts_max = 4;
        clients.weights = [20, 40, 5, 10, 20, 0, 0];
    },
    ..SWARM
};

/// Impatient clients time out during partitions and pauses.
pub(super) const TIMEOUTS: Profile = Profile {
    description: "partitions and pauses; clients that time out in under a second",
    keys: Some(6),
    seconds: 15,
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Partition, FaultKind::Pause, FaultKind::Clog], 500, 3_000)
    },
    clients: |clients| {
        calm(clients);
        clients.attempt = Duration::from_millis(300);
        clients.deadline = Duration::from_millis(900);
        clients.attempts_max = 3;
    },
    ..SWARM
};

/// Partitioned coordinators each fill keys with siblings. A write in the liveness phase resolves a key's
/// siblings, so the profile uses more keys than that phase writes.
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

/// Two wrong clocks, and a majority of correct ones.
pub(super) const MINORITY_SKEW: Profile = Profile {
    description: "two of five wall clocks off by up to an hour",
    nodes: Some(5),
    faults: |swarm| {
        (SKEW.faults)(swarm);
        swarm.skewed_hosts = 2;
    },
    ..SKEW
};

/// Small wall clock jumps, and many writes.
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
    description: "no faults; many concurrent writes to few keys",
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

/// Partitions last until each side considers the other down.
pub(super) const LONG_PARTITIONS: Profile = Profile {
    description: "partitions that last until each side considers the other down",
    nodes: Some(5),
    keys: Some(6),
    seconds: 40,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Partition], 10_000, 30_000),
    clients: calm,
    ..SWARM
};

/// Clients send corrupt contexts, or contexts of other keys.
pub(super) const WRONG_CONTEXTS: Profile = Profile {
    description: "no faults; writes with another key's context, or with one bit of the context flipped",
    clients: |clients| {
        calm(clients);
        clients.weights = [30, 30, 10, 0, 0, 0, 20];
    },
    ..CONFLICTS
};

/// Coordinators crash before their writes are durable, and their messages are lost.
pub(super) const READ_AND_CRASH: Profile = Profile {
    description: "crashes right after a write is applied, slow syncs, lost messages; reads at every \
                  consistency level",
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

/// Atomic reads race with writes whose messages are delayed.
pub(super) const ATOMIC: Profile = Profile {
    description: "messages delayed or lost; most reads atomic; 2 keys",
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

/// Tombstones are garbage-collected almost at once, while nodes crash and restart.
pub(super) const GC_ROUNDS: Profile = Profile {
    description: "crashes and partitions; many deletes, with tombstone GC after a second; 8 keys",
    nodes: Some(4),
    keys: Some(8),
    seconds: 30,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Crash, FaultKind::Partition], 2_000, 6_000),
    clients: |clients| {
        calm(clients);
        clients.attempts_max = 1;
        clients.gc_rest = Duration::from_secs(1);
        clients.weights = [30, 20, 20, 0, 30, 0, 0];
    },
    ..SWARM
};

/// Tombstones are garbage-collected almost at once, and old messages are delivered again afterwards.
pub(super) const ECHOES: Profile = Profile {
    description: "many deletes, with tombstone GC after a second; messages delivered again much later; 4 \
                  keys",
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
        clients.gc_rest = Duration::from_secs(1);
        clients.weights = [20, 10, 25, 0, 35, 0, 0];
    },
    ..SWARM
};

/// Replicas are unreachable for long enough that other nodes hold hints for them. Once they are back,
/// tombstones are garbage-collected almost at once.
pub(super) const COLLECTED_HINTS: Profile = Profile {
    description: "links and groups cut off for seconds among 6 nodes; many deletes, with tombstone GC after \
                  a second; hints never rejected as stale; 6 keys",
    nodes: Some(6),
    keys: Some(6),
    seconds: 40,
    extra_fault: Some(ExtraFault::AgelessHints),
    faults: |swarm| *swarm = single_faults(&[FaultKind::Odd, FaultKind::Partition], 2_000, 10_000),
    clients: |clients| {
        calm(clients);
        clients.think_max = Duration::from_millis(1_000);
        clients.attempts_max = 1;
        clients.gc_rest = Duration::from_secs(1);
        clients.weights = [20, 10, 25, 0, 35, 0, 0];
    },
    ..SWARM
};

/// Stores lag far behind their logs, and tombstones are garbage-collected almost at once.
pub(super) const LAGGING_GC: Profile = Profile {
    description: "stores that lag behind their logs; many deletes, with tombstone GC after a second; 4 keys",
    nodes: Some(3),
    keys: Some(4),
    seconds: 40,
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.flush_per_mille = 5;
    },
    clients: ECHOES.clients,
    ..SWARM
};

/// Retries arrive after the value has been deleted and its tombstone garbage-collected.
pub(super) const LATE_ATTEMPTS: Profile = Profile {
    description: "responses lost; retries several seconds apart; many deletes, with tombstone GC after a \
                  second; 20 keys",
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
        clients.deadline = Duration::from_secs(20);
        clients.attempts_max = 4;
        clients.odd_level_per_mille = 500;
    },
    ..SWARM
};

/// Frequent restarts, with a low limit on the actors in a context.
pub(super) const SHORT_CONTEXTS: Profile = Profile {
    description: "crashes; writes to 2 keys, with contexts limited to 32 actors",
    nodes: Some(3),
    keys: Some(2),
    seconds: 60,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Crash], 700, 300),
    clients: |clients| {
        calm(clients);
        clients.gc_rest = Duration::from_secs(1);
        clients.limits.context_entries_max = 32;
    },
    ..SWARM
};

/// A low limit on the size of a record.
pub(super) const SMALL_RECORDS: Profile = Profile {
    description: "no faults; blind puts to 3 keys, with records limited to 300 bytes",
    clients: |clients| {
        (CONFLICTS.clients)(clients);
        clients.weights = [10, 0, 90, 0, 0, 0, 0];
        clients.limits.record_bytes_max = 300;
    },
    ..CONFLICTS
};

/// Logs are corrupted in the middle, while stores lag far behind them.
pub(super) const CORRUPT_LOGS: Profile = Profile {
    description: "crashes, some of which corrupt the log; stores that lag behind their logs; 6 keys",
    nodes: Some(3),
    keys: Some(6),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Crash], 1_000, 1_500);
        swarm.kinds.insert(FaultKind::RotLog);
        swarm.flush_per_mille = 1;
    },
    clients: |clients| {
        calm(clients);
        clients.weights = [40, 30, 30, 0, 0, 0, 0];
    },
    ..SWARM
};

/// Corrupt records, blind writes, and a network so poor that a rebuild takes a long time.
pub(super) const ROT: Profile = Profile {
    description: "corrupt records; a slow network with 20% message loss; blind puts to 2 keys",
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

/// Replicas acknowledge records that they have dropped.
pub(super) const UNMERGED_ACKS: Profile = Profile {
    description: "a replica occasionally drops a record before it reaches the disk, but still acknowledges \
                  it",
    keys: Some(4),
    extra_fault: Some(ExtraFault::UnmergedAcks),
    clients: |clients| {
        (CONFLICTS.clients)(clients);
        clients.attempts_max = 1;
    },
    ..CONFLICTS
};

/// Replicas are often down when a request is sent to them.
pub(super) const ABSENCES: Profile = Profile {
    description: "brief crashes in quick succession",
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

/// Replicas are unreachable for long enough to be suspected, and there are enough other nodes to hold hints.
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

/// Many deletes while replicas are down. The run waits for tombstone GC at the end.
pub(super) const GC_IN_THE_END: Profile = Profile {
    description: "partitions and crashes of several seconds among 6 nodes; many deletes, with tombstone GC \
                  after a second; 40 keys",
    keys: Some(40),
    clients: |clients| {
        (HINTS.clients)(clients);
        clients.awaits_gc_rounds = true;
        clients.gc_rest = Duration::from_secs(1);
        clients.weights = [20, 10, 20, 0, 50, 0, 0];
    },
    ..HINTS
};

/// Some nodes can reach only some of the others, and clients have time for only one attempt.
pub(super) const HURRY_BEHIND_CUTS: Profile = Profile {
    description: "single links dropped, some permanently; the healed majority must respond within 50 ms; \
                  24 keys",
    nodes: Some(5),
    keys: Some(24),
    seconds: 5,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Odd], 1_000, 2_000),
    clients: |clients| {
        calm(clients);
        clients.attempt = Duration::from_secs(2);
        clients.core_deadline = Duration::from_millis(50);
    },
    ..SWARM
};

/// A fault configuration with only these kinds of fault.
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

impl Swarm {
    fn with(mut self, condition: FaultKind) -> Swarm {
        self.kinds.insert(condition);
        self
    }
}

/// The baseline clients: mostly reads, read-modify-writes and blind puts, all at the majority level, with
/// pauses in between.
fn calm(clients: &mut Clients) {
    clients.think_max = Duration::from_millis(100);
    clients.attempt = Duration::from_millis(500);
    clients.deadline = Duration::from_millis(1_500);
    clients.attempts_max = 2;
    clients.odd_level_per_mille = 0;
    clients.atomic_per_mille = 0;
    clients.limits = Limits::default();
    clients.requests_max = 4_096;
    clients.sloppy_per_mille = 0;
    clients.hint_bytes_max = HintConfig::default().bytes_max;
    (clients.page_keys, clients.watcher, clients.inserter, clients.direct_reader) =
        (None, false, false, false);
    (clients.lister, clients.expirer, clients.adder, clients.swappers) = (false, false, false, false);
    clients.atomic_clients = false;
    clients.awaits_gc_rounds = false;
    clients.weights = [40, 30, 10, 5, 5, 0, 0];
}
