//! Steers reads in the same batch to the same replicas.

use starling_core::id::NodeId;
use starling_core::time::Moment;

use super::quorum::Owners;

/// The replicas that reads have contacted in the current batch of inputs. All inputs of a batch have the same
/// time, so the time identifies the batch.
///
/// Sending the batch's other reads to the same replicas lets them share datagrams and wake-ups. The replies
/// then arrive together, so the responses to the client can share datagrams too.
#[derive(Debug, Default)]
pub struct ReadAffinity {
    at: Moment,
    asked: Owners,
}

impl ReadAffinity {
    /// Whether the current batch already has a request for this replica.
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
