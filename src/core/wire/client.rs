//! Messages between clients and nodes.
//!
//! ```text
//! client ──ClientFrame { id, deadline, Request }──▶ node
//! client ◀──AnswerFrame { id, Answer }───────────── node      in any order: requests are pipelined
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::access::AccessAnswer;
use super::activity::Activity;
pub use super::changes::{ChangePage, PollChanges};
pub use super::client_fault::{ClientFault, ClientFaultSource, FaultQuery};
pub use super::client_frame::{AnswerFrame, ClientFrame};
use super::decisions::DecidedKeys;
pub use super::direct_read::{DirectRead, DirectReply};
pub use super::explanation::{Explanation, GcStatus, ReplicaView};
pub use super::fault::{Direction, Fault, FaultRule, Injected};
pub use super::gc::{GcCause, GcWait, Obstacle};
pub use super::insert::{Insert, Inserted};
pub use super::keys::{AvailableKeys, ListKeys, ListedKeys};
pub use super::local_record::{LocalRecord, ReadLocal};
pub use super::problem::{Code, Problem, Reason};
pub use super::request::{KeyRequest, NodeRequest, RangeRequest, Request, ServerRequest};
pub use super::ring_request::{RingAnswer, RingRequest};
pub use super::settings::NodeSettings;
use super::transaction::Stepped;
pub use super::write::{MapEdit, Mutation, Replace, Write};
use crate::causality::{ContextToken, Dot, FieldTag, Item, Revision, Sibling};
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::ring::entry::{Entry, Name};
use crate::ring::replicas::Replicas;
use crate::ring::slot::Slot;
use crate::time::WallTime;

/// The consistency level: how many replicas must acknowledge a write or reply to a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Level {
    /// One replica. A majority read may miss a write made at this level.
    One,
    /// More than half of the replicas. Any two such quorums overlap (Majority Quorum).
    #[default]
    Majority,
    /// Every replica.
    All,
    /// A fixed number of replicas. A node refuses more than the key has.
    Count(u8),
    /// Like `Count`, but at least a majority. A delete without a context raises a `Count` to this level.
    CountAndMajority(u8),
}

impl Level {
    /// The number of replicas this level requires for a key that has `replicas` replicas.
    #[must_use]
    pub fn of(self, replicas: usize) -> usize {
        match self {
            Level::One => 1,
            Level::Majority => replicas / 2 + 1,
            Level::All => replicas,
            // While the number of replicas changes, the smaller set of a joint quorum may have too few.
            Level::Count(count) => usize::from(count).clamp(1, replicas.max(1)),
            Level::CountAndMajority(count) => {
                Level::Count(count).of(replicas).max(Level::Majority.of(replicas))
            }
        }
    }

    /// This level, or a majority if that is more. The coordinator decides which, because the client may not know that
    /// the number of replicas has changed.
    #[doc(hidden)]
    #[must_use]
    pub fn at_least_majority(self) -> Level {
        match self {
            Level::Count(count @ 2..) => Level::CountAndMajority(count),
            Level::All | Level::CountAndMajority(_) => self,
            Level::One | Level::Majority | Level::Count(_) => Level::Majority,
        }
    }
}

/// A get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    pub key: Bytes,
    /// How many replicas must reply.
    pub r: Level,
    /// Whether a majority must hold the result before it is returned, so that no later majority read returns
    /// an older value. By default it must, unless `r` is below a majority.
    pub atomic: Option<bool>,
    pub mode: ReadMode,
}

/// The part of a key's state that a read asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadMode {
    #[default]
    Values,
    /// Only the context with which to overwrite or delete the key. An absent key then has one too, and a register has none.
    Context,
    /// The values and the revision. Instead of waiting for a lock or a ballot, the node responds with [`Answer::Busy`].
    Peek,
}

impl Read {
    /// A read with the default options.
    #[must_use]
    pub fn new(key: Bytes, r: Level) -> Read {
        Read { key, r, atomic: None, mode: ReadMode::Values }
    }
}

/// A node's response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Response to `Write`.
    Written(Written),
    /// Response to a `Write` whose precondition does not hold.
    ConditionFailed {
        /// The key's actual state.
        found: Box<ReadAnswer>,
        /// Whether the replicas have recorded the failure, so that no other attempt of the operation can succeed.
        is_final: bool,
    },
    /// Response to `Read`, and to a [fetch](Mutation::Fetch).
    Read(ReadAnswer),
    /// Response to a [step](Mutation::Step) of a transaction.
    Stepped(Stepped),
    /// Response to a [peek](ReadMode::Peek) at a key that is locked, or has a ballot in progress.
    Busy,
    /// Response to `Hold`.
    Held,
    /// Response to `Explain`.
    Explained(Explanation),
    /// Response to `Topology`.
    Topology(Topology),
    /// Response to `Status`.
    Status(Status),
    /// Response to `Admin`.
    Admin(AdminAnswer),
    /// The request was rejected before it started. Nothing was changed.
    Refused(Problem),
    /// Response to `Releases`: the versions of the node and of the peers that it has connected to.
    Releases(BTreeMap<NodeId, String>),
    /// Response to `Ring`.
    Ring(RingAnswer),
    /// Response to `ListKeys`.
    Keys(ListedKeys),
    /// Response to `ReadLocal`.
    LocalRecord(LocalRecord),
    /// Response to `PollChanges`.
    Changes(ChangePage),
    /// Response to `Settings`.
    Settings(NodeSettings),
    /// Response to `Insert`.
    Inserted(Inserted),
    /// Response to `DirectRead`; `None` if the node cannot serve direct reads at present.
    Direct(Option<DirectReply>),
    /// Response to `Activity`.
    Activity(Box<Activity>),
    /// Response to `Access`.
    Access(Box<AccessAnswer>),
    /// Response to `PollDecisions`.
    Decided(DecidedKeys),
    /// Response to `ListAvailable`.
    AvailableKeys(Box<AvailableKeys>),
}

impl Answer {
    /// The total size of the values in a response to a read or write.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.value_bytes_by_key().sum()
    }

    /// The size of the values of the largest key in the response.
    #[must_use]
    pub fn largest_value_bytes(&self) -> usize {
        self.value_bytes_by_key().max().unwrap_or(0)
    }

    fn value_bytes_by_key(&self) -> impl Iterator<Item = usize> {
        let (one, many) = match self {
            Answer::Read(read) => (Some(&read.values), &[][..]),
            Answer::Written(Written { found: Some(found), .. }) | Answer::ConditionFailed { found, .. } => {
                (Some(&found.values), &[][..])
            }
            Answer::Stepped(Stepped::Locked { found: Some(found), .. }) => (Some(&found.values), &[][..]),
            Answer::Direct(Some(reply)) => (None, &reply.keys[..]),
            _ => (None, &[][..]),
        };
        let shown = many.iter().flatten().filter_map(|held| Some(&held.shown.as_ref()?.values));
        one.into_iter().chain(shown).map(|values| value_bytes(values))
    }

    /// Why the request failed, if it did. A write that failed may still have been applied.
    #[must_use]
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Answer::Written(Written { problem, .. }) | Answer::Read(ReadAnswer { problem, .. }) => {
                problem.as_ref()
            }
            Answer::Refused(problem) => Some(problem),
            _ => None,
        }
    }

    /// Whether the request failed, and this attempt is certain to have had no effect.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        match self {
            Answer::Written(written) => written.outcome == Outcome::NotApplied,
            Answer::Read(read) => !read.available,
            Answer::Refused(_) => true,
            Answer::ConditionFailed { is_final, .. } => !is_final,
            _ => false,
        }
    }
}

/// The total size of a key's values.
#[must_use]
pub fn value_bytes(values: &[Sibling]) -> usize {
    values.iter().filter_map(|sibling| sibling.value.as_ref()).map(Bytes::len).sum()
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Outcome {
    /// The write is durable on as many replicas as its consistency level requires.
    Committed,
    /// The write may be stored on some replica, and may become visible now or later.
    Unknown,
    /// The write failed before anything was logged, so no replica has it or ever will.
    ///
    /// A node reports this for a single attempt. The client library reports it for an operation only if it is
    /// true of every attempt.
    NotApplied,
}

/// The response to a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// Whether the write took effect.
    pub outcome: Outcome,
    /// The causal context for the next write to this key. If the written value is now the key's only value,
    /// this is the record's context. If the key has other values too, this is the context that the client
    /// sent, and the client has to read the key to resolve the conflict.
    pub context: Option<ContextToken>,
    /// The dot that identifies the write, if known.
    pub dot: Option<Dot>,
    /// How many concurrent values the key has on the coordinator after the write, including the new one; 0 if
    /// unknown. As in a read, equal values count once, and a deletion next to a value does not count.
    pub siblings: u32,
    /// The replicas that stored the write durably.
    pub acks: Vec<NodeId>,
    /// The nodes that stored it as a hint for an unreachable replica.
    pub hinted: Vec<NodeId>,
    /// Why the write was not committed.
    pub problem: Option<Problem>,
    /// The key's state after a [repeatable](Replace::repeatable) write. In a result of the client library, also the
    /// state on which a precondition has failed; the outcome is then *not applied*.
    pub found: Option<Box<ReadAnswer>>,
}

/// The response to a read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadAnswer {
    /// Whether enough replicas replied. If not, the response has no values and no context.
    pub available: bool,
    /// The concurrent values, oldest dot first. Siblings with equal bytes appear once.
    pub values: Vec<Sibling>,
    /// Whether the key has a tombstone, as opposed to no record at all.
    pub deleted: bool,
    /// The causal context for the next write to this key; `None` if no replica that replied has a record of
    /// the key.
    pub context: Option<ContextToken>,
    /// The replicas whose replies were merged.
    pub replies: Vec<NodeId>,
    /// Why the read failed.
    pub problem: Option<Problem>,
    /// When the newest value expires, if it has a TTL.
    pub expires: Option<WallTime>,
    /// When each of the other values expires; empty if none has a TTL.
    pub others_expire: Vec<Option<WallTime>>,
    /// Whether the only value is a lease.
    #[doc(hidden)]
    pub is_lease: bool,
    /// Whether a stored value is left out because it has expired.
    #[doc(hidden)]
    pub has_expired: bool,
    /// The key's revision. Set only for an atomic update, a lock or a peek.
    pub revision: Option<Revision>,
    /// Which of the values are map entries, sorted by dot.
    pub fields: Vec<FieldTag>,
}

impl ReadAnswer {
    /// The values with their fields and expiry times, oldest first.
    #[doc(hidden)]
    #[must_use]
    pub fn items(&self) -> Vec<Item> {
        let expires = |index: usize| match index + 1 == self.values.len() {
            true => self.expires,
            false => self.others_expire.get(index).copied().flatten(),
        };
        let item = |(index, sibling)| Item::of(sibling, &self.fields, expires(index));
        self.values.iter().enumerate().filter_map(item).collect()
    }
}

/// A member's health according to gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Health {
    /// The member was heard from recently.
    Alive,
    /// The member announced a clean shutdown.
    Stopped,
    /// At least one other node cannot reach the member.
    Suspect,
    /// The member was suspected and did not refute the suspicion in time.
    Down,
}

/// A cluster member as seen by the responding node: one row of `starling members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    /// The information the member publishes about itself.
    pub entry: Entry,
    /// The member's health according to gossip.
    pub health: Health,
    /// Whether the responding node can currently reach the member. Routing uses this rather than `health`.
    pub reachable: bool,
}

/// The information a client needs to route requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// The responding node.
    pub node: NodeId,
    /// The node's cluster; `None` until the node has bootstrapped or joined one.
    pub cluster: Option<ClusterId>,
    /// The replication factor.
    pub replicas: Replicas,
    /// All known members, including the responding node.
    pub members: Vec<MemberView>,
    /// The node time, which a majority of the nodes' clocks agree on, or else the node's own wall clock.
    /// Clients use it to timestamp operation ids.
    pub time: WallTime,
    /// Whether `time` is the node time, rather than the node's own wall clock.
    #[doc(hidden)]
    pub knows_time: bool,
    /// Changes whenever the cluster or its members do. Compare it to detect a topology change.
    pub version: u64,
}

/// A node's status, as shown by `starling status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The node's id.
    pub node: NodeId,
    /// The node's name.
    pub name: Name,
    /// The address the node listens on.
    pub address: Option<SocketAddr>,
    /// The node's cluster; `None` until the node has bootstrapped or joined one.
    pub cluster: Option<ClusterId>,
    /// Why the node is not serving requests; `None` if it is.
    pub waiting_for: Option<String>,
    /// The node's incarnation, which increases on every start.
    pub incarnation: Incarnation,
    /// Milliseconds since the node started.
    pub uptime_ms: u64,
    /// The number of slots for which the node is a replica.
    pub slots_owned: u32,
    /// The number of client requests in flight.
    pub requests: u32,
    /// The offset of the node's clock from node time, in milliseconds.
    pub clock_offset_ms: i64,
    /// The node's metrics, sorted by name: gauges, and counters since startup. Includes both the protocol's
    /// metrics and the server's.
    pub counts: Vec<(String, u64)>,
    /// Slots whose replicas may be out of sync, or whose local data the node does not trust. They are listed
    /// as inclusive ranges in ascending order. A difference between two replicas is reported by only one of
    /// them.
    pub dirty: Vec<(u16, u16)>,
    /// Nodes that own slots and that this node currently cannot reach.
    pub unreachable: Vec<NodeId>,
    /// For how many seconds this node has known each of those to be down.
    #[doc(hidden)]
    pub down_seconds: BTreeMap<NodeId, u64>,
}

impl Status {
    /// Iterates over the slots in the `dirty` ranges.
    pub fn dirty_slots(&self) -> impl Iterator<Item = Slot> + '_ {
        let runs = self.dirty.iter().map(|(first, last)| *first..=*last);
        runs.flatten().filter_map(|index| Slot::new(index).ok())
    }

    /// Adds slots to `dirty`, merging adjacent ranges.
    pub fn add_dirty(&mut self, slots: impl IntoIterator<Item = Slot>) {
        let mut all: BTreeSet<u16> = self.dirty_slots().map(Slot::get).collect();
        all.extend(slots.into_iter().map(Slot::get));
        self.dirty.clear();
        for slot in all {
            match self.dirty.last_mut() {
                Some((_, last)) if *last + 1 == slot => *last = slot,
                _ => self.dirty.push((slot, slot)),
            }
        }
    }
}

/// An administrative request to a single node. Requires a client certificate with the admin role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Sets the faults to inject into traffic to and from one peer, replacing any set before. The node must
    /// have been started with `--faults`.
    SetFault {
        /// The peer's address.
        peer: SocketAddr,
        /// Faults for datagrams sent to the peer.
        outbound: Fault,
        /// Faults for datagrams received from the peer. Only `cut` and `loss_per_mille` apply.
        inbound: Fault,
    },
    /// Removes all network fault rules.
    ClearFaults,
    /// Lists the active fault rules.
    ListFaults,
    /// Shuts the node down gracefully.
    Stop,
}

/// The response to an [`AdminRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminAnswer {
    /// The request succeeded.
    Done,
    /// The active fault rules.
    Faults(Vec<FaultRule>),
}
