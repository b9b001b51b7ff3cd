//! Reads and edits a cluster's access list, and converts a cluster to one.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_admin::{OWN_CA, Operator};
use starling_client::{AskError, Client, Code, ConnectOptions, Name};
use starling_core::access::AccessList;
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_transport::saved_clusters::is_running;

use crate::args::connection::ConnectionArgs;
use crate::args::connector::Connector;
use crate::args::saved_clusters;
use crate::failure::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long peers that are running may take to convert.
const CONVERSION_WAIT: Duration = Duration::from_secs(20);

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

    /// `via` is the node that gets the first question about the ring.
    pub(crate) fn operator(&self, via: Option<Name>) -> Operator {
        Operator::new(
            self.client.clone(),
            self.own_peer().zip(self.connector.options.credentials.key_id()),
            via,
        )
    }

    /// The list after this request. Fails if the cluster has none.
    pub(crate) fn list_after(&self, request: AccessRequest) -> Result<AccessList, Failure> {
        Ok(block_on(self.operator(None).list_after(request))?)
    }

    pub(crate) fn list(&self) -> Result<AccessList, Failure> {
        self.list_after(AccessRequest::Show)
    }

    /// Converts the connected peers, and reconnects with the key of the one on this machine. Safe to repeat.
    pub(crate) fn enable(self) -> Result<Access, Failure> {
        let directory = match block_on(self.operator(None).ask(AccessRequest::Show))? {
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
pub(crate) fn unconfirmed_text<'a>(peers: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let peers = Vec::from_iter(peers);
    (!peers.is_empty()).then(|| format!("the latest revocation is not confirmed by {}", peers.join(", ")))
}

pub(crate) fn warn_of_unconfirmed<'a>(peers: impl IntoIterator<Item = &'a str>) {
    if let Some(warning) = unconfirmed_text(peers) {
        eprintln!(
            "warning: {warning}. A peer learns of it as soon as it reaches another; see `starling status`"
        );
    }
}
