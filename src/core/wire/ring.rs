//! Messages for ring changes.
//!
//! ```text
//! proposer ──Consensus::Request──▶ member     Paxos, to choose the next ring version
//! proposer ◀─Consensus::Response── member     once the response is durable
//! node     ──Newest──────────────▶ node       my newest version; reply if you have newer ones
//! node     ◀─Deltas or Versions─── node       the versions after it, in order
//! node     ◀─Snapshot───────────── node       only the newest, if the ones in between were discarded
//!
//! leader   ──AskProgress─────────▶ member     have you finished your part of the change?
//! leader   ◀─Progress───────────── member
//! newcomer ──Join────────────────▶ member     once a second until admitted
//! newcomer ◀─Wait───────────────── leader     why it has not been admitted yet
//! newcomer ◀─NeedsSpace─────────── leader     its disk is too small
//!
//! former replica ──Offer─────────▶ replica    do you have these records?
//! former replica ◀─Compared─────── replica    for each: yes (durably), no, or ask later
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::boot::LogProgress;
use crate::causality::RecordHash;
use crate::consensus::{Ballot, Request, Response};
use crate::id::{NodeId, RequestId};
use crate::ring::disk_space::DiskSpace;
use crate::ring::version::{RingDelta, RingVersion, VersionedRing};
use crate::ring::view::SlotDigest;

/// A message about ring versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RingMessage {
    /// A Paxos request from the proposer of a ring version to a voter.
    Request {
        /// The version being decided.
        version: RingVersion,
        request: Request<VersionedRing>,
        /// The voter ignores a `Prepare` if its own digest differs.
        generations: GenerationDigest,
    },
    /// A voter's Paxos response.
    Response {
        /// The version being decided.
        version: RingVersion,
        response: Response<VersionedRing>,
        /// The voter's log position, which covers the vote in this response.
        progress: LogProgress,
    },
    /// The newest version that the sender has adopted.
    Newest { version: RingVersion },
    /// Chosen versions, in order and without gaps.
    Versions { rings: Vec<VersionedRing> },
    /// The newest version, sent when the requested versions have been discarded. Adopting it skips versions,
    /// so a receiver does so only if it is not a member, has been removed in the meantime, or has lost its
    /// disk.
    Snapshot { ring: VersionedRing },
    /// The leader of a ring change asks for the receiver's progress.
    AskProgress {
        /// The leader's current version.
        version: RingVersion,
    },
    /// Reply to `AskProgress`.
    Progress {
        /// The sender's current version.
        version: RingVersion,
        /// Whether the sender has finished the work that this version requires of it, such as copying slots.
        is_done: bool,
        /// A new replica that the sender cannot reach, and without which the joint stage blocks one of the
        /// sender's slots.
        blocked_by: Option<NodeId>,
        /// As in `Join`, while the sender is joining.
        unreached: Vec<NodeId>,
        /// The sender's log position.
        progress: LogProgress,
    },
    /// A non-member asks to join the ring. The receiver replies with any newer ring versions, so that the
    /// sender learns who the members are.
    Join {
        /// The sender's current version.
        version: RingVersion,
        /// The sender's disk.
        disk: DiskSpace,
        /// The members that the sender cannot reach.
        unreached: Vec<NodeId>,
    },
    /// Reply to `Join`.
    Wait {
        /// The reason why the node has not been admitted yet.
        reason: RingWait,
    },
    /// Offers leftover records from slots the sender no longer owns. The sender deletes each record once all
    /// of the slot's current replicas have it.
    Offer { request: RequestId, records: Vec<OfferedRecord> },
    /// Reply to `Offer`.
    Compared {
        request: RequestId,
        /// One result per offered record, in order.
        answers: Vec<OfferAnswer>,
        /// The sender's log position.
        progress: LogProgress,
    },
    /// A Paxos accept request, with the proposed version as a delta.
    AcceptDelta { ballot: Ballot, delta: RingDelta },
    /// `Versions` as deltas.
    Deltas { deltas: Vec<RingDelta> },
    /// Asks for the `Versions` after this one, because a delta did not fit the sender's ring.
    AskVersions { after: RingVersion },
    /// Reply to a `Join` from a node that needs this much free disk space to be admitted.
    NeedsSpace { free_bytes: u64 },
}

/// A hash of the amnesia generations of all ring members, as one node knows them. It changes whenever the
/// node learns that a member has lost data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenerationDigest(pub u64);

/// A record left over on a former replica of its slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferedRecord {
    /// The sender's hash of the slot's configuration.
    pub digest: SlotDigest,
    pub key: Bytes,
    pub hash: RecordHash,
}

/// A replica's result for one offered record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OfferAnswer {
    /// The replica holds this record durably.
    Held,
    /// The replica has a different record of the key, or none.
    Lacking,
    /// The replica cannot answer yet: it disagrees with the sender about the slot's configuration, has closed
    /// the slot, or is overloaded.
    Unknown,
}

/// The reason why the next step of a ring change has not started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RingWait {
    /// Waiting a few seconds, so that nodes that arrive close together are admitted in one change.
    FurtherNewcomers,
    /// A one-member cluster waits for a second newcomer, because with two members both must be up for every
    /// write.
    SecondNewcomer,
    /// The node is waiting for an operator to admit it, because it has `--join manual`, or because its data
    /// directory does not record that it has asked to join.
    Command,
    /// An operator cancelled the node's admission.
    OnHold,
    /// The last change was rolled back.
    Pause {
        /// Time until the next change starts.
        seconds: u64,
    },
    /// This node is reachable, but has not confirmed the current ring version. That is normal for a moment
    /// after every change.
    Silent(NodeId),
    /// This node is unreachable.
    Unreachable(NodeId),
    /// This node is copying the slots it will own after the change.
    Copying(NodeId),
    /// A replica is unreachable, and some slots have too few other replicas to copy from.
    MissingReplica {
        node: NodeId,
        /// How many slots are waiting for it.
        slots: u16,
    },
    /// This node has left the ring and is handing over its records.
    HandingOver(NodeId),
    /// A new node reaches too few of the running members to copy its slots.
    NoLink { newcomer: NodeId, members: Vec<NodeId> },
}

impl RingWait {
    /// A human-readable description, using `name` to look up node names.
    #[must_use]
    pub fn text(&self, name: impl Fn(NodeId) -> String) -> String {
        match self {
            RingWait::FurtherNewcomers => {
                "allowing a few seconds for more nodes to join in the same change".to_owned()
            }
            RingWait::SecondNewcomer => {
                "a third node is needed, because a two-member cluster needs both members for every write; start \
                 or invite one, or run `starling members add` to admit the second alone"
                    .to_owned()
            }
            RingWait::Command => "run `starling members add` to admit it".to_owned(),
            RingWait::OnHold => {
                "its admission was cancelled; run `starling members add` to admit it".to_owned()
            }
            RingWait::Pause { seconds } => {
                format!("the last ring change was rolled back; the next one starts in {seconds} s")
            }
            RingWait::Silent(node) => format!("{} has not confirmed the current ring yet", name(*node)),
            RingWait::Unreachable(node) => format!("{} cannot be reached", name(*node)),
            RingWait::Copying(node) => format!("{} is copying records for its new slots", name(*node)),
            RingWait::MissingReplica { node, slots } => {
                format!("{} cannot be reached, and {slots} slots must be copied from it", name(*node))
            }
            RingWait::NoLink { newcomer, members } => {
                let members = Vec::from_iter(members.iter().map(|member| name(*member))).join(", ");
                format!("{} cannot reach {members}; allow UDP between them", name(*newcomer))
            }
            RingWait::HandingOver(node) => {
                format!("{} has left, and is handing over its records", name(*node))
            }
        }
    }
}
