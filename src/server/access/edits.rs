//! Answers requests that read or edit the access list.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use starling_core::access::{AccessList, Grant, KeyId, Kind};
use starling_core::ring::version::VersionedRing;
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_core::wire::client::{Answer, Code, Problem};
use starling_transport::access::from_rights;
use starling_transport::authority::cluster_ca;
use starling_transport::link::LinkSender;
use starling_transport::{Identity, Role};

use super::Access;
use crate::driver::Driver;

/// Every change sends the whole list to all peers, and nothing is ever deleted from it.
const GRANTS_MAX: usize = 10_000;

/// How long the reply to an edit waits for the connected peers to have it.
const SPREAD_WAIT: Duration = Duration::from_secs(1);

/// How long a conversion waits for that. A peer that takes longer has to be invited again.
const CONVERSION_WAIT: Duration = Duration::from_secs(10);

const HAS_OWN_CA: &str = "authenticates by the CA in its settings, so the cluster can have no access list. Issue \
    credentials with `starling init DIR`, `starling cert` or `starling token add`";

pub(crate) async fn handle(driver: &Driver, caller: &LinkSender, request: AccessRequest) -> Answer {
    let is_admin = caller.identity().role() == Role::Admin;
    let outcome = match (driver.access(), request) {
        (_, AccessRequest::Show) => Ok(()),
        (None, _) => Err(format!("this node {HAS_OWN_CA}")),
        (Some(access), AccessRequest::Enable) => access.enable(driver).await,
        (Some(access), edit) => access.edit(driver, caller, edit).await,
    };
    let answer = match (outcome, driver.access().map(|access| (access, access.shared.list()))) {
        (Err(reason), _) => return Answer::Refused(Problem::new(Code::BadRequest, reason)),
        (Ok(()), None) => AccessAnswer::OwnCa,
        (Ok(()), Some((access, None))) => AccessAnswer::Convertible {
            directory: access.data.to_str().filter(|_| is_admin).map(str::to_owned),
        },
        (Ok(()), Some((_, Some(current)))) => {
            let mut list = current.list.without_ca_keys();
            list.grants.retain(|grant| is_admin || matches!(grant.kind, Kind::Peer { .. } | Kind::Ca(_)));
            AccessAnswer::List(list)
        }
    };
    Answer::Access(Box::new(answer))
}

impl Access {
    async fn edit(&self, driver: &Driver, caller: &LinkSender, edit: AccessRequest) -> Result<(), String> {
        if self.shared.list().is_none() {
            return Err("the cluster has no access list yet: run `starling access enable`".to_owned());
        }
        let (issuer, ring) = (caller.peer_certificate().and_then(|peer| peer.key_id()), driver.ring());
        let change = |list: &mut AccessList| {
            if !issuer.is_some_and(|key| list.valid().get(&key).is_some_and(|grant| grant.is_peer())) {
                return Err("only a peer can change the access list: run this on a peer's machine".to_owned());
            }
            match edit {
                AccessRequest::Grant(grant) => add(list, Grant { issuer, ..grant }),
                AccessRequest::Revoke { ids, members: true } => revoke(list, &ids, None),
                AccessRequest::Revoke { ids, members: false } => {
                    revoke(list, &ids, Some(&ring.ok_or("this peer has not joined the cluster yet")?))
                }
                AccessRequest::RotateCa => add_ca(list, issuer),
                AccessRequest::Show | AccessRequest::Enable => Ok(()),
            }
        };
        self.update(driver, change).await?;
        // The next command on this machine must find a new CA in `ca.pem`, or it would not trust this peer.
        self.renew_certificate(driver).await;
        self.wait_until_spread(driver, SPREAD_WAIT).await;
        Ok(())
    }

    /// Lists the keys of the connected peers, and creates the CA once they all have that list. Until then they present
    /// their old certificates, which a peer without the list still accepts. Safe to repeat.
    async fn enable(&self, driver: &Driver) -> Result<(), String> {
        driver.check_linked_to_members()?;
        if self.shared.list().is_none() {
            let Identity::Node { cluster, name } = driver.peers().endpoint().identity() else {
                return Ok(());
            };
            let peers = driver
                .peers()
                .open_links()
                .convertible_peers()
                .map_err(|name| format!("{name} {HAS_OWN_CA}"))?;
            let mut first = AccessList::new(cluster, [Grant::peer(self.shared.key(), name)]);
            for (grant, node) in peers {
                first.add_node(grant.id, node);
                first.grants.insert(grant);
            }
            let merge = |list: &mut AccessList| {
                list.merge(first);
                Ok(())
            };
            self.update(driver, merge).await?;
        }
        self.wait_until_spread(driver, CONVERSION_WAIT).await;
        let issuer = Some(self.shared.key());
        self.update(driver, |list| if list.ca().is_some() { Ok(()) } else { add_ca(list, issuer) }).await
    }

    async fn wait_until_spread(&self, driver: &Driver, limit: Duration) {
        let began = Instant::now();
        let is_spread =
            || self.shared.list().is_none_or(|own| driver.peers().open_links().all_have(own.hash));
        while !is_spread() && began.elapsed() < limit {
            async_io::Timer::after(Duration::from_millis(10)).await;
        }
    }
}

fn add(list: &mut AccessList, grant: Grant) -> Result<(), String> {
    Identity::node(&list.cluster, &grant.name).map_err(|error| error.to_string())?;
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
        Kind::Client(rights) | Kind::Token(rights) if from_rights(rights).is_some() => {
            if namesakes.next().is_some() {
                return Err(format!("the name {} is taken: choose another, or revoke it first", grant.name));
            }
        }
        Kind::Client(_) | Kind::Token(_) | Kind::Ca(_) => return Err("the grant is malformed".to_owned()),
    }
    insert(list, grant)
}

fn add_ca(list: &mut AccessList, issuer: Option<KeyId>) -> Result<(), String> {
    let generation = list.ca().map_or(1, |ca| ca.generation.saturating_add(1));
    let grant = cluster_ca::create(&list.cluster, generation).map_err(|error| error.to_string())?;
    insert(list, Grant { issuer, ..grant })
}

fn insert(list: &mut AccessList, grant: Grant) -> Result<(), String> {
    if list.grants.len() >= GRANTS_MAX {
        return Err(format!("the access list is full: it has had {GRANTS_MAX} keys and tokens"));
    }
    list.grants.insert(grant);
    Ok(())
}

/// Refuses to revoke the keys of the members of `ring`, since only a majority may remove a member.
fn revoke(list: &mut AccessList, ids: &[KeyId], ring: Option<&VersionedRing>) -> Result<(), String> {
    let valid = list.valid();
    for id in ids {
        let Grant { name, kind, .. } = list.grant(*id).ok_or("the key is not in the access list")?;
        let is_needed =
            |node| ring.is_some_and(|ring| ring.concerns(node) || ring.handing_over().contains(&node));
        if matches!(kind, Kind::Ca(_)) {
            return Err("a CA cannot be revoked: use `starling access rotate-ca`".to_owned());
        } else if valid.contains_key(id) && list.nodes_of(*id).any(is_needed) {
            return Err(format!("{name} stores data: use `starling members leave {name}`, or `remove`"));
        }
    }
    ids.iter().for_each(|id| list.revoke(*id));
    Ok(())
}
