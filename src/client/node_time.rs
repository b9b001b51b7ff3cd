//! The client's estimate of node time, the cluster's wall clock.

use std::time::Duration;

use starling_core::time::{Moment, WallTime};

/// An estimate of node time. Operation ids carry this estimate instead of the client's own wall time, so a
/// wrong clock on the client does no harm.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeTime {
    /// The time that a node reported.
    reported: WallTime,
    /// The same moment on the local monotonic clock.
    at: Moment,
    /// The value of [`Platform::asleep`](super::platform::Platform::asleep) at that moment.
    pub(super) asleep: Duration,
}

impl NodeTime {
    /// Builds an estimate from a request sent at `asked` whose response, carrying `reported`, arrived at
    /// `answered`. The node read its clock somewhere in between, so the midpoint is off by at most half a
    /// round trip.
    pub(super) fn new(reported: WallTime, asked: Moment, answered: Moment, asleep: Duration) -> NodeTime {
        NodeTime { reported, at: asked + answered.since(asked) / 2, asleep }
    }

    /// The node time at `moment`.
    pub(super) fn at(self, moment: Moment) -> WallTime {
        self.reported.plus(moment.since(self.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_time_advances_from_the_middle_of_the_round_trip() {
        let time = NodeTime::new(WallTime(1_000), Moment(0), Moment(40_000), Duration::ZERO);
        assert_eq!(time.at(Moment(20_000)), WallTime(1_000));
        assert_eq!(time.at(Moment(50_000)), WallTime(1_030));
        assert_eq!(time.at(Moment(0)), WallTime(1_000), "must not be earlier than the reported time");
    }
}
