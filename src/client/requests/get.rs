//! Reads, either direct from the replicas or through a coordinator. Slow reads are hedged.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Level, Problem, Read, ReadAnswer, Request};

use crate::client::{Client, bytes_of};
use crate::cluster::Cluster;
use crate::cluster::latency::RequestKind;
use crate::cluster::routing::Preference;
use crate::error::ReadError;
use crate::operation::outcome::AttemptOutcome;
use crate::operation::{self, Interpretation, Operation, Policy, Target};
use crate::options::{CommonOptions, ReadOptions};
use crate::read::direct::{DirectRequests, DirectResult, ReplicaIds};
use crate::results::reading::Reading;
use starling_core::ring::entry::Name;

/// A client hedges, and reads directly, once it has timed this many reads.
const READS_BEFORE_HEDGING: u32 = 32;

/// A read request. Set any options, then await it. Created by [`Client::get`](crate::Client::get).
#[derive(Clone)]
#[must_use = "a get does nothing until it is awaited"]
pub struct Get {
    cluster: Arc<Cluster>,
    key: Bytes,
    options: ReadOptions,
}

impl Client {
    /// Performs one direct read from the named nodes, whether or not they are replicas of the key. Returns
    /// `None` unless they agree.
    #[doc(hidden)]
    pub async fn get_from(
        &self,
        key: &Bytes,
        atomic: bool,
        names: &[String],
        deadline: Duration,
    ) -> Option<ReadAnswer> {
        let mut nodes = ReplicaIds::new();
        for name in names {
            nodes.push(self.node(&Name::new(name.clone()).ok()?).await?);
        }
        let now = self.cluster.now();
        match DirectRequests::send(&self.cluster, key, atomic, nodes, now, now + deadline)
            .result(&self.cluster, now + deadline)
            .await
        {
            DirectResult::Agreed(answer) => Some(answer),
            DirectResult::Failed | DirectResult::Pending => None,
        }
    }

    /// Reads a key. The result holds all of its concurrent values, and the [`Context`] that a write needs to
    /// replace them.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use starling::client::Level;
    ///
    /// let reading = client.get("greeting").r(Level::All).await?;
    /// match reading.single() {
    ///     Ok(None) => println!("nothing there"),
    ///     Ok(Some(value)) => println!("{value:?}"),
    ///     Err(conflict) => println!("{conflict}; the latest is {:?}", reading.latest()),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn get(&self, key: impl AsRef<[u8]>) -> Get {
        Get::new(Arc::clone(&self.cluster), bytes_of(key))
    }
}

impl Get {
    pub(crate) fn new(cluster: Arc<Cluster>, key: Bytes) -> Get {
        let options = ReadOptions::new(&cluster.options.deadlines);
        Get { cluster, key, options }
    }

    /// Sets the consistency level: how many replicas must reply. Default: a majority.
    pub fn r(mut self, level: Level) -> Get {
        self.options.r = level;
        self
    }

    /// Makes the read atomic: the result is stored on a majority of the replicas before it is returned, so no
    /// later majority read can return an older state. This costs a write to each replica that does not have
    /// the result yet.
    pub fn atomic(mut self) -> Get {
        self.options.atomic = true;
        self
    }

    /// Always sends the read through a coordinator, for example to test whether that node can reach the
    /// replicas.
    ///
    /// By default, a client switches to *direct reads* after its first 32 reads: it queries a majority of the
    /// replicas itself, and falls back to a coordinator only if they disagree or are slow. This saves a round
    /// trip and gives the same guarantees. The client still uses a coordinator if:
    ///
    /// * the read uses a consistency level other than a majority, or allows only one attempt;
    /// * the read is atomic, and over a quarter of such direct reads have lately failed;
    /// * `ConnectOptions::via` is set, or `ConnectOptions::hedge` is false;
    /// * the nearest replicas are not connected yet, or are not a majority, as when each site has one;
    /// * more writes than reads are in flight, because sending them together keeps the batches large;
    /// * too few replicas are eligible. A replica is not eligible if it has declined a direct read in
    ///   the last 200 ms, for example because the key is a compare-and-set key or a ring change is moving it.
    pub fn coordinated(mut self) -> Get {
        self.options.coordinated = true;
        self
    }

    /// Sets the time limit, including retries. Default: [`Deadlines::request`](crate::Deadlines::request).
    pub fn deadline(mut self, deadline: Duration) -> Get {
        self.options.common.deadline = deadline;
        self
    }

    /// Sets the maximum number of attempts, including hedged requests. Default: as many as fit before the
    /// deadline.
    pub fn attempts(mut self, max: u32) -> Get {
        self.options.common.attempts = max;
        self
    }

    /// Sets how long to keep retrying after a node reports that too few of the key's replicas are available,
    /// for example because they are unreachable.
    ///
    /// Default: until the deadline, since the replicas may come back. Interactive programs may prefer a short
    /// wait; the error names the missing replicas.
    pub fn wait_for_owners(mut self, at_most: Duration) -> Get {
        self.options.common.wait_for_owners = at_most;
        self
    }

    /// See [`Read::context_only`].
    pub(crate) fn context_only(mut self, context_only: bool) -> Get {
        self.options.context_only = context_only;
        self
    }

    pub(crate) async fn run(self) -> Result<Reading, ReadError> {
        let (started, options) = (self.cluster.now(), self.options.common);
        let admitted =
            operation::admit(&self.cluster, &self.cluster.read_throttle, 1, options.deadline).await;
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
        let Get { cluster, key, options } = self;
        let is_futile = options.atomic && !cluster.direct_read_credit.allows_read();
        if is_futile || options.coordinated || options.common.attempts <= 1 || !may_hedge(cluster) {
            return None;
        }
        let (now, deadline) = (cluster.now(), started + options.common.deadline);
        let (replicas, late_after) = crate::read::direct::choose_replicas(cluster, key, options.r, now)?;
        // Leave at least half of the time for the coordinator.
        let hedge_at = now + hedge_within_limits(late_after, cluster).min(deadline.since(now) / 2);
        Some(DirectAttempt {
            requests: DirectRequests::send(cluster, key, options.atomic, replicas, now, deadline),
            hedge_at,
        })
    }

    /// Waits for a direct read. If it fails, falls back to a coordinator. If it is slow, also asks a
    /// coordinator and takes the first result.
    async fn finish_directly(&self, started: Moment, direct: DirectAttempt) -> ReadResult {
        let DirectAttempt { requests, hedge_at } = &direct;
        let succeed = |answer| Ok((answer, requests.first_replica()));
        let options = CommonOptions { attempts: self.options.common.attempts - 1, ..self.options.common };
        let result = requests.result(&self.cluster, *hedge_at).await;
        if self.options.atomic && !matches!(result, DirectResult::Pending) {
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
            if let DirectResult::Agreed(answer) = requests.result(&self.cluster, deadline).await {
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
            && let DirectResult::Agreed(answer) = requests.result(&self.cluster, deadline).await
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
        let Get { cluster, key, options } = self;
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
            preference: options.atomic.then_some(Preference::Together),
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

impl IntoFuture for Get {
    type Output = Result<Reading, ReadError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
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
