//! The checks that keep a wrong clock, on a client or on this node, from affecting expiry and deduplication.
//! See `docs/design/time.md`.

use starling_core::causality::{OperationId, Record, START_ERROR_MAX};
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::wire::client::{Code, Problem, Write};

use crate::local_node::LocalNode;
use crate::membership::TimeSource;

/// Refuses a write whose client has a wrong estimate of node time, or whose expiry time cannot be verified.
///
/// Only the node that the client is connected to checks this, because the client can resynchronise with that
/// node. If a replica repeated all of it for a forwarded write, it might refuse every attempt.
pub(super) fn check_write(write: &Write, node: &LocalNode<'_>) -> Result<(), Problem> {
    let time = node.time();
    if !time.is_known() && write.expires().is_some() {
        return Err(unknown_time("write a TTL", node));
    }
    let error_ms = write.sent.filter(|_| time.is_known()).map_or(0, |sent| sent.offset_from(time.now));
    if u128::from(error_ms.unsigned_abs()) > CLOCK_SKEW_MAX.as_millis() {
        return Err(wrong_estimate(error_ms));
    }
    check_start(write.operation, write.attempt, node)
}

/// Refuses to coordinate an operation from the future, whose mark would evict the record's other marks.
///
/// A node that does not know the time cannot [check](check_write) a client's estimate, and may have supplied it.
/// It forwards the write, so that a second clock gets a say. If that node does not know the time either, its
/// clock counts only while it is starting: two clocks that disagree must not block writes for good.
pub(super) fn check_not_ahead(operation: OperationId, node: &LocalNode<'_>) -> Result<(), Problem> {
    let time = node.time();
    if time.source == TimeSource::Unverified || operation.started <= time.now.plus(START_ERROR_MAX) {
        return Ok(());
    }
    let message = format!(
        "the write's timestamp is {} ms ahead of the time on {}; try another node, and check the nodes' clocks",
        operation.started.offset_from(time.now),
        node.peers.name(node.id)
    );
    Err(Problem::new(Code::NotReady, message))
}

/// Refuses a client's write that a node which has only just started cannot forward. No second clock would get a
/// say, and the node is about to learn the time.
pub(super) fn check_unforwarded(write: &Write, node: &LocalNode<'_>) -> Result<(), Problem> {
    let has_other_replicas = || node.slots.of_key(&write.key).read_set().len() > 1;
    if node.time().source == TimeSource::FirstPings && !write.mutation.is_increment() && has_other_replicas()
    {
        return Err(unknown_time("write on its own yet", node));
    }
    Ok(())
}

/// Refuses a bulk insert unless its start can be verified. Inserts are not forwarded.
pub(super) fn check_insert(operation: OperationId, node: &LocalNode<'_>) -> Result<(), Problem> {
    if node.time().is_known() { check_start(operation, 1, node) } else { Err(unknown_time("import", node)) }
}

/// Refuses an operation from the future, and a first attempt from the past.
fn check_start(operation: OperationId, attempt: u32, node: &LocalNode<'_>) -> Result<(), Problem> {
    let (time, started) = (node.time(), operation.started);
    let is_off =
        started > time.now.plus(START_ERROR_MAX) || attempt <= 1 && started < time.now.minus(START_ERROR_MAX);
    if time.is_known() && is_off { Err(wrong_estimate(started.offset_from(time.now))) } else { Ok(()) }
}

/// Refuses to decide which of a record's values have expired, if node time is unknown.
pub(super) fn check_expiry(record: &Record, node: &LocalNode<'_>) -> Result<(), Problem> {
    if record.has_expiry() && !node.time().is_known() {
        Err(unknown_time("serve values with a TTL", node))
    } else {
        Ok(())
    }
}

/// Every version of the client library reacts to this code by fetching node time and starting over.
fn wrong_estimate(error_ms: i64) -> Problem {
    let direction = if error_ms < 0 { "behind" } else { "ahead of" };
    let message =
        format!("the write's timestamp is {} ms {direction} node time; try again", error_ms.unsigned_abs());
    Problem::new(Code::OperationExpired, message)
}

fn unknown_time(action: &str, node: &LocalNode<'_>) -> Problem {
    let message = format!(
        "{} cannot {action}, because it has not heard a majority of clocks that agree since it \
         started; start the nodes that are down, or correct the clocks",
        node.peers.name(node.id)
    );
    Problem::new(Code::NotReady, message)
}
