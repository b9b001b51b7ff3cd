//! The lab: a cluster of real node processes on this machine, and the means to inject faults into it.
//!
//! ```text
//! starling lab ──┬── node n1 ─┐
//!   (Lab)        ├── node n2  ├─ real processes, each with its own port, data and log below the lab's directory
//!                ├── node n3 ─┘
//!                └── supervisor   kills the nodes if the lab itself is killed
//! ```
//!
//! Commands, link faults and scenarios are those of [`crate::check::scenario`], which the simulator runs too.

pub mod cluster;
pub mod control;
pub mod load;
pub mod monitor;
pub mod process;
pub mod program;
pub mod record;
pub mod scenario;
pub mod soak;
pub mod supervisor;
