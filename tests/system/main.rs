//! End-to-end tests with real processes, QUIC, sled and browsers, plus the simulator campaign.
//!
//! They share one test binary because cargo runs test binaries one at a time. Tests with real nodes mostly
//! wait, and the campaign uses the idle cores. `cargo test --test system repair::` runs one module.
#![cfg(feature = "cli")]
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests may panic, and wait with real deadlines"
)]

#[path = "../support/browser.rs"]
mod browser;
#[path = "../support/cluster.rs"]
mod cluster;
#[path = "../support/lab.rs"]
#[allow(dead_code, reason = "the long tests use the rest")]
mod lab;
#[path = "../support/program.rs"]
mod program;
#[path = "../support/terminal.rs"]
mod terminal;

mod addresses;
mod bad_input;
mod campaign;
mod cli;
mod deployment;
mod disk_faults;
mod http;
mod import;
mod init;
mod keys;
mod kill9;
mod lab_commands;
mod operations;
mod output;
mod power_cuts;
mod process_life;
mod prompt;
mod redis;
mod repair;
mod replica_changes;
mod ring_changes;
mod ring_disk_space;
mod scenarios;
mod soak;
mod testing;
mod tutorial;
mod web;
mod zones;

/// The same allocator as the binary, which makes the simulator faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
