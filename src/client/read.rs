//! Reads a key, either [directly](direct) from the replicas or through a coordinator. Slow reads are hedged.

pub(crate) mod direct;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Problem, Read, ReadAnswer, Request};

use self::direct::{DirectRequests, DirectResult};
use crate::cluster::Cluster;
use crate::cluster::latency::RequestKind;
use crate::cluster::routing::Preference;
use crate::error::ReadError;
use crate::operation::outcome::AttemptOutcome;
use crate::operation::{self, Interpretation, Operation, Policy, Target};
use crate::options::{CommonOptions, ReadOptions};
use crate::results::reading::Reading;

/// A client hedges, and reads directly, once it has timed this many reads.
const READS_BEFORE_HEDGING: u32 = 32;

pub(crate) fn read(
    cluster: &Arc<Cluster>,
    key: Bytes,
    options: ReadOptions,
) -> impl Future<Output = Result<Reading, ReadError>> {
    Reader { cluster, key, options }.run()
}

struct Reader<'a> {
    cluster: &'a Arc<Cluster>,
    key: Bytes,
    options: ReadOptions,
}

impl Reader<'_> {
    async fn run(self) -> Result<Reading, ReadError> {
        let (started, options) = (self.cluster.now(), self.options.common);
        let admitted = operation::admit(self.cluster, &self.cluster.read_throttle, 1, options.deadline).await;
        let permit = admitted.map_err(ReadError::from)?;
        let (answer, node) = match self.start_directly(started) {
            Some(direct) => self.finish_directly(started, direct).await?,
            None => self.ask_coordinator(started, options, &[]).await?,
        };
        permit.succeed();
        Ok(Reading::new(self.key, answer, node))
    }

    /// Starts a direct read if this request qualifies. The request must allow a second attempt, for falling
    /// back to a coordinator, and the client must have a latency estimate, to decide when to fall back.
    fn start_directly(&self, started: Moment) -> Option<DirectAttempt> {
        let Reader { cluster, key, options } = self;
        let is_futile = options.atomic == Some(true) && !cluster.direct_read_credit.allows_read();
        if is_futile || options.coordinated || options.common.attempts <= 1 || !may_hedge(cluster) {
            return None;
        }
        let (now, deadline) = (cluster.now(), started + options.common.deadline);
        let (replicas, late_after) = direct::choose_replicas(cluster, key, options.r, now)?;
        // Leave at least half of the time for the coordinator.
        let hedge_at = now + hedge_within_limits(late_after, cluster).min(deadline.since(now) / 2);
        Some(DirectAttempt {
            requests: DirectRequests::send(
                cluster,
                key,
                options.atomic != Some(false),
                replicas,
                now,
                deadline,
            ),
            hedge_at,
        })
    }

    /// Waits for a direct read. If it fails, falls back to a coordinator. If it is slow, also asks a
    /// coordinator and takes the first result.
    async fn finish_directly(&self, started: Moment, direct: DirectAttempt) -> ReadResult {
        let DirectAttempt { requests, hedge_at } = &direct;
        let succeed = |answer| Ok((answer, requests.first_replica()));
        let options = CommonOptions { attempts: self.options.common.attempts - 1, ..self.options.common };
        let result = requests.result(self.cluster, *hedge_at).await;
        if self.options.atomic == Some(true) && !matches!(result, DirectResult::Pending) {
            self.cluster.direct_read_credit.record(matches!(result, DirectResult::Agreed(_)));
        }
        match result {
            DirectResult::Agreed(answer) => return succeed(answer),
            DirectResult::Failed => return self.ask_coordinator(started, options, &[]).await,
            DirectResult::Pending => {}
        }
        let (slow_replicas, deadline) = (requests.slow_replicas(), started + options.deadline);
        let mut has_ended = false;
        let late = async {
            if let DirectResult::Agreed(answer) = requests.result(self.cluster, deadline).await {
                return succeed(answer);
            }
            has_ended = true;
            future::pending().await
        };
        // Boxed, so that this rare case does not inflate the future of every read.
        let first = Box::pin(future::or(late, self.ask_coordinator(started, options, &slow_replicas))).await;
        // The coordinated read has failed, but the direct read may still succeed before the deadline.
        if matches!(first, Err(ReadError::Unavailable(_)))
            && !has_ended
            && options.wait_for_owners >= options.deadline
            && let DirectResult::Agreed(answer) = requests.result(self.cluster, deadline).await
        {
            return succeed(answer);
        }
        first
    }

    async fn ask_coordinator(
        &self,
        started: Moment,
        common: CommonOptions,
        slow_nodes: &[NodeId],
    ) -> ReadResult {
        let Reader { cluster, key, options } = self;
        let read = Read {
            key: key.clone(),
            r: options.r,
            atomic: options.atomic,
            context_only: options.context_only,
        };
        let policy = Policy {
            kind: RequestKind::Read(options.r),
            hedge_min: may_hedge(cluster).then_some(cluster.options.deadlines.hedge_min),
            // A gateway's reads gain most from sharing a coordinator and its datagrams.
            preference: (options.atomic == Some(true)).then_some(Preference::Together),
            avoided: slow_nodes,
            throttle: Some((&cluster.read_throttle, 1)),
            ..cluster.policy(cluster.via().map_or(Target::Key(key), Target::Node), common)
        };
        // Boxed, because most reads are direct, and their futures should stay small.
        let success = Box::pin(operation::run_admitted(cluster, policy, started, read))
            .await
            .map_err(ReadError::from)?;
        if cluster.first_reads.load(Ordering::Relaxed) < READS_BEFORE_HEDGING {
            cluster.first_reads.fetch_add(1, Ordering::Relaxed);
        }
        Ok((success.value, success.node))
    }
}

/// The response, and the node that sent the values.
type ReadResult = Result<(ReadAnswer, NodeId), ReadError>;

/// A direct read in flight.
struct DirectAttempt {
    requests: DirectRequests,
    /// When to send a hedged request to a coordinator.
    hedge_at: Moment,
}

fn may_hedge(cluster: &Cluster) -> bool {
    cluster.options.hedge
        && cluster.options.via.is_none()
        && cluster.first_reads.load(Ordering::Relaxed) >= READS_BEFORE_HEDGING
}

fn hedge_within_limits(after: Duration, cluster: &Cluster) -> Duration {
    let deadlines = &cluster.options.deadlines;
    after.max(deadlines.hedge_min).min(deadlines.patience)
}

impl Operation for Read {
    type Output = ReadAnswer;

    fn request(&self, _attempt: u32) -> Request {
        Request::Read(self.clone())
    }

    fn interpret(&mut self, answer: Answer) -> Interpretation<ReadAnswer> {
        match answer {
            Answer::Read(answer) if answer.available => Interpretation::Success(answer),
            Answer::Read(answer) => {
                let no_reason = || Problem::new(Code::Unavailable, "too few of the key's replicas replied");
                let problem = answer.problem.unwrap_or_else(no_reason);
                Interpretation::Failure(AttemptOutcome::NotApplied, problem)
            }
            Answer::Refused(problem) => Interpretation::Failure(AttemptOutcome::NotApplied, problem),
            _ => Interpretation::wrong_kind(),
        }
    }
}
