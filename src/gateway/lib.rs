//! A node's HTTP API.
//!
//! ```text
//! http3 (the node's UDP port) ─┐                      ┌─▶ keys, watch ──▶ client library ══ loopback ══ this node
//!                              ├─▶ routes ─▶ access ──┤
//! http1 (TCP, optional TLS) ───┘                      └─▶ monitoring ───▶ NodeHandle
//! ```
//!
//! Key-value requests go through the client library, so they inherit its retries, operation ids and outcome
//! reporting.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

mod access;
mod batch;
mod error;
mod http1;
mod http3;
mod idempotency;
pub mod json;
mod keys;
mod limits;
mod message;
mod monitoring;
mod query;
mod routes;
pub mod tokens;
mod watch;
#[cfg(any(test, not(target_os = "linux")))]
mod write_timeout;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_std::channel::Sender;
use futures_lite::future;
use starling_client::{Client, Code, ConnectOptions, Name, Problem};
use starling_server::NodeHandle;
use starling_server::config::HttpConfig;
use starling_text as text;
use starling_transport::Credentials;
use starling_transport::http3::Http3Connection;
use starling_transport::latch::Latch;

use self::access::Peer;
use self::error::HttpError;
use self::limits::Limiter;
use self::monitoring::ResponseCounts;
use self::tokens::Tokens;

const OPENING: &str = "the node is opening its data directory";
const STOPPING: &str = "the node is stopping";

/// The gateway's settings and dependencies. They can be replaced while the node runs.
pub struct GatewayConfig {
    pub http: HttpConfig,
    pub credentials: Credentials,
    pub tokens: Tokens,
    pub value_bytes_max: usize,
    /// `None` while the node is still opening its data.
    pub node: Option<NodeHandle>,
}

/// Serves HTTP requests for this process's node.
pub struct Gateway {
    name: Name,
    config: Mutex<Arc<GatewayConfig>>,
    /// Connected lazily, by the first request that needs it.
    client: async_std::sync::Mutex<Option<Client>>,
    requests: Limiter,
    bulk_requests: Limiter,
    watches: Limiter,
    /// Open listeners and connections.
    sockets: Limiter,
    /// Set when the node begins to stop.
    draining: Latch,
    responses: ResponseCounts,
    /// The URLs of the HTTP/1.1 listeners.
    pub urls: Vec<String>,
    /// Where the endpoint sends HTTP/3 connections; `None` if HTTP/3 is disabled.
    pub http3: Option<Sender<Http3Connection>>,
}

impl Gateway {
    /// Binds the TCP listeners and serves in the background until the process exits.
    pub fn start(name: Name, config: GatewayConfig) -> Result<Arc<Gateway>, String> {
        let addresses = [(config.http.listen, false), (config.http.listen_tls, true)].into_iter();
        let listeners =
            addresses.filter_map(|(address, has_tls)| Some(http1::Listener::bind(address?, has_tls)));
        let listeners: Vec<http1::Listener> = listeners.collect::<Result<_, _>>()?;
        let (sender, connections) = async_std::channel::bounded(limits::BACKLOG_MAX);
        let gateway = Arc::new(Gateway {
            name,
            urls: listeners.iter().map(|listener| listener.url.clone()).collect(),
            http3: config.http.http3.then_some(sender),
            config: Mutex::new(Arc::new(config)),
            client: async_std::sync::Mutex::default(),
            requests: Limiter::default(),
            bulk_requests: Limiter::default(),
            watches: Limiter::default(),
            sockets: Limiter::default(),
            draining: Latch::default(),
            responses: ResponseCounts::new(),
        });
        for listener in listeners {
            tracing::info!(url = listener.url, "listening for HTTP/1.1");
            async_std::task::spawn(listener.accept(Arc::clone(&gateway)));
        }
        async_std::task::spawn(http3::accept(Arc::clone(&gateway), connections));
        Ok(gateway)
    }

    /// Applies `config` to all later requests, including those on open connections.
    pub fn reconfigure(self: &Arc<Gateway>, config: GatewayConfig) {
        *self.lock() = Arc::new(config);
        let gateway = Arc::clone(self);
        async_std::task::spawn(async move {
            let mut client = gateway.client.lock().await;
            client.take_if(|client| client.use_credentials(&gateway.config().credentials).is_err());
        });
    }

    /// Stops accepting connections, ends the watches, and waits for the requests in flight. The node must
    /// keep serving until this returns.
    pub async fn drain(&self) {
        self.draining.set();
        if async_std::future::timeout(limits::DRAIN_TIMEOUT, self.sockets.idle()).await.is_err() {
            tracing::warn!(timeout = ?limits::DRAIN_TIMEOUT, "stopping with HTTP requests still in flight");
        }
    }

    /// Completes when a connection should finish its requests and close.
    async fn closing(&self, peer: &Peer) {
        future::or(self.draining.wait(), peer.closing.wait()).await;
    }

    fn admit_bulk_request(&self) -> Result<limits::Permit, HttpError> {
        let max = limits::BULK_REQUESTS_MAX;
        self.bulk_requests
            .take(max)
            .ok_or_else(|| HttpError::too_many("batches and listings with values", max))
    }

    fn config(&self) -> Arc<GatewayConfig> {
        Arc::clone(&self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Arc<GatewayConfig>> {
        self.config.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn node(&self) -> Result<NodeHandle, HttpError> {
        self.config().node.clone().ok_or_else(|| not_ready(OPENING))
    }

    /// A client whose requests all go to this node.
    async fn client(&self) -> Result<Client, HttpError> {
        let waited = async_std::future::timeout(limits::READ_TIMEOUT, self.client.lock()).await;
        let mut client = waited.map_err(|_| not_ready("the node is not responding"))?;
        if let Some(client) = &*client {
            return Ok(client.clone());
        }
        let mut address = self.node()?.address();
        match address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(dual_stack_loopback()),
            _ => {}
        }
        let options =
            ConnectOptions::new([address], self.config().credentials.clone()).via(self.name.clone());
        Ok(client.insert(Client::connect(options).await.map_err(not_ready)?).clone())
    }
}

/// The loopback address at which a socket bound to `[::]` is reachable. Containers often support IPv6 sockets
/// but have no `::1`.
fn dual_stack_loopback() -> IpAddr {
    match UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)) {
        Ok(_) => Ipv6Addr::LOCALHOST.into(),
        Err(_) => Ipv4Addr::LOCALHOST.into(),
    }
}

fn not_ready(why: impl ToString) -> HttpError {
    Problem::new(Code::NotReady, why.to_string()).into()
}
