//! Membership's outputs.

use starling_core::id::NodeId;
use starling_core::ring::entry::Entry;
use starling_core::wire::boot::BootRecord;
use starling_core::wire::gossip::Gossip;
use starling_storage::op::MetaEntry;

use crate::output::{Destination, Notice};

/// Identifies one [`Effect::Persist`] until it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistToken(pub u64);

/// An action that membership asks its caller to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a message; it may be lost.
    Send { to: Destination, message: Gossip },
    /// Write these metadata entries atomically (`None` removes a key), then call `Membership::persisted`.
    Persist {
        /// Passed back to `Membership::persisted`.
        token: PersistToken,
        /// Keys and their new values.
        entries: Vec<MetaEntry>,
    },
    /// Report an event to operators.
    Notice(Notice),
    /// The member entries from which the ring is computed have changed, and the change is durable: recompute
    /// the ring view. Only emitted after `Bootstrapped`.
    Changed,
    /// Another process is running under this identity with a higher amnesia generation (the variant's value).
    /// This process must exit.
    Fenced(u32),
    /// A member remembers a boot record that proves this run stale: the process was started from an old copy
    /// of its data directory, or alongside another process with the same identity. It must exit.
    Denied { by: NodeId, remembers: BootRecord },
    /// This node is new, but an existing member already has its name. This process must exit.
    NameTaken(Box<Entry>),
    /// A member has confirmed this node's boot claim: it knows of no later boot record.
    ClaimConfirmed(NodeId),
    /// This run is now durably marked as confirmed, so it may acknowledge requests; see
    /// `Membership::confirm_run`.
    RunConfirmed,
    /// The cluster and the entries of all its initial members are durable: build the ring from
    /// those entries and start serving. Emitted once per run.
    Bootstrapped,
}
