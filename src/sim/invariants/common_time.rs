//! Invariant 24: no single clock determines node time.
//!
//! Node time decides whether a value has expired, whether a retry is too old and whether a tombstone can be
//! garbage-collected. One clock that is off by an hour would shift a mean, but must not shift node time. At the
//! end of a run every node has a clock reading from every other node, so if a majority of the clocks agree,
//! each node must report their median. In a larger cluster, a node only pings some of the members, and only
//! their clocks count. With at least three zones, each zone counts as one clock.

use std::collections::{BTreeMap, BTreeSet};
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
    /// Its zone, as a number.
    pub zone: usize,
    pub wall: WallTime,
    /// The node time that it reports to clients.
    pub client_time: WallTime,
    /// The indexes of the nodes whose clocks it has read.
    pub sampled: Vec<usize>,
}

/// Checks the times of all nodes, taken at the same moment.
#[must_use]
pub fn check(nodes: &[NodeTimes]) -> Option<Violation> {
    let has_zones = nodes.iter().map(|node| node.zone).collect::<BTreeSet<_>>().len() >= 3;
    let evidence =
        nodes.iter().enumerate().find_map(|(own, NodeTimes { node, client_time, sampled, .. })| {
            let read: Vec<usize> = if nodes.len() <= ALL_SAMPLED_MAX {
                (0..nodes.len()).collect()
            } else if sampled.len() < SAMPLED_MIN {
                return Some(format!("{node} has sampled only {} other clocks", sampled.len()));
            } else {
                sampled.iter().copied().chain([own]).collect()
            };
            let mut voters: BTreeMap<usize, Vec<u64>> = BTreeMap::new();
            for index in read {
                voters
                    .entry(if has_zones { nodes[index].zone } else { index })
                    .or_default()
                    .push(nodes[index].wall.0);
            }
            let count = voters.len();
            let votes = voters.into_values().filter_map(|walls| agreed(walls.len(), walls));
            let median = agreed(count, votes.collect())?;
            let off = Duration::from_millis(client_time.0.abs_diff(median));
            (off > TOLERANCE)
                .then(|| format!("the node time of {node} is {off:?} away from the median of {count} clocks"))
        })?;
    Some(Violation::general(Invariant::CommonTime, evidence))
}

/// The median of those `walls` that agree, if they are a majority of `count` clocks.
fn agreed(count: usize, mut walls: Vec<u64>) -> Option<u64> {
    walls.sort_unstable();
    let majority = count / 2 + 1;
    let mut groups = walls.windows(majority);
    groups
        .find(|group| u128::from(group[majority - 1] - group[0]) < CLOCK_SKEW_MAX.as_millis())
        .map(|group| group[majority / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client_time(walls: &[u64], client_time: u64) -> Vec<NodeTimes> {
        let node = |wall: &u64| NodeTimes {
            node: "n1".to_owned(),
            zone: 0,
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
    fn a_zone_counts_as_one_clock() {
        let in_zones = |client_time_ms| {
            let mut nodes =
                client_time(&[1_000_000, 1_000_000, 9_000_000, 9_000_000, 9_000_000], client_time_ms);
            nodes.iter_mut().zip([0, 1, 2, 2, 2]).for_each(|(node, zone)| node.zone = zone);
            check(&nodes)
        };
        assert_eq!(in_zones(1_000_000), None);
        assert!(in_zones(9_000_000).is_some());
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
