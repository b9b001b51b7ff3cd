//! The replies that a quorum read or a Paxos promise collects, and the two reasons for not counting one.

use smallvec::SmallVec;
use starling_core::id::{GcEpoch, NodeId};
use starling_core::time::Moment;

use super::quorum::{Quorum, ReplicaIds};
use super::time::Dispute;
use crate::disk_tracker::Reply;
use crate::local_node::LocalNode;

/// At most one reply from each replica, in arrival order.
#[derive(Debug, Default)]
pub(super) struct Replies(pub(super) SmallVec<[(NodeId, Reply); 2]>);

impl Replies {
    pub(super) fn has(&self, replica: NodeId) -> bool {
        self.0.iter().any(|(node, _)| *node == replica)
    }

    /// The newest GC round that any of the replicas has completed.
    pub(super) fn committed(&self) -> GcEpoch {
        self.0.iter().map(|(_, reply)| reply.committed).max().unwrap_or_default()
    }

    /// Counts a reply. Then withdraws the replies that predate a GC round which another replica has completed, and returns
    /// their senders. Such a reply may contain a value whose tombstone has been removed.
    pub(super) fn add(&mut self, from: NodeId, reply: Reply, quorum: &mut Quorum) -> ReplicaIds {
        self.0.push((from, reply));
        quorum.accept(from);
        let (committed, mut outdated) = (self.committed(), ReplicaIds::new());
        self.0.retain(|(replica, reply)| {
            let is_current = reply.raised >= committed;
            if !is_current {
                quorum.withdraw(*replica);
                outdated.push(*replica);
            }
            is_current
        });
        outdated
    }

    /// Withdraws the next reply whose sender [disputes](Dispute::among) the time, and stops counting on that replica.
    pub(super) fn withdraw_disputed(
        &mut self,
        asked: Moment,
        writes_ttl: bool,
        quorum: &mut Quorum,
        node: &LocalNode<'_>,
    ) -> Option<Dispute> {
        let dispute = Dispute::among(&self.0, asked, writes_ttl, node)?;
        self.0.retain(|(replica, _)| *replica != dispute.replica);
        quorum.withdraw(dispute.replica);
        quorum.decline(dispute.replica);
        Some(dispute)
    }
}
