//! Part of invariant 12: every node that adopts a ring version adopts the same ring.
//!
//! Comparing views is not enough to check this. Two rings with the same version may differ only in the change
//! that they prepare, and later versions then hide the difference.

use std::collections::BTreeMap;

use starling_check::invariants::{Invariant, Violation};
use starling_core::ring::version::{RingVersion, VersionedRing};

use crate::host;

/// The ring versions that have been adopted so far.
#[derive(Debug, Default)]
pub struct RingHistory {
    /// Each version, with the host that adopted it first.
    adopted: BTreeMap<RingVersion, (usize, VersionedRing)>,
    /// The version that was last checked for each host.
    checked: BTreeMap<usize, RingVersion>,
    is_forced: bool,
}

impl RingHistory {
    /// Stops checking. Removing a majority by force (`--data-lost`) discards what that majority has chosen.
    pub fn on_forced_removal(&mut self) {
        self.is_forced = true;
    }

    /// The newest version that any host has adopted.
    #[must_use]
    pub fn newest(&self) -> Option<&VersionedRing> {
        self.adopted.last_key_value().map(|(_, (_, ring))| ring)
    }

    /// Checks the ring that is in effect on a host.
    pub fn check(&mut self, index: usize, ring: &VersionedRing) -> Option<Violation> {
        let version = ring.version();
        if self.is_forced || self.checked.insert(index, version) == Some(version) {
            return None;
        }
        let (first, expected) = self.adopted.entry(version).or_insert_with(|| (index, ring.clone()));
        (expected != ring).then(|| {
            let (one, other) = (host::name(*first), host::name(index));
            let evidence = format!("{one} and {other} adopted different rings as version {}", version.0);
            Violation::general(Invariant::ViewsAgree, evidence)
        })
    }
}
