//! Causality tracking: how replicas tell an overwrite from a conflict without comparing clocks.
//!
//! Every write gets a unique id, its [`Dot`]. A read returns the key's values and a *context*, a
//! [`VersionVector`] that summarises the dots seen so far. The client sends that context with its next write,
//! which replaces exactly the values that the context covers. Any other values were written concurrently, and
//! stay as [`Sibling`]s.
//!
//! For example, two clients both read `a`, and then one writes `b` and the other writes `c`. Both contexts
//! cover `a`, so `a` is gone. Neither covers the other's write, so the next read returns both `b` and `c`.
//!
//! A replica stores the siblings and the context of a key as a [`Record`]. Replicas that have merged the same
//! writes end up with identical records.
//!
//! ```text
//! client's write ──▶ Dot ──▶ Sibling { dot, value } ─┐
//!                                                    ├─▶ Record ──merge──▶ Record (identical on all replicas)
//! client's context ──▶ VersionVector ────────────────┘     │
//!                           ▲                              │
//!                           └─── ContextToken (signed) ◀───┘  returned with the values
//! ```
//!
//! This is a *dotted version vector set* (Almeida, Baquero, Gonçalves, Preguiça, Fonte: *Scalable and
//! Accurate Causality Tracking for Eventually Consistent Stores*, 2014), with two differences:
//!
//! * The counters are hybrid timestamps. They need not be contiguous, and a node need not remember the last
//!   one across a restart.
//! * A node takes a new *actor*, the writer id in its dots, every time it starts, so a restored backup can
//!   never reissue a dot.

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
mod short_list;
mod version_vector;

pub use age::RecordAge;
pub use context::{ClusterSecret, ContextError, ContextToken, Keyring};
pub use dot::Dot;
pub use key_state::KeyState;
pub use operation::{
    OPERATION_LIFETIME, OPERATIONS_MAX, OperationId, OperationMark, Operations, START_ERROR_MAX,
};
pub use record::{
    Applied, Change, Compact, Condition, ConditionalWrite, Decision, Expected, FieldTag, Guard, IndexState,
    Item, LOADED_ENTRIES_MAX, MAP_FIELDS_MAX, MapTarget, MapWrite, PINS_MAX, Pin, Put, PutKind, Record,
    RecordHash, RecordSummary, Refusal, Revision, Sibling, number_in,
};
pub use session::{Session, is_same_session};
pub use version_vector::VersionVector;
