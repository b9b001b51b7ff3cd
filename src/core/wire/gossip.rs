//! Gossip messages: cluster bootstrap, heartbeats, boot claims and synchronisation of member
//! tables.
//!
//! ```text
//! bootstrap      candidate ──Candidate─▶ seed, candidate    I have no cluster; I know these candidates
//!                proposer  ──Propose───▶ candidate          these should be the initial members
//!                proposer  ◀──Confirm─── candidate          durably bound to exactly that proposal
//!                proposer  ◀──Bound───── candidate          durably bound to another proposer
//!                proposer  ──Released──▶ candidate          no longer bound
//!                member    ──Bootstrapped▶ candidate          the cluster exists; here is its identity
//!
//! heartbeats     observer  ──Ping──────▶ member             with the observer's view of the member
//!                observer  ◀──Ack─────── member             with the member's clock and log position
//!                observer  ──PingRequest─▶ helper ──Ping──▶ member
//!                observer  ◀─IndirectAck── helper ◀──Ack─── member
//!
//! boot records   member    ──BootClaim─▶ member             my current and previous run; do you know a later one?
//!                member    ◀──Known───── member             no, or the later boot record
//!                member    ◀──Unknown─── member             I got a log position from an unknown run: send your claim
//!
//! dissemination  A ──Digest──▶ B    no reply if the tables match
//!                A ◀─Buckets── B    only if the table is large
//!                A ◀─Listing── B    (A ──Listing──▶ B after Buckets)
//!                A ──Items───▶ B    entries that are missing or different at B
//!                A ◀Correction─ B   entries that are newer at B; never replied to
//!                A ──Request─▶ B    entries that A is missing; B replies with Items
//! ```
//!
//! Any message may be lost, duplicated, delayed or reordered. None is larger than [`GOSSIP_BYTES_MAX`].

mod cluster;

use serde::{Deserialize, Serialize};

pub use self::cluster::{Cluster, InitialMembers, TooManyInitialMembers};
use super::boot::{BootClaim, BootRecord, LogProgress};
use super::client::Health;
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::ring::entry::Entry;
use crate::ring::replicas::Replicas;
use crate::time::WallTime;

/// The size limit of an encoded gossip message, including the enclosing peer message. It fits in one datagram
/// on any network.
pub const GOSSIP_BYTES_MAX: usize = 1_200;

/// The byte budget for the entries, listings or ids in one message. The rest is reserved for the envelope.
pub const GOSSIP_LOAD_MAX: usize = 1_140;

/// The maximum number of addresses per member, chosen so that several entries fit in one message.
pub const ADDRESSES_MAX: usize = 8;

/// The number of separately hashed id ranges. The top six bits of an id select its bucket.
pub const BUCKETS: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gossip {
    /// The sender's cluster, if it has one. Two clusters never merge, even if their seed lists overlap.
    pub cluster: Option<ClusterId>,
    pub body: Body,
    /// On a `Ping` or `Ack`: the sender's node time, if it knows it.
    pub time: Option<WallTime>,
}

impl Gossip {
    /// A message without the node time.
    #[must_use]
    pub fn new(cluster: Option<ClusterId>, body: Body) -> Gossip {
        Gossip { cluster, body, time: None }
    }
}

/// The content of a gossip message. The module's diagram shows who sends each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// The sender does not belong to a cluster yet.
    Candidate {
        /// The size of the cluster it wants to bootstrap; `None` if it is waiting to join one.
        found: Option<u16>,
        /// The replication factor of that cluster.
        replicas: Replicas,
        /// The sender's entry, followed by those of other candidates it has heard from recently.
        entries: Vec<Entry>,
    },
    /// Proposes the initial members of a cluster.
    Propose {
        /// The proposer's durable proposal counter. A later proposal supersedes earlier ones.
        ballot: u64,
        /// The replication factor.
        replicas: Replicas,
        /// Exactly as many nodes as the bootstrap size, including the proposer.
        initial_members: InitialMembers,
    },
    /// The sender is durably *bound* to this proposal: it has promised to confirm no other proposer's. Resent
    /// until the cluster exists or the proposer releases the sender.
    Confirm {
        ballot: u64,
        /// Another proposer that has also asked the sender to confirm. Of the two proposers, the one with the
        /// higher id withdraws.
        rival: Option<NodeId>,
    },
    /// The sender is durably bound to another proposer.
    Bound {
        /// The proposal that the sender cannot confirm.
        ballot: u64,
        /// The proposer it is bound to.
        proposer: NodeId,
    },
    /// Releases the receiver from this proposal and from all of the sender's earlier ones.
    Released { ballot: u64 },
    /// The sender's cluster, sent to a node that has none.
    Bootstrapped(Cluster),
    /// A heartbeat (HeartBeat in *Patterns of Distributed Systems*).
    Ping {
        /// Echoed in the `Ack`.
        number: u64,
        /// The incarnation in the sender's copy of the receiver's entry.
        incarnation: Incarnation,
        /// The version of that entry. Together with the incarnation, it says how recent the copy is.
        version: u32,
        /// The sender's view of the receiver's health. This is how a suspected member finds out, so that it
        /// can refute the suspicion.
        health: Health,
    },
    /// Reply to `Ping`.
    Ack {
        number: u64,
        /// The sender's wall clock.
        wall: WallTime,
        /// The sender's log position.
        progress: LogProgress,
    },
    /// Asks the receiver to ping a member that did not reply to the sender.
    PingRequest { target: NodeId },
    /// The target replied to the sender's ping. This shows that the target is running, but not that the
    /// receiver can reach it.
    IndirectAck { target: NodeId },
    /// The sender's boot claim, which lets the receiver check that the sender was not started from an old
    /// copy of its data. A node sends its claim on startup, and does not count towards quorums until enough
    /// members have replied. Once it has durably recorded that it counts, it sends the claim again. Receivers
    /// remember only this second claim.
    BootClaim(BootClaim),
    /// Reply to `BootClaim`.
    Known {
        nonce: u64,
        /// `None` if the claim is consistent with the boot record that the sender remembers for the claiming
        /// node. If the claim does not come after that record, this is the record.
        boot_record: Option<BootRecord>,
    },
    /// Asks for the receiver's boot claim. The sender has received a log position from a run of the receiver,
    /// but has not seen that run's claim.
    Unknown { nonce: u64 },
    /// A hash of the sender's whole member table.
    Digest {
        /// If the hashes match, the round ends.
        hash: u64,
    },
    /// One hash for each of the [`BUCKETS`].
    Buckets {
        /// In id order.
        hashes: Vec<u64>,
    },
    /// Every member the sender knows in a range of ids.
    Listing {
        /// The first id of the range.
        low: NodeId,
        /// The last id of the range.
        high: NodeId,
        /// Each member with the hash of the sender's state for it.
        members: Vec<(NodeId, u64)>,
    },
    /// Requests the entries of these members.
    Request { members: Vec<NodeId> },
    /// The sender's state for some members.
    Items {
        /// Unordered.
        updates: Vec<MemberUpdate>,
    },
    /// Newer entries, in reply to stale `Items`. The receiver never replies with another correction. On a
    /// network that delays and duplicates messages, a correction may itself be stale on arrival, so
    /// corrections of corrections would multiply without bound. If the receiver has even newer entries, they
    /// still spread as rumours or in the next digest round.
    Correction {
        /// Unordered.
        updates: Vec<MemberUpdate>,
    },
}

/// The gossiped state of one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberUpdate {
    /// The information the member publishes about itself.
    pub entry: Entry,
    /// The member's health according to other nodes, *as of this version of the entry*. A newer entry refutes
    /// any suspicion.
    pub health: Health,
}
