//! Connecting a client to a real cluster, and managing its socket.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;

use starling_core::id::ClusterId;
use starling_core::ring::entry::Name;
use starling_core::rng::Rng;
use starling_transport::BindError;
use starling_transport::certificate::Credentials;
use starling_transport::validity::Lifetime;

use super::System;
use crate::client::Client;
use crate::error::ConnectError;
use crate::lock::lock;
use crate::options::Deadlines;
use crate::options::Settings;

/// Options for [`Client::connect`](crate::Client::connect).
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// Addresses of some of the nodes. One reachable seed is enough: the client discovers the other nodes
    /// through it.
    pub seeds: Vec<SocketAddr>,
    /// The client's certificate and private key, and the CA certificate that it trusts.
    pub credentials: Credentials,
    /// Timeouts and intervals.
    pub deadlines: Deadlines,
    /// Sends every request to the named node, whether or not it is a replica of the key. Use this to inspect
    /// what one node sees. For any other purpose it only adds a hop and a single point of failure.
    pub via: Option<Name>,
    /// Whether to hedge: send an unusually slow read to a second replica as well. Default: true.
    ///
    /// Turning this off also disables [direct reads](crate::Get::coordinated), because they wait for the
    /// slowest of several replicas and rely on hedging to limit that wait.
    pub hedge: bool,
}

impl ConnectOptions {
    /// Creates options with the given seeds and credentials, and defaults for everything else.
    #[must_use]
    pub fn new(seeds: impl Into<Vec<SocketAddr>>, credentials: Credentials) -> ConnectOptions {
        ConnectOptions {
            seeds: seeds.into(),
            credentials,
            deadlines: Deadlines::default(),
            via: None,
            hedge: true,
        }
    }

    /// Sets [`via`](ConnectOptions::via).
    #[must_use]
    pub fn via(mut self, node: Name) -> ConnectOptions {
        self.via = Some(node);
        self
    }
}

impl Client {
    /// Connects to the cluster through any one of the seeds and fetches its topology.
    ///
    /// The seeds are tried concurrently, with their starts staggered by 150 ms. If none responds, the error
    /// lists what went wrong with each.
    pub async fn connect(options: ConnectOptions) -> Result<Client, ConnectError> {
        let ConnectOptions { seeds, credentials, deadlines, via, hedge } = options;
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(|error| ConnectError::Randomness(error.to_string()))?;
        let system = Arc::new(System::bind(&credentials, deadlines.dial)?);
        Client::connect_on(system, Settings { seeds, deadlines, via, hedge }, Rng::from_seed(seed)).await
    }

    /// Switches to a new certificate or a new set of trusted CAs.
    ///
    /// Open connections are replaced in the background, and their in-flight requests still complete. While a
    /// node is unreachable or rejects the new credentials, the old connection to it stays in use, and the client
    /// keeps trying.
    pub fn use_credentials(&self, credentials: &Credentials) -> Result<(), BindError> {
        let Some(system) = self.system() else { return Ok(()) };
        let mut lifetimes = lock(&system.lifetimes);
        system.endpoint.set_credentials(credentials)?;
        lifetimes.push(credentials.lifetime());
        self.cluster.renew_connections();
        Ok(())
    }

    /// The lifetime of the credentials that expire first, among the current ones and those of open connections.
    #[doc(hidden)]
    #[must_use]
    pub fn credentials_lifetime(&self) -> Option<Lifetime> {
        let lifetimes = lock(&self.system()?.lifetimes);
        let in_use = self.cluster.credentials_in_use().into_iter().map(|version| lifetimes[version]);
        in_use.min_by_key(Lifetime::time_left)
    }

    /// `None` until the client has reached a node that has a cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.view().topology().cluster
    }

    /// The local UDP port of the client's socket.
    #[doc(hidden)]
    #[must_use]
    pub fn local_port(&self) -> u16 {
        self.system().map_or(0, |system| system.endpoint.local_address().port())
    }

    /// `None` for a simulated client.
    fn system(&self) -> Option<&System> {
        let platform: &dyn Any = &*self.cluster.platform;
        platform.downcast_ref()
    }
}
