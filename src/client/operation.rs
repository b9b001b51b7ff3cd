//! Runs one operation: sends attempts until one succeeds, a problem is final, or the deadline passes.
//!
//! ```text
//!        ┌──────── retryable problem: back off, choose another node ─────┐
//!        ▼                                                               │
//! begin ─┴─▶ attempt n ──▶ wait ──▶ success ──▶ the answer               │
//!        ▲                  │ │──▶ failure ──▶ final problem ──▶ the outcome over all attempts
//!        └── no answer for `patience` ◀┘        deadline ─────▶
//! ```
//!
//! An attempt without an answer is not given up: the next one is sent in parallel, and the first answer counts.
//! Hedged reads work the same way.
//!
//! When a node answers that too few owners can serve the key, the operation tries other nodes for at most
//! [`CommonOptions::wait_for_owners`], which may be shorter than the deadline.

use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use super::clock;
use super::cluster::Cluster;
use super::connection::Attempt;
use super::options::CommonOptions;
use super::outcome::{AttemptOutcome, Attempts, OperationOutcome};
use super::replies::{AttemptReply, Reply, ReplyReceiver};
use super::retry;
use super::routing::{self, Candidate, Candidates, Preference, Reachability};
use super::throttle::{Permit, Throttle};
use crate::protocol::id::NodeId;
use crate::protocol::wire::client::{Answer, Code, Problem, Request};

/// A kind of operation: the requests it sends and what their answers mean.
pub(super) trait Operation {
    /// The result of a successful operation.
    type Output;

    /// The request of an attempt. Attempts count from 1; if the operation [stays](Operation::stays_with_node) with a node,
    /// only those that may have an effect do.
    fn request(&self, attempt: u32) -> Request;

    /// Tells from an answer whether the attempt succeeded.
    fn interpret(&mut self, answer: Answer) -> Interpretation<Self::Output>;

    /// How long to wait for an answer to this attempt before the next attempt is sent in parallel.
    fn patience(&self, attempt: u32) -> Duration;

    /// Whether the operation writes. When too few owners are available, an operation that writes waits up to one
    /// `patience` longer for the answer to an attempt that was sent, since its outcome would otherwise be unknown.
    fn is_write(&self) -> bool {
        false
    }

    /// What limits how many such operations are under way. Nothing by default: questions about the cluster are needed most
    /// when it is overloaded.
    fn throttle<'a>(&self, _cluster: &'a Cluster) -> Option<&'a Throttle> {
        None
    }

    /// Whether only the node that may have executed an attempt can tell a further one from another operation.
    fn stays_with_node(&self) -> bool {
        false
    }

    /// Whether its bytes cost a coordinator more than its share of a sync does.
    fn is_large(&self) -> bool {
        false
    }

    /// Whether operations of one key disturb each other unless one node runs them all.
    fn prefers_first_owner(&self) -> bool {
        false
    }

    /// Nodes that have not answered something that was asked before the first attempt. Others are tried first.
    fn slow_nodes(&self) -> &[NodeId] {
        &[]
    }
}

/// What an answer means for its operation.
pub(super) enum Interpretation<T> {
    /// The operation succeeded.
    Success(T),
    /// The attempt failed, with this outcome for the store, for this reason.
    Failure(AttemptOutcome, Problem),
}

impl<T> Interpretation<T> {
    /// For an answer of another kind than the request asks for. That is a fault of the node, so the outcome of the
    /// attempt is unknown.
    pub(super) fn wrong_kind() -> Interpretation<T> {
        let text = "the node answered another question than the one that was asked";
        Interpretation::Failure(AttemptOutcome::Unknown, Problem::new(Code::Connection, text))
    }
}

/// The nodes that may take the requests of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Target<'a> {
    /// An owner of the key if possible, otherwise any node, which forwards the request.
    Key(&'a [u8]),
    /// This node and no other.
    Node(NodeId),
    /// Any node.
    Any,
}

/// The result of the attempt that succeeded.
#[derive(Debug)]
pub(super) struct Success<T> {
    pub(super) value: T,
    /// The node that answered.
    pub(super) node: NodeId,
    /// The number of the attempt, from 1.
    pub(super) attempt: u32,
    /// When that attempt began.
    pub(super) began: Instant,
    /// The time from the start of that attempt to its answer.
    pub(super) latency: Duration,
}

/// What is known of an operation without a successful attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) outcome: OperationOutcome,
    /// The last problem that a node reported, or else the last problem of a connection, or else a timeout.
    pub(super) problem: Problem,
    /// Why the outcome of some attempt is unknown, if one is.
    pub(super) unknown_because: Option<Problem>,
    /// How many attempts were begun.
    pub(super) attempts: u32,
}

impl Failure {
    /// The [throttle](super::throttle) has refused the operation.
    fn throttled() -> Failure {
        let text = "the cluster is slower than this client's requests come; send fewer at once, or give them a longer deadline";
        let problem = Problem::new(Code::Overloaded, text);
        Failure { outcome: OperationOutcome::NotApplied, problem, unknown_because: None, attempts: 0 }
    }
}

/// Runs an operation to its end. No attempt begins at or after `last_start`.
pub(super) async fn run<O: Operation>(
    cluster: &Arc<Cluster>,
    target: Target<'_>,
    options: CommonOptions,
    last_start: Option<Instant>,
    operation: O,
) -> Result<Success<O::Output>, Failure> {
    let started = clock::now();
    let time = last_start.map_or(options.deadline, |last| options.deadline.min(last - started));
    let permit = match operation.throttle(cluster) {
        Some(throttle) => Some(admit(throttle, started, time).await?),
        None => None,
    };
    let success = run_admitted(cluster, target, options, started, last_start, operation).await?;
    permit.into_iter().for_each(Permit::succeed);
    Ok(success)
}

/// Waits until the throttle lets an operation begin that has `time` for all its attempts.
pub(super) async fn admit(throttle: &Throttle, now: Instant, time: Duration) -> Result<Permit<'_>, Failure> {
    throttle.admit(now, time).await.ok_or_else(Failure::throttled)
}

/// Like [`run`], for an operation that is [admitted](admit) already. Its deadline counts from `started`.
pub(super) async fn run_admitted<O: Operation>(
    cluster: &Arc<Cluster>,
    target: Target<'_>,
    options: CommonOptions,
    started: Instant,
    last_start: Option<Instant>,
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
        problem: None,
        unknown_because: None,
        lacks_owners: false,
        wait_for_owners_until: None,
    };
    let attempts_max = options.attempts.max(1);
    let mut failures = 0;
    // When the next attempt begins; `None` if there will be no further one.
    let mut next_at = Some(started);
    loop {
        let now = clock::now();
        if now >= run.deadline || run.gave_up_on_owners(&operation, now) {
            break;
        }
        if next_at.is_some_and(|at| now >= at) {
            let too_late = last_start.is_some_and(|last| now >= last);
            next_at = if run.attempts.count() < attempts_max && !too_late {
                let number = run.begin_attempt(&operation, now);
                Some(now + operation.patience(number))
            } else {
                None
            };
        }
        if next_at.is_none() && !run.attempts.any_pending() {
            break;
        }
        let owners_until = run.wait_for_owners_until;
        let wake_times = [next_at, owners_until, owners_until.map(|until| until + operation.patience(1))];
        let until = wake_times.into_iter().flatten().filter(|at| *at > now).fold(run.deadline, Instant::min);
        let Some(AttemptReply { attempt, reply }) = run.replies.next(now, until).await else { continue };
        let (outcome, problem) = match reply {
            Reply::Answer(answer) => match operation.interpret(answer) {
                Interpretation::Success(value) => return Ok(run.succeeded(value, attempt)),
                Interpretation::Failure(outcome, problem) => (outcome, problem),
            },
            Reply::Lost(problem) => (AttemptOutcome::Unknown, problem),
            Reply::NotSent(problem) => (AttemptOutcome::NotSent, problem),
        };
        run.attempts.record(attempt, outcome);
        failures += 1;
        let is_from_node = !matches!(outcome, AttemptOutcome::NotSent) && problem.code != Code::Connection;
        if is_from_node && retry::is_retryable(problem.code) {
            cluster.record_refusal(run.sent[attempt as usize - 1].0);
        }
        if is_from_node {
            let until = || clock::now().checked_add(options.wait_for_owners).filter(|at| *at < run.deadline);
            let lacks_owners = retry::lacks_owners(problem.code);
            run.wait_for_owners_until =
                if lacks_owners { run.wait_for_owners_until.or_else(until) } else { None };
            run.lacks_owners = lacks_owners;
        }
        match problem.code {
            _ if !retry::is_retryable(problem.code) => next_at = None,
            // The late failure of an earlier attempt does not change when the next one begins.
            _ if attempt != run.attempts.count() => {}
            // A broken connection says nothing about other nodes, so the next one is tried at once, twice at most.
            Code::Connection if failures <= 2 && !matches!(run.target, Target::Node(_)) => {
                next_at = next_at.map(|_| clock::now());
            }
            _ => {
                next_at =
                    next_at.map(|_| clock::now() + cluster.with_rng(|rng| retry::backoff(failures, rng)));
            }
        }
        // One overloaded node is no reason to slow down: the next attempt goes to another.
        if problem.code == Code::Overloaded
            && failures > 1
            && let Some(throttle) = throttle
        {
            throttle.on_overload();
        }
        if matches!(problem.code, Code::RingChanged | Code::NotReady) {
            cluster.request_refresh();
        }
        if outcome == AttemptOutcome::Unknown {
            run.unknown_because = Some(problem.clone());
        }
        // "Too few owners" from a node is more helpful than that a further node cannot be reached.
        if is_from_node || !run.lacks_owners {
            run.problem = Some(problem);
        }
    }
    Err(run.failed(options.deadline, operation.slow_nodes()))
}

/// The state of a running operation.
struct Run<'a> {
    cluster: &'a Arc<Cluster>,
    target: Target<'a>,
    deadline: Instant,
    replies: ReplyReceiver,
    attempts: Attempts,
    /// The node and the start time of each attempt.
    sent: SmallVec<[(NodeId, Instant); 1]>,
    /// See [`Failure::problem`].
    problem: Option<Problem>,
    /// The problem of the last attempt whose outcome is unknown.
    unknown_because: Option<Problem>,
    /// Whether too few owners can serve the key, according to the last node that answered.
    lacks_owners: bool,
    /// When to stop waiting for owners, if that is before the deadline. Set only while `lacks_owners` is.
    wait_for_owners_until: Option<Instant>,
}

impl Run<'_> {
    /// Sends the next attempt to the best node for it, and returns its number.
    fn begin_attempt<O: Operation>(&mut self, operation: &O, now: Instant) -> u32 {
        let in_doubt = if operation.stays_with_node() { self.withdraw_unsent() } else { Vec::new() };
        let number = self.attempts.begin();
        let known_number = if operation.stays_with_node() { in_doubt.len() as u32 + 1 } else { number };
        let attempt = Attempt {
            number,
            request: operation.request(known_number),
            deadline: self.deadline,
            replies: Arc::clone(self.replies.sender()),
        };
        let former = in_doubt.first().map(|attempt| self.sent[*attempt as usize - 1].0);
        match former.or_else(|| self.choose_node(operation, now)) {
            Some(node) => {
                self.sent.push((node, now));
                self.cluster.send(node, attempt, now);
            }
            None => {
                // A topology contains at least the node that sent it, so this happens only if that node is faulty.
                self.sent.push((NodeId(0), now));
                attempt.fail(Problem::new(Code::Connection, "no node of the cluster is known"));
            }
        }
        number
    }

    /// Takes back the attempts that still wait for a connection. Returns those that may have an effect.
    fn withdraw_unsent(&mut self) -> Vec<u32> {
        for attempt in self.attempts.pending() {
            if self.replies.withdraw(attempt) {
                self.attempts.record(attempt, AttemptOutcome::NotSent);
            }
        }
        self.attempts.in_doubt()
    }

    fn choose_node<O: Operation>(&self, operation: &O, now: Instant) -> Option<NodeId> {
        if let Target::Node(node) = &self.target {
            return Some(*node);
        }
        let candidates = self.candidates(operation.slow_nodes(), now);
        let writes = self.cluster.write_throttle.running();
        let running = self.cluster.read_throttle.running() + writes;
        let preference = match () {
            () if operation.prefers_first_owner() => Preference::First,
            // Reads, too: answers that arrive together bring further writes together.
            () if writes > 0 && !operation.is_large() => Preference::Together { running },
            () => Preference::LeastBusy { running },
        };
        self.cluster.with_rng(|rng| routing::choose(&candidates, preference, rng))
    }

    fn candidates(&self, slow_nodes: &[NodeId], now: Instant) -> Candidates {
        let key = if let Target::Key(key) = &self.target { Some(*key) } else { None };
        let attempted: Vec<NodeId> =
            self.sent.iter().map(|(node, _)| node).chain(slow_nodes).copied().collect();
        self.cluster.candidates(key, &attempted, now)
    }

    /// Whether the time to wait for owners is over, and every owner with good reachability has been tried: one of them
    /// might reach the other owners although the nodes that answered do not.
    fn gave_up_on_owners<O: Operation>(&self, operation: &O, now: Instant) -> bool {
        let Some(until) = self.wait_for_owners_until.filter(|until| now >= *until) else { return false };
        // A node that received the write may still execute it, or will soon answer that it lacks owners, too. So wait
        // for its answer, for `patience` at most. Attempts that wait for a connection are given up.
        let awaits_sent_write =
            operation.is_write() && self.attempts.any_pending_of(&self.replies.sent_attempts());
        if awaits_sent_write && now < until + operation.patience(1) {
            return false;
        }
        let is_untried_owner = |candidate: &Candidate| {
            candidate.is_owner && candidate.reachability == Reachability::Good && candidate.attempts == 0
        };
        let has_one_node = matches!(self.target, Target::Node(_))
            || (operation.stays_with_node() && !self.attempts.in_doubt().is_empty());
        has_one_node || !self.candidates(&[], now).iter().any(is_untried_owner)
    }

    fn succeeded<T>(&self, value: T, attempt: u32) -> Success<T> {
        let (node, began) = self.sent[attempt as usize - 1];
        Success { value, node, attempt, began, latency: clock::now() - began }
    }

    fn failed(mut self, deadline: Duration, slow_nodes: &[NodeId]) -> Failure {
        // Attempts that still wait for a connection were not sent, and cannot be sent once `replies` is closed.
        let sent = self.replies.close();
        for number in (1..=self.attempts.count()).filter(|number| !sent.contains(number)) {
            self.attempts.record(number, AttemptOutcome::NotSent);
        }
        let no_answer = || {
            let view = self.cluster.view();
            let silent = slow_nodes.iter().chain(self.sent.iter().map(|(node, _)| node));
            let mut nodes: Vec<String> = silent.map(|node| view.name_of(*node)).collect();
            nodes.dedup();
            let text = format!("no answer within {} ms from {}", deadline.as_millis(), nodes.join(", "));
            Problem::new(Code::Timeout, text)
        };
        let problem = self.problem.unwrap_or_else(no_answer);
        let unanswered = sent.iter().find(|attempt| self.attempts.any_pending_of(&[**attempt]));
        let unknown_because = self.unknown_because.or_else(|| {
            let (node, _) = self.sent[*unanswered? as usize - 1];
            let text = format!("{} did not answer", self.cluster.view().name_of(node));
            Some(Problem::new(Code::Timeout, text))
        });
        Failure {
            outcome: self.attempts.outcome(),
            problem,
            unknown_because,
            attempts: self.attempts.count(),
        }
    }
}
