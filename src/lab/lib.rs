//! The lab: a local cluster of real node processes, with fault injection.
//!
//! ```text
//! starling lab ──┬── node n1 ─┐
//!   (Lab)        ├── node n2  ├─ real processes, each with its own port, data and log in the lab's directory
//!                ├── node n3 ─┘
//!                └── supervisor   kills the nodes if the lab itself is killed
//! ```
//!
//! Commands, link faults and scenarios are defined in [`starling_scenario`] and shared with the
//! simulator. [`web`] serves a page that shows the cluster, and replays simulations.
//!
//! The [`interpreter`] runs the commands that arrive as [`events`] from the prompt, other processes and the page.
//! The command line supplies its terminal output, as a [`Frontend`](interpreter::frontend::Frontend).

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

pub mod cluster;
pub mod control;
pub mod events;
pub mod interpreter;
pub mod journal;
pub mod load;
pub mod messages;
pub mod monitor;
pub mod process;
pub mod program;
pub mod record;
pub mod scenario;
pub mod soak;
pub mod supervisor;
mod transcript;
pub mod web;
