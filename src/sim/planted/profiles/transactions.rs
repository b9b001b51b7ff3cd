//! Profiles for the bugs in transactions.

use std::time::Duration;

use super::{Profile, SWARM, calm};
use crate::faults::Swarm;

pub(in super::super) const TRANSACTIONS: Profile = Profile {
    description: "3 nodes; transactions; messages delayed by up to 5 ms",
    nodes: Some(3),
    client_count: Some(1),
    keys: Some(1),
    seconds: 60,
    faults: |swarm| {
        *swarm = Swarm::calm();
        swarm.conditions.delay_spread = Duration::from_millis(5);
    },
    clients: |clients| {
        calm(clients);
        (clients.think_max, clients.gc_rest) = (Duration::from_secs(10), Duration::from_secs(2));
        clients.transactors = true;
    },
    ..SWARM
};

/// A client's next step often comes after the nodes have lost patience.
pub(in super::super) const LOSSY_TRANSACTIONS: Profile = Profile {
    description: "3 nodes; transactions; 10% of client requests and responses lost, and 5% of other messages",
    faults: |swarm| {
        (TRANSACTIONS.faults)(swarm);
        (swarm.client_loss_per_mille, swarm.conditions.loss_per_mille) = (100, 50);
    },
    ..TRANSACTIONS
};

/// A transaction can run between two pages of a listing.
pub(in super::super) const PAGED_TRANSACTIONS: Profile = Profile {
    description: "3 nodes; transactions; 10% of client requests and responses lost; one key in a page",
    faults: |swarm| {
        (TRANSACTIONS.faults)(swarm);
        swarm.client_loss_per_mille = 100;
    },
    clients: |clients| {
        (TRANSACTIONS.clients)(clients);
        clients.page_keys = Some(1);
    },
    ..TRANSACTIONS
};

/// The keys of a pass have different replicas, so they are read at different times.
pub(in super::super) const SPREAD_TRANSACTIONS: Profile = Profile {
    description: "6 nodes; transactions",
    nodes: Some(6),
    faults: |swarm| *swarm = Swarm::calm(),
    ..TRANSACTIONS
};
