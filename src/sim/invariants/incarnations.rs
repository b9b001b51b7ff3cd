//! Invariant 14: a node raises its incarnation at every start, and keeps its identity. Invariant 35 checks that the
//! incarnation is durable before the node's first dot or message.
//!
//! A node that restarts without its disk asks a majority of the other nodes for its last incarnation, and
//! picks a higher one. An earlier process that never reached any of those nodes may have used an even higher
//! incarnation. So after a disk loss, the check only requires the new incarnation to differ from the previous
//! one.

use std::collections::{BTreeMap, BTreeSet};

use starling_check::invariants::{Invariant, Violation};
use starling_core::id::{Incarnation, NodeId};

/// The last start of the node on each host.
#[derive(Clone, Debug, Default)]
pub struct Starts {
    last: BTreeMap<usize, (NodeId, Incarnation)>,
    /// Hosts that have lost their disk since their last start.
    lost: BTreeSet<usize>,
}

impl Starts {
    /// Records that `host` lost its disk, and with it the last incarnation.
    pub fn lost(&mut self, host: usize) {
        self.lost.insert(host);
    }

    /// Records that the node on `host` left the cluster. The next node there has a new identity.
    pub fn replaced(&mut self, host: usize) {
        self.last.remove(&host);
        self.lost.remove(&host);
    }

    /// Records that `host` was restored from a stale copy of its disk. The node may reuse an incarnation,
    /// which the other nodes must detect.
    pub fn restored(&mut self, host: usize) {
        if let Some((_, incarnation)) = self.last.get_mut(&host) {
            *incarnation = Incarnation::default();
        }
    }

    /// Checks a start that the node on `host` has reported.
    pub fn started(&mut self, host: usize, id: NodeId, incarnation: Incarnation) -> Option<Violation> {
        let was_lost = self.lost.remove(&host);
        let evidence = match self.last.insert(host, (id, incarnation)) {
            Some((before, _)) if before != id => {
                format!("the node on host {} was {before} before its restart and is {id} now", host + 1)
            }
            Some((_, before)) if was_lost && before > incarnation => return None,
            Some((_, before)) if before >= incarnation => format!(
                "node {id} started with incarnation {incarnation}, although its previous one was {before}"
            ),
            _ => return None,
        };
        Some(Violation::general(Invariant::Incarnations, evidence))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_incarnation_that_does_not_increase() {
        let mut starts = Starts::default();
        assert_eq!(starts.started(0, NodeId(7), Incarnation(1)), None);
        assert_eq!(starts.started(1, NodeId(8), Incarnation(1)), None);
        assert_eq!(starts.started(0, NodeId(7), Incarnation(2)), None);
        assert!(starts.started(0, NodeId(7), Incarnation(2)).is_some());
        assert!(starts.started(1, NodeId(9), Incarnation(5)).is_some(), "the node's identity changed");
    }

    #[test]
    fn incarnation_after_a_lost_disk_may_be_lower_but_not_equal() {
        let mut starts = Starts::default();
        starts.started(0, NodeId(7), Incarnation(5));
        starts.lost(0);
        assert_eq!(starts.started(0, NodeId(7), Incarnation(4)), None);
        assert!(starts.started(0, NodeId(7), Incarnation(3)).is_some(), "once");
        starts.lost(0);
        assert!(starts.started(0, NodeId(7), Incarnation(3)).is_some());
    }
}
