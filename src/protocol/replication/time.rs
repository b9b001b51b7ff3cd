//! The checks that keep a wrong clock, on a client or on this node, from affecting expiry and deduplication.
//! See `docs/design/time.md`.

use starling_core::causality::{OperationId, Record, START_ERROR_MAX};
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::NodeId;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{Code, Level, Problem, Write};

use super::quorum::Quorum;
use crate::disk_tracker::Reply;
use crate::local_node::LocalNode;
use crate::membership::{ReportedTime, TimeSource};

/// Refuses a write whose client has a wrong estimate of node time, or whose expiry time cannot be verified.
///
/// Only the node that the client is connected to checks this, because the client can resynchronise with that
/// node. If a replica repeated all of it for a forwarded write, it might refuse every attempt.
pub(super) fn check_write(write: &Write, node: &mut LocalNode<'_>) -> Result<(), Problem> {
    let time = node.time();
    check_knows_time(write, node)?;
    // Before the client's estimate is judged, because the client would adopt this node's time.
    check_replicas_agree(write, node)?;
    let error_ms = write.sent.filter(|_| time.is_known()).map_or(0, |sent| sent.offset_from(time.now));
    if u128::from(error_ms.unsigned_abs()) > CLOCK_SKEW_MAX.as_millis() {
        return Err(wrong_estimate(error_ms));
    }
    check_start(write.operation, write.attempt, node)
}

/// Refuses a TTL if node time is unknown. A coordinator could neither [check the estimate](check_estimate) of a forwarded
/// write, nor notice a replica that disputes it.
pub(super) fn check_knows_time(write: &Write, node: &LocalNode<'_>) -> Result<(), Problem> {
    if write.expires().is_some() && !node.time().is_known() {
        Err(unknown_time("write a TTL", node))
    } else {
        Ok(())
    }
}

/// Supplies the estimate of a client that has sent none, usually because it has just adopted this node's time. If that
/// time has jumped lately, the client may have adopted it before the jump.
pub(super) fn assume_estimate(write: &mut Write, node: &LocalNode<'_>) {
    if write.sent.is_none() && write.expires().is_some() {
        let time = node.time();
        write.sent =
            Some(if time.is_settled || write.attempt > 1 { time.now } else { write.operation.started });
    }
}

/// The client's current estimate of node time, according to a write that has been on this node since `arrived`.
pub(super) fn estimate(write: &Write, arrived: Moment, node: &LocalNode<'_>) -> Option<WallTime> {
    write.sent.map(|sent| sent.plus(node.now.monotonic.since(arrived)))
}

/// Refuses to commit a TTL that a lagging estimate has shortened. The client's node may have shared that lag, and then
/// forwarded the write or learned the time. The client and its node may each be off by [`CLOCK_SKEW_MAX`].
pub(super) fn check_estimate(write: &Write, arrived: Moment, node: &LocalNode<'_>) -> Result<(), Problem> {
    planted!(ReplicaTimesIgnored => return Ok(()));
    let Some(estimate) = write.expires().and_then(|_| estimate(write, arrived, node)) else { return Ok(()) };
    let time = node.time();
    if time.now <= estimate.plus(2 * CLOCK_SKEW_MAX) {
        return Ok(());
    }
    let message = format!(
        "the write's timestamp is {} ms behind the time on {}, so its TTL could end early; try again",
        time.now.offset_from(estimate),
        node.peers.name(node.id)
    );
    Err(Problem::new(Code::NotReady, message))
}

/// Refuses to write a TTL if the quorum would need a replica whose node time is known to contradict this node's.
pub(super) fn check_replicas_agree(write: &Write, node: &mut LocalNode<'_>) -> Result<(), Problem> {
    if write.expires().is_none() || (write.w == Level::One && !write.mutation.is_conditional()) {
        return Ok(());
    }
    let quorum = Quorum::of_writes(&node.slots.of_key(&write.key), Level::Majority);
    let Some(dispute) = quorum.members().find_map(|replica| Dispute::known(replica, node)) else {
        return Ok(());
    };
    node.reports.unmeasured.push(dispute.replica);
    let agrees = |replica| node.can_reach(replica) && Dispute::known(replica, node).is_none();
    if quorum.is_possible(agrees) { Ok(()) } else { Err(dispute.problem(node)) }
}

/// A replica whose node time contradicts this node's. Neither can tell which of them is wrong, so the replica does not
/// count towards a quorum that depends on the time. A replica that does not know the time always counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dispute {
    pub(super) replica: NodeId,
    /// How far the replica is ahead; negative if it is behind.
    ahead_ms: i64,
}

impl Dispute {
    /// According to the time in the reply to a request that was sent at `asked` or later.
    pub(super) fn of_reply(
        replica: NodeId,
        time: Option<WallTime>,
        asked: Moment,
        node: &LocalNode<'_>,
    ) -> Option<Dispute> {
        let at = node.now.monotonic;
        Dispute::of(replica, ReportedTime { time: time?, at, delay_max: Some(at.since(asked)) }, node)
    }

    /// According to the latest pings.
    pub(super) fn known(replica: NodeId, node: &LocalNode<'_>) -> Option<Dispute> {
        Dispute::of(replica, node.peers.reported_time(replica).filter(|_| node.can_reach(replica))?, node)
    }

    fn of(replica: NodeId, report: ReportedTime, node: &LocalNode<'_>) -> Option<Dispute> {
        Some(Dispute { replica, ahead_ms: report.contradiction_ms(node.time(), node.now.monotonic)? })
    }

    /// Finds a reply whose sender disagrees with this node about which of the values in the replies have expired. If
    /// a TTL is being written, any disagreement about the time counts.
    pub(super) fn among(
        replies: &[(NodeId, Reply)],
        asked: Moment,
        writes_ttl: bool,
        node: &LocalNode<'_>,
    ) -> Option<Dispute> {
        let records = || replies.iter().filter_map(|(_, reply)| reply.record.as_ref());
        if !writes_ttl && !records().any(Record::has_expiry) {
            return None;
        }
        let own = node.node_time();
        let mut disputes =
            replies.iter().filter_map(|(from, reply)| Dispute::of_reply(*from, reply.time, asked, node));
        disputes.find(|dispute| {
            let theirs = WallTime(own.0.saturating_add_signed(dispute.ahead_ms));
            writes_ttl || records().any(|record| record.expires_within(own.min(theirs)..=own.max(theirs)))
        })
    }

    pub(super) fn problem(self, node: &LocalNode<'_>) -> Problem {
        let message = format!(
            "{} and {} disagree about the time by {} ms, so they cannot agree on when the value expires; correct \
             their clocks, or start the nodes that are down",
            node.peers.name(node.id),
            node.peers.name(self.replica),
            self.ahead_ms.unsigned_abs()
        );
        Problem::new(Code::NotReady, message)
    }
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

/// The client library reacts to this code by fetching node time and starting over.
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
