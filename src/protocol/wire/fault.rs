//! Network faults that the lab can ask a node to inject below QUIC.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The direction of traffic, relative to the node that has the fault rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From the peer to this node. Supports only `cut` and `loss_per_mille`.
    Inbound,
    /// From this node to the peer.
    Outbound,
}

/// The network faults to inject on one link. The default injects none. Probabilities are per mille and apply
/// to each datagram independently.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fault {
    /// Drops every datagram.
    pub cut: bool,
    /// Mean delay in milliseconds. Outbound only.
    pub delay_ms: u32,
    /// Each delay is drawn uniformly from `delay_ms` ± `jitter_ms`, and is never negative. Datagrams are
    /// delayed independently, so jitter also reorders them. Outbound only.
    pub jitter_ms: u32,
    /// The probability that a datagram is dropped.
    pub loss_per_mille: u16,
    /// The probability that a datagram is sent twice. Outbound only.
    pub duplicate_per_mille: u16,
    /// The probability that a datagram is held back until later ones have overtaken it. Outbound only.
    pub reorder_per_mille: u16,
}

impl Fault {
    /// Whether no fault is set.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Fault::default()
    }
}

/// Counts of the datagrams affected by each kind of fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Injected {
    /// Dropped because the link was cut.
    pub cut: u64,
    /// Dropped by random loss.
    pub lost: u64,
    /// Delayed, including those held back for reordering.
    pub delayed: u64,
    /// Delivered twice.
    pub duplicated: u64,
    /// Held back so that later datagrams overtook them.
    pub reordered: u64,
    /// Dropped because the delay queue was full. Always zero in the counters of a single rule.
    pub overflowed: u64,
}

/// An active fault rule and its counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultRule {
    /// The peer's address.
    pub peer: SocketAddr,
    /// The direction the rule applies to.
    pub direction: Direction,
    /// The faults to inject.
    pub fault: Fault,
    /// The faults injected since the rule was set.
    pub injected: Injected,
}
