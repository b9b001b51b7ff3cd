//! The Starling client library.
//!
//! Start with [`Client`]. [`Client::set`] stores a value in place of the current one. If the new value depends on
//! the old one, use [`Client::update`]: it reads the key's current values, passes them to your closure, and
//! writes the result back with the causal [`Context`] of the read, so it never overwrites a value that you have
//! not seen. `docs/applications/which-write.md` compares all kinds of writes.
//!
//! The futures work on any async runtime. Background tasks run on async-std's threads.
//!
//! This is the only module that an application needs: it re-exports every type that its functions take or
//! return. In its names, an *owner* is a replica: one of the nodes that store a key. To *reap* is to garbage-collect
//! tombstones, and a *subtotal* is a counter's partial sum.
//!
//! | purpose | types |
//! | --- | --- |
//! | connecting | [`Client`], [`ConnectOptions`], [`Deadlines`], [`Credentials`]; [`Authority`] for development |
//! | reading | [`Get`], [`GetMany`], [`Reading`], [`Level`]; [`List`], [`KeyPage`] |
//! | watching | [`Watch`], [`Changes`], [`WatchEvent`], [`Cursor`] |
//! | writing | [`Set`], [`Updated`], [`Edit`], [`Put`], [`Receipt`], [`Context`] |
//! | maps and sets that merge | [`Map`], [`FieldValue`] |
//! | deleting a prefix | [`DeletePrefix`], [`PrefixDeletion`], [`DeletePrefixError`] |
//! | conditional writes (CAS) | [`Condition`], [`ConditionalPut`], [`Decided`], [`Found`] |
//! | atomic read-modify-write | [`AtomicKey`], [`AtomicEntry`], [`Revision`] |
//! | transactions across keys | [`Transaction`], [`Entries`], [`When`], [`Transacted`] |
//! | leases | [`Acquired`], [`Lease`] |
//! | errors | [`ConnectError`], [`ReadError`], [`WriteError`], [`UpdateError`], [`Problem`] |
//! | inspecting the cluster | [`Topology`], [`MemberView`], [`Status`], [`Explanation`], [`AdminRequest`] |
//!
//! ```text
//! requests ─▶ transaction ─▶ atomic ─▶ write ─▶ read ─▶ operation: attempts, retries, hedging, the overall outcome
//!                                                          │
//!                                                          ▼
//!                                                       cluster ─▶ Connection ─▶ platform ═══ QUIC ═══ node
//! ```

#![warn(missing_docs)]

mod atomic;
mod batch;
mod client;
mod cluster;
mod error;
mod lock;
mod operation;
mod options;
#[doc(hidden)]
pub mod platform;
mod positions;
mod read;
mod requests;
mod results;
mod retry;
#[cfg(feature = "system")]
#[doc(hidden)]
pub mod system;
mod transaction;
mod watch;
mod watch_group;
mod write;

pub use atomic::entry::AtomicEntry;
pub use client::Client;
/// An alias of [`UpdateError::Unmerged`], the one [`UpdateError`] variant that is not a failure. The change
/// **is committed**, but the key still has concurrent values. Do not retry the update: that would apply the
/// change twice.
pub use error::UpdateError::Unmerged as CommittedWithConflict;
pub use error::{
    AdminError, AskError, ConnectError, ReadError, SeedError, UnknownOutcome, Unmerged, UnmergedReason,
    UpdateError, WriteError,
};
pub use options::Deadlines;
pub use requests::atomic_key::AtomicKey;
pub use requests::conditional_put::ConditionalPut;
#[doc(hidden)]
pub use requests::decisions::{DecisionTracker, TrackerError, TrackerState};
pub use requests::delete_prefix::{DeletePrefix, DeletePrefixError, PrefixDeletion};
pub use requests::get::Get;
pub use requests::get_many::GetMany;
pub use requests::lease::{Acquired, Lease};
pub use requests::list::{KeyPage, List};
pub use requests::map::{FieldValue, Map};
pub use requests::put::Put;
pub use requests::set::Set;
pub use requests::transaction::Transaction;
pub use requests::update::{Edit, Updated};
pub use requests::when::{Transacted, When};
pub use results::context::{BadContext, Context};
pub use results::decided::{Decided, Found};
pub use results::reading::{Conflict, Reading};
pub use results::receipt::Receipt;
#[cfg(feature = "system")]
#[doc(inline)]
pub use system::{by_name::OptionsError, connect::ConnectOptions};
#[doc(hidden)]
pub use transaction::clauses::{Concluded, Effect};
pub use transaction::entries::Entries;
pub use watch::{BadCursor, Changes, Cursor, Watch, WatchEvent};

// Keys, values and versions.
pub use bytes::Bytes;
pub use starling_core::causality::{
    Condition, ContextToken, Dot, OperationId, OperationMark, Operations, Record, RecordHash, Revision,
    Sibling, VersionVector,
};
pub use starling_core::time::{Timestamp, WallTime};
#[doc(hidden)]
pub use starling_core::wire::client::Reason;
pub use starling_core::wire::client::{Code, Level, Outcome, Problem, ReadAnswer, Written};

// Nodes, the ring and its state.
pub use starling_core::id::{Actor, ClusterId, GcEpoch, Incarnation, NodeId, Place};
pub use starling_core::ring::entry::{Entry, Name, Phase, Stage};
pub use starling_core::ring::member::{BadWeight, BadZone, Weight, Zone};
pub use starling_core::ring::replicas::{BadReplicas, Replicas};
pub use starling_core::ring::slot::{NoSuchSlot, Slot};
pub use starling_core::wire::client::{
    AdminAnswer, AdminRequest, Direction, Explanation, Fault, FaultRule, GcCause, GcStatus, GcWait, Health,
    Injected, MemberView, Obstacle, ReplicaView, Status, Topology,
};
// For the lab and the gateways.
#[doc(hidden)]
pub use starling_core::wire::client::{ClientFault, ClientFaultSource};

// Certificates and sockets.
#[cfg(feature = "system")]
pub use starling_transport::{
    authority::{Authority, AuthorityError, CredentialPaths, Issued},
    certificate::{Credentials, CredentialsError, FileRole},
    error::BindError,
    identity::{Identity, IdentityError, Role},
    scope::{BadScope, Scope},
    validity::Lifetime,
};
