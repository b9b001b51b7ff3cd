//! Starts a node from its settings. `starling node` and programs that [embed](embedded) a node share this code.
//!
//! ```text
//! settings ──▶ startup ──▶ recovery::run ──▶ starling_server::run
//!                 │ join           accepts an invitation
//!                 │ peer           the files that a peer remembers
//!                 │ credentials    from the access list, from files, or from the development CA
//! ```
//!
//! Only [`embedded`] is a stable API. It is `starling::node`.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

pub mod credentials;
pub mod embedded;
mod error;
pub mod join;
pub mod peer;
pub mod recovery;
pub mod startup;
