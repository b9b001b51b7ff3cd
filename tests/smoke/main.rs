//! Each use that the README shows, on real processes with QUIC and sled.
//!
//! These are the only end-to-end tests of a plain `cargo test`, so they must be quick, need no outside tools, and
//! pass with unoptimised nodes on a busy machine. All others belong in `tests/system`.
#![cfg(feature = "cli")]
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests may panic, and wait with real deadlines"
)]

#[path = "../support/lab.rs"]
#[allow(dead_code, reason = "the system tests use the rest")]
mod lab;
#[path = "../support/program.rs"]
mod program;

mod clients;
mod experiments;
mod kill9;
mod production;
