//! Quorum writes: puts, deletes, increments and map edits. All attempts of a write carry the same operation id.

mod own_context;

use std::cell::Cell;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_lite::future;
use starling_core::causality::{Dot, OPERATION_LIFETIME, OperationId};
use starling_core::id::NodeId;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{
    Answer, Code, Level, Mutation, Outcome, Problem, Reason, Request, Write, Written,
};
use starling_core::wire::frame::LARGE_BYTES;

use crate::client::Client;
use crate::client::bytes_of;
use crate::cluster::Cluster;
use crate::cluster::latency::RequestKind;
use crate::cluster::node_time::NodeTime;
use crate::cluster::routing::Preference;
use crate::error::{UnknownOutcome, WriteError};
use crate::operation::outcome::{AttemptOutcome, OperationOutcome};
use crate::operation::topology_refresh::resynchronise;
use crate::operation::{self, Effect, Failure, Interpretation, Operation, Policy, Success, Target};
use crate::options::{CommonOptions, WriteOptions};
use crate::results::context::Context;
use crate::results::decided::Decided;
use crate::results::receipt::Receipt;

/// The delay before retrying a write under a new operation id, after a node rejected the old id as expired.
const RESTART_AFTER: Duration = Duration::from_millis(50);

/// After this many restarts, the client adopts the time of the node that keeps finding the write too old.
const RESTARTS_MAX: u32 = 20;

/// A longer value costs its coordinator more than the sync, so it gains little from group commit.
const SMALL_VALUE_BYTES_MAX: usize = 4 << 10;

/// A put, delete, increment or [map edit](crate::Map). Set any options, then await it.
///
/// Created by [`Client::put_with`](crate::Client::put_with), [`Client::put_blind`](crate::Client::put_blind),
/// [`Client::delete`](crate::Client::delete), [`Client::delete_with`](crate::Client::delete_with) and
/// [`Client::increment`](crate::Client::increment).
///
/// A write takes effect at most once, however often the client retries it: all attempts carry the same
/// operation id, which the replicas use to deduplicate them. Replicas remember a key's last 64 operations for
/// one minute, and the client makes no attempts after that minute. Increments are deduplicated by the single
/// node that receives all their attempts, as long as it does not restart.
#[derive(Clone)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Put {
    cluster: Arc<Cluster>,
    atomic_queues: Arc<crate::atomic::queue::Queues>,
    key: Bytes,
    /// The TTL is filled in from `expiry` when the operation starts.
    mutation: Mutation,
    /// Whether to fail the write if it has no context. This is needed because nodes treat a delete without a
    /// context as "delete every current value".
    requires_context: bool,
    expiry: Option<Expiry>,
    /// The id of the operation that this write retries.
    repeats: Option<OperationId>,
    /// The estimate of node time from which the caller computed the mutation.
    computed_at: Option<NodeTime>,
    /// The node whose time the client has just adopted for this write.
    synchronised_with: Option<NodeId>,
    /// Whether the context was read on the caller's behalf, so that the write may read a newer one.
    may_reread: bool,
    /// Whether this deletes the whole key, with a context that the client reads itself.
    deletes_key: bool,
    /// The node that read the context, and so need not catch up with it.
    read_by: Option<NodeId>,
    is_key_busy: bool,
    options: WriteOptions,
}

/// When the value of a put expires.
#[derive(Clone, Copy)]
enum Expiry {
    /// Relative to the start of the write.
    After(Duration),
    At(SystemTime),
}

impl Expiry {
    /// The expiry as a duration from `started`, which differs from `now` if the write repeats an operation.
    fn ttl(self, started: WallTime, now: WallTime) -> Duration {
        match self {
            Expiry::After(ttl) => Duration::from_millis(now.plus(ttl).0.saturating_sub(started.0)),
            Expiry::At(moment) => {
                let since_1970 = moment.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                since_1970.saturating_sub(Duration::from_millis(started.0))
            }
        }
    }
}

impl Client {
    /// Writes a value that replaces the values returned by an earlier read. `seen`, the context of that read,
    /// identifies both the key and the values to replace.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let reading = client.get("greeting").await?;
    /// let receipt = client.put_with(reading.context(), "hello").await?;
    /// assert!(receipt.siblings > 1 || client.get("greeting").await?.values() == ["hello"]);
    /// # Ok(())
    /// # }
    /// ```
    pub fn put_with(&self, seen: &Context, value: impl Into<Bytes>) -> Put {
        let token = seen.token().cloned();
        self.write(seen.key().clone(), Mutation::Put { value: value.into(), context: token, ttl: None })
    }

    /// Writes a value without reading the key first.
    ///
    /// A blind put replaces nothing: existing values remain as siblings, and reads return all of them. Use it
    /// for keys that are written only once, and [`set`](Client::set) or [`update`](Client::update) otherwise.
    pub fn put_blind(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Put {
        self.write(bytes_of(key), Mutation::Put { value: value.into(), context: None, ttl: None })
    }

    /// Deletes a key: reads it from a majority, and deletes the values that this read finds. A concurrent write
    /// survives, however late or often the delete is retried.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Put {
        self.write(bytes_of(key), Mutation::Delete { context: None })
    }

    /// Deletes the values returned by an earlier read, and keeps any written since. If that read found no
    /// record of the key, there is nothing to delete and the call fails with
    /// [`NotApplied`](WriteError::NotApplied).
    pub fn delete_with(&self, seen: &Context) -> Put {
        self.write(seen.key().clone(), Mutation::Delete { context: seen.token().cloned() })
            .requiring_context()
    }

    /// Adds `number`, which may be negative, to a counter. An absent key counts as 0, and reads return the
    /// total as text.
    ///
    /// No increment is lost or counted twice, however many clients increment concurrently, even on both sides
    /// of a partition. Each side needs a replica of the key, and enough other nodes to make up the quorum.
    ///
    /// Retries go to the node that received the first attempt, which deduplicates them. If that node restarts
    /// before it replies, the result is [`Unknown`](WriteError::Unknown): the increment may or may not have
    /// been applied.
    ///
    /// Increments use a [sloppy](Put::sloppy) quorum by default: a hint that another node stores for an
    /// unreachable replica counts towards the majority, so reads and backups can miss a committed increment
    /// until its hints are delivered. [`Put::strict`] counts only replicas, and so does `w(Level::All)`.
    /// [`Receipt::acks`] lists the replicas that have the increment, and [`Receipt::hinted`] the nodes with a hint.
    ///
    /// Once the key has had an [atomic update](Client::atomic) or a conditional write, increments run as atomic ones
    /// too, and need a majority whatever their consistency level.
    ///
    /// To reset a counter, subtract the value you read. A delete, or a put with the context of a read,
    /// discards the counter along with any concurrent increments. Unless they are [strict](Put::strict), that includes
    /// later increments on the small side of a partition. A put without a context is rejected.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.increment("visits", 1).await?;
    /// if let Some(visits) = client.get("visits").await?.latest() {
    ///     println!("{} visits", String::from_utf8_lossy(visits));
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn increment(&self, key: impl AsRef<[u8]>, number: i64) -> Put {
        self.write(bytes_of(key), Mutation::Increment { by: number })
    }

    /// Makes any kind of change. A TTL in `mutation` is ignored; use [`Put::ttl`].
    #[doc(hidden)]
    pub fn write(&self, key: Bytes, mutation: Mutation) -> Put {
        Put::new(self.clone(), key, mutation)
    }
}

impl Put {
    pub(crate) fn new(Client { cluster, atomic_queues }: Client, key: Bytes, mutation: Mutation) -> Put {
        let options = WriteOptions::new(&cluster.options.deadlines);
        Put {
            cluster,
            atomic_queues,
            key,
            deletes_key: mutation == Mutation::Delete { context: None },
            mutation,
            requires_context: false,
            expiry: None,
            repeats: None,
            computed_at: None,
            synchronised_with: None,
            may_reread: false,
            read_by: None,
            is_key_busy: false,
            options,
        }
    }

    /// Turns the write into a retry of `operation`: a bulk insert of the same value, or a request with the
    /// same idempotency key. If that was applied, the write is deduplicated and its context is ignored.
    #[doc(hidden)]
    pub fn repeating(self, operation: OperationId) -> Put {
        Put { repeats: Some(operation), ..self.blind() }
    }

    /// Like [`repeating`](Put::repeating), but if the key may have forgotten `operation`, the write changes
    /// nothing and its outcome is unknown.
    #[doc(hidden)]
    pub fn idempotency_key(self, operation: OperationId) -> Put {
        Put { mutation: self.mutation.at_most_once(), ..self }.repeating(operation)
    }

    /// States that the write is meant to replace whatever the key holds, and that its context was read only for
    /// that purpose. If concurrent writes fill the key with siblings, the write then reads a newer context.
    #[doc(hidden)]
    pub fn replacing_current(self) -> Put {
        Put { may_reread: true, ..self }
    }

    /// Sets the consistency level: how many replicas must have the write on disk. Default: a majority.
    ///
    /// [`Level::All`], or a count of at least the number of replicas, implies a [strict](Put::strict) quorum
    /// for every kind of write, unless you call [`sloppy`](Put::sloppy). [`Client::delete`] always waits for
    /// at least a majority of the replicas.
    pub fn w(mut self, level: Level) -> Put {
        self.options.w = level;
        self
    }

    /// Sets the value's time to live, counted from the start of the write. Once the value expires, reads no
    /// longer return it and its space is eventually reclaimed.
    ///
    /// The TTL belongs to this value, not to the key: later writes do not inherit it, and
    /// [`update`](crate::Client::update) writes a value that never expires.
    ///
    /// Readers may disagree about the exact moment of expiry by as much as the clock skew between nodes.
    pub fn ttl(mut self, ttl: Duration) -> Put {
        self.expiry = Some(Expiry::After(ttl));
        self
    }

    /// Like [`ttl`](Put::ttl), but takes an absolute time. A time in the past writes a value that has already
    /// expired.
    pub fn expires_at(mut self, moment: SystemTime) -> Put {
        self.expiry = Some(Expiry::At(moment));
        self
    }

    /// Uses a sloppy quorum: a hint on another node counts towards [`w`](Put::w) in place of an unreachable
    /// replica. Reads and backups can miss the write until the hint is delivered. This is the default for
    /// increments, unless `w` asks for all replicas.
    pub fn sloppy(mut self) -> Put {
        self.options.sloppy = Some(true);
        self
    }

    /// Uses a strict quorum: only replicas of the key count towards [`w`](Put::w). This is the default for
    /// puts and deletes.
    pub fn strict(mut self) -> Put {
        self.options.sloppy = Some(false);
        self
    }

    /// Sets the time limit, including retries. Default: [`Deadlines::request`](crate::Deadlines::request).
    ///
    /// While the cluster is overloaded, a write may spend up to 80 % of this time in the client's queue.
    pub fn deadline(mut self, deadline: Duration) -> Put {
        self.options.common.deadline = deadline;
        self
    }

    /// Sets the maximum number of attempts. Default: as many as fit before the deadline.
    pub fn attempts(mut self, max: u32) -> Put {
        self.options.common.attempts = max;
        self
    }

    /// Sets how long to keep retrying after a node reports that too few of the key's replicas are available,
    /// because they are unreachable or their disks are full.
    ///
    /// Default: until the deadline, since the replicas may come back. Interactive programs may prefer a short
    /// wait; the error names the missing replicas.
    pub fn wait_for_owners(mut self, at_most: Duration) -> Put {
        self.options.common.wait_for_owners = at_most;
        self
    }

    /// Runs the write and returns the result as a protocol response, for proxies and gateways.
    ///
    /// The result covers all attempts. If the outcome is unknown, `problem` gives the reason, which may
    /// differ from the error of the last attempt.
    pub async fn answer(self) -> Written {
        let context = self.mutation.context().cloned();
        // Return the conflicting value only if the write had a context or a condition. A write that had
        // neither can conflict only because the key is a register (a CAS key). In that case the error message
        // is more helpful than the value.
        let wants_found = context.is_some() || self.mutation.is_conditional();
        match self.run_attempts().await {
            Ok((_, success)) => success.value,
            Err(FailedWrite { found: Some(written), .. }) if wants_found => written,
            Err(FailedWrite { failure, reported, .. }) => {
                let is_unknown = failure.outcome != OperationOutcome::NotApplied;
                let reported = if is_unknown { reported } else { ReportedCopies::default() };
                Written {
                    outcome: if is_unknown { Outcome::Unknown } else { Outcome::NotApplied },
                    context,
                    dot: reported.dot,
                    siblings: 0,
                    acks: reported.acks,
                    hinted: reported.hinted,
                    problem: Some(failure.unknown_because.unwrap_or(failure.problem)),
                    found: None,
                }
            }
        }
    }

    /// Makes the write fail locally if it has no context.
    pub(crate) fn requiring_context(self) -> Put {
        Put { requires_context: true, ..self.blind() }
    }

    /// States that the mutation was computed from this estimate of node time. If the estimate turns out to be
    /// wrong, the write fails with [`Code::OperationExpired`], and the caller must compute it again.
    pub(crate) fn computed_at(self, time: NodeTime) -> Put {
        Put { computed_at: Some(time), ..self }
    }

    /// Sends a step of an atomic update to the key's first replica, to which the others would forward it.
    pub(crate) fn on_busy_key(self, is_key_busy: bool) -> Put {
        Put { is_key_busy, ..self }
    }

    pub(crate) fn options(mut self, options: WriteOptions) -> Put {
        self.options = options;
        self
    }

    pub(crate) async fn run(self) -> Result<Receipt, WriteError> {
        match self.run_attempts().await {
            Ok((key, success)) => Ok(Receipt::new(key, success.value, success.node, success.attempt)),
            Err(failed) => Err(failed.into_error()),
        }
    }

    /// Runs a conditional write, or a plain write whose key may turn out to be a register (a CAS key).
    #[doc(hidden)]
    pub async fn decide(self) -> Result<Decided, WriteError> {
        match self.run_attempts().await {
            Ok((key, mut success)) => Ok(match success.value.found.take() {
                Some(found) => Decided::NotDone((*found).into()),
                None => Decided::Done(Receipt::new(key, success.value, success.node, success.attempt)),
            }),
            Err(FailedWrite { found: Some(Written { found: Some(found), .. }), .. }) => {
                Ok(Decided::NotDone((*found).into()))
            }
            Err(failed) => Err(failed.into_error()),
        }
    }

    /// Runs a conditional write. Returns the response that committed it, or that refused it for good.
    pub(crate) async fn final_response(self) -> Result<Written, WriteError> {
        match self.run_attempts().await {
            Ok((_, success)) => Ok(success.value),
            Err(FailedWrite { found: Some(refusal), .. }) => Ok(refusal),
            Err(failed) => Err(failed.into_error()),
        }
    }

    /// Runs the write and returns the key with the successful response.
    async fn run_attempts(self) -> Result<(Bytes, Success<Written>), FailedWrite> {
        if self.deletes_key {
            return Box::pin(self.delete_key()).await;
        }
        let mut was_withdrawn = false;
        self.run_operations(&mut was_withdrawn).await.map_err(|mut failed| {
            if was_withdrawn && failed.failure.outcome == OperationOutcome::NotApplied {
                let message = format!(
                    "the increment raced with a delete or overwrite, and reads may have counted it: {}",
                    failed.failure.problem.message
                );
                failed.failure.outcome = OperationOutcome::Unknown;
                failed.failure.unknown_because = Some(Problem::new(Code::NotReady, message));
            }
            failed
        })
    }

    /// Runs the write as one or more operations, and notes any [withdrawal](Written::is_withdrawal).
    ///
    /// A node rejects a write as expired if the client's estimate of node time is wrong, or if a register (a CAS
    /// key) changes so often that its replicas cannot tell a new write from a late duplicate. If nothing was
    /// applied, the write starts over under a new operation id.
    async fn run_operations(
        mut self,
        was_withdrawn: &mut bool,
    ) -> Result<(Bytes, Success<Written>), FailedWrite> {
        let (cluster, started) = (Arc::clone(&self.cluster), self.cluster.now());
        let (until, expiry) = (started + self.options.common.deadline, self.expiry);
        if self.mutation.as_map_edit().is_some_and(|edit| !edit.is_exact) {
            self.may_reread = true;
            Box::pin(self.read_context(until)).await?;
        }
        let mut restarts = 0;
        loop {
            let failed = match self.clone().run_operation(was_withdrawn).await {
                Err(failed @ FailedWrite { found: None, .. }) => failed,
                result => return result,
            };
            let Failure { outcome, problem, time_refused_by, too_old_for, .. } = &failed.failure;
            if let Mutation::Increment { by } = self.mutation
                && *outcome == OperationOutcome::NotApplied
                && problem.is(&Reason::KeyIsARegister)
            {
                return Box::pin(self.increment_atomically(by, until)).await;
            }
            let is_crowded =
                problem.code == Code::TooManySiblings && *outcome == OperationOutcome::NotApplied;
            if is_crowded && self.may_reread && cluster.now() + RESTART_AFTER < until {
                Box::pin(self.read_context(until)).await?;
                continue;
            }
            if problem.code != Code::OperationExpired {
                return Err(failed);
            }
            if *outcome != OperationOutcome::NotApplied {
                cluster.request_refresh();
                return Err(failed);
            }
            if time_refused_by.is_none() || self.synchronised_with.is_some() {
                cluster.request_refresh();
                cluster.platform.sleep(RESTART_AFTER).await;
            }
            self.synchronised_with = None;
            self.repeats = self.repeats.filter(|_| time_refused_by.is_some());
            restarts += 1;
            // A node that does not know the time corrects no estimate, yet may find every new operation too old.
            if let Some(node) = time_refused_by.or(too_old_for.filter(|_| restarts % RESTARTS_MAX == 0)) {
                let timeout = async {
                    cluster.platform.sleep_until(until).await;
                    false
                };
                let is_done = Box::pin(future::or(resynchronise(&cluster, node), timeout)).await;
                self.synchronised_with = is_done.then_some(node);
            }
            let now = cluster.now();
            if now >= until || self.computed_at.is_some_and(|time| !time.agrees_with(cluster.time())) {
                return Err(failed);
            }
            self.options.common.deadline = until.since(now);
            if let Some(Expiry::After(ttl)) = expiry {
                self.expiry = Some(Expiry::After(ttl.saturating_sub(now.since(started))));
            }
        }
    }

    /// Repeats an increment that a register has refused. No earlier attempt can take effect.
    async fn increment_atomically(
        self,
        by: i64,
        until: Moment,
    ) -> Result<(Bytes, Success<Written>), FailedWrite> {
        let started = self.cluster.now();
        let key =
            Client { cluster: Arc::clone(&self.cluster), atomic_queues: Arc::clone(&self.atomic_queues) }
                .atomic(&self.key)
                .deadline(until.since(started));
        let result = key.wait_for_owners(self.options.common.wait_for_owners).increment_for_put(by).await;
        let finished = result.map_err(|error| {
            let is_unknown = matches!(error, WriteError::Unknown(_));
            let outcome = if is_unknown { OperationOutcome::Unknown } else { OperationOutcome::NotApplied };
            let failure = Failure { outcome, attempts: 1, ..Failure::unsent(error.problem().clone()) };
            FailedWrite { failure, reported: ReportedCopies::default(), found: None }
        })?;
        let value = Written {
            outcome: Outcome::Committed,
            context: None,
            dot: finished.dot,
            siblings: 1,
            acks: finished.acks.to_vec(),
            hinted: Vec::new(),
            problem: None,
            found: None,
        };
        let (node, latency) =
            (value.acks.first().copied().unwrap_or(NodeId(0)), self.cluster.now().since(started));
        Ok((self.key, Success { value, node, attempt: 1, latency }))
    }

    /// Runs all attempts of one operation.
    async fn run_operation(self, was_withdrawn: &mut bool) -> Result<(Bytes, Success<Written>), FailedWrite> {
        let Put {
            cluster,
            atomic_queues: _,
            key,
            mutation,
            requires_context,
            expiry,
            repeats,
            computed_at,
            synchronised_with,
            may_reread: _,
            deletes_key,
            read_by,
            is_key_busy,
            options,
        } = self;
        let mut reported = ReportedCopies::default();
        if requires_context && mutation.is_blind_delete() {
            let problem = Problem::new(
                Code::BadRequest,
                "the context is empty (the read found no value), so there is nothing to delete",
            );
            return Err(FailedWrite { failure: Failure::unsent(problem), reported, found: None });
        }
        let started = cluster.now();
        let in_session = mutation.as_replace().is_some();
        let time = cluster.time();
        let operation = repeats.unwrap_or_else(|| cluster.next_operation(in_session, time.at(started)));
        let now = if repeats.is_some() { time.at(started) } else { operation.started };
        let mutation = mutation.with_ttl(expiry.map(|expiry| expiry.ttl(operation.started, now)));
        let WriteOptions { w, sloppy, .. } = options;
        // Increments commute, so by default they stay available on both sides of a partition.
        let sloppy = sloppy.unwrap_or_else(|| mutation.is_increment() && !asks_for_all_replicas(w, &cluster));
        let write = Write {
            key,
            mutation,
            operation,
            attempt: 1 + u32::from(repeats.is_some()),
            w,
            sloppy,
            sent: None,
        };
        let mut found = None;
        let operation = WriteOperation {
            write: &write,
            reported: &mut reported,
            found: &mut found,
            was_withdrawn,
            cluster: &cluster,
            time: write.depends_on_time().then(|| computed_at.unwrap_or(time)),
            is_synchronised: Cell::new(synchronised_with.is_some()),
            replicas_min: if deletes_key { Level::Majority.of(replicas(&cluster)) } else { 0 },
        };
        let policy = Policy {
            first_node: synchronised_with.or(read_by),
            last_start: started + OPERATION_LIFETIME,
            ..policy(&cluster, &write, is_key_busy, options.common)
        };
        let result = operation::run(&cluster, policy, operation).await;
        match result {
            Ok(success) => Ok((write.key, success)),
            Err(failure) => {
                let found = found.filter(|_| failure.outcome == OperationOutcome::NotApplied);
                Err(FailedWrite { failure, reported, found })
            }
        }
    }
}

impl IntoFuture for Put {
    type Output = Result<Receipt, WriteError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

fn policy<'a>(
    cluster: &'a Cluster,
    write: &'a Write,
    is_key_busy: bool,
    options: CommonOptions,
) -> Policy<'a> {
    let (mutation, bytes) = (&write.mutation, write.mutation.value_bytes());
    let effect = match () {
        () if mutation.is_increment() => Effect::Increment,
        () if write.is_unpinned() => Effect::UnpinnedWrite,
        () => Effect::Write,
    };
    let preference = match is_key_busy || mutation.needs_first_replica() {
        true => Some(Preference::First),
        false => (bytes > SMALL_VALUE_BYTES_MAX).then_some(Preference::LeastBusy),
    };
    let throttle = match bytes > LARGE_BYTES {
        true => Some((&cluster.large_write_throttle, bytes)),
        false => (!mutation.is_urgent()).then_some((&cluster.write_throttle, 1)),
    };
    let target = cluster.via().map_or(Target::Key(&write.key), Target::Node);
    Policy {
        kind: RequestKind::of_write(write),
        effect,
        preference,
        throttle,
        ..cluster.policy(target, options)
    }
}

fn replicas(cluster: &Cluster) -> usize {
    cluster.view().topology().replicas.get()
}

fn asks_for_all_replicas(w: Level, cluster: &Cluster) -> bool {
    match w {
        Level::All => true,
        Level::Count(count) => usize::from(count) >= replicas(cluster),
        Level::One | Level::Majority => false,
    }
}

/// A write in which no attempt succeeded.
struct FailedWrite {
    failure: Failure,
    reported: ReportedCopies,
    /// If the write's condition failed, the response that carries the key's current state.
    found: Option<Written>,
}

impl FailedWrite {
    fn into_error(self) -> WriteError {
        let FailedWrite { failure, reported, .. } = self;
        match failure.outcome {
            OperationOutcome::NotApplied => WriteError::NotApplied { problem: failure.problem },
            OperationOutcome::Unknown | OperationOutcome::Committed => {
                WriteError::Unknown(Box::new(UnknownOutcome {
                    problem: failure.problem,
                    dot: reported.dot,
                    acks: reported.acks,
                    attempts: failure.attempts,
                }))
            }
        }
    }
}

/// The nodes that store the write, according to the coordinators' responses. Only responses with an unknown
/// outcome are collected here, because an attempt that was not applied stores nothing.
#[derive(Default)]
struct ReportedCopies {
    dot: Option<Dot>,
    acks: Vec<NodeId>,
    hinted: Vec<NodeId>,
}

impl ReportedCopies {
    fn add(&mut self, written: Written) {
        self.dot = self.dot.or(written.dot);
        for (all, new) in [(&mut self.acks, written.acks), (&mut self.hinted, written.hinted)] {
            all.extend(new);
            all.sort();
            all.dedup();
        }
    }
}

struct WriteOperation<'a> {
    write: &'a Write,
    reported: &'a mut ReportedCopies,
    found: &'a mut Option<Written>,
    was_withdrawn: &'a mut bool,
    cluster: &'a Cluster,
    /// The estimate of node time that nodes must verify.
    time: Option<NodeTime>,
    /// Whether the next attempt goes to the node whose time the client has just adopted. Only a slow network could
    /// fail that node's check. The other nodes still check, because that node may have lost time.
    is_synchronised: Cell<bool>,
    /// Hints count towards the quorum only next to this many replicas.
    replicas_min: usize,
}

impl Operation for WriteOperation<'_> {
    type Output = Written;

    fn request(&self, attempt: u32) -> Request {
        let is_checked = !self.is_synchronised.take();
        let sent = self.time.filter(|_| is_checked).map(|time| time.at(self.cluster.now()));
        Request::Write(Write { attempt: self.write.attempt - 1 + attempt, sent, ..self.write.clone() })
    }

    fn interpret(&mut self, answer: Answer) -> Interpretation<Written> {
        match answer {
            Answer::Written(written) => {
                let has_no_result = written.dot.is_none() && written.found.is_none();
                let lacks_revision = written.found.as_ref().is_some_and(|found| found.revision.is_none());
                let outcome = match written.outcome {
                    _ if lacks_revision && self.write.mutation.as_replace().is_some() => {
                        return Interpretation::wrong_kind();
                    }
                    // A successful response to a conditional write must carry either the new dot or, if the
                    // condition failed, the key's current state.
                    Outcome::Committed if self.write.mutation.is_conditional() && has_no_result => {
                        return Interpretation::wrong_kind();
                    }
                    Outcome::Committed
                        if !written.hinted.is_empty() && written.acks.len() < self.replicas_min =>
                    {
                        AttemptOutcome::Unknown
                    }
                    Outcome::Committed => return Interpretation::Success(written),
                    Outcome::Unknown => AttemptOutcome::Unknown,
                    Outcome::NotApplied => AttemptOutcome::NotApplied,
                };
                let no_reason =
                    || Problem::new(Code::Unavailable, "too few of the key's replicas have the write");
                let problem = written.problem.clone().unwrap_or_else(no_reason);
                *self.was_withdrawn |= self.write.mutation.is_increment() && written.is_withdrawal();
                if written.found.is_some() {
                    *self.found = Some(written);
                } else if outcome == AttemptOutcome::Unknown {
                    self.reported.add(written);
                }
                Interpretation::Failure(outcome, problem)
            }
            Answer::Refused(problem) => Interpretation::refused_write(problem),
            _ => Interpretation::wrong_kind(),
        }
    }
}
