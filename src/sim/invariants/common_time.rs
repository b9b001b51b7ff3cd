//! Invariant 24: no single clock determines node time.
//!
//! Operations are timestamped with node time, which is the local clock corrected to the median of all clocks.
//! Node time decides whether a retry is too old and whether a tombstone can be garbage-collected. One clock
//! that is off by an hour would shift a mean, but must not shift node time. At the end of a run every node
//! has a clock reading from every other node, so each must report the median.

use std::time::Duration;

use starling_check::invariants::{Invariant, Violation};
use starling_core::time::WallTime;

/// Allows for drift, and for clock readings that are a few seconds old.
const TOLERANCE: Duration = Duration::from_secs(5);

/// A node's wall clock and node time.
#[derive(Clone, Debug)]
pub struct NodeTimes {
    /// The name of the node.
    pub node: String,
    /// Its wall clock.
    pub wall: WallTime,
    /// The node time that it reports to clients.
    pub client_time: WallTime,
}

/// Checks the times of all nodes, taken at the same moment.
#[must_use]
pub fn check(nodes: &[NodeTimes]) -> Option<Violation> {
    let mut walls: Vec<u64> = nodes.iter().map(|node| node.wall.0).collect();
    walls.sort_unstable();
    let (lower, upper) = (*walls.get(walls.len().checked_sub(1)? / 2)?, *walls.get(walls.len() / 2)?);
    let median = lower + (upper - lower) / 2;
    let is_off = |node: &&NodeTimes| u128::from(node.client_time.0.abs_diff(median)) > TOLERANCE.as_millis();
    let NodeTimes { node, client_time, .. } = nodes.iter().find(is_off)?;
    let off = Duration::from_millis(client_time.0.abs_diff(median));
    let evidence = format!("the node time of {node} is {off:?} away from the median of all clocks");
    Some(Violation::general(Invariant::CommonTime, evidence))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client_time(walls: &[u64], client_time: u64) -> Vec<NodeTimes> {
        let node = |wall: &u64| NodeTimes {
            node: "n1".to_owned(),
            wall: WallTime(*wall),
            client_time: WallTime(client_time),
        };
        walls.iter().map(node).collect()
    }

    #[test]
    fn reports_node_time_skewed_by_one_clock() {
        let walls = [1_000_000, 1_001_000, 9_000_000];
        assert_eq!(check(&client_time(&walls, 1_001_200)), None);
        let mean = walls.iter().sum::<u64>() / 3;
        assert!(check(&client_time(&walls, mean)).is_some_and(|found| found.evidence.contains("n1")));
        assert_eq!(check(&client_time(&[1_000_000, 3_000_000], 2_000_000)), None);
        assert_eq!(check(&[]), None);
    }
}
