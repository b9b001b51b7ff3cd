//! The HTTP API of a node, and of `starling gateway`.
//!
//! ```text
//! http3 (the node's UDP port) ─┐                      ┌─▶ keys, watch ──▶ client library ══ loopback ══ this node
//!                              ├─▶ routes ─▶ access ──┤
//! http1 (TCP, optional TLS) ───┘                      └─▶ monitoring ───▶ NodeHandle
//! ```
//!
//! Key-value requests go through the client library, so they inherit its retries, operation ids and outcome
//! reporting. A [`Sidecar`] serves the same routes without a node, through a client of the whole cluster.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

mod access;
mod backend;
mod batch;
mod budget;
mod deadline;
mod error;
mod faults;
mod http1;
mod http3;
mod idempotency;
pub mod json;
mod keys;
mod limits;
mod message;
mod monitoring;
mod namespace;
mod query;
mod results;
mod routes;
mod sidecar;
pub mod tokens;
mod transaction;
mod watch;
mod write_timeout;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_std::channel::Sender;
use futures_lite::future;
use starling_client::{Code, Name, Problem};
use starling_server::NodeHandle;
use starling_server::config::HttpConfig;
use starling_text as text;
use starling_transport::Credentials;
use starling_transport::http3::Http3Connection;
use starling_transport::latch::Latch;

use self::access::{Carrier, Peer};
use self::backend::Backend;
use self::error::HttpError;
use self::limits::Limiter;
use self::namespace::Namespace;
pub use self::sidecar::Sidecar;
use self::tokens::Tokens;

const OPENING: &str = "the node is opening its data directory";

/// The gateway's settings and dependencies. They can be replaced while the node runs.
#[derive(Clone)]
pub struct GatewayConfig {
    pub http: HttpConfig,
    /// `None` in a sidecar, which has no TLS.
    pub credentials: Option<Credentials>,
    pub tokens: Tokens,
    pub value_bytes_max: usize,
    /// `None` while the node is still opening its data, and in a sidecar.
    pub node: Option<NodeHandle>,
}

/// Serves HTTP requests.
pub struct Gateway {
    backend: Backend,
    namespace: Namespace,
    config: Mutex<Arc<GatewayConfig>>,
    requests: Limiter,
    watches: Limiter,
    /// Open listeners and connections.
    sockets: Limiter,
    /// Set when the node begins to stop.
    draining: Latch,
    /// The carrier and URL of each HTTP/1.1 listener.
    listeners: Mutex<Vec<(Carrier, String)>>,
    /// Where the endpoint sends HTTP/3 connections; `None` if HTTP/3 is disabled.
    pub http3: Option<Sender<Http3Connection>>,
}

impl Gateway {
    /// Binds the TCP listeners and serves in the background until the process exits.
    pub fn start(name: Name, config: GatewayConfig) -> Result<Arc<Gateway>, String> {
        let addresses = [
            (config.http.listen, Carrier::Tcp, "http"),
            (config.http.listen_tls, Carrier::Tls, "https"),
            (config.http.listen_metrics, Carrier::Monitoring, "metrics"),
        ];
        let listeners = addresses
            .into_iter()
            .filter_map(|(address, carrier, flag)| Some(http1::Listener::bind(address?, carrier, flag)));
        let listeners: Vec<http1::Listener> = listeners.collect::<Result<_, _>>()?;
        let backend = Backend::Node { name, client: async_std::sync::Mutex::default() };
        Ok(Gateway::serve(listeners, backend, Namespace::default(), config))
    }

    fn serve(
        listeners: Vec<http1::Listener>,
        backend: Backend,
        namespace: Namespace,
        config: GatewayConfig,
    ) -> Arc<Gateway> {
        let (sender, connections) = async_std::channel::bounded(limits::BACKLOG_MAX);
        let gateway = Arc::new(Gateway {
            backend,
            namespace,
            listeners: Mutex::default(),
            http3: config.http.http3.then_some(sender),
            config: Mutex::new(Arc::new(config)),
            requests: Limiter::default(),
            watches: Limiter::default(),
            sockets: Limiter::default(),
            draining: Latch::default(),
        });
        listeners.into_iter().for_each(|listener| gateway.accept_on(listener));
        async_std::task::spawn(http3::accept(Arc::clone(&gateway), connections));
        gateway
    }

    /// Serves HTTPS over TCP at the node's UDP address, so that one URL works with and without HTTP/3. Does nothing if
    /// HTTP/3 is disabled, or if HTTPS is served already.
    pub fn serve_node_port(self: &Arc<Gateway>, address: SocketAddr) {
        if self.http3.is_none() || self.listeners().iter().any(|(carrier, _)| carrier.is_tls_over_tcp()) {
            return;
        }
        match http1::Listener::bind(address, Carrier::NodePortTls, "https") {
            Ok(listener) => self.accept_on(listener),
            Err(error) => tracing::warn!("serving no HTTPS over TCP: {error}"),
        }
    }

    fn accept_on(self: &Arc<Gateway>, listener: http1::Listener) {
        let what = if listener.carrier == Carrier::Monitoring { "probes and metrics" } else { "HTTP/1.1" };
        tracing::info!(url = listener.url, "listening for {what}");
        self.listeners().push((listener.carrier, listener.url.clone()));
        async_std::task::spawn(listener.accept(Arc::clone(self)));
    }

    /// The URLs of the HTTP/1.1 listeners that serve the API.
    pub fn urls(&self) -> Vec<String> {
        let listeners = self.listeners();
        listeners
            .iter()
            .filter(|(carrier, _)| *carrier != Carrier::Monitoring)
            .map(|(_, url)| url.clone())
            .collect()
    }

    fn listeners(&self) -> MutexGuard<'_, Vec<(Carrier, String)>> {
        self.listeners.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `config` to all later requests, including those on open connections.
    pub fn reconfigure(self: &Arc<Gateway>, config: GatewayConfig) {
        *self.lock() = Arc::new(config);
        let gateway = Arc::clone(self);
        async_std::task::spawn(async move { gateway.renew_client().await });
    }

    /// Like [`reconfigure`](Gateway::reconfigure), for the tokens alone.
    pub fn set_tokens(&self, tokens: Tokens) {
        let mut config = self.lock();
        *config = Arc::new(GatewayConfig { tokens, ..GatewayConfig::clone(&config) });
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
        future::or(self.draining.wait(), peer.must_close(self)).await;
    }

    fn admit_request(&self) -> Result<limits::Permit, HttpError> {
        let max = limits::REQUESTS_MAX;
        self.requests.take(max).ok_or_else(|| HttpError::too_many("requests", max))
    }

    fn config(&self) -> Arc<GatewayConfig> {
        Arc::clone(&self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Arc<GatewayConfig>> {
        self.config.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn not_ready(why: impl ToString) -> HttpError {
    Problem::new(Code::NotReady, why.to_string()).into()
}
