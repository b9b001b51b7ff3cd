//! A reading of node time.

use std::time::Duration;

use starling_core::time::WallTime;

/// How far the timestamp of a new dot may be ahead of node time.
const DOTS_AHEAD_MAX: Duration = Duration::from_secs(60);

/// Node time, and how far it can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeTime {
    /// The node time, or the local wall clock if the node time is unknown.
    pub now: WallTime,
    /// Where `now` comes from.
    pub source: TimeSource,
    /// Whether the time is known, has not jumped lately, and agrees with the local wall clock.
    pub is_settled: bool,
}

/// The basis of a node's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSource {
    /// The local wall clock, because the node is waiting for the replies to its first pings.
    FirstPings,
    /// The local wall clock, because the node has started recently.
    Starting,
    /// The local wall clock, because no majority of the clocks has agreed since the node started.
    Unverified,
    /// The monotonic clock, counting from when a majority last agreed.
    Monotonic,
    /// A majority of the clocks, which agree now.
    Majority,
}

impl NodeTime {
    /// The time for new dots: the wall clock, unless it is too far ahead of node time. A register's ballots must
    /// exceed its dots, so a dot from the future would delay its tombstone GC (`dot_from_a_wrong_clock`). If node time is
    /// unknown, the clients' estimate of it takes its place (`dot_from_a_node_without_time`).
    #[must_use]
    pub fn for_dots(&self, wall: WallTime, client_time: WallTime) -> WallTime {
        wall.min(self.if_known().unwrap_or(client_time).plus(DOTS_AHEAD_MAX))
    }

    /// The node time, unless it is unknown.
    #[must_use]
    pub fn if_known(&self) -> Option<WallTime> {
        self.is_known().then_some(self.now)
    }

    /// Whether a majority of the clocks has agreed at some point since this process started.
    #[must_use]
    pub fn is_known(&self) -> bool {
        matches!(self.source, TimeSource::Monotonic | TimeSource::Majority)
    }
}
