//! Invariant 23: a key's replicas are spread across zones.
//!
//! A ring that puts all replicas in one zone works normally until that zone fails, so only a direct check can
//! find the bug. For every key that the run used, the replicas must span min(zones, replicas) distinct zones.
//! The check uses the configured zones, not the nodes' view of them.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};

/// Checks the zones of each key's replicas, in a cluster with `zones` zones.
#[must_use]
pub fn check<'a>(zones: usize, keys: impl IntoIterator<Item = (&'a Bytes, Vec<usize>)>) -> Option<Violation> {
    keys.into_iter().find_map(|(key, of_replicas)| {
        let (replicas, wanted) = (of_replicas.len(), zones.min(of_replicas.len()));
        let distinct = of_replicas.into_iter().collect::<BTreeSet<_>>().len();
        let evidence = || {
            let key = String::from_utf8_lossy(key);
            format!(
                "the {replicas} replicas of {key} are in {distinct} of {zones} zones, but could be in {wanted}"
            )
        };
        (distinct < wanted).then(|| Violation::general(Invariant::ZonesSpread, evidence()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_replicas_that_needlessly_share_a_zone() {
        let key = Bytes::from_static(b"k1");
        let check_one = |zones, of_replicas: &[usize]| check(zones, [(&key, of_replicas.to_vec())]);
        assert_eq!(check_one(3, &[0, 1, 2]), None);
        assert_eq!(check_one(2, &[0, 1, 1]), None);
        assert_eq!(check_one(4, &[3, 1, 2]), None);
        assert_eq!(check_one(1, &[0, 0, 0]), None);
        assert!(check_one(3, &[0, 1, 1]).unwrap().evidence.contains("in 2 of 3 zones"));
        assert!(check_one(2, &[1, 1, 1]).is_some());
    }
}
