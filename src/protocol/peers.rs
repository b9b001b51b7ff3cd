//! The membership information that replication and anti-entropy need.

#[cfg(test)]
pub(crate) mod testing;

use std::net::SocketAddr;
use std::time::Duration;

use smallvec::SmallVec;
use starling_core::id::{Incarnation, NodeId};
use starling_core::ring::entry::Entry;
use starling_core::ring::view::SlotView;
use starling_core::time::{Moment, Now, WallTime};

use crate::membership::{NodeTime, ReportedTime};

/// Much less than the time for which expired values are kept.
const REPORT_STALE_AFTER: Duration = Duration::from_secs(20);

/// This node's current view of the other members.
pub trait Peers {
    /// Whether this node can reach `node`, judging by its own pings rather than by gossip.
    fn is_reachable(&self, node: NodeId) -> bool;
    /// Whether gossip says that `node` is running, whether or not this node can reach it.
    fn is_alive(&self, node: NodeId) -> bool {
        self.is_reachable(node)
    }
    /// The node's preferred address, if known.
    fn address(&self, node: NodeId) -> Option<SocketAddr>;
    /// The node's name, for errors and logs.
    fn name(&self, node: NodeId) -> String;
    /// The node's gossip entry.
    fn entry(&self, node: NodeId) -> Option<Entry>;
    /// How far this node's wall clock is ahead of node time, in milliseconds.
    fn clock_offset(&self) -> i64;
    /// The node time when the local clocks read `now`.
    fn time(&self, now: Now) -> NodeTime;
    /// The node time that `node` has last reported, if it knows the time.
    fn reported_time(&self, node: NodeId) -> Option<ReportedTime>;

    /// The latest time that both this node, `own`, and a majority of the slot's replicas have reached. Only values that
    /// had expired by then may be destroyed, so that one wrong clock never destroys data.
    fn expired_by(&self, slot: &SlotView<'_>, (own, time): (NodeId, Option<WallTime>)) -> WallTime {
        planted!(OneReplicaExpiresValues => return time.unwrap_or_default());
        let reached = |node: &NodeId| {
            if *node == own { time } else { self.reported_time(*node).map(|report| report.time) }
        };
        let of_majority = |replicas: &[NodeId]| {
            let mut times: SmallVec<[Option<WallTime>; 7]> = replicas.iter().map(reached).collect();
            times.sort_unstable();
            times.get(replicas.len().saturating_sub(1) / 2).copied().flatten()
        };
        slot.quorum_sets().map(of_majority).chain([time]).min().flatten().unwrap_or_default()
    }

    /// Whether to ping `node` for a newer report. A node in a large cluster pings only some members by itself.
    fn needs_report(&self, node: NodeId, now: Moment) -> bool {
        self.is_reachable(node)
            && self.reported_time(node).is_none_or(|report| now.since(report.at) > REPORT_STALE_AFTER)
    }

    /// The node's incarnation, if it is reachable.
    fn reachable_incarnation(&self, node: NodeId) -> Option<Incarnation> {
        let entry = self.is_reachable(node).then(|| self.entry(node)).flatten();
        entry.map(|entry| entry.incarnation)
    }
}
