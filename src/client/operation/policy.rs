//! The settings in which the kinds of operation differ.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::time::Moment;

use crate::cluster::latency::RequestKind;
use crate::cluster::routing::Preference;
use crate::cluster::throttle::Throttle;
use crate::options::CommonOptions;

/// Which nodes may receive an operation's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target<'a> {
    /// A replica of the key if possible; otherwise any node, which forwards the request.
    Key(&'a [u8]),
    /// This node and no other.
    Node(NodeId),
    Any,
}

/// The effect of an attempt, which restricts the retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    None,
    /// Any replica can deduplicate a retry.
    Write,
    /// Only the node that may have executed an attempt can deduplicate a retry.
    Increment,
}

/// Where and when an operation sends its attempts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy<'a> {
    pub(crate) target: Target<'a>,
    pub(crate) options: CommonOptions,
    pub(crate) kind: RequestKind,
    pub(crate) effect: Effect,
    /// How long to wait for an attempt's response before sending the next attempt in parallel.
    pub(crate) patience: Duration,
    /// If set, the second attempt starts once the first is late, but no sooner than this.
    pub(crate) hedge_min: Option<Duration>,
    /// No attempt starts at or after this time.
    pub(crate) last_start: Moment,
    /// `None` follows the client's writes if there are any, and otherwise picks the least busy replica.
    pub(crate) preference: Option<Preference>,
    /// The node for the first attempt, if routing must not choose it.
    pub(crate) first_node: Option<NodeId>,
    /// Nodes to try only after the others.
    pub(crate) avoided: &'a [NodeId],
    /// The throttle, and how much of its limit the operation takes.
    pub(crate) throttle: Option<(&'a Throttle, usize)>,
}

impl Policy<'_> {
    /// The policy of a query. It has no throttle, because queries are needed most when the cluster is overloaded.
    pub(crate) fn new(target: Target<'_>, options: CommonOptions, patience: Duration) -> Policy<'_> {
        Policy {
            target,
            options,
            kind: RequestKind::Other,
            effect: Effect::None,
            patience,
            hedge_min: None,
            last_start: Moment::NEVER,
            preference: None,
            first_node: None,
            avoided: &[],
            throttle: None,
        }
    }
}
