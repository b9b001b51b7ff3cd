//! Keeps the reads that begin together on their way to the same owners.

use super::quorum::Owners;
use crate::protocol::id::NodeId;
use crate::protocol::time::Moment;

/// The owners that reads have asked at the present moment, which all inputs of a batch share. A further request to one of them
/// joins their datagrams and wake-ups, and its answer those to the client. Otherwise every batch would come back in pieces.
#[derive(Debug, Default)]
pub struct ReadAffinity {
    at: Moment,
    asked: Owners,
}

impl ReadAffinity {
    /// Whether a request to this owner is about to be sent.
    pub(super) fn has_batch(&self, owner: NodeId, now: Moment) -> bool {
        self.at == now && self.asked.contains(&owner)
    }

    pub(super) fn record(&mut self, owner: NodeId, now: Moment) {
        if std::mem::replace(&mut self.at, now) != now {
            self.asked.clear();
        }
        if !self.asked.contains(&owner) {
            self.asked.push(owner);
        }
    }
}
