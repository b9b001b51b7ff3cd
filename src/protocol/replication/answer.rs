//! Builds the responses to reads and writes.
//!
//! The `problem` field says *why* a write was not committed, but never whether it was applied. Only the
//! outcome says that, and other attempts of the same write may have a different outcome.

use starling_core::causality::{ContextToken, Dot, Record, Refusal, Revision};
use starling_core::id::{GcEpoch, NodeId};
use starling_core::time::WallTime;
use starling_core::wire::client::{Code, Outcome, Problem, ReadAnswer, Write, Written};

use super::env::ReplicationEnv;
use crate::local_node::LocalNode;

/// Builds the response to a read from the client's view of the record.
pub(super) fn shown(
    record: Option<&Record>,
    key: &[u8],
    replies: Vec<NodeId>,
    env: &ReplicationEnv<'_>,
) -> ReadAnswer {
    shown_at(env.node.node_time(), record, key, replies, env)
}

/// Like [`shown`], with the values that have expired by this node time left out.
pub(super) fn shown_at(
    time: WallTime,
    record: Option<&Record>,
    key: &[u8],
    replies: Vec<NodeId>,
    env: &ReplicationEnv<'_>,
) -> ReadAnswer {
    let context = record.map(|record| context_to_show(record, key, env));
    let expiring = record.filter(|record| record.has_expiry());
    let record = record.map(|record| record.shown_at(time));
    let record = record.as_ref();
    let values = record.map(Record::distinct_values).unwrap_or_default();
    let expiries = expiring.zip(record).map(|(stored, shown)| stored.expiries_of(&values, shown));
    let is_lease = matches!((&values[..], expiring), ([only], Some(stored)) if stored.is_lease(only.dot));
    let mut others_expire = expiries.unwrap_or_default();
    // `values` is sorted by timestamp, so the last one is the newest.
    let expires = others_expire.pop().flatten();
    if others_expire.iter().all(Option::is_none) {
        others_expire.clear();
    }
    ReadAnswer {
        available: true,
        values,
        deleted: record.is_some_and(Record::is_tombstone),
        context,
        replies,
        problem: None,
        expires,
        others_expire,
        is_lease,
        has_expired: expiring.is_some_and(|stored| stored.expires_within(WallTime::default()..=time)),
        revision: None,
        fields: record.map(|record| record.field_tags().to_vec()).unwrap_or_default(),
    }
}

/// The revision for a peek, whose replicas have completed GC rounds up to `committed`. A closed register may be from a
/// later round, because it also spreads by repair.
pub(super) fn peeked_revision(
    record: Option<&Record>,
    committed: GcEpoch,
    env: &ReplicationEnv<'_>,
) -> Revision {
    let revision = record.map_or(Revision::UNWRITTEN, |record| record.revision_at(env.node.node_time()));
    revision.in_epoch(record.map_or(committed, |record| record.epoch().max(committed)))
}

/// The context that goes with a record's values.
fn context_to_show(record: &Record, key: &[u8], env: &ReplicationEnv<'_>) -> ContextToken {
    match record.is_counter() {
        true => env.secret.sign_read_only(record.context(), key),
        false => env.secret.sign(record.context(), key),
    }
}

/// Builds the response to a read that asks [only for the context](starling_core::wire::client::ReadMode::Context).
pub(super) fn context_of(
    record: Option<&Record>,
    key: &[u8],
    replies: Vec<NodeId>,
    env: &ReplicationEnv<'_>,
) -> ReadAnswer {
    let record = record.cloned().unwrap_or_default();
    let context = (!record.is_register()).then(|| env.secret.sign(record.context(), key));
    ReadAnswer { available: true, context, replies, ..ReadAnswer::default() }
}

/// Builds the response to a failed read.
pub(super) fn unavailable(problem: Problem) -> ReadAnswer {
    ReadAnswer { available: false, problem: Some(problem), ..ReadAnswer::default() }
}

/// The response to a write that was not committed.
pub(super) fn uncommitted(outcome: Outcome, problem: Problem) -> Written {
    without_copies(outcome, Some(problem))
}

/// A response that lists no acknowledgements.
pub(super) fn without_copies(outcome: Outcome, problem: Option<Problem>) -> Written {
    let (acks, hinted) = Default::default();
    Written { outcome, context: None, dot: None, siblings: 0, acks, hinted, problem, found: None }
}

/// Converts the local disk's refusal into a client error.
pub(super) fn problem_of(refusal: Refusal, node: &LocalNode<'_>) -> Problem {
    match Problem::from(refusal) {
        Problem { code: Code::DiskFull, .. } => Problem::new(
            Code::DiskFull,
            format!("{} is refusing writes: {refusal}", node.peers.name(node.id)),
        ),
        problem => problem,
    }
}

/// The number of values after the write `dot`, and the context for the client's next write.
pub(super) fn state_of_key(
    write: &Write,
    stored: &Record,
    dot: Dot,
    env: &ReplicationEnv<'_>,
) -> (u32, Option<ContextToken>) {
    let record = &stored.shown_at(env.node.node_time());
    // Count equal values once, as a get does. The client must not be told of a conflict when a get would
    // return a single value.
    let others = count_other_values(record, dot);
    let siblings = others.map_or_else(|| record.values().len().max(1), |others| others + 1) as u32;
    // Return the record's context only if there is no other value. If there are other values, the context
    // covers them although this client has not read them, and the client's next write would erase them. Nor has
    // it seen the total of a counter.
    let is_only_value = others == Some(0) && !stored.is_counter() && !write.mutation.is_increment();
    planted!(ContextOfSiblings => let is_only_value = true);
    if is_only_value {
        (siblings, Some(env.secret.sign(record.context(), &write.key)))
    } else {
        (siblings, write.mutation.context().cloned())
    }
}

/// The number of values that a get would return besides the one written with `dot`. Equal values count once,
/// and deletions do not count. Returns `None` if the write is already superseded.
fn count_other_values(record: &Record, dot: Dot) -> Option<usize> {
    let own = record.siblings().iter().find(|sibling| sibling.dot == dot)?;
    if record.siblings().len() == 1 {
        return Some(0);
    }
    Some(record.values().iter().filter(|value| own.value.as_ref() != Some(*value)).count())
}
