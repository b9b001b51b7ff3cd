//! Profiles with long outages, and with machines whose clocks are wrong.

use std::time::Duration;

use super::{FaultKind, Profile, SWARM, calm, single_faults};

/// Attempts are slow or stranded, and their clients retry on other nodes.
pub(in super::super) const FAILOVERS: Profile = Profile {
    description: "3 nodes, 20 keys, impatient clients; partitions, messages delayed or lost",
    nodes: Some(3),
    keys: Some(20),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Partition], 2_000, 2_000);
        swarm.conditions.delay_spread = Duration::from_millis(100);
        swarm.conditions.loss_per_mille = 100;
    },
    clients: |clients| {
        calm(clients);
        (clients.attempt, clients.attempts_max) = (Duration::from_millis(200), 3);
    },
    ..SWARM
};

pub(in super::super) const KEYED_FAILOVERS: Profile = Profile {
    description: "3 nodes, 20 keys, writes with idempotency keys; partitions, messages delayed or lost",
    seconds: 30,
    clients: |clients| {
        (FAILOVERS.clients)(clients);
        (clients.keyed_per_mille, clients.deadline) = (1_000, Duration::from_millis(600));
    },
    ..FAILOVERS
};

pub(in super::super) const KEYED_RESTARTS: Profile = Profile {
    description: "3 nodes, 20 keys, writes with idempotency keys, some repeated after a restart; crashes",
    faults: |swarm| *swarm = single_faults(&[FaultKind::Crash], 2_000, 1_000),
    clients: |clients| {
        (KEYED_FAILOVERS.clients)(clients);
        clients.late_repeats_per_mille = 500;
    },
    ..FAILOVERS
};

pub(in super::super) const PREFIX_DELETIONS: Profile = Profile {
    description: "3 nodes, 20 keys, many prefix deletions; partitions, messages delayed or lost",
    clients: |clients| {
        calm(clients);
        clients.weights = [30, 30, 20, 0, 0, 20, 0];
    },
    ..FAILOVERS
};

/// Over a hundred writes pass before a client retries.
pub(in super::super) const HOT_RETRIES: Profile = Profile {
    description: "3 nodes, one busy key, writes with idempotency keys; responses lost",
    nodes: Some(3),
    keys: Some(1),
    client_count: Some(8),
    seconds: 10,
    faults: |swarm| {
        *swarm = single_faults(&[], 1_000, 1_000);
        swarm.client_loss_per_mille = 10;
    },
    clients: |clients| {
        calm(clients);
        clients.think_max = Duration::from_millis(10);
        (clients.keyed_per_mille, clients.deadline) = (1_000, Duration::from_secs(2));
    },
    ..SWARM
};

/// The replica that is cut off keeps taking writes, which push older operations out of its records.
pub(in super::super) const OUTAGES: Profile = Profile {
    description: "3 nodes, 6 keys, 40% of the operations at other levels; an outage of over a minute",
    keys: Some(6),
    seconds: 5,
    faults: |swarm| *swarm = single_faults(&[], 1_000, 1_000).with(FaultKind::Outage),
    clients: |clients| {
        calm(clients);
        clients.odd_level_per_mille = 400;
    },
    ..FAILOVERS
};

pub(in super::super) const SHARED_HOSTS: Profile = Profile {
    description: "7 nodes on three machines, one with a wrong clock; values that expire",
    nodes: Some(7),
    client_count: Some(1),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::WrongClock], 5_000, 1_000).with(FaultKind::SharedHost)
    },
    clients: |clients| {
        calm(clients);
        clients.expirer = true;
    },
    ..SWARM
};

pub(in super::super) const PAUSED_MACHINES: Profile = Profile {
    description: "3 nodes; a virtual machine that is paused; partitions; leases and values that expire",
    nodes: Some(3),
    seconds: 40,
    faults: |swarm| *swarm = single_faults(&[FaultKind::VmPause, FaultKind::Partition], 6_000, 10_000),
    clients: |clients| {
        calm(clients);
        (clients.expirer, clients.lessees) = (true, true);
    },
    ..SHARED_HOSTS
};

pub(in super::super) const PAUSED_DELETES: Profile = Profile {
    description: "3 nodes, 20 keys, many deletes with idempotency keys; a virtual machine that is paused",
    seconds: 40,
    faults: |swarm| *swarm = single_faults(&[FaultKind::VmPause], 6_000, 10_000),
    clients: |clients| {
        calm(clients);
        (clients.weights, clients.keyed_per_mille) = ([30, 30, 20, 0, 0, 20, 0], 1_000);
        clients.attempts_max = 1;
    },
    ..FAILOVERS
};

/// Both sides of a partition keep writing.
pub(in super::super) const SPLIT_FEATURES: Profile = Profile {
    description: "3 nodes; maps, and counters with plain and atomic increments; partitions",
    nodes: Some(3),
    seconds: 60,
    faults: |swarm| *swarm = single_faults(&[FaultKind::Partition], 6_000, 10_000),
    clients: |clients| {
        calm(clients);
        (clients.adder, clients.map_editors) = (true, true);
    },
    ..SHARED_HOSTS
};
