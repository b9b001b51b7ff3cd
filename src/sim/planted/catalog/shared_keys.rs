//! Planted bugs in decrements, and bugs that show only when several features are used on one key.

use starling_check::invariants::Invariant::{Counters, SharedKeys};

use super::{Entry, OWN};
use crate::planted::{Planted, profiles};

pub(super) const SHARED_KEYS: &[Entry] = &[
    Entry {
        bug: Planted::LargerPartialSumWins,
        number: "own 69",
        name: "a merge keeps the larger partial sum of a counter, and so loses decrements",
        seen_in: OWN,
        profile: profiles::INCREMENTS,
        checkers: &[Counters],
        budget: 100,
    },
    Entry {
        bug: Planted::CollectedWithExpiredSibling,
        number: "own 70",
        name: "tombstone GC removes a permanent value together with its expired sibling",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 50,
    },
    Entry {
        bug: Planted::ExpiryInherited,
        number: "own 71",
        name: "a put without a TTL inherits the expiry of its sibling",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 50,
    },
    Entry {
        bug: Planted::SumsExpireWithNumbers,
        number: "own 72",
        name: "increments expire with the number that they were added to",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 50,
    },
    Entry {
        bug: Planted::RegistersBeginWithoutExpiries,
        number: "own 73",
        name: "a plain value loses its expiry when its key becomes a register",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 200,
    },
    Entry {
        bug: Planted::VersionIgnoresSiblings,
        number: "own 74",
        name: "a CAS on a version replaces concurrent values that its client has not read",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 200,
    },
    Entry {
        bug: Planted::SumsKeepTheirVersions,
        number: "own 75",
        name: "a CAS on a version overwrites a concurrent increment",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 400,
    },
    Entry {
        bug: Planted::NegativeCountersUnlisted,
        number: "own 76",
        name: "the key index treats a counter with a negative partial sum as deleted",
        seen_in: OWN,
        profile: profiles::SHARED_KEYS,
        checkers: &[SharedKeys],
        budget: 50,
    },
];
