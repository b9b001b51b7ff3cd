//! Deliberately wrong replication rules, for [planted bugs](starling_core::planted).

use starling_core::causality::Record;
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, NodeId};

use super::quorum::Quorum;
use super::round::Round;

/// Carries acknowledgements over to the quorum of a new slot digest.
pub(super) fn keep_acks(mut new: Round, old: &Quorum) -> Round {
    old.accepted().iter().for_each(|node| new.quorum.accept(*node));
    new
}

/// Treats a record as a register only if its promised ballot belongs to the sender of the write.
pub(super) fn is_own_register(record: &Record, sender: Actor) -> bool {
    record.is_register() && record.promised().is_some_and(|ballot| ballot.actor == sender)
}

/// Counts a vote for `ballot`, whatever the replica has promised since.
pub(super) fn vote(quorum: &mut Quorum, from: NodeId, record: &Record, ballot: Ballot) {
    if record.accepted() == Some(ballot) {
        quorum.accept(from);
    }
}
