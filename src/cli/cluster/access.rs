//! Reads and edits a cluster's access list, and converts a cluster to one.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_client::{AskError, Client, Code, ConnectOptions, Name};
use starling_core::access::{AccessList, Grant, KeyId, Kind};
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_transport::access::REVOKED;
use starling_transport::saved_clusters::is_running;

use crate::args::connection::ConnectionArgs;
use crate::args::connector::Connector;
use crate::args::saved_clusters;
use crate::failure::Failure;
use crate::requests::session::ask_problem;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long peers that are running may take to confirm a revocation, or to convert.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(3);
const CONVERSION_WAIT: Duration = Duration::from_secs(20);

pub(crate) const NOT_ENABLED: &str =
    "this cluster has no access list yet: run `starling access enable` on a peer";

const OWN_CA: &str = "this cluster authenticates by its own CA, and has no access list. Add nodes and clients with \
                      `starling init DIR`, or with `starling cert` and `starling token add`";

/// A connection for the access list.
pub(crate) struct Access {
    pub(crate) connector: Connector,
    pub(crate) client: Client,
}

impl Access {
    pub(crate) fn connect(connection: &ConnectionArgs) -> Result<Access, Failure> {
        Access::open(connection.for_administration().or_defaults()?.connector()?)
    }

    pub(crate) fn open(connector: Connector) -> Result<Access, Failure> {
        Ok(Access { client: connector.connect().map_err(Failure::failed)?, connector })
    }

    /// The peer whose key this command uses.
    pub(crate) fn own_peer(&self) -> Option<Name> {
        let identity = self.connector.options.credentials.identity();
        Name::new(identity.name()).ok().filter(|_| identity.is_node())
    }

    /// Asks this machine's peer if it is up, since the others may be cut off, or about to be removed.
    pub(crate) fn ask(&self, request: AccessRequest) -> Result<AccessAnswer, AskError> {
        let is_up = |name: &Name| {
            self.client.members().iter().any(|member| member.entry.name == *name && member.reachable)
        };
        block_on(self.client.access(self.own_peer().filter(is_up).as_ref(), request))
    }

    /// The list after this request. Fails if the cluster has none.
    pub(crate) fn list_after(&self, request: AccessRequest) -> Result<AccessList, Failure> {
        match self.ask(request).map_err(|error| Failure::Failed(ask_problem(error).message))? {
            AccessAnswer::List(list) => Ok(list),
            AccessAnswer::Convertible { .. } => Err(Failure::failed(NOT_ENABLED)),
            AccessAnswer::OwnCa => Err(Failure::failed(OWN_CA)),
        }
    }

    pub(crate) fn list(&self) -> Result<AccessList, Failure> {
        self.list_after(AccessRequest::Show)
    }

    pub(crate) fn revoke(&self, ids: Vec<KeyId>) -> Result<AccessList, Failure> {
        self.list_after(AccessRequest::Revoke { ids, members: false })
    }

    /// Waits briefly for all peers to confirm the list's revocations, and names those that have not.
    pub(crate) fn wait_for_confirmations(&self) -> Result<AccessList, Failure> {
        let began = Instant::now();
        loop {
            let list = self.list()?;
            let Some(warning) = unconfirmed_text(&list) else { return Ok(list) };
            if began.elapsed() > CONFIRMATION_WAIT {
                eprintln!(
                    "warning: {warning}. A peer learns of it as soon as it reaches another; see `starling status`"
                );
                return Ok(list);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Converts the connected peers, and reconnects with the key of the one on this machine. Safe to repeat.
    pub(crate) fn enable(self) -> Result<Access, Failure> {
        let directory = match self.ask(AccessRequest::Show).map_err(Failure::failed)? {
            AccessAnswer::Convertible { directory } => directory.map(std::path::PathBuf::from),
            AccessAnswer::List(list) if list.ca().is_some() => return Ok(self),
            AccessAnswer::List(_) => self.connector.peer_directory(),
            AccessAnswer::OwnCa => return Err(Failure::failed(OWN_CA)),
        };
        let data = directory.filter(|data| is_running(data)).ok_or_else(|| {
            Failure::failed(
                "run this on the machine of a running peer, as its user, and connect to that peer",
            )
        })?;
        // The conversion ends a connection whose key is not a peer's, so only a refusal has a reliable reply.
        let (client, own_peer) = (self.client.clone(), self.own_peer());
        let enabling =
            async_std::task::spawn(
                async move { client.access(own_peer.as_ref(), AccessRequest::Enable).await },
            );
        let (mut enabling, began) = (Some(enabling), Instant::now());
        while began.elapsed() < CONVERSION_WAIT {
            if let Some(reply) =
                enabling.as_mut().and_then(|task| block_on(futures_lite::future::poll_once(task)))
            {
                enabling = None;
                if let Err(AskError::Refused(problem)) = reply
                    && problem.code == Code::BadRequest
                {
                    return Err(Failure::Failed(problem.message));
                }
            }
            if let Some(converted) = Access::of_converted(&data) {
                let list = converted.list()?;
                match saved_clusters::edit(|saved| saved.add_peer(&data, Some(&list), false)) {
                    Ok((saved, name)) => {
                        if let Some(advice) = saved_clusters::unless_default(&saved, &name) {
                            eprintln!("note: {advice}");
                        }
                    }
                    Err(error) => eprintln!("warning: other commands will not find this peer: {error}"),
                }
                return Ok(converted);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(Failure::failed(
            "the conversion has not finished; see the peer's log, and run `starling access enable` again",
        ))
    }

    /// Connects as the peer in this directory, once it has the new CA.
    fn of_converted(data: &Path) -> Option<Access> {
        let options = block_on(ConnectOptions::from_login_in(data))
            .ok()
            .filter(|options| options.credentials.is_listed())?;
        Access::open(options.into()).ok()
    }
}

/// Names the peers that may still accept a revoked key or token.
pub(crate) fn unconfirmed_text(list: &AccessList) -> Option<String> {
    let peers = Vec::from_iter(list.unconfirmed());
    (!peers.is_empty()).then(|| format!("the latest revocation is not confirmed by {}", peers.join(", ")))
}

/// Whether an error says that the cluster has revoked this command's key.
pub(crate) fn is_revoked(message: &str) -> bool {
    message.contains(REVOKED)
}

pub(crate) fn kind_name(grant: &Grant) -> &'static str {
    match grant.kind {
        Kind::Peer { .. } => "peer",
        Kind::Client(_) => "client",
        Kind::Token(_) => "token",
        Kind::Ca(_) => "CA",
    }
}
