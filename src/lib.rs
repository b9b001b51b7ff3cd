//! Starling is a leaderless, replicated key-value store modelled on Amazon's Dynamo. This crate contains the
//! `starling` binary, the [`client`] library, and a [`node`] that you can embed. See the README for how to start a cluster.
//!
//! # Using the client library
//!
//! The package is named `starling-kv` and its library `starling`. Enable only the `client` feature to leave
//! out the server, the lab and the command line:
//!
//! ```toml
//! [dependencies]
//! starling-kv = { path = "../starling", default-features = false, features = ["client"] }
//! ```
//!
//! The client works on any async runtime. This example uses async-std's `block_on`:
//!
#![cfg_attr(feature = "_client", doc = "```no_run")]
#![cfg_attr(not(feature = "_client"), doc = "```ignore")]
//! use starling::client::{Client, ConnectOptions, Credentials};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     async_std::task::block_on(async {
//!         // `starling cert client` writes these files.
//!         let credentials = Credentials::load("ca.pem".as_ref(), "app.pem".as_ref(), "app.key".as_ref())?;
//!         // Any node will do: the client learns the addresses of the others from it.
//!         let client = Client::connect(ConnectOptions::new(["127.0.0.1:7400".parse()?], credentials)).await?;
//!
//!         client.set("greeting", "hello").await?;
//!         for value in client.get("greeting").await?.values() {
//!             println!("{}", String::from_utf8_lossy(value));
//!         }
//!         client.close().await;
//!         Ok(())
//!     })
//! }
//! ```
//!
//! [`client`] re-exports every type that its functions take or return. The feature `node` adds [`node`], which runs a
//! node inside your program. The other modules are public only for
//! this repository's tests and benchmarks. They are hidden from the documentation and change without notice.
//!
//! # Working on Starling
//!
//! This package only re-exports the member crates of its workspace, which are in `src/`.
//! `docs/contributing/architecture.md` describes them. Its *Reading order* leads through a put and a get.

#[cfg(feature = "_client")]
#[doc(inline)]
pub use starling_client as client;
#[doc(hidden)]
pub use starling_core::units;
#[cfg(feature = "_node")]
#[doc(inline)]
pub use starling_node::embedded as node;
#[cfg(feature = "transport")]
#[doc(hidden)]
pub use starling_transport as transport;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use {
    starling_check as check, starling_cli as cli, starling_lab as lab, starling_scenario as scenario,
    starling_sim as sim,
};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use {starling_disk as disk, starling_server as server, starling_storage as storage};

/// The data model and the wire protocol. With the `server` feature, also the node's state machines.
#[doc(hidden)]
pub mod protocol {
    pub use starling_core::*;
    // Both crates have a module of this name.
    pub use starling_core::access;
    #[cfg(feature = "server")]
    pub use starling_protocol::*;
}
