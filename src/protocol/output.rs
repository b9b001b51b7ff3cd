//! The outputs of a node, which its driver executes.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Dot, OperationId};
use starling_core::id::{NodeId, SessionId};
use starling_core::ring::version::VersionedRing;
use starling_core::wire::boot::{BootClaim, BootRecord};
use starling_core::wire::client::Answer;
use starling_core::wire::peer::PeerMessage;

use starling_storage::op::{CorruptionKind, DiskRequest, Ticket};

/// The recipient of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A known node. The driver uses an open connection, or connects to any of the node's addresses.
    Node {
        id: NodeId,
        /// The first address in the node's gossip entry, if known.
        address: Option<SocketAddr>,
    },
    /// Whichever node is at this address. Used for seeds.
    Address(SocketAddr),
}

/// An action that a [`Node`](crate::node::Node) asks its driver to perform. Outputs are plain data,
/// so tests can compare them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message. Delivery is best effort; the node resends when necessary.
    Send { to: Destination, message: PeerMessage },
    /// Respond to a client.
    Respond {
        /// The client's connection.
        session: SessionId,
        /// The client's request id.
        id: u64,
        answer: Answer,
    },
    /// Submit a request to the disk.
    Disk {
        /// Identifies the request. The disk's reply carries the same ticket.
        ticket: Ticket,
        request: DiskRequest,
    },
    /// Log an event.
    Notice(Notice),
}

/// An event for the server's log and the simulator's checkers. The process exits after `Fenced`, `Denied`,
/// `NameTaken`, `Retired` and `Stopped`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The new incarnation and actor are durable, so the node can now exchange messages.
    Started,
    /// The node is a member of a bootstrapped cluster and is serving requests.
    Serving,
    /// A dot was issued. The simulator asserts that none is issued twice.
    Issued(Dot),
    /// The node starts this operation to delete the key's expired values.
    DeletesExpired(Bytes, OperationId),
    /// Gossip reports a change in a member's health.
    Health { member: NodeId, health: starling_core::wire::client::Health },
    /// The node is switching to a new actor.
    NewActor(Suspension),
    /// The disk found corruption. The node serves no reads for the affected slots until they have been
    /// rebuilt.
    CorruptionFound {
        /// The number of affected slots.
        slots: usize,
        why: CorruptionKind,
    },
    /// A new ring version has taken effect.
    Ring(Box<VersionedRing>),
    /// Progress of a rebuild that has been running for more than ten seconds.
    Rebuilding {
        /// Slots that have yet to be rebuilt.
        slots_left: usize,
        /// Records rebuilt so far.
        records: u64,
        /// Records per second.
        per_second: u64,
        /// The estimated time remaining, available once the first slot is done.
        left_for: Option<Duration>,
    },
    /// Recovery is complete: the node serves reads for all its slots again, and can vote on ring changes.
    Rebuilt {
        /// The number of records rebuilt.
        records: u64,
        /// The time since the node stopped serving reads for the first affected slot.
        took: Duration,
    },
    /// Another process has recovered this node's identity with a higher amnesia generation. This process has
    /// stopped.
    Fenced {
        /// The other process's generation.
        generation: u32,
    },
    /// A member has seen a later state of this node than its data directory contains. Either the directory is
    /// an old copy, or another process is running from a copy of it. This process has stopped.
    Denied {
        /// The member that detected it.
        by: NodeId,
        remembers: BootRecord,
        /// The state that this node reported.
        claim: BootClaim,
    },
    /// The node has no data, but an existing member has the same name. The node's disk may be lost or not
    /// mounted. This process has stopped.
    NameTaken {
        /// The member with that name.
        member: NodeId,
    },
    /// The node has left the ring, and the cluster no longer needs it. This process has stopped.
    Retired {
        /// Whether it handed over all its data. If not, it was removed as lost.
        has_handed_over: bool,
    },
    /// A problem that needs an operator's attention, for example a cluster that cannot bootstrap as
    /// configured.
    Trouble(String),
    /// The node has drained its operations after [`Input::Stop`](crate::input::Input::Stop), and
    /// the disk may be closed.
    Stopped,
}

/// Why a node can no longer write under its actor, from the least to the most serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Suspension {
    /// The node has removed records on purpose: in a ring change, in GC, or because they were corrupt.
    Routine,
    /// The clock has jumped back.
    ClockJump,
    /// Another replica has a write of this actor that the node should have, and does not.
    LostWrite,
}
