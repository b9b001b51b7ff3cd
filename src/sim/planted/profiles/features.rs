//! Profiles with extra clients for listings, watches, TTLs, counters, registers, bulk inserts and direct
//! reads.

use std::time::Duration;

use super::{
    CRASHES, FaultKind, GC_ROUNDS, LOST_DISKS, Profile, RING_SCHEDULES, SWARM, Swarm, calm, single_faults,
};
use crate::workload::Profile as Clients;

fn list_new_keys(clients: &mut Clients) {
    calm(clients);
    clients.lister = true;
    clients.weights = [10, 10, 80, 0, 0, 0, 0];
}

/// New keys that some replicas have not received yet.
pub(in super::super) const LISTINGS: Profile = Profile {
    description: "6 nodes, blind puts to 400 keys, listed continuously; messages delayed or lost",
    nodes: Some(6),
    keys: Some(400),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Partition], 2_000, 3_000);
        swarm.conditions.delay_spread = Duration::from_millis(100);
        swarm.conditions.loss_per_mille = 100;
    },
    clients: list_new_keys,
    ..SWARM
};

/// Replicas end their pages at different keys.
pub(in super::super) const SHORT_LISTINGS: Profile = Profile {
    description: "6 nodes, blind puts to 60 keys in two slots, listed continuously, two at a time; messages \
                  delayed or lost",
    keys: Some(60),
    clients: |clients| {
        list_new_keys(clients);
        clients.page_keys = Some(2);
    },
    ..LISTINGS
};

fn watch(clients: &mut Clients) {
    calm(clients);
    clients.watcher = true;
}

/// Replicas log the same writes at different times.
pub(in super::super) const WATCHES: Profile = Profile {
    description: "3 nodes, 100 watched keys; partitions, messages delayed or lost",
    nodes: Some(3),
    keys: Some(100),
    clients: watch,
    ..LISTINGS
};

/// A watch falls behind the replicas' change histories.
pub(in super::super) const SHORT_HISTORIES: Profile = Profile {
    description: "3 nodes with short change histories, 100 watched keys; partitions, messages delayed or \
                  lost",
    clients: |clients| {
        watch(clients);
        clients.page_keys = Some(2);
    },
    ..WATCHES
};

/// Concurrent writes that reach the logs in different orders.
pub(in super::super) const WATCHED_CONFLICTS: Profile = Profile {
    description: "3 nodes, 6 watched keys; partitions, messages delayed or lost",
    keys: Some(6),
    ..WATCHES
};

/// A minority accepts a proposal, which a higher ballot then discards.
pub(in super::super) const WATCHED_REGISTERS: Profile = Profile {
    description: "3 nodes; watched registers, each written by three clients; 20% of messages heavily delayed",
    client_count: Some(1),
    clients: |clients| {
        watch(clients);
        clients.swappers = true;
    },
    ..REGISTERS_WITH_LATE_VOTES
};

/// Keys of every kind in the key index.
pub(in super::super) const LISTED_FEATURES: Profile = Profile {
    description: "3 nodes; expiring values, counters and registers, listed continuously; no faults",
    nodes: Some(3),
    keys: Some(3),
    seconds: 10,
    client_count: Some(1),
    faults: |swarm| *swarm = Swarm::calm(),
    clients: |clients| {
        calm(clients);
        (clients.lister, clients.expirer, clients.adder, clients.swappers) = (true, true, true, true);
    },
    ..SWARM
};

/// Values that expire after the watch has reported them.
pub(in super::super) const WATCHED_EXPIRATIONS: Profile = Profile {
    description: "3 nodes; watched values that expire; no faults",
    clients: |clients| {
        watch(clients);
        clients.expirer = true;
    },
    ..LISTED_FEATURES
};

/// Nodes crash, and must replay their logs to bring their stores up to date.
pub(in super::super) const LISTINGS_AFTER_CRASHES: Profile = Profile {
    description: "3 nodes, blind puts to 400 keys, listed continuously; crashes, many right after a write is \
                  applied; slow syncs",
    nodes: Some(3),
    keys: Some(400),
    clients: list_new_keys,
    ..CRASHES
};

/// Values expire while replicas are away, and tombstone GC follows quickly.
pub(in super::super) const EXPIRATIONS: Profile = Profile {
    description: "crashes and partitions; values that expire after 2 to 20 s, with tombstone GC a second \
                  later",
    clients: |clients| {
        (GC_ROUNDS.clients)(clients);
        clients.expirer = true;
    },
    ..GC_ROUNDS
};

/// Nodes restart or fail to reply during increments.
pub(in super::super) const INCREMENTS: Profile = Profile {
    description: "crashes, many right after a write is applied; slow syncs; counters",
    clients: |clients| {
        calm(clients);
        clients.adder = true;
    },
    ..CRASHES
};

/// Replicas learn late that a counter was deleted.
pub(in super::super) const INCREMENTS_TO_LATE_REPLICAS: Profile = Profile {
    description: "4 nodes; counters that are occasionally deleted; 30% message loss",
    nodes: Some(4),
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.loss_per_mille = 300;
    },
    clients: INCREMENTS.clients,
    ..SWARM
};

/// Nodes restart or fail to reply while several clients write the same register.
pub(in super::super) const REGISTERS: Profile = Profile {
    description: "crashes, many right after a write is applied; slow syncs; registers, each written by \
                  three clients",
    clients: |clients| {
        calm(clients);
        clients.swappers = true;
    },
    ..CRASHES
};

/// Registers are deleted, garbage-collected and written again.
pub(in super::super) const COLLECTED_REGISTERS: Profile = Profile {
    description: "crashes and partitions; registers garbage-collected a second after they are deleted",
    clients: |clients| {
        (GC_ROUNDS.clients)(clients);
        clients.swappers = true;
    },
    ..GC_ROUNDS
};

/// A key's first plain write races with conditional writes.
pub(in super::super) const YOUNG_REGISTERS: Profile = Profile {
    description: "3 nodes; registers, each written by three clients; messages delayed by up to 200 ms",
    nodes: Some(3),
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.delay_spread = Duration::from_millis(200);
    },
    clients: REGISTERS.clients,
    ..SWARM
};

/// A proposer has missed the plain write that another replica has.
pub(in super::super) const FIRST_BALLOTS: Profile = Profile {
    description: "3 nodes; registers, and all features on the same keys; messages delayed by up to 30 ms",
    clients: |clients| {
        (SHARED_KEYS.clients)(clients);
        (clients.swappers, clients.lister) = (true, false);
    },
    ..SHARED_KEYS
};

pub(in super::super) const REGISTERS_ON_LOST_DISKS: Profile = Profile {
    description: "3 nodes; registers, each written by three clients; crashes, 30% of which lose the disk",
    client_count: Some(2),
    clients: REGISTERS.clients,
    ..LOST_DISKS
};

/// Anti-entropy runs while registers wait for their syncs.
pub(in super::super) const REPAIRED_REGISTERS: Profile = Profile {
    description: "3 nodes; registers, each written by three clients; slow syncs; partitions",
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Partition], 1_000, 2_000);
        swarm.sync_max = Duration::from_millis(200);
    },
    ..YOUNG_REGISTERS
};

/// Coordinators learn late which state of a register was chosen.
pub(in super::super) const REGISTERS_WITH_LATE_VOTES: Profile = Profile {
    description: "3 nodes; registers, each written by three clients; 20% of messages heavily delayed",
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.delay_spread = Duration::from_millis(10);
        swarm.conditions.tail_per_mille = 200;
    },
    ..YOUNG_REGISTERS
};

/// Clients often have to retry their conditional writes.
pub(in super::super) const REGISTERS_WITH_RETRIES: Profile = Profile {
    description: "3 nodes; registers, each written by three clients; 30% of client requests and responses \
                  lost",
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.client_loss_per_mille = 300;
    },
    ..YOUNG_REGISTERS
};

/// Operations of different features that race on one key.
pub(in super::super) const SHARED_KEYS: Profile = Profile {
    description: "3 nodes; all features on the same keys, which are listed; messages delayed by up to 30 ms",
    client_count: Some(1),
    keys: Some(1),
    seconds: 30,
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.delay_spread = Duration::from_millis(30);
    },
    clients: |clients| {
        (GC_ROUNDS.clients)(clients);
        clients.think_max = Duration::from_secs(10);
        (clients.sharers, clients.lister) = (true, true);
    },
    ..YOUNG_REGISTERS
};

/// Coordinators that have missed writes.
pub(in super::super) const INSERTS: Profile = Profile {
    description: "3 nodes; bulk inserts; 20% message loss",
    nodes: Some(3),
    keys: Some(400),
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.loss_per_mille = 200;
    },
    clients: |clients| {
        calm(clients);
        clients.inserter = true;
    },
    ..SWARM
};

/// Replicas reject the records of a bulk insert.
pub(in super::super) const INSERTS_ON_FULL_DISKS: Profile = Profile {
    description: "3 nodes; bulk inserts; full disks",
    faults: |swarm| *swarm = single_faults(&[FaultKind::FullDisk], 2_000, 3_000),
    ..INSERTS
};

/// Replicas that have missed writes, and nodes that are not replicas of the key.
pub(in super::super) const DIRECT_READS: Profile = Profile {
    description: "5 nodes; direct reads; 20% message loss",
    nodes: Some(5),
    clients: |clients| {
        calm(clients);
        clients.direct_reader = true;
    },
    ..INSERTS
};

/// Some replicas have lost writes, and others have missed them.
pub(in super::super) const DIRECT_READS_OF_LOST_DISKS: Profile = Profile {
    description: "3 nodes; direct reads; a slow network; crashes, 30% of which lose the disk",
    clients: |clients| {
        (LOST_DISKS.clients)(clients);
        clients.direct_reader = true;
    },
    ..LOST_DISKS
};

/// Former replicas have not yet learnt that a ring change is complete.
pub(in super::super) const DIRECT_READS_IN_RING_CHANGES: Profile = Profile {
    description: "7 nodes, 20 keys, few clients; direct reads; scripted faults, mostly with members leaving",
    clients: DIRECT_READS_OF_LOST_DISKS.clients,
    ..RING_SCHEDULES
};

/// Coordinators that have missed edits which their clients have seen.
pub(in super::super) const MAPS: Profile = Profile {
    description: "3 nodes; maps; 20% message loss",
    keys: Some(1),
    client_count: Some(1),
    clients: |clients| {
        calm(clients);
        clients.map_editors = true;
    },
    ..INSERTS
};
