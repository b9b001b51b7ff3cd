//! A Redis gateway in the node's process. It has its own thread, and is an ordinary client of the cluster.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_io::Timer;
use async_std::channel::{Receiver, bounded};
use futures_lite::future::{self, block_on};
use starling_client::{Client, ConnectOptions, Credentials};
use starling_http::tokens::Tokens;
use starling_redis::{Address, Allowed, Options, Pipelines, Port};
use starling_server::NodeHandle;
use starling_transport::latch::Latch;

use super::OPEN_FILES_MIN;
use super::loading::Loaded;
use crate::commands::gateway::{DEADLINE, access_of, listen};
use crate::failure::Failure;
use crate::open_files;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often the thread checks whether the node is listening.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// This many connections fit within [`OPEN_FILES_MIN`], next to the node's files and its HTTP clients.
const SPARE_OPEN_FILES: u64 = 32;

pub(super) struct RedisService {
    state: Mutex<State>,
    stopping: Latch,
    /// Closed when the thread exits.
    exited: Receiver<()>,
}

struct State {
    tokens: Tokens,
    credentials: Credentials,
    /// `None` while the node is opening its data.
    seed: Option<SocketAddr>,
    client: Option<Client>,
}

impl RedisService {
    /// Binds the configured addresses, if any. Clients are accepted once the node is listening.
    pub(super) fn start(loaded: &Loaded) -> Result<Option<Arc<RedisService>>, Failure> {
        let config = &loaded.config.redis;
        if config.listen.is_none() && config.listen_tls.is_none() {
            return Ok(None);
        }
        if loaded.config.http.tokens.is_none() && loaded.credentials.list().is_none() {
            let message = "a node's Redis clients need a token: add --tokens FILE (see `starling token add`)";
            return Err(Failure::Failed(message.to_owned()));
        }
        let (running, exited) = bounded(1);
        let (tokens, credentials) = (loaded.tokens.clone(), loaded.credentials.clone());
        let state = Mutex::new(State { tokens, credentials, seed: None, client: None });
        let service = Arc::new(RedisService { state, stopping: Latch::default(), exited });
        let addresses = [(config.listen, false), (config.listen_tls, true)].into_iter();
        let ports = addresses.filter_map(|(address, has_tls)| Some(service.bind(address?, has_tls)));
        let ports = ports.collect::<Result<_, _>>()?;
        let (for_tokens, for_thread) = (Arc::clone(&service), Arc::clone(&service));
        let options = Options {
            prefix: config.prefix.clone().into(),
            authenticator: Some(Box::new(move |token| {
                let state = for_tokens.lock();
                access_of(&state.tokens, state.credentials.list().as_deref(), token)
            })),
            connections_max: reserve_open_files(config.connections_max),
            allowed: Allowed { non_atomic: config.allow_non_atomic, full_flush: config.allow_full_flush },
            pipelines: if config.has_concurrent_pipelines {
                Pipelines::Concurrent
            } else {
                Pipelines::Ordered
            },
        };
        let run = move || {
            for_thread.run(ports, options);
            drop(running);
        };
        std::thread::Builder::new().name("starling-redis".to_owned()).spawn(run).map_err(Failure::failed)?;
        Ok(Some(service))
    }

    /// Applies the tokens to all later commands, and the certificate to all later connections.
    pub(super) fn reconfigure(&self, loaded: &Loaded, node: Option<&NodeHandle>) {
        let mut state = self.lock();
        state.tokens = loaded.tokens.clone();
        state.credentials = loaded.credentials.clone();
        state.seed = node.map(NodeHandle::local_address);
        state.renew_client();
    }

    /// Stops accepting connections, and waits for the commands in flight. The node must keep serving until
    /// this returns.
    pub(super) async fn drain(&self) {
        self.stopping.set();
        let _ = self.exited.recv().await;
    }

    fn bind(self: &Arc<Self>, address: SocketAddr, has_tls: bool) -> Result<Port, Failure> {
        let scheme = if has_tls { "rediss" } else { "redis" };
        let listener = listen(&Address::Tcp(address), scheme)?;
        tracing::info!(url = listener.address().url(scheme), "listening for Redis clients");
        let service = Arc::clone(self);
        let credentials = Box::new(move || service.lock().credentials.clone());
        Ok(Port { listener, credentials: if has_tls { Some(credentials) } else { None } })
    }

    fn run(&self, ports: Vec<Port>, options: Options) {
        block_on(future::or(self.stopping.wait(), self.connect()));
        let Some(client) = self.lock().client.clone() else { return };
        starling_redis::serve_on_this_thread(ports, client, options, self.stopping.wait());
    }

    async fn connect(&self) {
        let client = loop {
            Timer::after(POLL_INTERVAL).await;
            let Some(seed) = self.lock().seed else { continue };
            let mut options = ConnectOptions::new([seed], self.lock().credentials.clone());
            options.deadlines.request = DEADLINE;
            match Client::connect(options).await {
                Ok(client) => break client,
                Err(error) => tracing::warn!(%error, "the Redis gateway cannot reach its node; retrying"),
            }
            Timer::after(RETRY_DELAY).await;
        };
        let mut state = self.lock();
        state.client = Some(client);
        // The certificate may have been reloaded while the client was connecting.
        state.renew_client();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn renew_client(&self) {
        if let Some(client) = &self.client
            && let Err(error) = client.use_credentials(&self.credentials)
        {
            tracing::warn!(%error, "the Redis gateway cannot use the new certificate");
        }
    }
}

/// Returns how many of the `wanted` connections can be open without taking file descriptors from the node.
fn reserve_open_files(wanted: usize) -> usize {
    open_files::raise_limit(OPEN_FILES_MIN.saturating_add(wanted as u64));
    let available = open_files::limit().saturating_sub(OPEN_FILES_MIN).max(SPARE_OPEN_FILES);
    let allowed = available.min(wanted as u64) as usize;
    if allowed < wanted {
        tracing::warn!(allowed, "the limit on open files is too low for redis.connections_max");
    }
    allowed
}
