//! Invariant 24: no single clock determines node time.
//!
//! Node time decides whether a value has expired, whether a retry is too old and whether a tombstone can be
//! garbage-collected. One clock that is off by an hour would shift a mean, but must not shift node time. At the
//! end of a run every node has a clock reading from every other node, so if a majority of the clocks agree,
//! each node must report their median. In a larger cluster, a node only pings some of the members, and only
//! their clocks count.

use std::time::Duration;

use starling_check::invariants::{Invariant, Violation};
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::time::WallTime;

/// Allows for drift, and for clock readings that are a few seconds old.
const TOLERANCE: Duration = Duration::from_secs(5);

/// Up to this cluster size, a node pings every member within the lifetime of a clock reading.
const ALL_SAMPLED_MAX: usize = 12;

/// A node always has readings from the members that it watches.
const SAMPLED_MIN: usize = 5;

/// A node's wall clock and node time.
#[derive(Clone, Debug)]
pub struct NodeTimes {
    /// The name of the node.
    pub node: String,
    /// Its wall clock.
    pub wall: WallTime,
    /// The node time that it reports to clients.
    pub client_time: WallTime,
    /// The indexes of the nodes whose clocks it has read.
    pub sampled: Vec<usize>,
}

/// Checks the times of all nodes, taken at the same moment.
#[must_use]
pub fn check(nodes: &[NodeTimes]) -> Option<Violation> {
    let evidence = nodes.iter().find_map(|NodeTimes { node, wall, client_time, sampled }| {
        let mut walls: Vec<u64> = if nodes.len() <= ALL_SAMPLED_MAX {
            nodes.iter().map(|node| node.wall.0).collect()
        } else if sampled.len() < SAMPLED_MIN {
            return Some(format!("{node} has sampled only {} other clocks", sampled.len()));
        } else {
            sampled.iter().map(|index| nodes[*index].wall.0).chain([wall.0]).collect()
        };
        walls.sort_unstable();
        let majority = walls.len() / 2 + 1;
        walls
            .windows(majority)
            .find(|group| u128::from(group[majority - 1] - group[0]) < CLOCK_SKEW_MAX.as_millis())?;
        let median = walls[walls.len() / 2];
        let off = Duration::from_millis(client_time.0.abs_diff(median));
        (off > TOLERANCE).then(|| {
            format!("the node time of {node} is {off:?} away from the median of {} clocks", walls.len())
        })
    })?;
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
            sampled: (0..5).collect(),
        };
        walls.iter().map(node).collect()
    }

    #[test]
    fn reports_node_time_skewed_by_one_clock() {
        let walls = [1_000_000, 1_000_400, 9_000_000];
        assert_eq!(check(&client_time(&walls, 1_001_200)), None);
        let mean = walls.iter().sum::<u64>() / 3;
        assert!(check(&client_time(&walls, mean)).is_some_and(|found| found.evidence.contains("n1")));
        assert_eq!(check(&client_time(&[1_000_000, 3_000_000], 2_000_000)), None);
        assert_eq!(check(&[]), None);
    }

    #[test]
    fn node_of_a_large_cluster_follows_the_clocks_that_it_sampled() {
        let walls = [&[1_000_000; 5][..], &[9_000_000; 20]].concat();
        assert!(check(&client_time(&walls, 9_000_000)).is_some());
        let mut nodes = client_time(&walls, 1_000_000);
        assert_eq!(check(&nodes), None);
        nodes[0].sampled.pop();
        assert!(check(&nodes).is_some());
    }
}
