//! The HTTP API next to an application, in a process without a node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_client::Client;
use starling_core::config::Limits;
use starling_server::config::HttpConfig;
use starling_transport::listener::{Address, Listener};

use super::access::Carrier;
use super::backend::Backend;
use super::namespace::Namespace;
use super::tokens::Tokens;
use super::{Gateway, GatewayConfig, http1};

/// The settings of `starling gateway --http`.
pub struct Sidecar {
    /// Prepended to every key. Clients cannot see or change keys without it.
    pub prefix: Bytes,
    /// The token file and its contents. If this is `None`, local programs may read and write without a token.
    pub tokens: Option<(PathBuf, Tokens)>,
    pub connections_max: usize,
    /// The time limit of a request that does not set its own.
    pub deadline: Duration,
}

impl Sidecar {
    /// Serves only probes and metrics, for `starling gateway --metrics`, until the process exits.
    pub fn start_monitoring(listener: Listener, client: Client) {
        let sidecar =
            Sidecar { prefix: Bytes::new(), tokens: None, connections_max: 0, deadline: Duration::ZERO };
        sidecar.serve(listener, Carrier::Monitoring, client);
    }

    /// Serves in the background until the gateway is [drained](Gateway::drain).
    pub fn start(self, listener: Listener, client: Client) -> Arc<Gateway> {
        let carrier = if let Address::Unix(_) = listener.address() { Carrier::Unix } else { Carrier::Tcp };
        self.serve(listener, carrier, client)
    }

    fn serve(self, listener: Listener, carrier: Carrier, client: Client) -> Arc<Gateway> {
        let (token_file, tokens) = self.tokens.unzip();
        let config = GatewayConfig {
            http: HttpConfig {
                http3: false,
                listen: None,
                listen_tls: None,
                listen_metrics: None,
                tokens: token_file,
                public_metrics: true,
                origins: Vec::new(),
                connections_max: self.connections_max,
            },
            credentials: None,
            tokens: tokens.unwrap_or_default(),
            value_bytes_max: Limits::default().value_bytes_max,
            node: None,
        };
        let backend = Backend::Cluster { client, deadline: self.deadline };
        Gateway::serve(
            vec![http1::Listener::new(listener, carrier)],
            backend,
            Namespace::new(self.prefix),
            config,
        )
    }
}
