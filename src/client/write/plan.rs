//! A write with its options, before it is sent.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::Serialize;
use starling_core::causality::OperationId;
use starling_core::id::NodeId;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{Level, Mutation};

use crate::cluster::Cluster;
use crate::cluster::node_time::NodeTime;
use crate::options::CommonOptions;

#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) key: Bytes,
    /// Its expiry time is filled in from `expiry` when an operation starts.
    pub(crate) mutation: Mutation,
    pub(crate) expiry: Option<Expiry>,
    pub(crate) w: Level,
    /// Whether hints count towards `w`.
    pub(crate) sloppy: bool,
    pub(crate) options: CommonOptions,
    /// The operation of which this write is another attempt.
    pub(crate) repeats: Option<OperationId>,
    /// Whether that operation comes from an idempotency key.
    pub(crate) is_keyed: bool,
    /// Whether the mutation's context was read for this write.
    pub(crate) has_read: bool,
    /// The estimate of node time from which the caller computed the mutation. If it turns out to be wrong, the write
    /// fails, and the caller must compute it again.
    pub(crate) computed_at: Option<NodeTime>,
    /// The node for the first attempt, if routing must not choose it.
    pub(crate) first_node: Option<NodeId>,
    /// Whether to go to the key's first replica, to which the others would forward an atomic update.
    pub(crate) is_key_busy: bool,
}

impl Plan {
    /// A write to a strict majority, with the client's default deadline.
    pub(crate) fn new(cluster: &Cluster, key: Bytes, mutation: Mutation) -> Plan {
        Plan {
            key,
            mutation,
            expiry: None,
            w: Level::Majority,
            sloppy: false,
            options: CommonOptions::new(&cluster.options.deadlines),
            repeats: None,
            is_keyed: false,
            has_read: false,
            computed_at: None,
            first_node: None,
            is_key_busy: false,
        }
    }

    /// Subtracts the time that an earlier step has taken from the deadline and the TTL.
    pub(crate) fn must_end_by(&mut self, until: Moment, cluster: &Cluster) {
        let left = until.since(cluster.now());
        if let Some(Expiry::After { spent, .. }) = &mut self.expiry {
            *spent += self.options.deadline.saturating_sub(left);
        }
        self.options.deadline = left;
    }
}

/// When the value of a put expires.
#[derive(Clone, Copy, Serialize)]
pub(crate) enum Expiry {
    /// Relative to the call. Earlier steps of the write have `spent` some time since, perhaps more than the TTL.
    After {
        ttl: Duration,
        spent: Duration,
    },
    At(WallTime),
}

impl Expiry {
    pub(crate) fn at(moment: SystemTime) -> Expiry {
        Expiry::At(
            WallTime::default().plus(moment.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()),
        )
    }

    /// The expiry time for a step that starts at node time `now`.
    pub(crate) fn time(self, now: WallTime) -> WallTime {
        match self {
            Expiry::After { ttl, spent } => now.minus(spent).plus(ttl),
            Expiry::At(time) => time,
        }
    }
}
