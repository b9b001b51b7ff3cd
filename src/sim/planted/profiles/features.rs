//! Profiles with a client that lists keys all the time, writes values which expire, adds to counters, sends bulk inserts
//! or reads directly, and with clients that write registers on conditions.

use std::time::Duration;

use super::{
    CRASHES, FaultKind, LOST_DISKS, Profile, REAPS, RING_SCHEDULES, SWARM, Swarm, calm, single_faults,
};
use crate::sim::workload::Profile as Clients;

/// Any seed will do: the simulation has other random numbers, too.
const PROBE: Option<u64> = Some(1);

fn list_new_keys(clients: &mut Clients) {
    calm(clients);
    clients.lister = PROBE;
    clients.weights = [10, 10, 80, 0, 0, 0, 0];
}

/// New keys that some owners have not heard of yet.
pub(in super::super) const LISTINGS: Profile = Profile {
    description: "6 nodes, blind puts to 400 keys, which are listed all the time; messages late or lost",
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

/// Owners that end their pages at different keys.
pub(in super::super) const SHORT_LISTINGS: Profile = Profile {
    description: "6 nodes, blind puts to 60 keys in two slots, which are listed all the time, two at a time; messages late or lost",
    keys: Some(60),
    clients: |clients| {
        list_new_keys(clients);
        clients.page_keys = Some(2);
    },
    ..LISTINGS
};

fn watch(clients: &mut Clients) {
    calm(clients);
    clients.watcher = PROBE;
}

/// Owners that log the same writes at different times.
pub(in super::super) const WATCHES: Profile = Profile {
    description: "3 nodes, 100 keys, which are watched; partitions, messages late or lost",
    nodes: Some(3),
    keys: Some(100),
    clients: watch,
    ..LISTINGS
};

/// A watch that falls behind the histories of the owners.
pub(in super::super) const SHORT_HISTORIES: Profile = Profile {
    description: "3 nodes with short histories, 100 keys, which are watched; partitions, messages late or lost",
    clients: |clients| {
        watch(clients);
        clients.page_keys = Some(2);
    },
    ..WATCHES
};

/// Concurrent writes that reach the logs in different orders.
pub(in super::super) const WATCHED_CONFLICTS: Profile = Profile {
    description: "3 nodes, 6 watched keys; partitions, messages late or lost",
    keys: Some(6),
    ..WATCHES
};

/// Proposals that a minority accepts before a higher ballot discards them.
pub(in super::super) const WATCHED_REGISTERS: Profile = Profile {
    description: "3 nodes; watched registers, each written by three clients; a fifth of the messages very late",
    client_count: Some(1),
    clients: |clients| {
        watch(clients);
        clients.swappers = PROBE;
    },
    ..REGISTERS_WITH_LATE_VOTES
};

/// Keys of every kind in the key index.
pub(in super::super) const LISTED_FEATURES: Profile = Profile {
    description: "3 nodes; expiring values, counters and registers, listed all the time; no faults",
    nodes: Some(3),
    keys: Some(3),
    seconds: 10,
    client_count: Some(1),
    faults: |swarm| *swarm = Swarm::calm(),
    clients: |clients| {
        calm(clients);
        (clients.lister, clients.expirer, clients.adder, clients.swappers) = (PROBE, PROBE, PROBE, PROBE);
    },
    ..SWARM
};

/// Values that expire after the watch has reported them.
pub(in super::super) const WATCHED_EXPIRATIONS: Profile = Profile {
    description: "3 nodes; watched values that expire; no faults",
    clients: |clients| {
        watch(clients);
        clients.expirer = PROBE;
    },
    ..LISTED_FEATURES
};

/// Nodes whose stores fall back behind their logs.
pub(in super::super) const LISTINGS_AFTER_CRASHES: Profile = Profile {
    description: "3 nodes, blind puts to 400 keys, which are listed all the time; crashes, many right after *applied*; slow syncs",
    nodes: Some(3),
    keys: Some(400),
    clients: list_new_keys,
    ..CRASHES
};

/// Values that expire while owners are gone, and rounds of reaping that do not wait long.
pub(in super::super) const EXPIRATIONS: Profile = Profile {
    description: "crashes and partitions; values that expire after 2 to 20 s, and are forgotten a second later",
    clients: |clients| {
        (REAPS.clients)(clients);
        clients.expirer = PROBE;
    },
    ..REAPS
};

/// Nodes that restart or do not answer while something is added.
pub(in super::super) const ADDITIONS: Profile = Profile {
    description: "crashes, many right after *applied*; slow syncs; counters",
    clients: |clients| {
        calm(clients);
        clients.adder = PROBE;
    },
    ..CRASHES
};

/// Owners that hear late of deletions.
pub(in super::super) const ADDITIONS_TO_LATE_OWNERS: Profile = Profile {
    description: "4 nodes; counters, which are deleted now and then; a third of the messages lost",
    nodes: Some(4),
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.loss_per_mille = 300;
    },
    clients: ADDITIONS.clients,
    ..SWARM
};

/// Nodes that restart or do not answer while several clients write the same register.
pub(in super::super) const REGISTERS: Profile = Profile {
    description: "crashes, many right after *applied*; slow syncs; registers, each written by three clients",
    clients: |clients| {
        calm(clients);
        clients.swappers = PROBE;
    },
    ..CRASHES
};

/// Registers that are deleted, forgotten and written again.
pub(in super::super) const REAPED_REGISTERS: Profile = Profile {
    description: "crashes and partitions; registers that are forgotten a second after their deletion",
    clients: |clients| {
        (REAPS.clients)(clients);
        clients.swappers = PROBE;
    },
    ..REAPS
};

/// Registers whose first plain value is written while others write on conditions.
pub(in super::super) const YOUNG_REGISTERS: Profile = Profile {
    description: "3 nodes; registers, each written by three clients; messages up to 200 ms late",
    nodes: Some(3),
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.delay_spread = Duration::from_millis(200);
    },
    clients: REGISTERS.clients,
    ..SWARM
};

/// Registers whose coordinators learn late what was chosen.
pub(in super::super) const REGISTERS_WITH_LATE_VOTES: Profile = Profile {
    description: "3 nodes; registers, each written by three clients; a fifth of the messages very late",
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.delay_spread = Duration::from_millis(10);
        swarm.conditions.tail_per_mille = 200;
    },
    ..YOUNG_REGISTERS
};

/// Registers whose clients often have to ask again.
pub(in super::super) const REGISTERS_WITH_RETRIES: Profile = Profile {
    description: "3 nodes; registers, each written by three clients; a third of the requests and answers lost",
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.client_loss_per_mille = 300;
    },
    ..YOUNG_REGISTERS
};

/// Operations of different features that race on one key.
pub(in super::super) const SHARED_KEYS: Profile = Profile {
    description: "3 nodes; all features on the same keys, which are listed; messages up to 30 ms late",
    client_count: Some(1),
    keys: Some(1),
    seconds: 30,
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.delay_spread = Duration::from_millis(30);
    },
    clients: |clients| {
        (REAPS.clients)(clients);
        clients.think_max = Duration::from_secs(10);
        (clients.sharers, clients.lister) = (PROBE, PROBE);
    },
    ..YOUNG_REGISTERS
};

/// Coordinators that have missed writes.
pub(in super::super) const INSERTS: Profile = Profile {
    description: "3 nodes; bulk inserts; a fifth of the messages lost",
    nodes: Some(3),
    keys: Some(400),
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.loss_per_mille = 200;
    },
    clients: |clients| {
        calm(clients);
        clients.inserter = PROBE;
    },
    ..SWARM
};

/// Owners that refuse the records of an insert.
pub(in super::super) const INSERTS_ON_FULL_DISKS: Profile = Profile {
    description: "3 nodes; bulk inserts; disks that are full",
    faults: |swarm| *swarm = single_faults(&[FaultKind::FullDisk], 2_000, 3_000),
    ..INSERTS
};

/// Owners that have missed writes, and nodes that are no owners.
pub(in super::super) const DIRECT_READS: Profile = Profile {
    description: "5 nodes; direct reads; a fifth of the messages lost",
    nodes: Some(5),
    clients: |clients| {
        calm(clients);
        clients.direct_reader = PROBE;
    },
    ..INSERTS
};

/// Owners that have lost writes, beside others that have missed them.
pub(in super::super) const DIRECT_READS_OF_LOST_DISKS: Profile = Profile {
    description: "3 nodes; direct reads; a slow network; crashes, three in ten of which cost the disk",
    clients: |clients| {
        (LOST_DISKS.clients)(clients);
        clients.direct_reader = PROBE;
    },
    ..LOST_DISKS
};

/// Former owners that have not heard of the end of a change.
pub(in super::super) const DIRECT_READS_IN_RING_CHANGES: Profile = Profile {
    description: "7 nodes, 20 keys, few clients; direct reads; schedules, most of which are about members that leave",
    clients: DIRECT_READS_OF_LOST_DISKS.clients,
    ..RING_SCHEDULES
};
