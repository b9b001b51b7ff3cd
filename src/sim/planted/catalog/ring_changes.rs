//! Planted bugs in ring changes.

use starling_check::invariants::Invariant::{
    Convergence, DurableReads, ExactSiblings, HintsDrain, HonestContexts, NoLostWrite, NoMalfunction,
    NoResurrection, RegularReads,
};

use super::OWN;
use crate::planted::profiles;

entries! {
    LeftWithoutHandingOver {
        name: "a member leaves before it has handed over its data",
        seen_in: OWN,
        profile: profiles::DEPARTURES,
        checkers: &[NoLostWrite, DurableReads],
        budget: 200,
        first_seed: 95,
    }
    NewReplicasUnsynchronised {
        name: "reads move to a joining node before it has synchronised",
        seen_in: OWN,
        profile: profiles::RING_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 100,
        first_seed: 56,
    }
    JointQuorumOfNewReplicas {
        name: "a write needs a quorum only in the new ring",
        seen_in: OWN,
        profile: profiles::RING_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 100,
        first_seed: 23,
    }
    SilentReplicasHold {
        name: "a former replica removes a record before every current replica has confirmed it",
        seen_in: OWN,
        profile: profiles::DEPARTURES,
        checkers: &[HintsDrain, NoLostWrite, DurableReads],
        budget: 50,
        first_seed: 0,
    }
    JointWritesAskOldReplicas {
        name: "in the joint stage, a write uses only the old replicas",
        seen_in: OWN,
        profile: profiles::RING_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 200,
        first_seed: 126,
    }
    JointReadsAskOldReplicas {
        name: "in the joint stage, a read uses only the old replicas",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
        first_seed: 5,
    }
    SurvivorsUnsynchronised {
        name: "a member that stays in the ring counts as synchronised immediately",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
        first_seed: 8,
    }
    ProgressOfAnyVersion {
        name: "progress reported for one ring version counts for the next",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
        first_seed: 93,
    }
    OneSynchronisedReplica {
        name: "a ring change finishes once a single replica of each slot has synchronised",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
        first_seed: 435,
    }
    OldCopiesChangeTheRing {
        name: "a node takes part in ring changes before its directory is known not to be a stale copy",
        seen_in: OWN,
        profile: profiles::RING_COPIES,
        checkers: &[NoMalfunction],
        budget: 50,
        first_seed: 0,
    }
    SilentVotes {
        name: "a vote on a ring change omits the sender's log position",
        seen_in: OWN,
        profile: profiles::RING_COPIES,
        checkers: &[NoMalfunction],
        budget: 400,
        first_seed: 27,
    }
    GcDuringChanges {
        name: "tombstones are garbage-collected during a ring change",
        seen_in: OWN,
        profile: profiles::RING_GC,
        checkers: &[NoResurrection, RegularReads, Convergence, ExactSiblings, HonestContexts],
        budget: 400,
        first_seed: 141,
    }
    AnyDigestServed {
        name: "a replica serves requests that carry a different slot digest",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
        first_seed: 13,
    }
    AcksOfAnyDigest {
        name: "acknowledgements under one slot digest still count under the next",
        seen_in: OWN,
        profile: profiles::FIVE_REPLICAS,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
        first_seed: 23,
    }
    AnyDigestCopied {
        name: "slots are copied from replicas that have a different ring digest",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
        first_seed: 1,
    }
    JointQuorumOfUnion {
        name: "a write in the joint stage needs one majority of all old and new replicas together",
        seen_in: OWN,
        profile: profiles::REPLICA_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 200,
        first_seed: 0,
    }
    JointQuorumOfOldSize {
        name: "a write in the joint stage uses the old quorum size for the new replicas",
        seen_in: OWN,
        profile: profiles::REPLICA_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 200,
        first_seed: 1,
    }
    RemainingUnsynchronised {
        name: "the remaining replicas do not synchronise when the replica count is lowered",
        seen_in: OWN,
        profile: profiles::REPLICA_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 200,
        first_seed: 1,
    }
}
