//! Messages between clients and nodes.
//!
//! ```text
//! client ──ClientFrame { id, deadline, Request }──▶ node
//! client ◀──AnswerFrame { id, Answer }───────────── node      in any order: requests are pipelined
//! ```

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use super::changes::{ChangePage, PollChanges};
pub use super::client_frame::{AnswerFrame, ClientFrame};
pub use super::direct_read::{DirectRead, DirectReply};
pub use super::explanation::{Explanation, Reaping, ReplicaView};
pub use super::fault::{Direction, Fault, FaultRule, Injected};
pub use super::insert::{Insert, Inserted};
pub use super::keys::{ListKeys, ListedKeys};
pub use super::local_record::{LocalRecord, ReadLocal};
pub use super::program::{NodeProgram, Program, Programs};
pub use super::reap::{Obstacle, ReapCause, ReapWait};
pub use super::ring_request::{RingAnswer, RingRequest};
pub use super::settings::NodeSettings;
use crate::protocol::causality::{Condition, ContextToken, Dot, OperationId, Sibling};
use crate::protocol::id::{ClusterId, Incarnation, NodeId};
use crate::protocol::ring::entry::{Entry, Name};
use crate::protocol::ring::replicas::Replicas;
use crate::protocol::ring::slot::Slot;
use crate::protocol::time::WallTime;

/// How many owners have to agree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Level {
    /// A single owner. Promises little: a majority read may miss what was written this way.
    One,
    /// More than half of the owners: any two such quorums share a replica (Majority Quorum).
    #[default]
    Majority,
    /// Every owner.
    All,
    /// This many; more than there are owners means all of them, zero means one.
    Count(u8),
}

impl Level {
    /// How many of `owners` that is.
    #[must_use]
    pub fn of(self, owners: usize) -> usize {
        match self {
            Level::One => 1,
            Level::Majority => owners / 2 + 1,
            Level::All => owners,
            Level::Count(count) => usize::from(count).clamp(1, owners.max(1)),
        }
    }
}

/// What a client asks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Store or delete a value.
    Write(Write),
    /// Fetch all concurrent values of a key.
    Read(Read),
    /// Which replica holds which sibling, and why.
    Explain {
        /// The key.
        key: Bytes,
    },
    /// Asks for what is needed to route requests: members, replicas, node time. The handshake of a client.
    Topology,
    /// Asks for the state of the node.
    Status,
    /// For clients with the admin role; answered by the server, not by the protocol.
    Admin(AdminRequest),
    /// Asks which programs the nodes run; answered by the server, too. Not on links of version 1.
    #[serde(skip)]
    Programs,
    /// Asks for the ring, and for changes of it. Not on links of version 1.
    #[serde(skip)]
    Ring(RingRequest),
    /// Lists keys in order. Not on links of version 1.
    #[serde(skip)]
    ListKeys(ListKeys),
    /// Asks for the node's own record of a key. Not on links of version 1.
    #[serde(skip)]
    ReadLocal(ReadLocal),
    /// Asks for the next changes of a watch. Not on links of version 1.
    #[serde(skip)]
    PollChanges(PollChanges),
    /// Asks for the settings of the node; answered by the server. Not on links of version 1.
    #[serde(skip)]
    Settings,
    /// Writes those of many keys that are new. Not on links of version 1.
    #[serde(skip)]
    Insert(Insert),
    /// Asks for the node's part of a read that the client coordinates. Not on links of version 1.
    #[serde(skip)]
    DirectRead(DirectRead),
}

/// A put, a delete or an addition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The key.
    pub key: Bytes,
    /// The value; `None` deletes, unless the write adds.
    pub value: Option<Bytes>,
    /// The context of the read that this write answers. A put without one is *blind*: it adds a sibling. A delete
    /// without one reads first and deletes what it read.
    pub context: Option<ContextToken>,
    /// Names the operation over all its attempts.
    pub operation: OperationId,
    /// 1 for the first attempt. For an addition also if every earlier attempt has ended with *not applied*: others must go
    /// to the same node, which remembers what it has added.
    pub attempt: u32,
    /// How many owners must have it on disk.
    pub w: Level,
    /// Whether a hint on another node counts like the owner that it is kept for.
    pub sloppy: bool,
    /// How long after the start of the operation the value expires; `None` if it does not. Not on links of version 1, and
    /// beside the encoded write on others: see [`Extension`](super::extension::Extension).
    #[serde(skip)]
    pub ttl: Option<Duration>,
    /// Adds this to the number that is there. Then there is neither a value nor a context. As above.
    #[serde(skip)]
    pub adds: Option<i64>,
    /// What has to hold of the key for the write to be done. Then there is no context. As above.
    #[serde(skip)]
    pub condition: Option<Box<Condition>>,
}

/// A get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    /// The key.
    pub key: Bytes,
    /// How many owners must reply.
    pub r: Level,
    /// Whether the answer must be at a majority before it is given, so that no later majority read sees less.
    pub atomic: bool,
}

/// What a node answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Answers a write.
    Written(Written),
    /// Answers a read.
    Read(ReadAnswer),
    /// Answers `Explain`.
    Explained(Explanation),
    /// Answers `Topology`.
    Topology(Topology),
    /// Answers `Status`.
    Status(Status),
    /// Answers an admin request.
    Admin(AdminAnswer),
    /// The request could not be begun; nothing was changed.
    Refused(Problem),
    /// Answers `Programs`. Not on links of version 1.
    #[serde(skip)]
    Programs(Programs),
    /// Answers `Ring`. Not on links of version 1.
    #[serde(skip)]
    Ring(RingAnswer),
    /// Answers `ListKeys`. Not on links of version 1.
    #[serde(skip)]
    Keys(ListedKeys),
    /// Answers `ReadLocal`. Not on links of version 1.
    #[serde(skip)]
    LocalRecord(LocalRecord),
    /// Answers `PollChanges`. Not on links of version 1.
    #[serde(skip)]
    Changes(ChangePage),
    /// Answers `Settings`. Not on links of version 1.
    #[serde(skip)]
    Settings(NodeSettings),
    /// Answers `Insert`. Not on links of version 1.
    #[serde(skip)]
    Inserted(Inserted),
    /// Answers `DirectRead`; `None` if the node leaves the read to a coordinator. Not on links of version 1.
    #[serde(skip)]
    Direct(Option<DirectReply>),
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Outcome {
    /// On the disks of as many owners as were asked for.
    Committed,
    /// Some replica may hold it. It may still become visible, now or later.
    Unknown,
    /// No replica holds it or ever will: the attempt ended before anything was logged. About this attempt; the client
    /// library says it of an operation only if it holds for every attempt.
    NotApplied,
}

/// The answer to a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// What became of it.
    pub outcome: Outcome,
    /// For the client's next write of this key: the record's context if the written value is now the only one,
    /// otherwise the context that was sent ("read to resolve").
    pub context: Option<ContextToken>,
    /// The write's dot, where it is known.
    pub dot: Option<Dot>,
    /// The number of concurrent values of the key at the coordinator after the write, the written one included. 0
    /// if unknown.
    pub siblings: u32,
    /// The owners that have it on disk.
    pub acks: Vec<NodeId>,
    /// The nodes that keep a hint of it.
    pub hinted: Vec<NodeId>,
    /// Why it is not committed.
    pub problem: Option<Problem>,
    /// What the key has instead, if the condition of the write did not hold. The outcome is *committed* if that was decided
    /// for all attempts, and *not applied* if for this one. Not on links of version 1, and beside the encoded answer on
    /// others: see [`Extension`](super::extension::Extension).
    #[serde(skip)]
    pub found: Option<Box<ReadAnswer>>,
}

/// The answer to a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadAnswer {
    /// Whether enough owners replied. If not, the rest of the answer is empty.
    pub available: bool,
    /// The concurrent values, oldest dot first. Siblings with equal bytes appear once.
    pub values: Vec<Sibling>,
    /// Whether the key was deleted, not merely absent.
    pub deleted: bool,
    /// For the next write of this key; `None` if no replica knows of it.
    pub context: Option<ContextToken>,
    /// The owners whose replies were merged.
    pub replies: Vec<NodeId>,
    /// Why it is not available.
    pub problem: Option<Problem>,
    /// When the newest value expires, if it does. Not on links of version 1, and beside the encoded answer on others: see
    /// [`Extension`](super::extension::Extension).
    #[serde(skip)]
    pub expires: Option<WallTime>,
    /// The same for each of the other values; empty if none of them expires. As above.
    #[serde(skip)]
    pub others_expire: Vec<Option<WallTime>>,
}

/// The health of a member as gossip believes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Health {
    /// Heard of lately.
    Alive,
    /// It announced a clean stop.
    Stopped,
    /// Some observer cannot reach it.
    Suspect,
    /// It did not refute the suspicion in time.
    Down,
}

/// One line of `members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    /// The member's own entry.
    pub entry: Entry,
    /// What gossip believes of it.
    pub health: Health,
    /// Whether the answering node can reach it now. Routing goes by this, not by `health`.
    pub reachable: bool,
}

/// What a client needs to route its requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// The answering node.
    pub node: NodeId,
    /// Its cluster, once founded.
    pub cluster: Option<ClusterId>,
    /// Replicas of every key.
    pub replicas: Replicas,
    /// All known members, the answering node included.
    pub members: Vec<MemberView>,
    /// The node's wall clock: operation ids carry node time.
    pub time: WallTime,
    /// Changes whenever the answer would, node time apart: a client compares this to see that something changed.
    pub version: u64,
}

/// The state of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: Name,
    /// Where it listens.
    pub address: Option<SocketAddr>,
    /// Its cluster, once founded.
    pub cluster: Option<ClusterId>,
    /// What keeps it from serving, if anything does.
    pub waiting_for: Option<String>,
    /// Its generation clock.
    pub incarnation: Incarnation,
    /// Milliseconds since it started.
    pub uptime_ms: u64,
    /// Slots that it owns.
    pub slots_owned: u32,
    /// Client requests under way.
    pub requests: u32,
    /// How far its clock is from the median that it hears, in milliseconds.
    pub clock_offset_ms: i64,
    /// Counters since the start and gauges, in alphabetical order; the server adds its own.
    pub counts: Vec<(String, u64)>,
    /// Slots whose owners may hold different records, or whose own contents the node does not trust: first and last
    /// of each run, ascending. A difference between two owners is reported by one of them.
    pub dirty: Vec<(u16, u16)>,
    /// Nodes that own slots and that it cannot reach now.
    pub unreachable: Vec<NodeId>,
}

impl Status {
    /// The dirty slots one by one.
    pub fn dirty_slots(&self) -> impl Iterator<Item = Slot> + '_ {
        let runs = self.dirty.iter().map(|(first, last)| *first..=*last);
        runs.flatten().filter_map(|index| Slot::new(index).ok())
    }

    /// Adds dirty slots.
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

/// An error, for programs (`code`) and for operators (`message`).
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct Problem {
    /// For programs.
    pub code: Code,
    /// What happened and what to do, as text for operators.
    pub message: String,
}

impl Problem {
    /// A problem.
    pub fn new(code: Code, message: impl Into<String>) -> Problem {
        Problem { code, message: message.into() }
    }
}

/// What kind of problem it is. Stable names, also in `--json` (snake case).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Code {
    /// Too few owners can be reached.
    Unavailable,
    /// The deadline passed.
    Timeout,
    /// Too much work is waiting; try again in a moment.
    Overloaded,
    /// The node is not (or not any more) ready to serve.
    NotReady,
    /// The node and an owner see different rings.
    RingChanged,
    /// The key is empty or too long.
    BadKey,
    /// The value is too large.
    ValueTooLarge,
    /// The record would become too large.
    RecordTooLarge,
    /// Too many concurrent values.
    TooManySiblings,
    /// The context has too many entries.
    ContextTooLong,
    /// The context is of another key.
    ContextOfAnotherKey,
    /// The context is damaged or forged.
    ContextDamaged,
    /// The operation id is too old.
    OperationExpired,
    /// The disk is nearly full.
    DiskFull,
    /// The stored record is damaged.
    RecordLost,
    /// The certificate does not allow it.
    Forbidden,
    /// The request makes no sense.
    BadRequest,
    /// The connection broke.
    Connection,
}

impl Code {
    /// The stable name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Code::Unavailable => "unavailable",
            Code::Timeout => "timeout",
            Code::Overloaded => "overloaded",
            Code::NotReady => "not_ready",
            Code::RingChanged => "ring_changed",
            Code::BadKey => "bad_key",
            Code::ValueTooLarge => "value_too_large",
            Code::RecordTooLarge => "record_too_large",
            Code::TooManySiblings => "too_many_siblings",
            Code::ContextTooLong => "context_too_long",
            Code::ContextOfAnotherKey => "context_of_another_key",
            Code::ContextDamaged => "context_damaged",
            Code::OperationExpired => "operation_expired",
            Code::DiskFull => "disk_full",
            Code::RecordLost => "record_lost",
            Code::Forbidden => "forbidden",
            Code::BadRequest => "bad_request",
            Code::Connection => "connection",
        }
    }
}

/// Administration of one node, by frames of the client protocol under the admin role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Replace the fault towards and from one peer address; needs a node started with `--faults`.
    SetFault {
        /// The peer.
        peer: SocketAddr,
        /// What to do to datagrams sent to it.
        outbound: Fault,
        /// What to do to datagrams received from it: only `cut` and `loss_per_mille` have a meaning here.
        inbound: Fault,
    },
    /// Remove all faults.
    ClearFaults,
    /// Which faults are in force.
    ListFaults,
    /// Stop in good order.
    Stop,
}

/// The answer to an admin request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminAnswer {
    /// Done.
    Done,
    /// The faults in force.
    Faults(Vec<FaultRule>),
}
