//! Profiles with many keys in few slots, so that listing a slot takes several pages.

use std::time::Duration;

use super::{FaultKind, HINTS, LOST_DISKS, Profile, SWARM, calm, single_faults};

/// Lost disks, with slots that span many pages.
pub(in super::super) const CROWDED_LOSSES: Profile = Profile {
    description: "3 nodes, 100 keys in two slots, listed two at a time; a slow network; crashes, 30% of which \
                  lose the disk",
    keys: Some(100),
    clients: |clients| {
        (LOST_DISKS.clients)(clients);
        clients.page_keys = Some(2);
    },
    ..LOST_DISKS
};

/// A committed write is often on only two replicas when one of them loses its disk, and the rebuild takes long.
pub(in super::super) const LOST_COPIES: Profile = Profile {
    description: "3 nodes, 100 keys in two slots, listed two at a time; a slow network; short crashes, 30% of \
                  which lose the disk; no room for hints",
    faults: |swarm| {
        (CROWDED_LOSSES.faults)(swarm);
        swarm.span_max = Duration::from_millis(500);
    },
    clients: |clients| {
        (CROWDED_LOSSES.clients)(clients);
        clients.hint_bytes_max = 0;
    },
    ..CROWDED_LOSSES
};

/// Replicas miss writes to slots that span many pages, and only anti-entropy repairs them.
pub(in super::super) const CROWDED_ABSENCES: Profile = Profile {
    description: "partitions and crashes; blind puts to 60 keys in two slots, listed two at a time; no \
                  room for hints",
    nodes: Some(4),
    keys: Some(60),
    faults: |swarm| *swarm = single_faults(&[FaultKind::Partition, FaultKind::Crash], 1_000, 6_000),
    clients: |clients| {
        calm(clients);
        clients.hint_bytes_max = 0;
        clients.page_keys = Some(2);
        clients.weights = [1, 1, 98, 0, 0, 0, 0];
    },
    ..SWARM
};

/// Nodes crash while they hold many hints for one slot.
pub(in super::super) const CROWDED_HINTS: Profile = Profile {
    description: "partitions and crashes of several seconds among 6 nodes; 60 keys in two slots, listed \
                  two at a time",
    keys: Some(60),
    clients: |clients| {
        (HINTS.clients)(clients);
        clients.page_keys = Some(2);
        clients.weights = [10, 10, 80, 0, 0, 0, 0];
    },
    ..HINTS
};

/// Like `CROWDED_HINTS`, but with room for few hints, and with slow disks that prolong the hint scan after a
/// restart.
pub(in super::super) const FEW_HINTS: Profile = Profile {
    description: "partitions, crashes and slow disks among 6 nodes; 60 keys in two slots, listed one at a \
                  time; room for few hints",
    faults: |swarm| {
        *swarm = single_faults(
            &[FaultKind::Partition, FaultKind::Crash, FaultKind::SlowDisk, FaultKind::SlowDisk],
            300,
            4_000,
        );
    },
    clients: |clients| {
        (CROWDED_HINTS.clients)(clients);
        clients.think_max = Duration::from_millis(30);
        clients.hint_bytes_max = 6_000;
        clients.page_keys = Some(1);
    },
    ..CROWDED_HINTS
};
