//! Planted bugs that need a stranded attempt, a wrong machine clock or a partitioned counter.

use starling_check::invariants::Invariant::{
    AtomicReads, CommonTime, Counters, ExactSiblings, Expiry, Leases, NoLostWrite, NoResurrection,
    Preconditions, RegularReads, SharedKeys,
};

use super::OWN;
use crate::planted::profiles;

entries! {
    RetriesUnpinned {
        name: "a retry does not pin its operation",
        seen_in: OWN,
        profile: profiles::FAILOVERS,
        checkers: &[NoResurrection],
        budget: 20,
    }
    UnpinnedAcknowledged {
        name: "a replica acknowledges a record that lacks its pins",
        seen_in: OWN,
        profile: profiles::FAILOVERS,
        checkers: &[NoResurrection, Preconditions],
        budget: 50,
    }
    ForgottenRetriesApplied {
        name: "a retry that has left the deduplication window is applied as a new write",
        seen_in: "Starling itself",
        profile: profiles::HOT_RETRIES,
        checkers: &[NoResurrection, RegularReads],
        budget: 50,
    }
    ReadsSkipWriteBack {
        name: "a majority read is atomic only on request",
        seen_in: "Starling itself",
        profile: profiles::FAILOVERS,
        checkers: &[AtomicReads, Preconditions],
        budget: 200,
    }
    CounterContextsWrite {
        name: "a write with the context of a counter discards later increments",
        seen_in: "Starling itself",
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 200,
    }
    RebuildingReplicaAcknowledges {
        name: "a replica that is being rebuilt counts towards a write quorum",
        seen_in: "Starling itself",
        profile: profiles::LOST_DISKS,
        checkers: &[Preconditions],
        budget: 50,
    }
    KeyedDuplicatesUnnoticed {
        name: "replicas do not notice two requests with one idempotency key",
        seen_in: OWN,
        profile: profiles::KEYED_FAILOVERS,
        checkers: &[NoResurrection],
        budget: 100,
    }
    DeletesReadInEachAttempt {
        name: "each repetition of a delete reads what it removes",
        seen_in: "Starling itself",
        profile: profiles::PAUSED_DELETES,
        checkers: &[NoLostWrite, ExactSiblings],
        budget: 300,
    }
    PrefixDeletionOverwritesRegisters {
        name: "a prefix deletion removes a lease that was acquired after its read",
        seen_in: "Starling itself",
        profile: profiles::PAUSED_MACHINES,
        checkers: &[Leases],
        budget: 100,
    }
    LiveMarksEvicted {
        name: "a live sibling loses its mark when the mark leaves the window",
        seen_in: OWN,
        profile: profiles::OUTAGES,
        checkers: &[NoResurrection, ExactSiblings],
        budget: 50,
    }
    EveryNodeVotesOnTime {
        name: "the nodes of one machine count as a majority of the clocks",
        seen_in: OWN,
        profile: profiles::SHARED_HOSTS,
        checkers: &[Expiry, CommonTime],
        budget: 50,
    }
    ReplicaTimesIgnored {
        name: "a node that has lost time in a pause judges expiry without the other replicas",
        seen_in: OWN,
        profile: profiles::PAUSED_MACHINES,
        checkers: &[Expiry, Leases],
        budget: 200,
    }
    OneReplicaExpiresValues {
        name: "one replica destroys the values that have expired by its own time",
        seen_in: OWN,
        profile: profiles::SPLIT_FEATURES,
        checkers: &[Preconditions],
        budget: 20,
    }
    LateIncrementsDropped {
        name: "a register drops the increments that its first ballot missed",
        seen_in: OWN,
        profile: profiles::SPLIT_FEATURES,
        checkers: &[Counters],
        budget: 100,
    }
    LateIncrementsRepeated {
        name: "a register adds late increments again in every ballot",
        seen_in: OWN,
        profile: profiles::SPLIT_FEATURES,
        checkers: &[Counters],
        budget: 100,
    }
}
