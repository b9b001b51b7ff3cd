//! Checks the repository itself: its documentation, deployment files and conventions.
#![cfg(feature = "cli")]
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests may panic, and wait with real deadlines"
)]

#[path = "../support/program.rs"]
mod program;

mod deploy;
mod documents;
mod modules;
mod serialised_names;
mod tidy;
mod tiers;
