//! Planted bugs that clients hardly ever notice, and that the checks of the nodes' outputs and disks find.

use starling_check::invariants::Invariant::{DurableOutputs, Preconditions, RegularReads};

use super::OWN;
use crate::planted::profiles;

entries! {
    WriteBackCountedBeforeDurable {
        name: "an atomic read counts its local write-back before that is durable",
        seen_in: OWN,
        profile: profiles::FAILOVERS,
        checkers: &[DurableOutputs],
        budget: 20,
    }
    RestartsForgetKeyedReads {
        name: "a restarted replica does not pin a keyed attempt that its earlier process may have served",
        seen_in: OWN,
        profile: profiles::KEYED_RESTARTS,
        checkers: &[Preconditions],
        budget: 20,
    }
    FirstFastBallotIgnoresValues {
        name: "a replica with plain values votes for a key's first fast ballot",
        seen_in: OWN,
        profile: profiles::FIRST_BALLOTS,
        checkers: &[Preconditions],
        budget: 50,
    }
    PrefixDeletionWaitsForOneReplica {
        name: "a prefix deletion waits for only one replica of each key",
        seen_in: OWN,
        profile: profiles::PREFIX_DELETIONS,
        checkers: &[RegularReads],
        budget: 20,
    }
    ListingTrustsOneReport {
        name: "a majority listing decides a key that only one replica reports",
        seen_in: OWN,
        profile: profiles::LISTINGS,
        checkers: &[Preconditions],
        budget: 20,
    }
}
