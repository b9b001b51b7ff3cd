//! Moves many keys between a cluster and files: [`import`], [`export`], and [`backup`] with restore. Everything
//! here runs on the client side, and reports to the user only through [`Progress`].

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

mod available;
pub mod backup;
pub mod batches;
pub mod export;
pub mod files;
pub mod import;
mod inserts;
pub mod leases;
mod rereads;
mod siblings;

use std::fmt::Display;

/// How many keys are reported by name for each kind of problem.
const NAMED_KEYS_MAX: u64 = 10;

/// Why a job could not start or finish. The message is for the user.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Failed(String),
    /// The options contradict each other or the input.
    #[error("{0}")]
    Usage(String),
}

impl Error {
    fn failed(why: impl Display) -> Error {
        Error::Failed(why.to_string())
    }
}

/// Receives the messages of a running job.
pub trait Progress {
    /// A line that the user should see, such as a warning.
    fn note(&self, line: &str);

    /// A summary of the work done so far, which replaces the previous one.
    fn status(&self, text: String);

    /// How many bytes of the input have been read.
    fn bytes_read(&self, _bytes: u64) {}
}
