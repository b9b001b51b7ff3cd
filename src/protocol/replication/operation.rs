//! The interface of all operations. Each is a state machine, identified by a request id, to which the
//! coordinator delivers replies and timeouts as [`Event`]s until it reports that it is done.

use std::fmt::Debug;

use starling_core::causality::{Applied, OperationId, Record};
use starling_core::id::{GcEpoch, Incarnation, NodeId, RequestId};
use starling_core::time::{Moment, Timestamp, WallTime};
use starling_core::wire::client::{Answer, Problem};
use starling_core::wire::gc::GcWait;
use starling_core::wire::history::HistoryReply;
use starling_core::wire::insert::InsertReply;
use starling_core::wire::keys::KeyPage;
use starling_core::wire::peer::PeerRefusal;

use super::env::{Origin, ReplicationEnv};
use super::request::{Attempt, Failure, Query};
use super::wait::Wait;
use crate::disk_tracker::{EqualReply, Reply};

/// An event addressed to one operation.
#[derive(Debug)]
pub enum Event {
    /// A replica, which may be this node, replied to a read.
    Fetched { from: NodeId, reply: Reply },
    /// Another replica confirmed that its record matches the hash sent with the read.
    Equal { from: NodeId, reply: EqualReply },
    /// The local disk read this record, which is not yet durable. [`Event::Fetched`] follows once it is.
    AwaitsSync(Option<Record>),
    /// A replica has stored the record durably.
    Stored {
        from: NodeId,
        /// The replica's version-vector entry for the actor named in the request; see
        /// [`accepts_ack`](super::state::dot_issuer::DotIssuer::accepts_ack).
        entry: Timestamp,
        /// The replica's node time, if it knows it and the record has a value that expires.
        time: Option<WallTime>,
    },
    /// A peer or the local disk refused a request.
    Refused { from: NodeId, reason: PeerRefusal },
    /// The local disk applied or refused the change.
    Applied(Applied),
    /// The local write is durable.
    Logged,
    /// The given fallback node's entry in the hint-holder list is durable.
    HintHolderAdded(NodeId),
    /// The given fallback node has stored its hint durably.
    Hinted(NodeId),
    /// A replica responded to a request that this node forwarded.
    Forwarded { from: NodeId, answer: Answer },
    /// The replica that drives tombstone GC for the key's slot reported what the next round is waiting for.
    GcWaitReceived { from: NodeId, wait: GcWait },
    /// A replica, which may be this node, returned a page of keys.
    KeysListed { from: NodeId, page: KeyPage },
    /// A replica, which may be this node, replied to a bulk insert message.
    Insert { from: NodeId, reply: InsertReply },
    /// A member, which may be this node, replied to a query of its change history.
    History {
        from: NodeId,
        /// The incarnation in which its data directory was created.
        directory: Incarnation,
        reply: HistoryReply,
    },
    /// The slot digest (the hash of the slot's configuration) has changed since the operation started. Either
    /// the slot has different replicas, or a replica has lost data and raised its amnesia generation.
    RingChanged {
        /// An unused request id for restarting the operation.
        fresh: RequestId,
    },
    /// The operation has asked for a [restart](Progress::Restart), and gets an unused request id.
    Restarted { fresh: RequestId },
    /// The earlier conditional writes to the key have finished.
    Turn {
        /// The register state that the last of them saw, if any.
        state: Option<ChosenState>,
    },
    /// Another write takes the key's turn: the one that a [reservation](super::registers::reservation) was waiting for,
    /// or one that passes a write which waits for a lock.
    Claimed,
    /// A member became reachable or unreachable.
    MembersChanged,
    /// The time returned by [`Operation::due`] has been reached.
    Deadline,
}

/// The state of an operation after an event.
#[derive(Debug)]
pub(crate) enum Progress {
    /// The operation is waiting for more events.
    Pending,
    /// The operation continues under the fresh request id. Replies to the old id are ignored.
    Renumbered,
    /// The operation has changed its record, and needs a fresh request id, so that it can ignore the acknowledgements of the
    /// old one.
    Restart,
    /// Another operation takes over under the same request id.
    Replaced(Successor),
    /// The operation has finished.
    Done,
}

/// The operation that takes over from another. Puts and gets only describe theirs, and the coordinator starts it.
#[derive(Debug)]
pub(crate) enum Successor {
    Started(Box<dyn Operation>),
    /// The key of a plain write has turned out to be a register.
    RegisterWrite(Box<Attempt>),
    RegisterRead(Box<PendingState>),
}

/// The state of a register that a get has read, and cannot return yet: it is locked, or Paxos may not have chosen it.
#[derive(Debug)]
pub(crate) struct PendingState {
    pub(super) query: Query,
    pub(super) record: Record,
    /// The GC epoch at which the record was read.
    pub(super) epoch: GcEpoch,
    /// The replicas that replied to the read.
    pub(super) replies: Vec<NodeId>,
    pub(super) is_chosen: bool,
}

impl Progress {
    /// Hands the request to an operation, unless that has already finished.
    pub(super) fn replaced_by(operation: Option<impl Operation + 'static>) -> Progress {
        boxed(operation).map_or(Progress::Done, |next| Progress::Replaced(Successor::Started(next)))
    }

    /// The progress of a read, which responds and ends if it has failed.
    pub(super) fn of_read(
        result: Result<Progress, Problem>,
        query: &Query,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        result.unwrap_or_else(|problem| {
            query.fail(problem, env);
            Progress::Done
        })
    }

    /// The progress of a write, which responds and ends if it has failed.
    pub(super) fn of_write(
        result: Result<Progress, Failure>,
        attempt: &Attempt,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        result.unwrap_or_else(|failure| {
            attempt.fail(failure, env);
            Progress::Done
        })
    }
}

/// An operation that a node coordinates.
pub(crate) trait Operation: Debug + Send {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress;
    /// When the operation next needs an [`Event::Deadline`].
    fn due(&self) -> Moment;

    /// The register state that a finished operation passes to the [next one](Event::Turn).
    fn chosen_state(&mut self) -> Option<ChosenState> {
        None
    }

    /// Whose request this is, and what it is waiting for.
    fn wait(&self) -> Option<(Origin, Wait)> {
        None
    }

    /// Whether this operation needs its place in the key's [queue](super::registers::turns).
    fn takes_turns(&self) -> bool {
        false
    }

    /// Whether this write has its turn, but waits for a transaction or a hold to end.
    fn is_parked(&self) -> bool {
        false
    }

    /// Whether this write never waits for a transaction, and so passes those that do.
    fn passes_parked(&self) -> bool {
        false
    }

    /// Whether this is a [reservation](super::registers::reservation) that the given write may claim.
    fn is_reserved_for(&self, _write: OperationId) -> bool {
        false
    }
}

/// A register's state when a conditional write finished.
#[derive(Clone, Debug)]
pub struct ChosenState {
    pub(super) record: Record,
    /// The state was the register's latest at some point after this moment.
    pub(super) after: Moment,
}

pub(super) fn boxed<T: Operation + 'static>(operation: Option<T>) -> Option<Box<dyn Operation>> {
    operation.map(|operation| Box::new(operation) as Box<dyn Operation>)
}
