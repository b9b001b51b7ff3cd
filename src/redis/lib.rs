//! A gateway that serves a Starling cluster to Redis clients (the Ambassador pattern).
//!
//! ```text
//! listener ─▶ connection ─▶ dispatch ─┬─▶ plan ─▶ executor ─▶ client.atomic(key), client.transaction(keys)
//!       (resp, pipeline) (transaction)│           (step ─▶ commands, script ─▶ view)
//!                                     └─▶ keyspace ─────────▶ client.list(prefix)
//! ```
//!
//! A command is a pure function of its keys' [entries](starling_client::AtomicEntry). The client library applies such a
//! function atomically and exactly once. A `MULTI` or a Lua script is just a longer function, so it has the same
//! guarantees, and the nodes know nothing about Redis.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

mod access;
mod allowed;
mod application;
mod collection;
mod commands;
mod connection;
mod cursors;
mod dispatch;
mod error;
mod executor;
mod faults;
mod glob;
mod key_counts;
mod key_spool;
mod keyspace;
mod limits;
mod listener;
mod metrics;
pub mod migration;
mod namespace;
mod plan;
mod resp;
mod script;
mod session;
mod step;
mod transaction;
mod value;
mod value_limit;
mod view;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;

use async_executor::Executor;
use bytes::Bytes;
use starling_client::Client;
use starling_transport::admission::Admission;
pub use starling_transport::listener::{Address, Listener};

pub use self::access::{Access, Authenticator};
pub use self::allowed::Allowed;
use self::application::Applications;
use self::connection::Batching;
pub use self::connection::Pipelines;
use self::cursors::Cursors;
pub use self::faults::FaultInjector;
pub use self::listener::Port;
use self::metrics::Metrics;
use self::namespace::Namespace;
use self::value_limit::ValueLimit;

/// A gateway's settings.
pub struct Options {
    /// Prepended to every key. Clients cannot see or change keys without it.
    pub prefix: Bytes,
    /// If this is `None`, clients may read and write without `AUTH`.
    pub authenticator: Option<Authenticator>,
    pub connections_max: usize,
    pub pipelines: Pipelines,
    pub allowed: Allowed,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            prefix: Bytes::new(),
            authenticator: None,
            connections_max: limits::CONNECTIONS_DEFAULT,
            pipelines: Pipelines::default(),
            allowed: Allowed::default(),
        }
    }
}

/// The state that all connections share. None of it needs to survive a restart.
struct Gateway {
    client: Client,
    value_limit: ValueLimit,
    namespace: Namespace,
    authenticator: Option<Authenticator>,
    /// Runs the connections. `None` selects async-std's global executor.
    executor: Option<Arc<Executor<'static>>>,
    /// Only the lab's gateway has one.
    faults: Option<Box<dyn FaultInjector>>,
    admission: Admission,
    connections_max: usize,
    pipelines: Pipelines,
    allowed: Allowed,
    batching: Batching,
    metrics: Metrics,
    input_bytes: Arc<AtomicUsize>,
    read_ahead_bytes: Arc<AtomicUsize>,
    unsent_bytes: Arc<AtomicUsize>,
    applications: Applications,
    cursors: Cursors,
    started: Instant,
}

impl Gateway {
    fn new(client: Client, options: Options, executor: Option<Arc<Executor<'static>>>) -> Gateway {
        Gateway {
            client,
            value_limit: ValueLimit::new(),
            namespace: Namespace::new(options.prefix),
            authenticator: options.authenticator,
            executor,
            faults: None,
            admission: Admission::default(),
            connections_max: options.connections_max,
            pipelines: options.pipelines,
            allowed: options.allowed,
            batching: Batching::new(),
            metrics: Metrics::new(),
            input_bytes: Arc::default(),
            read_ahead_bytes: Arc::default(),
            unsent_bytes: Arc::default(),
            applications: Applications::default(),
            cursors: Cursors::new(),
            started: Instant::now(),
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match &self.executor {
            Some(executor) => executor.spawn(task).detach(),
            None => drop(async_std::task::spawn(task)),
        }
    }
}

/// Serves Redis clients until `stop` resolves, then answers the commands that were already received.
pub async fn serve(listener: Listener, client: Client, options: Options, stop: impl Future<Output = ()>) {
    let ports = vec![Port { listener, credentials: None }];
    listener::serve(ports, Arc::new(Gateway::new(client, options, None)), stop).await;
}

/// Like [`serve`], but injects faults into the clients' writes, and never stops.
pub async fn serve_with_faults(
    listener: Listener,
    client: Client,
    options: Options,
    faults: Box<dyn FaultInjector>,
) {
    let gateway = Gateway { faults: Some(faults), ..Gateway::new(client, options, None) };
    listener::serve(vec![Port { listener, credentials: None }], Arc::new(gateway), std::future::pending())
        .await;
}

/// Like [`serve`], but blocks, and runs all connections and scripts on the calling thread, so that they
/// cannot stall async-std's global executor. It takes over `client`, and closes it at the end.
pub fn serve_on_this_thread(
    ports: Vec<Port>,
    client: Client,
    options: Options,
    stop: impl Future<Output = ()>,
) {
    let executor = Arc::new(Executor::new());
    let for_updates = Arc::clone(&executor);
    client.spawn_updates_with(move |task| for_updates.spawn(task).detach());
    let gateway = Arc::new(Gateway::new(client.clone(), options, Some(Arc::clone(&executor))));
    // Unlike the `block_on` of async-io or async-std, this one never takes over the process's I/O reactor.
    futures_lite::future::block_on(executor.run(async {
        listener::serve(ports, gateway, stop).await;
        client.settled().await;
        client.close().await;
    }));
}
