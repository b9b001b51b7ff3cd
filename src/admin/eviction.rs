//! The effect of a ring change on the access list.
//!
//! Each peer revokes a member's key by itself, once the ring no longer needs that member. A command does the rest: the
//! departing peers' other keys, and what those peers have issued.

use std::collections::BTreeSet;

use starling_core::access::{AccessList, Grant, KeyId, Kind};
use starling_core::id::NodeId;
use starling_core::ring::edit::RingEdit;
use starling_core::ring::version::VersionedRing;
use starling_core::wire::access::AccessAnswer;

use crate::error::{Result, failed};
use crate::survey::Survey;

/// The fate of the clients, tokens and waiting peers that a departing peer has issued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Issued {
    /// Either default would be wrong: one causes an outage, and the other leaves access open.
    #[default]
    Undecided,
    Keep,
    Revoke,
}

/// The peers that a command shuts out.
#[derive(Debug)]
pub struct Eviction {
    pub names: Vec<String>,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) choice: Issued,
    /// The list and the ring of the plan.
    pub(crate) list: AccessList,
    ring: VersionedRing,
}

impl Eviction {
    /// `None` if the cluster has no access list, or if the edits remove no peer that still has access.
    pub(crate) fn of(survey: &Survey, edits: &[RingEdit], choice: Issued) -> Option<Eviction> {
        let AccessAnswer::List(list) = &survey.access else { return None };
        let nodes = Vec::from_iter(edits.iter().filter_map(RingEdit::leaving));
        let (names, ring) = (survey.names().all(&nodes), survey.ring.clone());
        let eviction = Eviction { names, nodes, choice, list: list.clone(), ring };
        (!eviction.valid_keys(list).is_empty()).then_some(eviction)
    }

    /// All keys that the departing peers have had. That includes unused ones from invitations in their names, unless
    /// another node has taken the name.
    pub(crate) fn keys(&self, list: &AccessList) -> BTreeSet<KeyId> {
        let is_theirs = |grant: &&Grant| match Vec::from_iter(list.nodes_of(grant.id))[..] {
            [] => {
                grant.is_peer()
                    && self.names.contains(&grant.name)
                    && self.nodes.iter().any(|node| !self.ring.is_retired(*node))
            }
            ref nodes => nodes.iter().any(|node| self.nodes.contains(node)),
        };
        list.grants.iter().filter(is_theirs).map(|grant| grant.id).collect()
    }

    pub(crate) fn valid_keys(&self, list: &AccessList) -> BTreeSet<KeyId> {
        &self.keys(list) & &list.valid().into_keys().collect()
    }

    /// The valid grants that must end, and that the removal of the members from `ring` will not end.
    pub(crate) fn others<'a>(&self, list: &'a AccessList, ring: &VersionedRing) -> Vec<&'a Grant> {
        let outside = self.valid_keys(list).into_iter().filter(|key| !is_in_ring(list, *key, ring));
        let issued = self.issued(list, ring).into_iter().filter(|_| self.choice == Issued::Revoke);
        outside.filter_map(|key| list.grant(key)).chain(issued).collect()
    }

    /// The valid clients, tokens and peers outside the ring that stem from the departing peers.
    fn issued<'a>(&self, list: &'a AccessList, ring: &VersionedRing) -> Vec<&'a Grant> {
        let (mut issuers, mut issued, valid) = (self.keys(list), Vec::new(), list.valid());
        loop {
            let is_next = |grant: &&Grant| {
                grant.issuer.is_some_and(|issuer| issuers.contains(&issuer))
                    && !issuers.contains(&grant.id)
                    && !matches!(grant.kind, Kind::Ca(_))
                    && !is_in_ring(list, grant.id, ring)
            };
            let next = Vec::from_iter(list.grants.iter().filter(is_next));
            if next.is_empty() {
                return issued;
            }
            issuers.extend(next.iter().map(|grant| grant.id));
            issued.extend(next.into_iter().filter(|grant| valid.contains_key(&grant.id)));
        }
    }

    pub(crate) fn issued_text(&self, list: &AccessList, ring: &VersionedRing) -> Option<String> {
        let issued = self
            .issued(list, ring)
            .into_iter()
            .map(|grant| format!("the {} {}", grant.kind_name(), grant.name));
        Some(Vec::from_iter(issued).join(", ")).filter(|text| !text.is_empty())
    }

    /// The lines for the plan.
    #[must_use]
    pub fn text(&self) -> String {
        let names = self.names.join(", ");
        let fate = match self.choice {
            Issued::Keep => "kept",
            Issued::Revoke => "revoked",
            Issued::Undecided => "choose --keep-issued or --revoke-issued",
        };
        let issued = self.issued_text(&self.list, &self.ring);
        let issued = issued.map(|issued| format!("\nissued by {names}: {issued} ({fate})"));
        format!("access ends for: {names}{}", issued.unwrap_or_default())
    }

    /// Fails if the user must still choose the fate of what the peers have issued.
    pub fn check(&self) -> Result<()> {
        match self.issued_text(&self.list, &self.ring).filter(|_| self.choice == Issued::Undecided) {
            Some(issued) => Err(failed(format!(
                "nothing was changed, because {} issued {issued}: add --keep-issued or --revoke-issued",
                self.names.join(", ")
            ))),
            None => Ok(()),
        }
    }
}

fn is_in_ring(list: &AccessList, key: KeyId, ring: &VersionedRing) -> bool {
    list.nodes_of(key).any(|node| ring.involves(node))
}
