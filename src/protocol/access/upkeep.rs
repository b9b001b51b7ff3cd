//! The changes that a peer makes to its access list by itself, because of the ring or the time.

use starling_core::access::{AccessList, Grant, KeyId, Kind};
use starling_core::id::NodeId;
use starling_core::ring::version::VersionedRing;

use super::AccessEnv;

/// The changes that are due.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Upkeep {
    admitted: Vec<KeyId>,
    removed: Vec<NodeId>,
    revoked: Vec<KeyId>,
    horizon: Option<i64>,
}

impl Upkeep {
    /// `valid` are the list's valid grants, and `own` is this peer's key.
    pub(super) fn of<'a>(
        list: &AccessList,
        valid: impl Iterator<Item = &'a Grant>,
        own: KeyId,
        env: &AccessEnv,
    ) -> Upkeep {
        let peers = Vec::from_iter(valid.filter(|grant| grant.is_peer()));
        let is_dispensable = |node: &NodeId| env.ring.as_ref().is_some_and(|ring| ring.is_dispensable(*node));
        let removed =
            list.all_nodes().filter(|node| is_dispensable(node) && !list.removed.contains(node)).collect();
        let mut due = Upkeep { removed, horizon: horizon(list, env), ..Upkeep::default() };
        for Grant { id, issuer, kind, .. } in &peers {
            let Kind::Peer { replaces } = kind else { continue };
            let is_removed =
                list.nodes_of(*id).any(|node| is_dispensable(&node) || list.removed.contains(&node))
                    || env.ring.as_ref().is_some_and(|ring| ring.shut_out_keys().contains(id));
            let is_joining =
                |ring: &VersionedRing| ring.joining().any(|new| list.nodes_of(*id).any(|node| node == new));
            if *id != own && is_removed {
                due.revoked.push(*id);
            }
            // Some other peer may be revoking the issuer without having heard of this key, which would void a member.
            if issuer.is_some()
                && replaces.is_empty()
                && !list.admitted.contains(id)
                && env.ring.as_ref().is_some_and(is_joining)
            {
                due.admitted.push(*id);
            }
            // Another node with this name cannot get ready, so it cannot displace the member's key. An invitation has only the
            // entries about peers, and a revocation would void the rest, so this also waits for the whole list, with its CA.
            let replaced = peers.iter().map(|peer| peer.id).filter(|key| replaces.contains(key));
            due.revoked.extend(replaced.filter(|_| *id == own && env.is_ready && list.ca().is_some()));
        }
        due
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Upkeep::default()
    }

    pub(super) fn apply(self, list: &mut AccessList, own: KeyId, env: &AccessEnv) {
        list.admitted.extend(self.admitted);
        self.horizon.into_iter().for_each(|horizon| list.raise_horizon(horizon));
        if let Some(ring) = env.ring.as_ref().filter(|_| !self.removed.is_empty() || !self.revoked.is_empty())
        {
            list.latest_removal = list.latest_removal.max(ring.version().0);
        }
        list.removed.extend(self.removed);
        self.revoked.into_iter().for_each(|key| list.revoke(key, own));
    }
}

/// A horizon just after the last token that has expired. It rises no further, so that a cluster whose clocks were far ahead
/// can still create tokens.
fn horizon(list: &AccessList, env: &AccessEnv) -> Option<i64> {
    let now = i64::try_from(env.time?.0 / 1_000).ok()?;
    list.grants.iter().filter_map(Grant::expires).filter(|at| *at <= now).max().map(|at| at + 1)
}
