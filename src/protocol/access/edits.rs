//! The changes that commands make to an access list.

use std::collections::BTreeSet;

use starling_core::access::{AccessList, Grant, KeyId, Kind};
use starling_core::codec;

use super::AccessEnv;

/// The limit on the size of the clients and tokens in a list, which is room for about 10,000. Peers and CAs do not count,
/// so that a full list blocks no repair.
const CREDENTIAL_BYTES_MAX: usize = 2 << 20;

/// An [`AccessRequest`](starling_core::wire::access::AccessRequest) that changes the list. `caller` is the key with which
/// the command has connected.
#[derive(Debug)]
pub enum Edit {
    Grant {
        caller: KeyId,
        grant: Grant,
    },
    Revoke {
        caller: KeyId,
        ids: Vec<KeyId>,
        is_forced: bool,
    },
    Confirm {
        caller: KeyId,
    },
    /// Makes this newly created CA the one that signs.
    RotateCa {
        caller: KeyId,
        ca: Grant,
    },
}

impl Edit {
    /// Changes nothing if it fails. `own` is this peer's key.
    pub(super) fn apply(self, list: &mut AccessList, own: KeyId, env: &AccessEnv) -> Result<(), String> {
        let (Edit::Grant { caller, .. }
        | Edit::Revoke { caller, .. }
        | Edit::Confirm { caller }
        | Edit::RotateCa { caller, .. }) = self;
        if !list.valid().get(&caller).is_some_and(|grant| grant.is_peer()) {
            return Err("only a peer can change the access list: run this on a peer's machine".to_owned());
        }
        match self {
            Edit::Grant { grant, .. } => add(list, Grant { issuer: Some(caller), ..grant })?,
            Edit::Revoke { ids, is_forced, .. } => {
                ids.iter().try_for_each(|id| check_revocation(list, *id, is_forced, env))?;
                ids.into_iter().for_each(|id| list.revoke(id, own));
            }
            Edit::Confirm { .. } => list.request_confirmations(own),
            Edit::RotateCa { ca, .. } => rotate_ca(list, Grant { issuer: Some(caller), ..ca }),
        }
        Ok(())
    }
}

fn add(list: &mut AccessList, grant: Grant) -> Result<(), String> {
    let valid = list.valid();
    let is_namesake = |other: &&&Grant| other.name == grant.name && !matches!(other.kind, Kind::Ca(_));
    let mut namesakes = valid.values().filter(is_namesake);
    match &grant.kind {
        // The request was repeated.
        _ if valid.get(&grant.id).is_some_and(|known| **known == grant) => return Ok(()),
        _ if list.grant(grant.id).is_some() => return Err("the key is already in the access list".to_owned()),
        Kind::Peer { replaces } => {
            if BTreeSet::from_iter(namesakes.clone().map(|other| other.id)) != *replaces
                || !namesakes.all(|other| other.is_peer())
            {
                return Err(format!("the name {} is taken", grant.name));
            }
        }
        Kind::Client(_) | Kind::Token(_) => {
            if namesakes.next().is_some() {
                return Err(format!("the name {} is taken: choose another, or revoke it first", grant.name));
            }
            check_room(list, &grant)?;
        }
        Kind::Ca(_) => return Err("the grant is malformed".to_owned()),
    }
    list.grants.insert(grant);
    Ok(())
}

fn check_room(list: &AccessList, new: &Grant) -> Result<(), String> {
    if let Some(early) = new.expires().map(|at| list.horizon().saturating_sub(at)).filter(|early| *early > 0)
    {
        return Err(format!(
            "the cluster has already dropped the tokens that expire then: check this machine's clock, or let the token \
             last {early} s longer"
        ));
    }
    let credentials =
        list.grants.iter().filter(|grant| matches!(grant.kind, Kind::Client(_) | Kind::Token(_)));
    if credentials.chain([new]).map(codec::encoded_len).sum::<usize>() > CREDENTIAL_BYTES_MAX {
        return Err(format!(
            "the access list is full: its clients and tokens take {} MiB. Only a token with a --ttl ever leaves the list, \
             when it expires",
            CREDENTIAL_BYTES_MAX >> 20
        ));
    }
    Ok(())
}

/// This peer's ring may be outdated, so it cannot tell whether another peer is a member.
fn check_revocation(list: &AccessList, id: KeyId, is_forced: bool, _env: &AccessEnv) -> Result<(), String> {
    let Grant { name, kind, .. } = list.grant(id).ok_or("the key is not in the access list")?;
    planted!(OutsidersRevokedAlone if _env.ring.as_ref().is_some_and(|ring| !list.nodes_of(id).any(|node| ring.involves(node))) => return Ok(()));
    match kind {
        Kind::Ca(_) => Err("a CA cannot be revoked: use `starling access rotate-ca`".to_owned()),
        Kind::Peer { .. } if !is_forced => {
            Err(format!("{name} is a peer: use `starling members leave {name}`, or `remove`"))
        }
        _ => Ok(()),
    }
}

fn rotate_ca(list: &mut AccessList, mut grant: Grant) {
    if let Kind::Ca(ca) = &mut grant.kind {
        ca.generation = list.ca().map_or(1, |old| old.generation.saturating_add(1));
        ca.after_removal = list.latest_removal;
        planted!(RotationsIgnoreRemovals => ca.after_removal = 0);
        list.grants.insert(grant);
    }
}
