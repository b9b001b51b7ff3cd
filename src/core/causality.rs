//! Causality tracking: how replicas tell an overwrite from a conflict without comparing clocks.
//!
//! Start with `siblings.rs`, which explains [`Dot`]s, [`VersionVector`]s and [`Sibling`]s with an example. A replica
//! stores the siblings and the context of a key in a [`Record`]. Replicas that have merged the same writes end up with
//! identical records.
//!
//! ```text
//! client's write ──▶ Dot ──▶ Sibling { dot, value } ─┐
//!                                                    ├─▶ Record ──merge──▶ Record (identical on all replicas)
//! client's context ──▶ VersionVector ────────────────┘     │
//!                           ▲                              │
//!                           └─── ContextToken (signed) ◀───┘  returned with the values
//! ```

mod age;
mod context;
mod dot;
#[cfg(test)]
mod golden;
mod key_state;
#[cfg(test)]
mod laws;
mod operation;
mod record;
mod session;
mod settlement;
mod short_list;
mod siblings;
mod version_vector;

pub use age::RecordAge;
pub use context::{ClusterSecret, ContextError, ContextToken};
pub use dot::Dot;
pub use key_state::KeyState;
pub use operation::{
    OPERATION_LIFETIME, OPERATIONS_MAX, OperationId, OperationMark, Operations, START_ERROR_MAX,
};
pub use record::{
    Announcement, Applied, Change, Compact, Condition, ConditionalWrite, Decision, Expected, FieldTag, Guard,
    IndexState, Item, KindCheck, LOADED_ENTRIES_MAX, MAP_FIELDS_MAX, MapTarget, MapWrite, MergeKind,
    PINS_MAX, Proposal, Put, PutKind, Record, RecordHash, RecordSummary, Refusal, Revision, WriteKind,
    lease_holder, lease_value, number_in,
};
pub use record::{
    Basis, Lock, LockId, LockRole, ProposedStep, Staged, Step, TRANSACTION_KEYS_MAX, patience_max,
};
pub use session::{Session, is_same_session};
pub use settlement::Settlement;
pub use siblings::Sibling;
pub use version_vector::VersionVector;
