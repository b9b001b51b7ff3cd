//! Reads a key, either [directly](direct) from the replicas or through a coordinator. Slow reads are hedged.

pub(crate) mod consistent;
pub(crate) mod direct;
pub(crate) mod hold;
pub(crate) mod many;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_lite::future;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{
    Answer, AvailableKeys, Code, ListKeys, ListedKeys, Problem, RangeRequest, Read, ReadAnswer, ReadMode,
    Request,
};
use starling_core::wire::direct_read::Skipped;

use self::direct::DirectGet;
use crate::cluster::Cluster;
use crate::cluster::latency::RequestKind;
use crate::cluster::routing::Preference;
use crate::cluster::vectors::Verdict;
use crate::error::ReadError;
use crate::operation::outcome::AttemptOutcome;
use crate::operation::query::Query;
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

/// Sends one request of a listing.
pub(crate) async fn list_keys(
    cluster: &Arc<Cluster>,
    ask: ListKeys,
    options: CommonOptions,
) -> Result<ListedKeys, ReadError> {
    let extract = |answer| if let Answer::Keys(listed) = answer { Some(listed) } else { None };
    list(cluster, Query { request: ask.into(), extract }, options).await
}

/// Sends one request of a listing that may leave out slots.
pub(crate) async fn list_available(
    cluster: &Arc<Cluster>,
    ask: ListKeys,
    options: CommonOptions,
) -> Result<AvailableKeys, ReadError> {
    let extract =
        |answer| if let Answer::AvailableKeys(available) = answer { Some(*available) } else { None };
    list(cluster, Query { request: Request::Range(RangeRequest::ListAvailable(ask)), extract }, options).await
}

async fn list<T>(
    cluster: &Arc<Cluster>,
    query: Query<fn(Answer) -> Option<T>>,
    options: CommonOptions,
) -> Result<T, ReadError> {
    let target = cluster.via().map_or(Target::Any, Target::Node);
    let policy = Policy { kind: RequestKind::of(&query.request), ..cluster.policy(target, options) };
    Ok(operation::run(cluster, policy, query).await.map_err(ReadError::from)?.value)
}

/// The read of one key.
pub(crate) struct Reader<'a> {
    pub(crate) cluster: &'a Arc<Cluster>,
    pub(crate) key: Bytes,
    pub(crate) options: ReadOptions,
}

impl Reader<'_> {
    async fn run(self) -> Result<Reading, ReadError> {
        let (started, options) = (self.cluster.now(), self.options.common);
        let admitted = operation::admit(self.cluster, &self.cluster.read_throttle, 1, options.deadline).await;
        let permit = admitted.map_err(ReadError::from)?;
        let direct = self.start_directly(started);
        if let Some(direct) = &direct {
            future::yield_now().await;
            direct.send(self.cluster);
        }
        let reading = self.finish(started, direct).await?;
        permit.succeed();
        Ok(reading)
    }

    /// Starts a direct read if this request qualifies. The request must allow a second attempt, for falling
    /// back to a coordinator, and the client must have a latency estimate, to decide when to fall back.
    pub(crate) fn start_directly(&self, started: Moment) -> Option<DirectGet> {
        let Reader { cluster, key, options } = self;
        let is_futile = !cluster.direct_read_credit.allows_read()
            || options.atomic == Some(true) && !cluster.atomic_read_credit.allows_read();
        if is_futile || options.coordinated || options.common.attempts <= 1 || !may_hedge(cluster) {
            return None;
        }
        let (atomic, deadline) = (options.atomic != Some(false), started + options.common.deadline);
        DirectGet::join(cluster, key, options.r, (atomic, options.mode == ReadMode::Peek), deadline)
    }

    /// Completes the read. `direct` is its direct read, which must have been sent.
    pub(crate) async fn finish(
        &self,
        started: Moment,
        direct: Option<DirectGet>,
    ) -> Result<Reading, ReadError> {
        let (answer, node) = match direct {
            Some(direct) => self.finish_directly(started, direct).await?,
            None => self.ask_coordinator(started, self.options.common, &[]).await?,
        };
        Ok(Reading::new(self.key.clone(), answer, node))
    }

    /// Updates the credits that decide whether further direct reads are worth trying.
    fn record(&self, verdict: &Verdict) {
        self.cluster.direct_read_credit.record(!matches!(verdict, Verdict::Skipped(Skipped::Declined)));
        if self.options.atomic == Some(true) {
            self.cluster.atomic_read_credit.record(matches!(verdict, Verdict::Agreed(..)));
        }
    }

    /// Waits for a direct read. If it fails, falls back to a coordinator. If it is slow, also asks a
    /// coordinator and takes the first result.
    async fn finish_directly(&self, started: Moment, mut direct: DirectGet) -> ReadResult {
        let (Reader { cluster, key, .. }, sender) = (self, direct.first_replica());
        let options = CommonOptions { attempts: self.options.common.attempts - 1, ..self.options.common };
        let deadline = started + options.deadline;
        // One of many keys may have waited for its turn since it joined the vector.
        direct.deadline = deadline;
        let verdict = direct.final_verdict(cluster, key, |direct| direct.hedge_at(cluster)).await;
        match verdict.inspect(|verdict| self.record(verdict)) {
            Some(Verdict::Agreed(answer, _)) => return Ok((answer, sender)),
            Some(_) => return self.ask_coordinator(started, options, &[]).await,
            None => {}
        }
        let (slow_replicas, mut has_ended) = (direct.slow_replicas(), false);
        let late = async {
            if let Some(Verdict::Agreed(answer, _)) = direct.final_verdict(cluster, key, |_| deadline).await {
                return Ok((answer, sender));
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
            && let Some(Verdict::Agreed(answer, _)) = direct.final_verdict(cluster, key, |_| deadline).await
        {
            return Ok((answer, sender));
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
        let read = Read { key: key.clone(), r: options.r, atomic: options.atomic, mode: options.mode };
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

fn may_hedge(cluster: &Cluster) -> bool {
    cluster.options.hedge
        && cluster.options.via.is_none()
        && cluster.first_reads.load(Ordering::Relaxed) >= READS_BEFORE_HEDGING
}

impl Operation for Read {
    type Output = ReadAnswer;

    fn request(&self, _attempt: u32) -> Request {
        Request::from(self.clone())
    }

    fn interpret(&mut self, answer: Answer) -> Interpretation<ReadAnswer> {
        match answer {
            Answer::Read(answer) if answer.available => Interpretation::Success(answer),
            // Such a reading has no revision, and never reaches the application.
            Answer::Busy if self.mode == ReadMode::Peek => Interpretation::Success(ReadAnswer::default()),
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
