//! The environment in which replication operations run.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{ClusterSecret, Record, Refusal};
use starling_core::config::{CLOCK_SKEW_MAX, Limits, ReplicationConfig};
use starling_core::id::{Actor, GcEpoch, Incarnation, NodeId, RequestId, SessionId};
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::slot::Slot;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{Answer, Code, Level, Problem};
use starling_core::wire::gc::GcWait;
use starling_core::wire::peer::{PeerMessage, Purpose};
use starling_core::wire::transaction::Stepped;

use super::quorum::Quorum;
use super::state::{ReadState, WriteState};
use crate::local_node::LocalNode;
use crate::output::Output;
use crate::repair::budget::RepairBudget;
use crate::repair::hints::holders::HintHolders;

/// The least time that a read is assumed to take, even if it involves no other node.
const LOCAL_READ: Duration = Duration::from_millis(1);

/// The tombstone GC rounds that this node drives, as reported by `explain`.
pub trait DrivenGcRounds {
    /// Why the slot's tombstones have not been garbage-collected yet.
    fn wait(&self, slot: Slot, now: Moment) -> GcWait;
}

/// Where a request came from, and where to send the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client of this node, with its connection and its request id.
    Client { session: SessionId, id: u64 },
    /// A node that forwarded a client's request, with its own request id.
    Peer { node: NodeId, request: RequestId },
    /// This node itself, which needs no response.
    Local,
    /// This node's [settler](super::transactions::settler), with its request number.
    Settler(u64),
}

/// The node state that an operation borrows while handling one input.
pub struct ReplicationEnv<'a> {
    /// The node's identity, time, slots, peers, disk and outputs.
    pub node: LocalNode<'a>,
    /// The incarnation in which the node's data directory was created.
    pub directory: Incarnation,
    /// The local disk's free space at its last check.
    pub disk_space: &'a DiskSpace,
    /// Request timeouts and limits.
    pub config: &'a ReplicationConfig,
    /// Maximum sizes of keys, values and records.
    pub limits: &'a Limits,
    /// The secret that signs and verifies context tokens.
    pub secret: &'a ClusterSecret,
    /// The state that all writes share.
    pub writes: &'a mut WriteState,
    /// The state that all reads share.
    pub reads: &'a mut ReadState,
    /// The durable list of nodes that may hold hints for this node's slots.
    pub hint_holders: &'a mut HintHolders,
    /// Limits the rate of read repair.
    pub repair_budget: &'a mut RepairBudget,
    /// The peers with which anti-entropy has yet to catch up after an outage.
    pub unrepaired: &'a BTreeSet<NodeId>,
    /// The tombstone GC rounds that this node drives.
    pub gc_rounds: &'a dyn DrivenGcRounds,
}

impl ReplicationEnv<'_> {
    /// The refusal that the local disk would give a new value, if it is full.
    pub(super) fn disk_refusal(&self) -> Option<Refusal> {
        let DiskSpace { free_bytes, floor_bytes, .. } = *self.disk_space;
        (free_bytes < floor_bytes).then_some(Refusal::DiskFull { free_bytes, floor_bytes })
    }

    /// Whether this node's clock is so far from node time that another replica should coordinate its clients'
    /// writes.
    #[must_use]
    pub fn is_clock_off(&self) -> bool {
        u128::from(self.node.peers.clock_offset().unsigned_abs()) > CLOCK_SKEW_MAX.as_millis()
    }

    /// Advances the hybrid clock towards the timestamps of another node's record.
    pub fn observe(&mut self, record: &Record) {
        if let Some(newest) = record.siblings().iter().map(|sibling| sibling.dot.at).max() {
            self.writes.dots.observe(newest, self.time_for_dots());
        }
    }

    /// The time that the hybrid clock follows.
    pub(super) fn time_for_dots(&self) -> WallTime {
        self.node.time().for_dots(self.node.now.wall, self.writes.latest_start)
    }

    /// Reports a register's state that a request has found, so that this node ends its transaction if the client does not.
    pub(super) fn observe_lock(&mut self, key: &Bytes, record: &Record) {
        self.writes.settler.observe(key, record, self.node.now.monotonic);
    }

    /// When to check again on replicas that have just become unreachable. Until then they may come back, or
    /// reply to messages already sent.
    #[must_use]
    pub fn recheck_at(&self) -> Moment {
        self.node.now.monotonic + self.config.resend_after
    }

    /// How long to wait for a quorum before resending: the configured time, or longer if even the nearest
    /// replicas cannot reply by then.
    pub(super) fn resend_after(&mut self, quorum: &Quorum) -> Duration {
        self.config.resend_after.max(self.reads.latencies.round_trip(quorum, &mut self.node) * 3 / 2)
    }

    /// The tail latency of a majority read of the key.
    pub(super) fn majority_latency(&mut self, key: &[u8]) -> Duration {
        let quorum = Quorum::of_reads(&self.node.slots.of_key(key), Level::Majority);
        self.reads.latencies.tail(&quorum, &mut self.node).max(LOCAL_READ)
    }

    /// Sends the response to a request.
    pub fn answer(&mut self, origin: Origin, mut answer: Answer) {
        match origin {
            Origin::Client { session, id } => {
                if let Answer::Stepped(Stepped::Released { decision: Some(secondaries) }) = &mut answer {
                    secondaries.clear();
                }
                self.node.out.push(Output::Respond { session, id, answer });
            }
            Origin::Settler(request) => self.writes.settler.on_answer(request, answer),
            Origin::Peer { node, request } => {
                let progress = self.node.log_progress;
                self.node.send(node, PeerMessage::Forwarded { request, progress, answer });
            }
            Origin::Local => {}
        }
    }

    /// Sends a record that was read at GC epoch `epoch` to another replica. The acknowledgement reports that
    /// replica's context entry for `actor`.
    pub fn replicate(
        &mut self,
        replica: NodeId,
        request: RequestId,
        actor: Actor,
        key: &Bytes,
        (record, epoch): (&Record, GcEpoch),
        purpose: Purpose,
    ) {
        let digest = self.node.slots.of_key(key).digest;
        let (key, record) = (key.clone(), record.clone());
        self.node
            .send(replica, PeerMessage::Replicate { request, digest, epoch, actor, key, record, purpose });
    }

    /// The error for a quorum whose replicas are reachable, but some of which have lost their copy.
    pub(super) fn copies_lost(&self, quorum: &Quorum) -> Problem {
        let message = format!(
            "need replies from {} of the key's replicas, but the copy on {} is corrupt or being rebuilt, and \
             does not count",
            quorum.required(),
            self.names(quorum.declined())
        );
        Problem::new(Code::RecordLost, message)
    }

    /// The names of these nodes, for an error message.
    pub(super) fn names(&self, nodes: &[NodeId]) -> String {
        Vec::from_iter(nodes.iter().map(|node| self.node.peers.name(*node))).join(", ")
    }

    /// The error for a request that was not executed because too few replicas can take part.
    #[must_use]
    pub fn unavailable(&self, quorum: &Quorum) -> Problem {
        if quorum.unreachable_set(|replica| self.node.can_reach(replica)).is_none() {
            let message = "too few of the key's reachable replicas can serve it, because they are starting, \
                           recovering or out of disk space; try again, and check `starling status`";
            return Problem::new(Code::Unavailable, message);
        }
        match quorum.members().any(|replica| self.node.can_reach(replica)) {
            true => Problem::level_too_high(self.describe_reachable(quorum)),
            false => Problem::partitioned(&self.describe_reachable(quorum)),
        }
    }

    /// Lists the reachable and unreachable replicas, for an error message. During a ring change, describes the
    /// replica set that is short of a quorum.
    #[must_use]
    pub fn describe_reachable(&self, quorum: &Quorum) -> String {
        let set = quorum.unreachable_set(|replica| self.node.can_reach(replica)).unwrap_or(0);
        let (replicas, need) = quorum.set(set);
        let noun = if set == 0 { "replicas" } else { "new replicas during a ring change" };
        let (reachable, unreachable): (Vec<NodeId>, Vec<NodeId>) =
            replicas.iter().partition(|node| self.node.can_reach(**node));
        let list = |nodes: &[NodeId]| match nodes {
            [] => "none".to_owned(),
            nodes => self.names(nodes),
        };
        format!(
            "need {need} of the key's {} {noun}, and {} can be reached from {} (reachable: {}; \
             unreachable: {})",
            replicas.len(),
            reachable.len(),
            self.node.peers.name(self.node.id),
            list(&reachable),
            list(&unreachable),
        )
    }
}
