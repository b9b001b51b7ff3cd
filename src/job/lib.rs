//! Runs a user's command as a *job*: the command and all of its descendants.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`lease`] | the job of `starling lease`, which must not outlive its lease |
//! | [`watchdog`] | the process that kills that job if `starling lease` dies or is suspended |
//! | [`exec`] | the job of `starling lab --exec` |
//! | [`signals`] | receives the signals that are forwarded to a job |
//! | `processes`, [`process_table`] | finds and signals a job's processes |

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

pub mod exec;
pub mod lease;
pub mod process_table;
mod processes;
pub mod signals;
pub mod watchdog;

use std::fmt::Arguments;
use std::time::Duration;

/// How often a job and pending signals are checked.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Prints one line for the user.
pub type Warn = fn(Arguments<'_>);
