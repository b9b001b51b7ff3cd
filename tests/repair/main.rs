//! Real nodes become equal again after they have missed writes or lost data.
#![cfg(feature = "cli")]
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests use real threads and deadlines, and fail by a panic"
)]

#[path = "../support/lab.rs"]
#[allow(dead_code, reason = "other tests use the rest")]
mod lab;
#[path = "../support/program.rs"]
mod program;

mod exchange;
mod hints;
mod lost_disk;
mod restored_backup;
