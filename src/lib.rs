//! Starling is a leaderless, replicated key-value store modelled on Amazon's Dynamo. This crate contains the
//! `starling` binary and the [`client`] library. See the README for how to start a cluster.
//!
//! # Using the client library
//!
//! The package is named `starling-kv` and its library `starling`. Enable only the `client` feature to leave
//! out the server, the lab and the command line:
//!
//! ```toml
//! [dependencies]
//! starling-kv = { version = "0.3", default-features = false, features = ["client"] }
//! ```
//!
//! The client works on any async runtime. This example uses async-std's `block_on`:
//!
#![cfg_attr(feature = "client", doc = "```no_run")]
#![cfg_attr(not(feature = "client"), doc = "```ignore")]
//! use starling::client::{Client, ConnectOptions, Credentials};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     async_std::task::block_on(async {
//!         // `starling cert client` writes these files.
//!         let credentials = Credentials::load("ca.pem".as_ref(), "app.pem".as_ref(), "app.key".as_ref())?;
//!         // Any node will do: the client learns the addresses of the others from it.
//!         let client = Client::connect(ConnectOptions::new(["127.0.0.1:7400".parse()?], credentials)).await?;
//!
//!         client.update("greeting", |_current| "hello").await?;
//!         for value in client.get("greeting").await?.values() {
//!             println!("{}", String::from_utf8_lossy(value));
//!         }
//!         client.close().await;
//!         Ok(())
//!     })
//! }
//! ```
//!
//! [`client`] re-exports every type that its functions take or return. The other modules are public only for
//! this repository's tests and benchmarks. They are hidden from the documentation and change without notice.
//!
//! # Working on Starling
//!
//! ```text
//! server ──▶ protocol ◀── sim        real sockets and disks; I/O-free logic; simulated network, disk and clock
//! client ──▶ protocol::{wire, ring}  the client library
//! http   ──▶ {client, server}        a node's HTTP API
//! cli    ──▶ {client, http, lab, sim, server}
//! ```
//!
//! * `protocol` holds the core logic: causality, the ring, replication, gossip and repair. It is
//!   deterministic. It uses no clocks, sockets, disks, threads or hash-map order, and receives time and
//!   randomness as arguments.
//! * `server` runs a `protocol::node::Node` on top of QUIC, a write-ahead log and sled.
//! * `sim` runs whole clusters of the same `Node` in virtual time.
//!
//! Start reading at `protocol::node::Node`.

#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "read with --document-private-items")]
pub mod check;
// `.clippy.toml` bans clocks and hash maps, which would make `protocol` and `sim` non-deterministic. Modules
// that do real I/O are exempt.
#[cfg(feature = "cli")]
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "does real I/O")]
#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "read with --document-private-items")]
pub mod cli;
#[cfg(feature = "client")]
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "does real I/O")]
pub mod client;
#[cfg(feature = "cli")]
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "does real I/O")]
mod http;
#[cfg(feature = "cli")]
#[allow(clippy::disallowed_types, reason = "formats the client library's timestamps")]
mod json;
#[cfg(feature = "cli")]
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "does real I/O")]
#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "read with --document-private-items")]
pub mod lab;
#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "read with --document-private-items")]
pub mod protocol;
#[cfg(feature = "server")]
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "does real I/O")]
#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "read with --document-private-items")]
pub mod server;
#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "read with --document-private-items")]
pub mod sim;
#[cfg(feature = "cli")]
mod text;
#[cfg(feature = "transport")]
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "does real I/O")]
#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "read with --document-private-items")]
pub mod transport;
#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "read with --document-private-items")]
pub mod units;

/// Unit tests use the binary's allocator, which makes the simulator faster.
#[cfg(all(test, feature = "cli"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
