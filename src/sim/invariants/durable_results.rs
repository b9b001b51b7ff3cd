//! Part of invariant 35: the result of an atomic read is durable on a majority of the key's replicas.
//!
//! A client notices an early response only if a replica crashes just then, and the next read misses the other one. So
//! each response is compared with the synced logs of all replicas. Its context covers its values and its deletions.

use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::wire::client::{Answer, KeyRequest, Request};
use starling_protocol::node::Node;

use crate::hosts::Hosts;
use crate::observer::Observer;

/// Whether `answer`, from the coordinator of an atomic read, shows a write that no majority has synced.
pub(crate) fn is_early_result(
    node: &Node,
    hosts: &Hosts,
    observer: &Observer,
    ask: &Request,
    answer: &Answer,
) -> bool {
    let (Request::Key(KeyRequest::Read(read)), Answer::Read(answer)) = (ask, answer) else { return false };
    let context = answer.context.as_ref().and_then(|token| token.peek());
    let (Some(context), Some(view)) = (context, node.ring_view()) else { return false };
    let slot = view.slot(Slot::of_key(&read.key));
    // During a ring change, the old replicas decide whether a level is a majority.
    let is_of_majority = || slot.quorum_sets().next().is_some_and(|old| 2 * read.r.of(old.len()) > old.len());
    // A node that has left may have replied before its machine was given to another.
    let has_result = |id: &&NodeId| {
        hosts.index_of(**id).is_none_or(|host| observer.may_have_synced(host, &read.key, &context))
    };
    read.atomic.unwrap_or_else(is_of_majority)
        && slot.quorum_sets().any(|set| 2 * set.iter().filter(has_result).count() <= set.len())
}
