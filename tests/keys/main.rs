//! Counters, expiry, listings and registers, on real nodes.
#![cfg(feature = "cli")]
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests use real threads and deadlines, and fail by a panic"
)]

#[path = "../support/cluster.rs"]
mod cluster;
#[path = "../support/program.rs"]
mod program;

mod counters;
mod expiry;
mod listing;
mod registers;
