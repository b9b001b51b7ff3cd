//! Profiles in which slots move between replicas.

use std::time::Duration;

use super::{FaultKind, GC_ROUNDS, LOST_DISKS, OVERLAPPING_LOSSES, Profile, single_faults};

/// Members leave during partitions, so that some of their writes exist on no other node.
pub(in super::super) const DEPARTURES: Profile = Profile {
    description: "7 nodes, 200 keys, most writes at a random consistency level; members join and leave; \
                  partitions",
    keys: Some(200),
    faults: |swarm| *swarm = single_faults(&[FaultKind::Ring, FaultKind::Partition], 400, 3_000),
    clients: |clients| {
        (LOST_DISKS.clients)(clients);
        clients.odd_level_per_mille = 900;
    },
    ..RING_CHANGES
};

/// Members join, leave, are removed or change their weight.
pub(in super::super) const RING_CHANGES: Profile = Profile {
    description: "7 nodes, 20 keys, writes at every consistency level; a slow network; members join and \
                  leave, and some crash",
    nodes: Some(7),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Ring, FaultKind::Crash], 700, 1_500);
        swarm.conditions.delay_spread = Duration::from_millis(100);
    },
    clients: |clients| {
        (LOST_DISKS.clients)(clients);
        clients.odd_level_per_mille = 300;
    },
    ..LOST_DISKS
};

/// Scripted writes and reads, timed to the stages of a ring change.
pub(in super::super) const RING_SCHEDULES: Profile = Profile {
    description: "7 nodes, 20 keys, few clients; scripted faults, mostly with members leaving",
    client_count: Some(2),
    seconds: 45,
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Schedules], 500, 1_500);
        swarm.kinds.insert(FaultKind::Ring);
    },
    clients: LOST_DISKS.clients,
    ..RING_CHANGES
};

/// Like `RING_SCHEDULES`, but the replication factor changes too.
pub(in super::super) const REPLICA_CHANGES: Profile = Profile {
    description: "7 nodes, 20 keys, few clients; scripted faults, mostly while the replica count changes",
    faults: |swarm| {
        (RING_SCHEDULES.faults)(swarm);
        swarm.replicas_min = Some(3);
    },
    ..RING_SCHEDULES
};

/// Like `RING_SCHEDULES`, but machines also restart from stale backups.
pub(in super::super) const RING_COPIES: Profile = Profile {
    description: "7 nodes, 20 keys, few clients; scripted faults, mostly with members leaving; stale backups",
    faults: |swarm| {
        (RING_SCHEDULES.faults)(swarm);
        swarm.kinds.insert(FaultKind::Backup);
    },
    ..RING_SCHEDULES
};

/// Tombstone GC runs while members join and leave.
pub(in super::super) const RING_GC: Profile = Profile {
    description: "7 nodes, 8 keys; many deletes, with tombstone GC after a second; members join and leave; \
                  crashes and partitions",
    keys: Some(8),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Ring, FaultKind::Crash, FaultKind::Partition], 700, 5_000);
    },
    clients: GC_ROUNDS.clients,
    ..RING_CHANGES
};

/// Scripted faults on the five replicas of one key.
pub(in super::super) const FIVE_REPLICAS: Profile = Profile {
    description: "5 nodes, 5 replicas, 20 keys; few clients, with long timeouts; scripted faults",
    client_count: Some(2),
    faults: |swarm| {
        *swarm = single_faults(&[FaultKind::Schedules], 500, 1_500);
        swarm.from_the_start = false;
    },
    clients: |clients| {
        (LOST_DISKS.clients)(clients);
        clients.attempt = Duration::from_secs(5);
        clients.deadline = Duration::from_secs(5);
    },
    ..OVERLAPPING_LOSSES
};
