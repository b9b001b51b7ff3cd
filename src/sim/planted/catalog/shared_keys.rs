//! Planted bugs in decrements, and bugs that show only when several features are used on one key.

use starling_check::invariants::Invariant::{Counters, SharedKeys};

use super::OWN;
use crate::planted::profiles;

entries! {
    LargerPartialSumWins {
        name: "a merge keeps the larger partial sum of a counter, and so loses decrements",
        seen_in: OWN,
        profile: profiles::INCREMENTS,
        checkers: &[Counters],
        budget: 100,
    }
    CollectedWithExpiredSibling {
        name: "tombstone GC removes a permanent value together with its expired sibling",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 50,
    }
    ExpiryInherited {
        name: "a put without a TTL inherits the expiry of its sibling",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 50,
    }
    SumsExpireWithNumbers {
        name: "increments expire with the number that they were added to",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 50,
    }
    RegistersBeginWithoutExpiries {
        name: "a plain value loses its expiry when its key becomes a register",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 200,
    }
    VersionIgnoresSiblings {
        name: "a CAS on a version replaces concurrent values that its client has not read",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 500,
    }
    SumsKeepTheirVersions {
        name: "a CAS on a version overwrites a concurrent increment",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 400,
    }
    NegativeCountersUnlisted {
        name: "the key index treats a counter with a negative partial sum as deleted",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 50,
    }
}
