//! Where requests go: to the node in this process, or from a sidecar to any node of the cluster.

use std::time::Duration;

use async_std::future::timeout;
use async_std::sync::Mutex;
use starling_client::{Client, ConnectOptions, Deadlines, Name};
use starling_server::NodeHandle;

use super::error::HttpError;
use super::limits::READ_TIMEOUT;
use super::{Gateway, OPENING, not_ready};

pub(super) enum Backend {
    Node {
        name: Name,
        /// Connected lazily, by the first request that needs it.
        client: Mutex<Option<Client>>,
    },
    Cluster {
        client: Client,
        deadline: Duration,
    },
}

impl Gateway {
    pub(super) fn node(&self) -> Result<NodeHandle, HttpError> {
        self.config().node.clone().ok_or_else(|| not_ready(OPENING))
    }

    pub(super) fn stopping_reason(&self) -> &'static str {
        match self.backend {
            Backend::Node { .. } => "the node is stopping",
            Backend::Cluster { .. } => "the gateway is stopping",
        }
    }

    /// The time limit of a request that does not set its own.
    pub(super) fn default_deadline(&self) -> Duration {
        match self.backend {
            Backend::Node { .. } => Deadlines::default().request,
            Backend::Cluster { deadline, .. } => deadline,
        }
    }

    pub(super) async fn client(&self) -> Result<Client, HttpError> {
        let (name, client) = match &self.backend {
            Backend::Node { name, client } => (name, client),
            Backend::Cluster { client, .. } => return Ok(client.clone()),
        };
        let waited = timeout(READ_TIMEOUT, client.lock()).await;
        let mut client = waited.map_err(|_| not_ready("the node is not responding"))?;
        if let Some(client) = &*client {
            return Ok(client.clone());
        }
        let credentials = self.config().credentials.clone().expect("a node has credentials");
        let options = ConnectOptions::new([self.node()?.local_address()], credentials).via(name.clone());
        Ok(client.insert(Client::connect(options).await.map_err(not_ready)?).clone())
    }

    /// Makes a node's client use the current credentials.
    pub(super) async fn renew_client(&self) {
        let Backend::Node { client, .. } = &self.backend else { return };
        let mut client = client.lock().await;
        if let Some(credentials) = &self.config().credentials {
            client.take_if(|client| client.use_credentials(credentials).is_err());
        }
    }
}
