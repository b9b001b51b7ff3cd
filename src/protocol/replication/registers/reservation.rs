//! Keeps the loser of an atomic update from starving.

use starling_core::causality::{OperationId, is_same_session};
use starling_core::time::Moment;

use crate::replication::env::ReplicationEnv;
use crate::replication::operation::{ChosenState, Event, Operation, Progress};

/// Holds a key's [turn](super::turns) for a client whose update was refused, until its next request arrives.
///
/// The refusal tells the client the key's state. If the queued writes ran now, that state would be outdated
/// again by the time the client had computed its next write. A reservation affects only the order of writes:
/// Paxos still checks every precondition.
///
/// A reservation does not hold back plain writes, reads, or retries through another replica. A client that
/// crashes delays the others by one reservation.
#[derive(Debug)]
pub(crate) struct Reservation {
    /// The refused operation, which identifies the client's session.
    pub(crate) refused: OperationId,
    pub(crate) until: Moment,
    pub(crate) state: Option<ChosenState>,
}

impl Operation for Reservation {
    fn handle(&mut self, event: Event, _: &mut ReplicationEnv<'_>) -> Progress {
        match event {
            Event::Claimed | Event::Deadline | Event::RingChanged { .. } => Progress::Done,
            _ => Progress::Pending,
        }
    }

    fn due(&self) -> Moment {
        self.until
    }

    fn chosen_state(&mut self) -> Option<ChosenState> {
        self.state.take()
    }

    fn takes_turns(&self) -> bool {
        true
    }

    fn is_reserved_for(&self, operation: OperationId) -> bool {
        is_same_session(self.refused, operation) && self.refused <= operation
    }
}
