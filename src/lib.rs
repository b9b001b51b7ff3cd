//! Starling is a leaderless, replicated key-value store in the manner of Amazon's Dynamo. This crate holds the
//! `starling` program and the library that programs read and write keys with: [`client`]. The README shows how to
//! start a cluster.
//!
//! # Use it from a program
//!
//! The package is called `starling-kv`, its library `starling`. The feature `client` leaves out the server, the lab
//! and the command line:
//!
//! ```toml
//! [dependencies]
//! starling-kv = { version = "0.1", default-features = false, features = ["client"] }
//! ```
//!
//! The client works on any async runtime; this program uses async-std's `block_on`:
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
//! [`client`] re-exports every type that its functions take or return. The other modules are public for the tests and
//! benchmarks of this repository; they are hidden here, and their interfaces change without notice.
//!
//! # Work on Starling itself
//!
//! ```text
//! server ──▶ protocol ◀── sim        sockets and disks; rules without I/O; a simulated network, disk and clock
//! client ──▶ protocol::{wire, ring}  the library for programs
//! http   ──▶ {client, server}        the HTTP interface of a node
//! cli    ──▶ {client, http, lab, sim, server}
//! ```
//!
//! * `protocol` holds the rules of the store: causality, the ring, replication, gossip, repair. It has no clock,
//!   socket, disk, thread, hash-map order or random source of its own: they come in as arguments.
//! * `server` runs a `protocol::node::Node` over QUIC, a write-ahead log and sled.
//! * `sim` runs whole clusters of the same `Node` in virtual time.
//!
//! Start reading at `protocol::node::Node`.

#[doc(hidden)]
#[allow(rustdoc::private_intra_doc_links, reason = "read with --document-private-items")]
pub mod check;
// `.clippy.toml` bans clocks and hash maps, which would make `protocol` and `sim` unrepeatable. The modules that do
// real I/O may use them.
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
#[allow(clippy::disallowed_types, reason = "shows the times of the client library")]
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

/// The allocator of the program, which makes the simulator faster in tests.
#[cfg(all(test, feature = "cli"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
