//! The client's estimate of node time, the cluster's wall clock.

use std::time::Duration;

use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::NodeId;
use starling_core::time::{Moment, WallTime};

/// An estimate of node time. Operation ids carry this estimate instead of the client's own wall time, so a
/// wrong clock on the client does no harm.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeTime {
    /// The time that a node reported.
    reported: WallTime,
    /// The same moment on the local monotonic clock.
    at: Moment,
    /// The value of [`Platform::asleep`](crate::platform::Platform::asleep) at that moment.
    pub(crate) asleep: Duration,
}

impl NodeTime {
    /// Builds an estimate from a request sent at `asked` whose response, carrying `reported`, arrived at
    /// `answered`. The node read its clock somewhere in between, so the midpoint is off by at most half a
    /// round trip.
    pub(crate) fn new(reported: WallTime, asked: Moment, answered: Moment, asleep: Duration) -> NodeTime {
        NodeTime { reported, at: asked + answered.since(asked) / 2, asleep }
    }

    /// Whether two estimates are closer than nodes require.
    pub(crate) fn agrees_with(self, other: NodeTime) -> bool {
        let moment = self.at.max(other.at);
        u128::from(self.at(moment).0.abs_diff(other.at(moment).0)) <= CLOCK_SKEW_MAX.as_millis() / 2
    }

    /// The node time at `moment`.
    pub(crate) fn at(self, moment: Moment) -> WallTime {
        self.reported.plus(moment.since(self.at))
    }
}

/// Chooses among the times that nodes report. A node that has just started, or is cut off, may report nothing
/// but its own wrong clock, so a single dissenting node changes nothing.
#[derive(Debug)]
pub(crate) struct Estimator {
    pub(crate) estimate: NodeTime,
    /// The node that has contradicted the estimate. The next refresh should ask another.
    pub(crate) dissenter: Option<NodeId>,
    /// Whether the estimate comes from a node that claims to know the time.
    is_known: bool,
}

/// How far a node's report of the time can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// The node says that it has only its own wall clock.
    OwnClock,
    /// The node reports a known time. It can still be wrong, for example just after a pause of its virtual machine.
    Claimed,
    /// The node is known to have node time.
    Authority,
}

impl Estimator {
    pub(crate) fn new(estimate: NodeTime, is_known: bool) -> Estimator {
        Estimator { estimate, dissenter: None, is_known }
    }

    /// Considers the time that `node` has reported. Returns whether to ask for a second opinion.
    pub(crate) fn report(&mut self, node: NodeId, time: NodeTime, trust: Trust) -> bool {
        if trust == Trust::Authority
            || trust == Trust::Claimed && !self.is_known
            || time.agrees_with(self.estimate)
            || self.dissenter.is_some_and(|other| other != node)
        {
            *self = Estimator::new(time, trust != Trust::OwnClock);
            return false;
        }
        self.dissenter.replace(node).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_jumps_only_for_two_nodes_or_an_authority() {
        let time = |ms| NodeTime::new(WallTime(ms), Moment(0), Moment(0), Duration::ZERO);
        let mut estimator = Estimator::new(time(1_000), true);
        let mut report = |node, ms, is_authority| {
            let trust = if is_authority { Trust::Authority } else { Trust::Claimed };
            (estimator.report(NodeId(node), time(ms), trust), estimator.estimate.at(Moment(0)).0)
        };
        assert_eq!([report(1, 9_000, false), report(1, 9_000, false)], [(true, 1_000), (false, 1_000)]);
        assert_eq!([report(2, 1_100, false), report(1, 9_000, false)], [(false, 1_100), (true, 1_100)]);
        assert_eq!([report(2, 9_000, false), report(3, 5_000, true)], [(false, 9_000), (false, 5_000)]);
    }

    #[test]
    fn one_node_that_knows_the_time_overrules_one_that_does_not() {
        let time = |ms| NodeTime::new(WallTime(ms), Moment(0), Moment(0), Duration::ZERO);
        let mut estimator = Estimator::new(time(1_000), false);
        for (node, ms, trust, expected) in [
            (1, 5_000, Trust::OwnClock, 1_000),
            (1, 9_000, Trust::Claimed, 9_000),
            (2, 1_000, Trust::OwnClock, 9_000),
        ] {
            estimator.report(NodeId(node), time(ms), trust);
            assert_eq!(estimator.estimate.at(Moment(0)).0, expected);
        }
    }

    #[test]
    fn node_time_advances_from_the_middle_of_the_round_trip() {
        let time = NodeTime::new(WallTime(1_000), Moment(0), Moment(40_000), Duration::ZERO);
        assert_eq!(time.at(Moment(20_000)), WallTime(1_000));
        assert_eq!(time.at(Moment(50_000)), WallTime(1_030));
        assert_eq!(time.at(Moment(0)), WallTime(1_000), "must not be earlier than the reported time");
    }
}
