//! The transport used by nodes and clients: links that carry frames over QUIC, authenticated by certificates.
//!
//! ```text
//!  endpoint ── connect / accept ──▶ link { sender, receiver }      frames of bytes, defined in `starling_core::wire`
//!     │                               │
//!     │ tls ◀── certificate ◀── authority, identity                authentication and permissions
//!     │                               │ outbox                     queued frames, in one buffer
//!  quinn (QUIC, RFC 9000) ────────────┘
//!     │ runtime                                                    tasks and timers on async-std
//!  socket ◀── faults, delay                                        UDP, with injected faults
//! ```
//!
//! There is one QUIC connection (a *link*) per pair of nodes and per client, with one long-lived stream of
//! length-prefixed frames; links between nodes have a second stream for bulk transfers. A long-lived stream
//! takes a fifth of the CPU time that one stream per request would. The transport works in programs on any
//! async runtime.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

pub mod access;
pub mod address;
pub mod admission;
pub mod authority;
pub mod certificate;
pub mod client_file;
pub mod closed_connections;
mod delay;
pub mod endpoint;
pub mod error;
pub mod faults;
pub mod http3;
pub mod identity;
pub mod invitation;
#[cfg(unix)]
mod key_file;
pub mod latch;
pub mod link;
#[cfg(unix)]
pub mod listener;
pub mod meter;
mod outbox;
pub mod pem;
pub mod reservation;
pub mod runtime;
pub mod saved_clusters;
pub mod scope;
pub mod small_file;
mod socket;
pub mod tls;
mod trust;
pub mod uptime;
pub mod validity;

pub use authority::Authority;
pub use certificate::Credentials;
pub use closed_connections::ResetSecret;
pub use endpoint::{Endpoint, EndpointOptions};
pub use error::{BindError, ConnectError};
pub use faults::Faults;
pub use identity::{Identity, Role};
pub use link::{CloseCode, Link, LinkError, LinkReceiver, LinkSender, PushError};
pub use scope::Scope;
pub use tls::Protocol;
