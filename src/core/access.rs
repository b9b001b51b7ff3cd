//! The access list of a cluster of peers: the public keys and token hashes that it allows.
//!
//! Every peer stores the list, and peers merge theirs, so an edit needs no quorum. Only expired tokens ever leave it:
//!
//! | entry | says | merge |
//! | --- | --- | --- |
//! | [`Grant`] | a peer, its *issuer*, has allowed a key or token | union |
//! | revocation | an id is no longer allowed, and which of the grants that it issued are kept | union of ids, intersection of what is kept |
//! | horizon | tokens that expire before this time are gone, with their revocations | maximum |
//!
//! A removed peer's earlier invitees therefore stay. Whatever it grants later, through a peer that has not heard of the
//! removal, is void once that peer has.

mod digest;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::digest::{Digest, ListHash, ListPart};
pub use self::snapshot::{NotAdmitted, Snapshot};
use crate::id::NodeId;

/// The hash of a public key or of a token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyId(pub [u8; 32]);

impl TryFrom<String> for KeyId {
    type Error = blake3::HexError;

    fn try_from(hex: String) -> Result<KeyId, blake3::HexError> {
        blake3::Hash::from_hex(hex).map(|hash| KeyId(hash.into()))
    }
}

impl From<KeyId> for String {
    fn from(id: KeyId) -> String {
        blake3::Hash::from(id.0).to_string()
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from(*self)[..8])
    }
}

/// The permission for one key or token. It never changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Grant {
    pub id: KeyId,
    pub name: String,
    /// The peer that made the grant; `None` for those with which the list began.
    pub issuer: Option<KeyId>,
    pub kind: Kind,
}

/// The kind of credential that a grant covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A peer's key. Once the peer serves, it revokes the earlier keys of its name, which `replaces` lists.
    Peer { replaces: BTreeSet<KeyId> },
    /// A client's key.
    Client(Rights),
    /// A bearer token.
    Token(Rights),
    /// The key of a CA.
    Ca(ClusterCa),
}

/// The permissions of a client or token. The role and the prefixes are written as in a token file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rights {
    pub role: String,
    /// `None` means all keys.
    pub prefixes: Option<String>,
    /// When a token expires, in seconds since the Unix epoch.
    pub expires: Option<i64>,
}

/// A CA with which all peers sign their own certificates, so that clients can verify them. `Debug` hides its key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterCa {
    /// The list's [latest removal](AccessList::latest_removal) when the CA was made. The valid CA with the highest one
    /// signs, because the others may be known to a removed peer.
    #[serde(default)]
    pub after_removal: u64,
    /// Decides among the CAs that follow the same removal.
    pub generation: u32,
    /// As PEM, like the key.
    pub certificate: String,
    pub key: String,
}

impl fmt::Debug for ClusterCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterCa({})", self.generation)
    }
}

impl Grant {
    /// A grant without an issuer.
    #[must_use]
    pub fn new(id: KeyId, name: &str, kind: Kind) -> Grant {
        Grant { id, name: name.to_owned(), issuer: None, kind }
    }

    /// The grant of a peer that replaces no key.
    #[must_use]
    pub fn peer(id: KeyId, name: &str) -> Grant {
        Grant::new(id, name, Kind::Peer { replaces: BTreeSet::new() })
    }

    #[must_use]
    pub fn is_peer(&self) -> bool {
        matches!(self.kind, Kind::Peer { .. })
    }

    /// When a token expires, in seconds since the Unix epoch.
    #[must_use]
    pub fn expires(&self) -> Option<i64> {
        if let Kind::Token(rights) = &self.kind { rights.expires } else { None }
    }

    #[must_use]
    pub fn kind_name(&self) -> &'static str {
        match self.kind {
            Kind::Peer { .. } => "peer",
            Kind::Client(_) => "client",
            Kind::Token(_) => "token",
            Kind::Ca(_) => "CA",
        }
    }
}

/// An access list. See the [module](self).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessList {
    /// The cluster's name.
    pub cluster: String,
    pub grants: BTreeSet<Grant>,
    /// Each revoked id, with the grants that it issued and that are kept.
    revoked: BTreeMap<KeyId, BTreeSet<KeyId>>,
    /// The nodes as which each peer's key has run. When the ring removes a node, its keys are revoked.
    nodes: BTreeMap<KeyId, BTreeSet<NodeId>>,
    /// The keys with which peers have joined the ring. They stay valid whatever happens to their issuers.
    #[serde(default)]
    pub admitted: BTreeSet<KeyId>,
    /// The nodes that the ring has removed. A peer whose ring is outdated must not accept any of their keys either.
    #[serde(default)]
    pub removed: BTreeSet<NodeId>,
    /// The highest ring version at which a peer has noted a removal.
    #[serde(default)]
    pub latest_removal: u64,
    /// In seconds since the Unix epoch. The list holds no token that expires earlier, whatever any clock says.
    #[serde(default)]
    horizon: i64,
    /// A version vector: how often each peer has asked the others to confirm the list, as it does for each revocation.
    #[serde(default)]
    requests: BTreeMap<KeyId, u64>,
    /// The sum of `requests` in the list that each peer has stored. A list that has this number has merged that peer's
    /// list, so the peer has all of its revocations if the sums are equal.
    #[serde(default)]
    stored: BTreeMap<KeyId, u64>,
}

impl AccessList {
    /// The first list of a cluster.
    #[must_use]
    pub fn new(cluster: &str, grants: impl IntoIterator<Item = Grant>) -> AccessList {
        AccessList {
            cluster: cluster.to_owned(),
            grants: BTreeSet::from_iter(grants),
            ..AccessList::default()
        }
    }

    pub fn merge(&mut self, other: AccessList) {
        self.cluster = other.cluster.max(std::mem::take(&mut self.cluster));
        self.grants.extend(other.grants);
        for (id, keep) in other.revoked {
            self.revoked.entry(id).and_modify(|own| *own = &*own & &keep).or_insert(keep);
        }
        for (key, nodes) in other.nodes {
            self.nodes.entry(key).or_default().extend(nodes);
        }
        self.admitted.extend(other.admitted);
        self.removed.extend(other.removed);
        self.latest_removal = self.latest_removal.max(other.latest_removal);
        for (own, theirs) in [(&mut self.requests, other.requests), (&mut self.stored, other.stored)] {
            for (peer, count) in theirs {
                own.entry(peer).and_modify(|own| *own = count.max(*own)).or_insert(count);
            }
        }
        self.raise_horizon(other.horizon);
    }

    #[must_use]
    pub fn horizon(&self) -> i64 {
        self.horizon
    }

    /// Drops the tokens that expire before this time, or before the current horizon.
    pub fn raise_horizon(&mut self, horizon: i64) {
        self.horizon = self.horizon.max(horizon);
        let is_gone = |grant: &Grant| grant.expires().is_some_and(|at| at < self.horizon);
        let gone = BTreeSet::from_iter(self.grants.extract_if(.., is_gone).map(|grant| grant.id));
        if !gone.is_empty() {
            self.revoked.retain(|id, _| !gone.contains(id));
            self.revoked.values_mut().for_each(|keep| keep.retain(|id| !gone.contains(id)));
        }
    }

    /// The peer `by` revokes an id, and keeps the grants of that issuer that this list has now.
    pub fn revoke(&mut self, id: KeyId, by: KeyId) {
        if !self.revoked.contains_key(&id) {
            let issued = self.grants.iter().filter(|grant| grant.issuer == Some(id));
            self.revoked.insert(id, issued.map(|grant| grant.id).collect());
            self.request_confirmations(by);
        }
    }

    /// Makes every peer [unconfirmed](AccessList::unconfirmed) until it has stored this list.
    pub fn request_confirmations(&mut self, by: KeyId) {
        *self.requests.entry(by).or_default() += 1;
    }

    /// Whether the list has revocations that no request counts, as in a file of 0.7.0.
    #[must_use]
    pub fn has_uncounted_revocations(&self) -> bool {
        self.requests.is_empty() && !self.revoked.is_empty()
    }

    /// The grants that are not revoked, and are *rooted*: they are admitted, have no issuer, or have a rooted one that is
    /// either not revoked or keeps them. The caller checks expiry.
    #[must_use]
    pub fn valid(&self) -> BTreeMap<KeyId, &Grant> {
        let mut by_issuer = BTreeMap::<_, Vec<&Grant>>::new();
        for grant in &self.grants {
            let issuer = grant.issuer.filter(|_| !self.admitted.contains(&grant.id));
            by_issuer.entry(issuer).or_default().push(grant);
        }
        let (mut rooted, mut valid) = (by_issuer.remove(&None).unwrap_or_default(), BTreeMap::new());
        while let Some(grant) = rooted.pop() {
            let keep = self.revoked.get(&grant.id);
            if keep.is_none() {
                valid.entry(grant.id).or_insert(grant);
            }
            if grant.is_peer() {
                let issued = by_issuer.remove(&Some(grant.id)).into_iter().flatten();
                rooted.extend(issued.filter(|issued| keep.is_none_or(|keep| keep.contains(&issued.id))));
            }
        }
        valid
    }

    /// The grant of an id, valid or not.
    #[must_use]
    pub fn grant(&self, id: KeyId) -> Option<&Grant> {
        self.grants.range(Grant::peer(id, "")..).next().filter(|grant| grant.id == id)
    }

    /// The CA that signs.
    #[must_use]
    pub fn ca(&self) -> Option<&ClusterCa> {
        let valid = self.valid().into_values();
        valid.filter_map(|grant| if let Kind::Ca(ca) = &grant.kind { Some(ca) } else { None }).max()
    }

    /// Records that a key runs as this node.
    pub fn add_node(&mut self, key: KeyId, node: NodeId) {
        self.nodes.entry(key).or_default().insert(node);
    }

    /// The nodes as which a key has run.
    pub fn nodes_of(&self, key: KeyId) -> impl Iterator<Item = NodeId> {
        self.nodes.get(&key).into_iter().flatten().copied()
    }

    /// The nodes as which any key has run.
    pub fn all_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.values().flatten().copied()
    }

    /// The keys that have run as this node, valid or not.
    pub fn keys_of(&self, node: NodeId) -> impl Iterator<Item = KeyId> {
        self.nodes.iter().filter(move |(_, nodes)| nodes.contains(&node)).map(|(key, _)| *key)
    }

    /// The nodes whose keys are all invalid.
    #[must_use]
    pub fn evicted_nodes(&self) -> BTreeSet<NodeId> {
        let allowed = BTreeSet::from_iter(self.valid().into_keys().flat_map(|key| self.nodes_of(key)));
        self.all_nodes().filter(|node| !allowed.contains(node)).collect()
    }

    /// Records that this peer stores the list.
    pub fn confirm(&mut self, peer: KeyId) {
        if !self.requests.is_empty() {
            self.stored.insert(peer, self.requests.values().sum());
        }
    }

    /// Whether this peer has stored all revocations of the list, and this list has all that the peer had then.
    #[must_use]
    pub fn is_confirmed_by(&self, peer: KeyId) -> bool {
        self.stored.get(&peer).copied().unwrap_or(0) >= self.requests.values().sum()
    }

    /// The names of the peers that may still accept a revoked key or token.
    #[must_use]
    pub fn unconfirmed(&self) -> BTreeSet<&str> {
        let valid = self.valid().into_values();
        valid
            .filter(|grant| self.nodes.contains_key(&grant.id) && !self.is_confirmed_by(grant.id))
            .map(|grant| &*grant.name)
            .collect()
    }

    /// Only the entries about peers, none of which is secret.
    #[must_use]
    pub fn peers_only(&self) -> AccessList {
        let mut list = self.clone();
        list.grants.retain(Grant::is_peer);
        list
    }

    /// The list without the private keys of its CAs. It is only for display, and must not be merged.
    #[must_use]
    pub fn without_ca_keys(&self) -> AccessList {
        let redacted = self.grants.iter().cloned().map(|mut grant| {
            if let Kind::Ca(ca) = &mut grant.kind {
                ca.key.clear();
            }
            grant
        });
        AccessList { grants: redacted.collect(), ..self.clone() }
    }
}

#[cfg(test)]
mod tests;
