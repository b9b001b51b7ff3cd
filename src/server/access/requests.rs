//! Answers requests that read or edit the access list.

use std::time::{Duration, Instant};

use starling_core::access::{AccessList, Grant, KeyId, Kind};
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_core::wire::client::{Answer, Code, Problem};
use starling_protocol::access::Edit;
use starling_transport::access::from_rights;
use starling_transport::authority::cluster_ca;
use starling_transport::link::LinkSender;
use starling_transport::{Identity, Role};

use super::Access;
use crate::driver::Driver;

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
    async fn edit(&self, driver: &Driver, caller: &LinkSender, request: AccessRequest) -> Result<(), String> {
        let caller =
            caller.peer_certificate().and_then(|peer| peer.key_id()).ok_or("the request has no key")?;
        let edit = match request {
            AccessRequest::Grant(grant) => Edit::Grant { caller, grant: self.well_formed(grant)? },
            AccessRequest::Revoke { ids, is_forced } => Edit::Revoke { caller, ids, is_forced },
            AccessRequest::Confirm => Edit::Confirm { caller },
            AccessRequest::RotateCa => self.rotation(caller)?,
            AccessRequest::Show | AccessRequest::Enable => return Ok(()),
        };
        self.update(driver, Some(edit)).await?;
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
            self.keeper().on_entries(first);
            self.update(driver, None).await?;
        }
        self.wait_until_spread(driver, CONVERSION_WAIT).await;
        if self.shared.list().is_some_and(|current| current.list.ca().is_some()) {
            return Ok(());
        }
        self.update(driver, Some(self.rotation(self.shared.key())?)).await
    }

    fn cluster(&self) -> String {
        self.shared.list().map_or_else(|| "starling".to_owned(), |current| current.list.cluster.clone())
    }

    fn rotation(&self, caller: KeyId) -> Result<Edit, String> {
        let ca = cluster_ca::create(&self.cluster(), 1).map_err(|error| error.to_string())?;
        Ok(Edit::RotateCa { caller, ca })
    }

    /// The name must fit in a certificate, and the rights must parse.
    fn well_formed(&self, grant: Grant) -> Result<Grant, String> {
        Identity::node(&self.cluster(), &grant.name).map_err(|error| error.to_string())?;
        match &grant.kind {
            Kind::Client(rights) | Kind::Token(rights) if from_rights(rights).is_none() => {
                Err("the grant is malformed".to_owned())
            }
            _ => Ok(grant),
        }
    }

    async fn wait_until_spread(&self, driver: &Driver, limit: Duration) {
        let began = Instant::now();
        let is_spread =
            || self.shared.list().is_none_or(|own| driver.peers().open_links().all_have(own.digest.hash));
        while !is_spread() && began.elapsed() < limit {
            async_io::Timer::after(Duration::from_millis(10)).await;
        }
    }
}
