//! The other members of a cluster, under a test's control.

use super::*;
use crate::membership::TimeSource;
use crate::membership::testing::active_entry;

#[derive(Debug, Default)]
pub(crate) struct TestPeers {
    pub(crate) unreachable: Vec<NodeId>,
    /// How far the local wall clock is ahead of node time, in milliseconds.
    pub(crate) clock_offset: i64,
    pub(crate) is_time_unknown: bool,
    pub(crate) awaits_first_pings: bool,
    pub(crate) reported_times: Vec<(NodeId, ReportedTime)>,
}

impl Peers for TestPeers {
    fn reported_time(&self, node: NodeId) -> Option<ReportedTime> {
        self.reported_times.iter().find(|(peer, _)| *peer == node).map(|(_, report)| *report)
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        !self.unreachable.contains(&node)
    }

    fn address(&self, _: NodeId) -> Option<SocketAddr> {
        None
    }

    fn name(&self, node: NodeId) -> String {
        format!("n{}", node.0)
    }

    fn entry(&self, node: NodeId) -> Option<Entry> {
        Some(active_entry(node))
    }

    fn clock_offset(&self) -> i64 {
        self.clock_offset
    }

    fn time(&self, now: Now) -> NodeTime {
        let (now, is_known) =
            (WallTime(now.wall.0.saturating_add_signed(-self.clock_offset)), !self.is_time_unknown);
        let source = if is_known { TimeSource::Majority } else { TimeSource::Unverified };
        let source = if self.awaits_first_pings { TimeSource::FirstPings } else { source };
        NodeTime { now, source, is_settled: is_known && self.clock_offset == 0 }
    }
}
