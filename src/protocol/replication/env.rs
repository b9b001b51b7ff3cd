//! What the operations of replication may use of the node that runs them.

use bytes::Bytes;

use super::additions::RecentAdditions;
use super::dot_issuer::DotIssuer;
use super::insert::replica::PendingAcks;
use super::latency::Latency;
use super::read_affinity::ReadAffinity;
use super::staleness::Staleness;
use crate::protocol::causality::{Keyring, Record};
use crate::protocol::config::{CLOCK_SKEW_MAX, Limits, ReplicationConfig};
use crate::protocol::consensus::BallotIssuer;
use crate::protocol::hints::holders::HintHolders;
use crate::protocol::id::{Actor, Incarnation, NodeId, ReapEpoch, RequestId, SessionId};
use crate::protocol::local_node::LocalNode;
use crate::protocol::output::Output;
use crate::protocol::repair_budget::RepairBudget;
use crate::protocol::ring::slot::Slot;
use crate::protocol::time::Moment;
use crate::protocol::wire::client::{Answer, Code, Problem};
use crate::protocol::wire::peer::PeerMessage;
use crate::protocol::wire::reap::ReapWait;

/// The reap rounds that this node drives, as `explain` reports them.
pub trait DrivenReapRounds {
    /// Why the tombstones of a slot are not reaped yet.
    fn wait(&self, slot: Slot, now: Moment) -> ReapWait;
}

/// Where a request came from, and its answer goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client of this node.
    Client {
        /// The client's connection.
        session: SessionId,
        /// The client's number for the request.
        id: u64,
    },
    /// A node that forwarded a client's request.
    Peer {
        /// The node.
        node: NodeId,
        /// The node's number for the request.
        request: RequestId,
    },
}

/// What an operation may use of the node that runs it, for the time of one input.
pub struct ReplicationEnv<'a> {
    /// Identity, time, slots, peers, disk and outputs of the node.
    pub node: LocalNode<'a>,
    /// The incarnation in which the node's data directory was created.
    pub directory: Incarnation,
    /// Timeouts and bounds of requests.
    pub config: &'a ReplicationConfig,
    /// Maximum sizes of keys, values and records.
    pub limits: &'a Limits,
    /// The keys that authenticate the context tokens which clients hold.
    pub keyring: Keyring<'a>,
    /// Issues the dots of this node's writes.
    pub dots: &'a mut DotIssuer,
    /// Issues the ballots for registers.
    pub ballots: &'a mut BallotIssuer,
    /// The additions to counters that this node has executed lately.
    pub additions: &'a mut RecentAdditions,
    /// How long replicas take to answer reads.
    pub latency: &'a mut Latency,
    /// Which replicas the reads of this batch have asked.
    pub read_affinity: &'a mut ReadAffinity,
    /// Acknowledgements of bulk inserts that wait for the own disk.
    pub insert_acks: &'a mut PendingAcks,
    /// How often reads of one owner were stale.
    pub staleness: &'a mut Staleness,
    /// Nodes that seemed reachable and did not answer in time: the failure detector probes them at once.
    pub unresponsive: &'a mut Vec<NodeId>,
    /// The durable register of the nodes that may keep hints of this node's slots.
    pub hint_holders: &'a mut HintHolders,
    /// What read repair may cost.
    pub repair_budget: &'a mut RepairBudget,
    /// The reap rounds that this node drives.
    pub reap_rounds: &'a dyn DrivenReapRounds,
}

impl ReplicationEnv<'_> {
    /// Whether this node's clock is so far from the median that another owner should issue the dots of its
    /// clients' writes.
    #[must_use]
    pub fn is_clock_off(&self) -> bool {
        u128::from(self.node.peers.clock_offset().unsigned_abs()) > CLOCK_SKEW_MAX.as_millis()
    }

    /// When an operation checks again whether owners that have just become unreachable are back. Until then
    /// they may also answer what they were sent before.
    #[must_use]
    pub fn recheck_at(&self) -> Moment {
        self.node.now.monotonic + self.config.resend_after
    }

    /// Reports a node that seemed reachable and did not answer in time.
    pub fn report_unresponsive(&mut self, node: NodeId) {
        if !self.unresponsive.contains(&node) {
            self.unresponsive.push(node);
        }
    }

    /// Answers a request.
    pub fn answer(&mut self, origin: Origin, answer: Answer) {
        match origin {
            Origin::Client { session, id } => self.node.out.push(Output::Respond { session, id, answer }),
            Origin::Peer { node, request } => {
                let progress = self.node.log_progress;
                self.node.send(node, PeerMessage::Forwarded { request, progress, answer });
            }
        }
    }

    /// Sends a record, which was read under the reap epoch `epoch`, to another owner. The acknowledgement
    /// tells up to which timestamp the owner's record covers the writes of `actor`.
    pub fn replicate(
        &mut self,
        owner: NodeId,
        request: RequestId,
        actor: Actor,
        key: &Bytes,
        record: &Record,
        epoch: ReapEpoch,
    ) {
        let digest = self.node.slots.of_key(key).digest;
        let (key, record) = (key.clone(), record.clone());
        self.node.send(owner, PeerMessage::Replicate { request, digest, epoch, actor, key, record });
    }

    /// The problem of a request of which nothing was done, because fewer than `need` of the `owners` can be
    /// reached.
    #[must_use]
    pub fn unavailable(&self, owners: &[NodeId], need: usize) -> Problem {
        let has_owner = owners.iter().any(|owner| self.node.can_reach(*owner));
        let message = format!(
            "{}; try again when the network heals{} through a node on the other side{}",
            self.describe_reachable(owners, need),
            if has_owner { "," } else { " or" },
            if has_owner { ", or with a lower level" } else { "" },
        );
        Problem::new(Code::Unavailable, message)
    }

    /// Names the `owners` that can be reached and those that cannot, for a message to a person.
    #[must_use]
    pub fn describe_reachable(&self, owners: &[NodeId], need: usize) -> String {
        let name = |node: &NodeId| self.node.peers.name(*node);
        let (reachable, unreachable): (Vec<NodeId>, Vec<NodeId>) =
            owners.iter().partition(|node| self.node.can_reach(**node));
        let list = |nodes: &[NodeId]| match nodes {
            [] => "none".to_owned(),
            nodes => nodes.iter().map(name).collect::<Vec<_>>().join(", "),
        };
        format!(
            "{need} of the key's {} owners are needed and {} can be reached from {} ({}; not: {})",
            owners.len(),
            reachable.len(),
            name(&self.node.id),
            list(&reachable),
            list(&unreachable),
        )
    }
}
