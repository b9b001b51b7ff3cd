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
    }
    NewReplicasUnsynchronised {
        name: "reads move to a joining node before it has synchronised",
        seen_in: OWN,
        profile: profiles::RING_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 100,
    }
    JointQuorumOfNewReplicas {
        name: "a write needs a quorum only in the new ring",
        seen_in: OWN,
        profile: profiles::RING_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 100,
    }
    SilentReplicasHold {
        name: "a former replica removes a record before every current replica has confirmed it",
        seen_in: OWN,
        profile: profiles::DEPARTURES,
        checkers: &[HintsDrain, NoLostWrite, DurableReads],
        budget: 50,
    }
    JointWritesAskOldReplicas {
        name: "in the joint stage, a write uses only the old replicas",
        seen_in: OWN,
        profile: profiles::RING_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 200,
    }
    JointReadsAskOldReplicas {
        name: "in the joint stage, a read uses only the old replicas",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
    }
    SurvivorsUnsynchronised {
        name: "a member that stays in the ring counts as synchronised immediately",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
    }
    ProgressOfAnyVersion {
        name: "progress reported for one ring version counts for the next",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
    }
    OneSynchronisedReplica {
        name: "a ring change finishes once a single replica of each slot has synchronised",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
    }
    OldCopiesChangeTheRing {
        name: "a node takes part in ring changes before its directory is known not to be a stale copy",
        seen_in: OWN,
        profile: profiles::RING_COPIES,
        checkers: &[NoMalfunction],
        budget: 50,
    }
    SilentVotes {
        name: "a vote on a ring change omits the sender's log position",
        seen_in: OWN,
        profile: profiles::RING_COPIES,
        checkers: &[NoMalfunction],
        budget: 400,
    }
    GcDuringChanges {
        name: "tombstones are garbage-collected during a ring change",
        seen_in: OWN,
        profile: profiles::RING_GC,
        checkers: &[NoResurrection, RegularReads, Convergence, ExactSiblings, HonestContexts],
        budget: 400,
    }
    AnyDigestServed {
        name: "a replica serves requests that carry a different slot digest",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
    }
    AcksOfAnyDigest {
        name: "acknowledgements under one slot digest still count under the next",
        seen_in: OWN,
        profile: profiles::FIVE_REPLICAS,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
    }
    AnyDigestCopied {
        name: "slots are copied from replicas that have a different ring digest",
        seen_in: OWN,
        profile: profiles::RING_SCHEDULES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 400,
    }
    JointQuorumOfUnion {
        name: "a write in the joint stage needs one majority of all old and new replicas together",
        seen_in: OWN,
        profile: profiles::REPLICA_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 200,
    }
    JointQuorumOfOldSize {
        name: "a write in the joint stage uses the old quorum size for the new replicas",
        seen_in: OWN,
        profile: profiles::REPLICA_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 200,
    }
    RemainingUnsynchronised {
        name: "the remaining replicas do not synchronise when the replica count is lowered",
        seen_in: OWN,
        profile: profiles::REPLICA_CHANGES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 200,
    }
}
