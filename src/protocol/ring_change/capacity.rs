//! The leader's check that a node has the disk space to join (`newcomer_with_a_small_disk`).
//!
//! The check applies to automatic joins. The command line makes the same check for an operator's changes.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::placement::Ring;
use starling_core::ring::slot::SLOTS;
use starling_core::time::Moment;

use super::env::LeaderEnv;

/// How long a refusal stands. Each check computes a placement, which is slow in a large cluster.
const RECHECK_AFTER: Duration = Duration::from_secs(5);

/// Finds the newcomers whose disks cannot hold their share of the data.
#[derive(Debug, Default)]
pub(super) struct CapacityCheck {
    /// The free space that each refused node would need.
    refused: BTreeMap<NodeId, u64>,
    /// The nodes that the last check covered, and when its result expires.
    checked: Option<(Vec<NodeId>, Moment)>,
}

impl CapacityCheck {
    /// The free space that a node needs, if it was refused.
    pub(super) fn needed_by(&self, node: NodeId) -> Option<u64> {
        self.refused.get(&node).copied()
    }

    /// Returns the newcomers that have room for their shares if they join together.
    pub(super) fn admit(
        &mut self,
        mut newcomers: Vec<(NodeId, DiskSpace)>,
        env: &LeaderEnv<'_>,
    ) -> Vec<NodeId> {
        let nodes = Vec::from_iter(newcomers.iter().map(|(node, _)| *node));
        planted!(JoinsWithoutSpace => return nodes);
        if !self.checked.as_ref().is_some_and(|(checked, until)| *checked == nodes && env.now < *until) {
            self.refused.clear();
            // Without a refused node, the shares of the others are larger.
            while let Some((node, needed)) = first_too_small(&newcomers, env) {
                self.refused.insert(node, needed);
                newcomers.retain(|(other, _)| *other != node);
            }
            self.checked = Some((nodes.clone(), env.now + RECHECK_AFTER));
        }
        nodes.into_iter().filter(|node| !self.refused.contains_key(node)).collect()
    }
}

/// A newcomer without room for its share, and the free space that it needs. The leader's own slots serve as a
/// sample of the data.
fn first_too_small(newcomers: &[(NodeId, DiskSpace)], env: &LeaderEnv<'_>) -> Option<(NodeId, u64)> {
    let sample = env.view.ring().load(env.own) as usize;
    let shortage = |disk: &DiskSpace, slots: usize| {
        // The node may still have records from an earlier attempt.
        let needed = disk.needed_to_copy(env.disk.size_of(slots, sample).saturating_sub(disk.data_bytes));
        (disk.free_bytes < needed).then_some(needed)
    };
    if newcomers.iter().all(|(_, disk)| shortage(disk, SLOTS.into()).is_none()) {
        return None;
    }
    let mut members = env.ring.members().as_slice().to_vec();
    members.extend(newcomers.iter().filter_map(|(node, _)| (env.newcomer)(*node)));
    let next = Ring::build(&members, env.view.ring().replicas());
    newcomers.iter().find_map(|(node, disk)| Some((*node, shortage(disk, next.load(*node) as usize)?)))
}
