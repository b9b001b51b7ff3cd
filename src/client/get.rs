//! Reads: answered by a quorum, hedged when they are slow.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::cluster::Cluster;
use super::error::ReadError;
use super::operation::{self, Interpretation, Operation, Target};
use super::options::ReadOptions;
use super::outcome::AttemptOutcome;
use super::reading::Reading;
use super::throttle::Throttle;
use crate::protocol::id::NodeId;
use crate::protocol::wire::client::{Answer, Code, Level, Problem, Read, ReadAnswer, Request};

/// A read to be awaited, after its options are set. See [`Client::get`](super::Client::get).
#[derive(Clone)]
#[must_use = "a get does nothing until it is awaited"]
pub struct Get {
    cluster: Arc<Cluster>,
    key: Bytes,
    options: ReadOptions,
}

impl Get {
    pub(super) fn new(cluster: Arc<Cluster>, key: Bytes) -> Get {
        let options = ReadOptions::new(&cluster.options.deadlines);
        Get { cluster, key, options }
    }

    /// How many owners must reply. Default: a majority.
    pub fn r(mut self, level: Level) -> Get {
        self.options.r = level;
        self
    }

    /// Makes reads atomic: what is returned is on a majority of the owners before the read ends, so no later majority
    /// read returns an older state. Costs a write to the owners that do not have it yet.
    pub fn atomic(mut self) -> Get {
        self.options.atomic = true;
        self
    }

    /// The time limit for all attempts together. Default: [`Deadlines::request`](super::Deadlines::request).
    pub fn deadline(mut self, deadline: Duration) -> Get {
        self.options.common.deadline = deadline;
        self
    }

    /// The most attempts, hedges included. Default: as many as fit before the deadline.
    pub fn attempts(mut self, max: u32) -> Get {
        self.options.common.attempts = max;
        self
    }

    /// How long to keep trying after a node answered that too few owners of the key can serve it: they cannot be
    /// reached, or their disks are full. Default: until the deadline, because they may come back. A short time suits
    /// interactive programs: the error names the missing owners.
    pub fn wait_for_owners(mut self, at_most: Duration) -> Get {
        self.options.common.wait_for_owners = at_most;
        self
    }

    pub(super) async fn run(self) -> Result<Reading, ReadError> {
        let Get { cluster, key, options } = self;
        let via = cluster.via();
        let read = ReadOperation { key: &key, options, cluster: &cluster, via };
        let target = via.map_or(Target::Key(&key), Target::Node);
        let success =
            operation::run(&cluster, target, options.common, None, read).await.map_err(ReadError::new)?;
        cluster.with_read_latency(|latency| latency.record(success.began, success.latency));
        Ok(Reading::new(key, success.value, success.node))
    }
}

impl IntoFuture for Get {
    type Output = Result<Reading, ReadError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

struct ReadOperation<'a> {
    key: &'a Bytes,
    options: ReadOptions,
    cluster: &'a Cluster,
    via: Option<NodeId>,
}

impl Operation for ReadOperation<'_> {
    type Output = ReadAnswer;

    fn throttle<'a>(&self, cluster: &'a Cluster) -> Option<&'a Throttle> {
        Some(&cluster.read_throttle)
    }

    fn request(&self, _attempt: u32) -> Request {
        Request::Read(Read { key: self.key.clone(), r: self.options.r, atomic: self.options.atomic })
    }

    fn interpret(&mut self, answer: Answer) -> Interpretation<ReadAnswer> {
        match answer {
            Answer::Read(answer) if answer.available => Interpretation::Success(answer),
            Answer::Read(answer) => {
                let no_reason = || Problem::new(Code::Unavailable, "too few owners of the key replied");
                let problem = answer.problem.unwrap_or_else(no_reason);
                Interpretation::Failure(AttemptOutcome::NotApplied, problem)
            }
            Answer::Refused(problem) => Interpretation::Failure(AttemptOutcome::NotApplied, problem),
            _ => Interpretation::wrong_kind(),
        }
    }

    /// The first attempt is hedged when it is slower than is usual, unless all reads go through one node.
    fn patience(&self, attempt: u32) -> Duration {
        let deadlines = &self.cluster.options.deadlines;
        let may_hedge = attempt == 1 && self.cluster.options.hedge && self.via.is_none();
        let after =
            if may_hedge { self.cluster.with_read_latency(|latency| latency.hedge_after()) } else { None };
        after.map_or(deadlines.patience, |after| after.clamp(deadlines.hedge_min, deadlines.patience))
    }
}
