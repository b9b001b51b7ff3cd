//! The logic of the commands that change a cluster's ring or its access list. It gets time from the client's platform, and
//! prints nothing, so the simulator runs the same code as the command line.
//!
//! ```text
//! Operator::survey ──▶ Survey ──edits──▶ Plan ──the user agrees──▶ Operator::execute ──▶ Done
//! ```

mod access;
mod error;
mod eviction;
mod names;
mod operator;
mod plan;
mod quorums;
mod ring_change;
mod survey;

pub use self::error::Result;
pub use self::eviction::{Eviction, Issued};
pub use self::names::{NodeNames, natural_order};
pub use self::operator::{NOT_ENABLED, OWN_CA, Operator, ask_leader};
pub use self::plan::{Done, Plan};
pub use self::ring_change::Progress;
pub use self::survey::Survey;
