//! Decides whom an access list admits.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{AccessList, Digest, Grant, KeyId};

/// One version of a list, indexed for lookups.
#[derive(Debug)]
pub struct Snapshot {
    pub list: AccessList,
    pub digest: Digest,
    pub valid: BTreeMap<KeyId, Grant>,
}

/// Why a key is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotAdmitted {
    /// The key, or its issuer, has been revoked.
    Revoked,
    /// The list has never had the key, or has not got it yet.
    Unknown,
}

impl Snapshot {
    #[must_use]
    pub fn of(list: AccessList) -> Arc<Snapshot> {
        let valid = list.valid().into_iter().map(|(id, grant)| (id, grant.clone())).collect();
        Arc::new(Snapshot { digest: Digest::of(&list), valid, list })
    }

    /// The valid grant of a key.
    pub fn admit(&self, key: KeyId) -> Result<&Grant, NotAdmitted> {
        let refusal = || self.list.grant(key).map_or(NotAdmitted::Unknown, |_| NotAdmitted::Revoked);
        self.valid.get(&key).ok_or_else(refusal)
    }
}
