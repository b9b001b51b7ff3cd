//! A gateway that serves a Starling cluster to Redis clients (the Ambassador pattern).
//!
//! ```text
//! listener ─▶ connection ─▶ dispatch ─┬─▶ plan ─▶ executor ─▶ client.atomic(key)
//!               (resp)   (transaction)│           (commands, script)
//!                                     └─▶ keyspace ─────────▶ client.list(prefix)
//! ```
//!
//! A command on one key is a pure function of that key's [`AtomicEntry`](starling_client::AtomicEntry). The
//! client library applies such a function linearizably and exactly once. A transaction or a Lua script on one
//! key is just a longer function, so it has the same guarantees, and the nodes know nothing about Redis.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

mod access;
mod commands;
mod connection;
mod cursors;
mod dispatch;
mod error;
mod executor;
mod glob;
mod keyspace;
mod limits;
mod listener;
mod namespace;
mod plan;
mod resp;
mod script;
mod session;
mod transaction;
mod value;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;

use bytes::Bytes;
use starling_client::Client;
pub use starling_transport::listener::{Address, Listener};

pub use self::access::{Access, Authenticator};
use self::cursors::Cursors;
use self::namespace::Namespace;
use self::script::ScriptCache;

/// A gateway's settings.
pub struct Options {
    /// Prepended to every key. Clients cannot see or change keys without it.
    pub prefix: Bytes,
    /// If this is `None`, clients may read and write without `AUTH`.
    pub authenticator: Option<Authenticator>,
    pub connections_max: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options { prefix: Bytes::new(), authenticator: None, connections_max: limits::CONNECTIONS_DEFAULT }
    }
}

/// The state that all connections share. None of it needs to survive a restart.
struct Gateway {
    client: Client,
    namespace: Namespace,
    authenticator: Option<Authenticator>,
    connections: AtomicUsize,
    connections_max: usize,
    scripts: ScriptCache,
    cursors: Cursors,
    started: Instant,
}

/// Serves Redis clients until `stop` resolves, then answers the commands that were already received.
pub async fn serve(listener: Listener, client: Client, options: Options, stop: impl Future<Output = ()>) {
    let gateway = Gateway {
        client,
        namespace: Namespace::new(options.prefix),
        authenticator: options.authenticator,
        connections: AtomicUsize::new(0),
        connections_max: options.connections_max,
        scripts: ScriptCache::default(),
        cursors: Cursors::new(),
        started: Instant::now(),
    };
    listener::serve(listener, Arc::new(gateway), stop).await;
}
