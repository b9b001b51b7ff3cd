//! End-to-end tests with real processes, QUIC, sled and browsers. They are not part of a plain `cargo test`.
//!
//! They share one test binary because cargo runs test binaries one at a time, and tests with real nodes mostly
//! wait. `cargo test --test system repair::` runs one module.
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
mod cli;
mod deployment;
mod disk_faults;
mod full_disks;
mod http;
mod import;
mod init;
mod keys;
mod lab_commands;
mod majorities;
mod operations;
mod output;
mod peers;
mod power_cuts;
mod privacy;
mod process_life;
mod prompt;
mod redis;
mod released_data;
mod repair;
mod replica_changes;
mod ring_changes;
mod ring_disk_space;
mod saved_sessions;
mod scenarios;
mod soak;
mod systemd;
mod testing;
mod tutorial;
mod web;
mod zones;
