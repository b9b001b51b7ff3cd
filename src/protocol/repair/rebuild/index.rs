//! Tracks which of a rebuild's sources have work in progress. A node may have hundreds of sources, too many to
//! scan after every input.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::id::NodeId;
use starling_core::time::Moment;

use super::source::{RebuildSource, Step};

#[derive(Debug, Default)]
pub(super) struct SourceIndex {
    deadlines: BTreeMap<NodeId, Moment>,
    /// The sources that have a deadline, earliest first.
    pub(super) by_deadline: BTreeSet<(Moment, NodeId)>,
    pub(super) pulling: BTreeSet<NodeId>,
    /// The sources that are pulling or waiting for the local disk.
    pub(super) busy: BTreeSet<NodeId>,
}

impl SourceIndex {
    /// Call this after every change to a source.
    pub(super) fn update(&mut self, node: NodeId, source: &RebuildSource) {
        let due = source.due();
        if let Some(before) = self.deadlines.insert(node, due) {
            self.by_deadline.remove(&(before, node));
        }
        self.by_deadline.extend((due < Moment::NEVER).then_some((due, node)));
        let is_pulling = !source.pulls.is_empty();
        let is_busy = is_pulling
            || source.pulls.is_merging()
            || matches!(source.step, Step::ReadingSums { .. } | Step::Listing { .. });
        for (set, is_in) in [(&mut self.pulling, is_pulling), (&mut self.busy, is_busy)] {
            if is_in {
                set.insert(node);
            } else {
                set.remove(&node);
            }
        }
    }
}
