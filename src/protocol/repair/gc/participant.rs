//! A replica's side of a GC round.

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::{Actor, GcEpoch, NodeId};
use starling_core::ring::slot::Slot;
use starling_core::wire::gc::{CertifiedKey, GcMessage};

use starling_storage::op::Stored;

/// This node's agreement to a round, until it is durable.
///
/// The order matters: the disk reads the records to compare and then raises the epoch, with no other request
/// in between. Anything read under the new epoch is therefore at least as recent as what was compared.
#[derive(Debug)]
pub(super) struct RoundParticipant {
    driver: NodeId,
    epoch: GcEpoch,
    proposal: u64,
    keys: Vec<CertifiedKey>,
    equal: Vec<bool>,
    writing: Actor,
}

impl RoundParticipant {
    pub(super) fn new(
        driver: NodeId,
        (epoch, proposal): (GcEpoch, u64),
        keys: Vec<CertifiedKey>,
        writing: Actor,
    ) -> RoundParticipant {
        let equal = vec![false; keys.len()];
        RoundParticipant { driver, epoch, proposal, keys, equal, writing }
    }

    pub(super) fn epoch(&self) -> GcEpoch {
        self.epoch
    }

    /// Compares the local records with the proposed ones. A record that was not read counts as different.
    pub(super) fn compare(&mut self, found: &[(Bytes, Stored)]) {
        for ((equal, (key, hash)), (read, stored)) in self.equal.iter_mut().zip(&self.keys).zip(found) {
            let is_certified =
                |record: &Record| record.has_certified_pins(*hash) || record.hash(key) == *hash;
            *equal = read == key && matches!(stored, Stored::Present(record) if is_certified(record));
        }
    }

    /// Returns the driver and the reply to send it. Call it once the agreement is durable.
    pub(super) fn agree(self, slot: Slot) -> (NodeId, GcMessage) {
        let RoundParticipant { driver, epoch, proposal, equal, writing, .. } = self;
        (driver, GcMessage::Agreed { slot, epoch, proposal, equal, writing })
    }
}
