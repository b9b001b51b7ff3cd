//! Finds the entries in which two access lists differ, so that peers send each other only those.
//!
//! Grants and revocations fall into 256 *buckets*, by the first byte of their ids. The rest of a list is small, and is
//! always sent whole.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{AccessList, KeyId};
use crate::codec;

/// Identifies the contents of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListHash(u64);

/// The hashes of a list's buckets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub hash: ListHash,
    buckets: Vec<u64>,
}

/// Some buckets of a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPart {
    /// The list without its other buckets.
    pub entries: AccessList,
    buckets: BTreeSet<u8>,
    /// The hash of the whole list.
    pub hash: ListHash,
}

impl Digest {
    #[must_use]
    pub fn of(list: &AccessList) -> Digest {
        let mut buckets = vec![0; 256];
        let mut add = |id: &KeyId, entry: Vec<u8>| buckets[usize::from(id.0[0])] ^= xxh3_64(&entry);
        list.grants.iter().for_each(|grant| add(&grant.id, codec::encode(grant)));
        list.revoked.iter().for_each(|entry| add(entry.0, codec::encode(&entry)));
        let rest = only_buckets(list, &BTreeSet::new());
        Digest { hash: ListHash(xxh3_64(&codec::encode(&(&buckets, rest)))), buckets }
    }

    /// Takes over the hashes of a part's buckets.
    pub fn update(&mut self, part: &ListPart) {
        let of_part = Digest::of(&part.entries).buckets;
        for ((bucket, hash), new) in (0..=u8::MAX).zip(&mut self.buckets).zip(of_part) {
            if part.buckets.contains(&bucket) {
                *hash = new;
            }
        }
    }
}

impl ListPart {
    /// The buckets of `list`, whose digest is `own`, that differ from `other`.
    #[must_use]
    pub fn between(list: &AccessList, own: &Digest, other: Option<&Digest>) -> ListPart {
        let differs = |at: usize| other.is_none_or(|other| other.buckets.get(at) != own.buckets.get(at));
        let buckets = (0..=u8::MAX).filter(|bucket| differs(usize::from(*bucket))).collect();
        ListPart { entries: only_buckets(list, &buckets), buckets, hash: own.hash }
    }
}

fn only_buckets(list: &AccessList, buckets: &BTreeSet<u8>) -> AccessList {
    let is_wanted = |id: &KeyId| buckets.contains(&id.0[0]);
    let revoked = list.revoked.iter().filter(|(id, _)| is_wanted(id));
    AccessList {
        grants: list.grants.iter().filter(|grant| is_wanted(&grant.id)).cloned().collect(),
        revoked: revoked.map(|(id, keep)| (*id, keep.clone())).collect(),
        cluster: list.cluster.clone(),
        nodes: list.nodes.clone(),
        admitted: list.admitted.clone(),
        removed: list.removed.clone(),
        requests: list.requests.clone(),
        stored: list.stored.clone(),
        ..*list
    }
}
