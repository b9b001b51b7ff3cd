//! The report that each node sends to the leader of a ring change.

use starling_core::id::NodeId;
use starling_core::ring::version::RingVersion;
use starling_core::ring::view::RingView;

/// How far one node has got with a ring version.
#[derive(Clone, Debug)]
pub struct ProgressReport {
    pub version: RingVersion,
    /// Whether the node has finished its work for that version.
    pub is_done: bool,
    /// An unreachable node that [blocks](blocking_replica) one of this node's slots. In a partial partition,
    /// the leader may be able to reach that node, and would not notice the problem by itself.
    pub blocked_by: Option<NodeId>,
    /// The members that the node cannot reach, if it is joining.
    pub unreached: Vec<NodeId>,
}

impl ProgressReport {
    /// The report of the node `own`.
    pub fn new(
        own: NodeId,
        view: &RingView,
        is_done: bool,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> ProgressReport {
        let blocked_by = blocking_replica(view, Some(own), |node| node == own || is_reachable(node));
        let members = || view.ring().members().iter().map(|member| member.node);
        let is_joining = view.is_changing() && members().all(|node| node != own);
        let unreached = Vec::from_iter(members().filter(|node| is_joining && !is_reachable(*node)));
        ProgressReport { version: view.version(), is_done, blocked_by, unreached }
    }
}

/// Looks for a *blocked* slot: one with a reachable majority of its old replicas, but no reachable majority of
/// its new replicas. Returns an unreachable new replica of that slot. `stored_on` limits the search to the
/// current slots of one node.
pub(super) fn blocking_replica(
    view: &RingView,
    stored_on: Option<NodeId>,
    is_reachable: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let blocking = |(old, new): (&[NodeId], &[NodeId]), is_up: &dyn Fn(NodeId) -> bool| {
        let is_blocked = !has_majority(new, is_up) && has_majority(old, is_up);
        new.iter().copied().find(|node| is_blocked && !is_up(*node))
    };
    let mut slots = view.changed_slots();
    if let Some(node) = stored_on {
        slots.intersect(&view.ring().slots_of(node));
    }
    let mut sets = slots.iter().map(|slot| (view.ring().replicas_of(slot), view.next_replicas(slot)));
    // In a large cluster, a node has fewer slots than there are members to look up.
    if slots.len() < view.ring().members().len() {
        return sets.find_map(|sets| blocking(sets, &is_reachable));
    }
    let away: Vec<NodeId> = view.members().filter(|node| !is_reachable(*node)).collect();
    if away.is_empty() {
        return None;
    }
    let mut sets = changed_sets(view).filter(|(old, _)| stored_on.is_none_or(|node| old.contains(&node)));
    sets.find_map(|sets| blocking(sets, &|node| away.binary_search(&node).is_err()))
}

/// The distinct pairs of old and new replicas among the slots that the change affects.
pub(super) fn changed_sets(view: &RingView) -> impl Iterator<Item = (&[NodeId], &[NodeId])> {
    let changed = view.changed_slots();
    let slots = view.representative_slots().filter(move |slot| changed.contains(*slot));
    slots.map(|slot| (view.ring().replicas_of(slot), view.next_replicas(slot)))
}

pub(super) fn has_majority(replicas: &[NodeId], is_counted: impl Fn(NodeId) -> bool) -> bool {
    replicas.iter().filter(|replica| is_counted(**replica)).count() > replicas.len() / 2
}
