//! The retry loop. Sends attempts until one succeeds, an error is not retryable, or the deadline passes.
//!
//! ```text
//!        ┌───────── retryable error: back off, choose another node ─────────┐
//!        ▼                                                                  │
//! start ─┴─▶ attempt n ──▶ wait ──▶ success ──▶ the response                │
//!        ▲                  │ └───▶ failure ────────────────────────────────┤
//!        └── no response ◀──┘                                               ▼
//!            within `patience`               final error or deadline: the overall outcome
//! ```
//!
//! A slow attempt is not abandoned: the next one is sent in parallel, and the first success wins, unless it is
//! [provisional](Operation::is_provisional). Hedged reads use the same mechanism. If the node has
//! [stalled](starling_core::latency::Stall) and another replica has not, the next attempt does not wait for `patience`.
//!
//! When a node reports that too few replicas are available for the key, the operation keeps trying other
//! nodes for at most [`CommonOptions::wait_for_owners`], which may be shorter than the deadline.

pub(crate) mod outcome;
pub(crate) mod replies;
pub(crate) mod retry;
pub(crate) mod routing;
pub(crate) mod throttle;

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use starling_core::id::NodeId;
use starling_core::latency::{STALLED_AFTER_MIN, is_as_near};
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Problem, Request};

use self::outcome::{AttemptOutcome, Attempts, OperationOutcome};
use self::replies::{AttemptReply, Reply, ReplyReceiver};
use self::routing::{Candidate, Candidates, Preference, Reachability};
use self::throttle::{Permit, Throttle};
use super::cluster::Cluster;
use super::cluster::connection::Attempt;
use super::cluster::latency::RequestKind;
use super::options::CommonOptions;

/// A kind of operation: the requests it sends and how it interprets their responses.
pub(super) trait Operation {
    /// The result of a successful operation.
    type Output;

    /// Builds the request for an attempt. `attempt` counts from 1, and usually skips attempts that were never
    /// sent. If the operation is [pinned](Operation::stays_with_node) to a node, `attempt` counts only this
    /// attempt and the earlier ones that may have taken effect.
    fn request(&self, attempt: u32) -> Request;

    /// Decides from the response whether the attempt succeeded.
    fn interpret(&mut self, answer: Answer) -> Interpretation<Self::Output>;

    /// How long to wait for an attempt's response before sending the next attempt in parallel.
    fn patience(&self) -> Duration;

    /// A shorter wait for the first attempt, given when its node's response counts as late.
    fn hedge_after(&self, _late_after: Duration) -> Option<Duration> {
        None
    }

    /// Whether the operation writes. Before a write gives up because too few replicas are available, it waits
    /// up to one more [`patience`](Operation::patience) for the response to any attempt that was already
    /// sent. Without that response, the write's outcome would be unknown.
    fn is_write(&self) -> bool {
        false
    }

    /// Whether a success of the [request](Operation::request) with this number counts only if no other attempt may
    /// take effect.
    fn is_provisional(&self, _attempt: u32) -> bool {
        false
    }

    /// The throttle that limits how many of these operations are in flight. The default is no throttle,
    /// because cluster queries are needed most when the cluster is overloaded.
    fn throttle<'a>(&self, _cluster: &'a Cluster) -> Option<&'a Throttle> {
        None
    }

    /// How much of its throttle's limit the operation takes.
    fn weight(&self) -> usize {
        1
    }

    /// Whether retries must go to the node that may have executed an earlier attempt, because only that node
    /// can deduplicate them.
    fn stays_with_node(&self) -> bool {
        false
    }

    /// Whether the payload is so large that processing it, rather than syncing the log, is the coordinator's
    /// main cost. Such operations gain little from group commit, so they go to the least busy replica.
    fn is_large(&self) -> bool {
        false
    }

    /// Whether this is an atomic read. These cannot be direct, so they gain most from sharing a coordinator
    /// and its datagrams.
    fn is_atomic_read(&self) -> bool {
        false
    }

    /// Whether to prefer the key's first replica as the coordinator. This is for operations that contend with
    /// each other if different nodes coordinate them for the same key.
    fn prefers_first_replica(&self) -> bool {
        false
    }

    /// The node for the first attempt, if routing must not choose it.
    fn first_node(&self) -> Option<NodeId> {
        None
    }

    /// Nodes that have not yet responded to an earlier request for the same result, such as a direct read.
    /// Other nodes are tried first.
    fn slow_nodes(&self) -> &[NodeId] {
        &[]
    }
}

/// The effect of a response on its operation.
pub(super) enum Interpretation<T> {
    Success(T),
    /// The attempt failed. The fields say whether it took effect and why it failed.
    Failure(AttemptOutcome, Problem),
    /// The attempt had no effect, because its timestamp is too far from node time.
    WrongTime(Problem),
}

impl<T> Interpretation<T> {
    /// The node has refused a write on arrival.
    pub(super) fn refused_write(problem: Problem) -> Interpretation<T> {
        match problem.code {
            Code::OperationExpired => Interpretation::WrongTime(problem),
            _ => Interpretation::Failure(AttemptOutcome::NotApplied, problem),
        }
    }

    /// The response has the wrong type for the request. The node is faulty, so the attempt's outcome is
    /// unknown.
    pub(super) fn wrong_kind() -> Interpretation<T> {
        let text = "the node's response has the wrong type for the request";
        Interpretation::Failure(AttemptOutcome::Unknown, Problem::new(Code::Connection, text))
    }
}

/// Which nodes may receive an operation's requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Target<'a> {
    /// A replica of the key if possible; otherwise any node, which forwards the request.
    Key(&'a [u8]),
    /// This node and no other.
    Node(NodeId),
    Any,
}

/// The result of the attempt that succeeded.
#[derive(Debug)]
pub(super) struct Success<T> {
    pub(super) value: T,
    /// The node that responded.
    pub(super) node: NodeId,
    /// The attempt's number, starting at 1.
    pub(super) attempt: u32,
    /// The time from the start of the attempt to its response.
    pub(super) latency: Duration,
}

/// The result of an operation in which no attempt succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) outcome: OperationOutcome,
    /// The error that ended the retries, or else that of the attempt that failed last, or else a timeout. As an
    /// exception, a connection error does not replace a node's report that too few replicas are available.
    pub(super) problem: Problem,
    /// Why an attempt's outcome is unknown. `None` if every attempt's outcome is known.
    pub(super) unknown_because: Option<Problem>,
    /// The number of attempts started.
    pub(super) attempts: u32,
    /// The last node that refused an attempt because of its timestamp.
    pub(super) time_refused_by: Option<NodeId>,
    /// The last node that could not deduplicate the operation, because it started too long ago.
    pub(super) too_old_for: Option<NodeId>,
}

impl Failure {
    /// The failure of an operation that made no attempt.
    pub(super) fn unsent(problem: Problem) -> Failure {
        Failure {
            outcome: OperationOutcome::NotApplied,
            problem,
            unknown_because: None,
            attempts: 0,
            time_refused_by: None,
            too_old_for: None,
        }
    }

    /// The failure for an operation that the [throttle](super::operation::throttle) rejected.
    fn throttled() -> Failure {
        let text = "the cluster cannot keep up with this client; send fewer requests at once, or give them a \
             longer deadline";
        Failure::unsent(Problem::new(Code::Overloaded, text))
    }
}

/// Runs an operation to completion. No attempt starts at or after `last_start`.
pub(super) async fn run<O: Operation>(
    cluster: &Arc<Cluster>,
    target: Target<'_>,
    options: CommonOptions,
    last_start: Option<Moment>,
    operation: O,
) -> Result<Success<O::Output>, Failure> {
    let started = cluster.now();
    let time = last_start.map_or(options.deadline, |last| options.deadline.min(last.since(started)));
    let permit = match operation.throttle(cluster) {
        Some(throttle) => Some(admit(cluster, throttle, operation.weight(), time).await?),
        None => None,
    };
    let success = run_admitted(cluster, target, options, started, last_start, operation).await?;
    permit.into_iter().for_each(Permit::succeed);
    Ok(success)
}

/// Waits for the throttle to admit an operation whose time limit is `time`.
pub(super) async fn admit<'a>(
    cluster: &Cluster,
    throttle: &'a Throttle,
    weight: usize,
    time: Duration,
) -> Result<Permit<'a>, Failure> {
    throttle.admit(&*cluster.platform, weight, time).await.ok_or_else(Failure::throttled)
}

/// Like [`run`], for an operation that has already been [admitted](admit). The deadline counts from
/// `started`.
pub(super) async fn run_admitted<O: Operation>(
    cluster: &Arc<Cluster>,
    target: Target<'_>,
    options: CommonOptions,
    started: Moment,
    last_start: Option<Moment>,
    mut operation: O,
) -> Result<Success<O::Output>, Failure> {
    let throttle = operation.throttle(cluster);
    let mut run = Run {
        cluster,
        target,
        deadline: started + options.deadline,
        replies: ReplyReceiver::new(),
        attempts: Attempts::default(),
        sent: SmallVec::new(),
        kind: RequestKind::Other,
        check_at: Moment::NEVER,
        problem: None,
        unknown_because: None,
        time_refused_by: None,
        too_few_replicas: false,
        provisional: SmallVec::new(),
        too_old: SmallVec::new(),
        next_node: None,
        wait_for_replicas_until: None,
    };
    let mut attempts_max = options.attempts.max(1);
    let mut failures = 0;
    // When the next attempt starts; `None` if there will be no more.
    let mut next_at = Some(started);
    // A provisional success, and its attempt.
    let mut held = None;
    // Whether an error has ended the retries. Earlier attempts may still be in flight.
    let mut is_final = false;
    loop {
        let now = cluster.now();
        if now >= run.deadline || run.gave_up_on_replicas(&operation, now) {
            break;
        }
        if now >= run.check_at && run.has_stalled(&operation, now) {
            next_at = next_at.map(|_| now);
        }
        if next_at.is_some_and(|at| now >= at) {
            let too_late = last_start.is_some_and(|last| now >= last);
            next_at = if run.attempts.count() < attempts_max && !too_late {
                Some(now + run.begin_attempt(&operation, now))
            } else {
                None
            };
        }
        if next_at.is_none() && !run.attempts.any_pending() {
            break;
        }
        let replicas_until = run.wait_for_replicas_until;
        let wake_times = [
            next_at,
            Some(run.check_at),
            replicas_until,
            replicas_until.map(|until| until + operation.patience()),
        ];
        let until = wake_times.into_iter().flatten().filter(|at| *at > now).fold(run.deadline, Moment::min);
        let Some(AttemptReply { attempt, reply }) =
            run.replies.next(cluster.platform.sleep_until(until)).await
        else {
            continue;
        };
        let mut is_wrong_time = false;
        let (outcome, problem) = match reply {
            Reply::Answer(answer) => match operation.interpret(answer) {
                Interpretation::Success(value) if !run.has_rival(attempt) => {
                    return Ok(run.succeeded(value, attempt));
                }
                // The retries may be stuck, so send another one to the node that has just responded, even if
                // they were the last. It pins the mark of the write.
                Interpretation::Success(value) => {
                    run.attempts.record(attempt, AttemptOutcome::Unknown);
                    (held, run.next_node) = (Some((value, attempt)), Some(run.sent[attempt as usize - 1].0));
                    attempts_max = attempts_max.max(run.attempts.count() + 1);
                    next_at = Some(cluster.now());
                    continue;
                }
                Interpretation::Failure(outcome, problem) => (outcome, problem),
                Interpretation::WrongTime(problem) => {
                    (is_wrong_time, run.time_refused_by) = (true, Some(run.sent[attempt as usize - 1].0));
                    (AttemptOutcome::NotApplied, problem)
                }
            },
            Reply::Lost(problem) => (AttemptOutcome::Unknown, problem),
            Reply::NotSent(problem) => (AttemptOutcome::NotSent, problem),
        };
        run.attempts.record(attempt, outcome);
        run.too_old.extend((problem.code == Code::OperationExpired).then_some(attempt));
        if let Some((value, attempt)) = held.take_if(|(_, attempt)| !run.has_rival(*attempt)) {
            return Ok(run.succeeded(value, attempt));
        }
        failures += 1;
        let is_from_node = !matches!(outcome, AttemptOutcome::NotSent) && problem.code != Code::Connection;
        if is_from_node && retry::is_retryable(problem.code) {
            cluster.record_refusal(run.sent[attempt as usize - 1].0);
        }
        if is_from_node {
            let until = || Some(cluster.now() + options.wait_for_owners).filter(|at| *at < run.deadline);
            let too_few_replicas = retry::too_few_replicas(problem.code);
            run.wait_for_replicas_until =
                if too_few_replicas { run.wait_for_replicas_until.or_else(until) } else { None };
            run.too_few_replicas = too_few_replicas;
        }
        // An operation that is in doubt cannot start over, and its attempt may only have been delayed.
        let is_worth_retrying = is_wrong_time && run.attempts.outcome() == OperationOutcome::Unknown;
        let ends_retries = !retry::is_retryable(problem.code) && !is_worth_retrying;
        is_final |= ends_retries;
        match problem.code {
            _ if ends_retries => next_at = None,
            // A late failure of an earlier attempt does not reschedule the next one.
            _ if attempt != run.attempts.count() => {}
            // A broken connection says nothing about other nodes, so try the next node without a backoff, but
            // only for the operation's first two failures.
            Code::Connection if failures <= 2 && !matches!(run.target, Target::Node(_)) => {
                next_at = next_at.map(|_| cluster.now());
            }
            _ => {
                next_at =
                    next_at.map(|_| cluster.now() + cluster.with_rng(|rng| retry::backoff(failures, rng)));
            }
        }
        // Slow down only from the second failure on. One overloaded node does not justify throttling, because
        // the next attempt goes to another node.
        if problem.code == Code::Overloaded
            && failures > 1
            && let Some(throttle) = throttle
        {
            throttle.on_overload(cluster.now());
        }
        if matches!(problem.code, Code::RingChanged | Code::NotReady) {
            cluster.request_refresh();
        }
        if outcome == AttemptOutcome::Unknown {
            run.unknown_because = Some(problem.clone());
        }
        // A node's "too few replicas" error is more useful than a later failure to reach some other node.
        if ends_retries || !is_final && (is_from_node || !run.too_few_replicas) {
            run.problem = Some(problem);
        }
    }
    Err(run.failed(options.deadline, operation.slow_nodes()))
}

/// The state of a running operation.
struct Run<'a> {
    cluster: &'a Arc<Cluster>,
    target: Target<'a>,
    deadline: Moment,
    replies: ReplyReceiver,
    attempts: Attempts,
    /// The node and the start time of each attempt.
    sent: SmallVec<[(NodeId, Moment); 1]>,
    kind: RequestKind,
    /// When to check whether the latest attempt's node has stalled.
    check_at: Moment,
    /// See [`Failure::problem`].
    problem: Option<Problem>,
    /// The error from the last attempt with an unknown outcome.
    unknown_because: Option<Problem>,
    /// See [`Failure::time_refused_by`].
    time_refused_by: Option<NodeId>,
    /// Whether the last node to respond reported that too few replicas are available.
    too_few_replicas: bool,
    /// When to stop waiting for replicas, if that is before the deadline. Only set while `too_few_replicas` is
    /// true.
    wait_for_replicas_until: Option<Moment>,
    /// The attempts whose success is [provisional](Operation::is_provisional).
    provisional: SmallVec<[u32; 1]>,
    /// The retries that a node could not deduplicate. It cannot tell the operation's outcome, but has written nothing.
    too_old: SmallVec<[u32; 1]>,
    /// The node for the next attempt, if routing must not choose it.
    next_node: Option<NodeId>,
}

impl Run<'_> {
    /// Sends the next attempt to the best node for it, and returns how long to wait for it.
    fn begin_attempt<O: Operation>(&mut self, operation: &O, now: Moment) -> Duration {
        let in_doubt = if operation.stays_with_node() { self.withdraw_unsent() } else { Vec::new() };
        let is_in_doubt = self.attempts.outcome() != OperationOutcome::NotApplied;
        let number = self.attempts.begin();
        let known_number = match () {
            () if operation.stays_with_node() => in_doubt.len() as u32 + 1,
            // Nodes forward a first attempt to the key's first replica, which this client has failed to reach.
            () if operation.prefers_first_replica() => number,
            () if is_in_doubt => number - self.attempts.unsent(),
            // A node that cannot deduplicate a retry would have to reply that the outcome is unknown.
            () => 1,
        };
        self.provisional.extend(operation.is_provisional(known_number).then_some(number));
        let attempt = Attempt {
            number,
            request: operation.request(known_number),
            deadline: self.deadline,
            replies: Arc::clone(self.replies.sender()),
        };
        let former =
            in_doubt.first().map(|attempt| self.sent[*attempt as usize - 1].0).or(self.next_node.take());
        let kind = RequestKind::of(&attempt.request);
        (self.kind, self.check_at) = (kind, now + STALLED_AFTER_MIN);
        let mut hedge_after = None;
        match former.map(|node| (node, None)).or_else(|| self.choose_node(operation, kind, now)) {
            Some((node, late_after)) => {
                hedge_after = late_after.filter(|_| number == 1).and_then(|late| operation.hedge_after(late));
                self.sent.push((node, now));
                self.cluster.send(node, attempt, now);
            }
            None => {
                // A topology contains at least the node that sent it, so this happens only if that node is faulty.
                self.sent.push((NodeId(0), now));
                attempt.fail(Problem::new(Code::Connection, "the client knows of no nodes in the cluster"));
            }
        }
        hedge_after.unwrap_or_else(|| operation.patience())
    }

    /// Whether the latest attempt's node has stalled, and the operation can move to another replica. Each replica
    /// gets only one such early attempt, so a stall of the whole cluster adds little load.
    fn has_stalled<O: Operation>(&mut self, operation: &O, now: Moment) -> bool {
        self.check_at = Moment::NEVER;
        let latest = [self.attempts.count()];
        let Some(&(node, sent)) = self.sent.last().filter(|_| self.attempts.any_pending_of(&latest)) else {
            return false;
        };
        let stalled_at = self.cluster.check_progress(node, self.kind, sent, operation.patience());
        if now < stalled_at {
            self.check_at = stalled_at;
            return false;
        }
        let sent = self.replies.sent_attempts();
        let must_stay = operation.stays_with_node()
            && self.attempts.in_doubt().iter().any(|attempt| sent.contains(attempt));
        !must_stay && self.has_untried_replica(now)
    }

    fn has_untried_replica(&self, now: Moment) -> bool {
        let is_untried_replica = |candidate: &Candidate| {
            candidate.is_replica && candidate.reachability == Reachability::Good && candidate.attempts == 0
        };
        !matches!(self.target, Target::Node(_))
            && self.candidates(RequestKind::Other, &[], now).iter().any(is_untried_replica)
    }

    /// Whether this attempt's success is provisional, and another attempt may take effect.
    fn has_rival(&mut self, attempt: u32) -> bool {
        self.attempts.count() > 1
            && self.provisional.contains(&attempt)
            && self.withdraw_unsent().iter().any(|other| *other != attempt && !self.too_old.contains(other))
    }

    /// Withdraws the attempts that are still waiting for a connection. Returns the attempts that may have
    /// taken effect.
    fn withdraw_unsent(&mut self) -> Vec<u32> {
        for attempt in self.attempts.pending() {
            if self.replies.withdraw(attempt) {
                self.attempts.record(attempt, AttemptOutcome::NotSent);
            }
        }
        self.attempts.in_doubt()
    }

    /// The best node, and when its response counts as late.
    fn choose_node<O: Operation>(
        &self,
        operation: &O,
        kind: RequestKind,
        now: Moment,
    ) -> Option<(NodeId, Option<Duration>)> {
        if let Target::Node(node) = &self.target {
            return Some((*node, None));
        }
        let first = operation.first_node().filter(|_| self.attempts.count() == 1);
        if let Some(node) = first.or_else(|| self.cluster.platform.coordinator(self.attempts.count())) {
            return Some((node, None));
        }
        let candidates = self.candidates(kind, operation.slow_nodes(), now);
        let writes = self.cluster.write_throttle.running();
        let preference = match () {
            () if operation.prefers_first_replica() => Preference::First,
            // While writes are in flight, send reads to the same coordinator too. Callers then get their
            // responses together and issue their next writes together, which keeps the batches large.
            () if (writes > 0 || operation.is_atomic_read()) && !operation.is_large() => Preference::Together,
            () => Preference::LeastBusy,
        };
        let node = self.cluster.with_rng(|rng| routing::choose(&candidates, preference, rng))?;
        let chosen = candidates.iter().find(|candidate| candidate.node == node)?;
        // Replicas that seem farther away get no requests, so only a connection can show that they are not.
        for other in candidates.iter().filter(|other| other.is_replica && !other.is_connected) {
            if !other.distance.zip(chosen.distance).is_some_and(|(other, chosen)| is_as_near(other, chosen)) {
                self.cluster.measure_distance(other.node, now);
            }
        }
        Some((
            node,
            chosen.late_after.or_else(|| candidates.iter().filter_map(|other| other.late_after).max()),
        ))
    }

    fn candidates(&self, kind: RequestKind, slow_nodes: &[NodeId], now: Moment) -> Candidates {
        let key = if let Target::Key(key) = &self.target { Some(*key) } else { None };
        let attempted: Vec<NodeId> =
            self.sent.iter().map(|(node, _)| node).chain(slow_nodes).copied().collect();
        self.cluster.candidates(key, kind, &attempted, now)
    }

    /// Whether `wait_for_owners` has elapsed and every reachable replica has been tried. An untried replica
    /// might reach its peers even though the nodes that responded cannot.
    fn gave_up_on_replicas<O: Operation>(&self, operation: &O, now: Moment) -> bool {
        let Some(until) = self.wait_for_replicas_until.filter(|until| now >= *until) else { return false };
        // A node that received the write may still execute it, or may soon report missing replicas too, so
        // wait up to `patience` for its response. Attempts that are still waiting for a connection are
        // abandoned.
        let awaits_sent_write =
            operation.is_write() && self.attempts.any_pending_of(&self.replies.sent_attempts());
        if awaits_sent_write && now < until + operation.patience() {
            return false;
        }
        let must_stay = operation.stays_with_node() && !self.attempts.in_doubt().is_empty();
        must_stay || !self.has_untried_replica(now)
    }

    fn succeeded<T>(&self, value: T, attempt: u32) -> Success<T> {
        let (node, began) = self.sent[attempt as usize - 1];
        Success { value, node, attempt, latency: self.cluster.now().since(began) }
    }

    fn failed(mut self, deadline: Duration, slow_nodes: &[NodeId]) -> Failure {
        // Attempts that are still waiting for a connection were never sent, and closing `replies` ensures
        // that they never will be.
        let sent = self.replies.close();
        for number in (1..=self.attempts.count()).filter(|number| !sent.contains(number)) {
            self.attempts.record(number, AttemptOutcome::NotSent);
        }
        let no_answer = || {
            let view = self.cluster.view();
            let silent = slow_nodes.iter().chain(self.sent.iter().map(|(node, _)| node));
            let mut nodes: Vec<String> = silent.map(|node| view.name_of(*node)).collect();
            nodes.dedup();
            let text = format!("no response within {} ms from {}", deadline.as_millis(), nodes.join(", "));
            Problem::new(Code::Timeout, text)
        };
        let problem = self.problem.unwrap_or_else(no_answer);
        let unanswered = sent.iter().find(|attempt| self.attempts.any_pending_of(&[**attempt]));
        let unknown_because = self.unknown_because.or_else(|| {
            let (node, _) = self.sent[*unanswered? as usize - 1];
            let text = format!("{} did not respond", self.cluster.view().name_of(node));
            Some(Problem::new(Code::Timeout, text))
        });
        Failure {
            outcome: self.attempts.outcome(),
            problem,
            unknown_because,
            attempts: self.attempts.count(),
            time_refused_by: self.time_refused_by,
            too_old_for: self.too_old.last().map(|attempt| self.sent[*attempt as usize - 1].0),
        }
    }
}
