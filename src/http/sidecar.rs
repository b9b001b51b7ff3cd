//! The HTTP API next to an application, in a process without a node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_client::Client;
use starling_core::config::Limits;
use starling_server::config::HttpConfig;
use starling_transport::listener::Listener;

use super::backend::Backend;
use super::namespace::Namespace;
use super::tokens::Tokens;
use super::{Gateway, GatewayConfig, http1};

const MONITORING_CONNECTIONS_MAX: usize = 16;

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
    /// The settings of `starling gateway --metrics`. No token is valid, so only the routes that need none work.
    #[must_use]
    pub fn for_monitoring() -> Sidecar {
        Sidecar {
            prefix: Bytes::new(),
            tokens: Some((PathBuf::new(), Tokens::default())),
            connections_max: MONITORING_CONNECTIONS_MAX,
            deadline: Duration::ZERO,
        }
    }

    /// Serves in the background until the gateway is [drained](Gateway::drain).
    pub fn start(self, listener: Listener, client: Client) -> Arc<Gateway> {
        let (token_file, tokens) = self.tokens.unzip();
        let config = GatewayConfig {
            http: HttpConfig {
                http3: false,
                listen: None,
                listen_tls: None,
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
        Gateway::serve(vec![http1::Listener::plain(listener)], backend, Namespace::new(self.prefix), config)
    }
}
