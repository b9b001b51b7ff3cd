//! Groups the ring's members that may share a clock. Each group gets one vote on node time, so that the nodes of one
//! host cannot outvote the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use starling_core::id::NodeId;
use starling_core::ring::member::RingMember;

/// With fewer groups, a wrong clock in one of them would leave the others without a majority.
const GROUPS_MIN: usize = 3;

/// The group of each member, as a number.
#[derive(Clone, Debug)]
pub(crate) struct ClockGroups {
    own: NodeId,
    groups: BTreeMap<NodeId, usize>,
    count: usize,
}

impl ClockGroups {
    /// Groups the members by zone or, failing that, by IP address. Returns `None` if each node has to vote by itself.
    pub(crate) fn of(
        own: NodeId,
        members: &[RingMember],
        address: impl Fn(NodeId) -> Option<IpAddr>,
    ) -> Option<ClockGroups> {
        planted!(EveryNodeVotesOnTime => return None);
        let by_host = || ClockGroups::by(own, members, |member| address(member.node).ok_or(member.node));
        let groups = ClockGroups::by(own, members, |member| member.zone.clone()).or_else(by_host)?;
        (groups.count < members.len()).then_some(groups)
    }

    fn by<K: Ord>(
        own: NodeId,
        members: &[RingMember],
        key: impl Fn(&RingMember) -> K,
    ) -> Option<ClockGroups> {
        let mut numbers = BTreeMap::new();
        let group = |member: &RingMember| {
            let next = numbers.len();
            (member.node, *numbers.entry(key(member)).or_insert(next))
        };
        let groups = members.iter().map(group).collect();
        (numbers.len() >= GROUPS_MIN).then_some(ClockGroups { own, groups, count: numbers.len() })
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Sorts the peers' clocks and this node's by group. Nodes outside the ring are left out.
    pub(super) fn sort<T>(
        &self,
        peers: impl Iterator<Item = (NodeId, T)>,
        own: T,
    ) -> impl Iterator<Item = Vec<T>> {
        let mut sorted: BTreeMap<usize, Vec<T>> = BTreeMap::new();
        for (node, clock) in peers.chain([(self.own, own)]) {
            if let Some(group) = self.groups.get(&node) {
                sorted.entry(*group).or_default().push(clock);
            }
        }
        sorted.into_values()
    }

    /// The members of the groups that neither this node nor any of `sampled` is in. Empty once `enough` groups are
    /// represented.
    pub(super) fn unsampled(&self, sampled: impl Iterator<Item = NodeId>, enough: usize) -> Vec<NodeId> {
        let known: BTreeSet<usize> =
            sampled.chain([self.own]).filter_map(|node| self.groups.get(&node).copied()).collect();
        if known.len() >= enough.min(self.count) {
            return Vec::new();
        }
        self.groups.iter().filter(|(_, group)| !known.contains(group)).map(|(node, _)| *node).collect()
    }
}
