//! Runs an operation: routes and sends the attempts that its [`Schedule`] asks for, and reports their replies to it.

pub(crate) mod outcome;
pub(crate) mod policy;
pub(crate) mod query;
mod schedule;
pub(crate) mod topology_refresh;

use std::sync::Arc;
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::latency::{STALLED_AFTER_MIN, is_as_near};
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Problem, Request};

use self::outcome::AttemptOutcome;
pub(crate) use self::outcome::{Failure, Success};
pub(crate) use self::policy::{Effect, Policy, Target};
use self::schedule::{FailedAttempt, Schedule, Step};
use super::cluster::Cluster;
use super::cluster::connection::Attempt;
use super::cluster::latency::RequestKind;
use super::cluster::replies::{AttemptReply, Reply, ReplyReceiver};
use super::cluster::routing;
use super::cluster::routing::{Candidate, Candidates, Preference, Reachability};
use super::cluster::throttle::{Permit, Throttle};
use super::options::CommonOptions;
use super::retry;

/// Any node can coordinate a listing. The client fails over among this many, as among the replicas of a key.
const LISTING_COORDINATORS: usize = 3;

/// A kind of operation: the requests it sends and how it interprets their responses.
pub(super) trait Operation {
    /// The result of a successful operation.
    type Output;

    /// Builds the request for an attempt. `attempt` is 1 unless the node must treat the request as a retry.
    fn request(&self, attempt: u32) -> Request;

    /// Decides from the response whether the attempt succeeded.
    fn interpret(&mut self, answer: Answer) -> Interpretation<Self::Output>;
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

impl Cluster {
    /// The policy of a query, with this client's patience.
    pub(crate) fn policy<'a>(&self, target: Target<'a>, options: CommonOptions) -> Policy<'a> {
        Policy::new(target, options, self.options.deadlines.patience)
    }
}

/// Runs an operation to completion.
pub(super) async fn run<O: Operation>(
    cluster: &Arc<Cluster>,
    policy: Policy<'_>,
    operation: O,
) -> Result<Success<O::Output>, Failure> {
    let started = cluster.now();
    let time = policy.options.deadline.min(policy.last_start.since(started));
    let permit = match policy.throttle {
        Some((throttle, weight)) => Some(admit(cluster, throttle, weight, time).await?),
        None => None,
    };
    let success = run_admitted(cluster, policy, started, operation).await?;
    if let Some(permit) = permit {
        permit.succeed();
    }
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
    policy: Policy<'_>,
    started: Moment,
    mut operation: O,
) -> Result<Success<O::Output>, Failure> {
    let (schedule, replies) = (Schedule::new(policy, started), ReplyReceiver::new());
    let mut run = Run { cluster, schedule, replies, check_at: Moment::NEVER, is_trial: false };
    while let Some(until) = run.send_due_attempts(&operation) {
        let Some(AttemptReply { attempt, reply }) =
            run.replies.next(cluster.platform.sleep_until(until)).await
        else {
            continue;
        };
        let interpretation = match reply {
            Reply::Answer(answer) => operation.interpret(answer),
            Reply::Lost(problem) => Interpretation::Failure(AttemptOutcome::Unknown, problem),
            Reply::NotSent(problem) => Interpretation::Failure(AttemptOutcome::NotSent, problem),
        };
        let failed =
            |outcome, problem, is_wrong_time| FailedAttempt { attempt, outcome, problem, is_wrong_time };
        match interpretation {
            Interpretation::Success(value) => {
                let (node, began) = run.schedule.started[attempt as usize - 1];
                return Ok(Success { value, node, attempt, latency: cluster.now().since(began) });
            }
            Interpretation::Failure(outcome, problem) => run.on_failure(failed(outcome, problem, false)),
            Interpretation::WrongTime(problem) => {
                run.on_failure(failed(AttemptOutcome::NotApplied, problem, true))
            }
        }
    }
    Err(run.schedule.into_failure(&run.replies.close(), |node| cluster.view().name_of(node)))
}

/// The state of a running operation.
struct Run<'a> {
    cluster: &'a Arc<Cluster>,
    schedule: Schedule<'a>,
    replies: ReplyReceiver,
    /// When to check whether the latest attempt's node has stalled.
    check_at: Moment,
    /// Whether routing last chose a node that is known to be slow.
    is_trial: bool,
}

impl Run<'_> {
    /// Returns until when to wait for a reply, or `None` if the operation has failed.
    fn send_due_attempts(&mut self, operation: &impl Operation) -> Option<Moment> {
        let now = self.cluster.now();
        if self.schedule.has_waited_for_replicas(now)
            && self.schedule.gives_up(&self.replies.sent_attempts(), self.has_untried_replica(now), now)
        {
            return None;
        }
        if now >= self.check_at {
            self.check_progress(now);
        }
        match self.schedule.step(now) {
            Step::Send => {
                self.send(operation, now);
                Some(self.schedule.wake_at(now).min(self.check_at))
            }
            Step::Wait(until) => Some(until.min(self.check_at)),
            Step::GiveUp => None,
        }
    }

    fn send(&mut self, operation: &impl Operation, now: Moment) {
        if self.schedule.policy.effect == Effect::Increment {
            self.withdraw_unsent();
        }
        let number = self.schedule.attempts.count() + 1;
        let required = self.schedule.required_node().or_else(|| self.cluster.platform.coordinator(number));
        let chosen = required.map(|node| (node, None)).or_else(|| self.choose_node(now));
        let (node, late_after) = chosen.unwrap_or((NodeId(0), None));
        let request = operation.request(self.schedule.begin(node, late_after, now));
        let attempt = Attempt {
            number,
            request,
            deadline: self.schedule.deadline,
            replies: Arc::clone(self.replies.sender()),
        };
        self.check_at = now + STALLED_AFTER_MIN;
        match chosen {
            Some(_) => self.cluster.send(node, attempt, now),
            // A topology contains at least the node that sent it, so this happens only if that node is faulty.
            None => {
                attempt.fail(Problem::new(Code::Connection, "the client knows of no nodes in the cluster"))
            }
        }
    }

    /// Moves on if the latest attempt's node has stalled or is slow. That needs a replica that is not stalled and has no
    /// attempt in flight, so a stall of the whole cluster adds little load.
    fn check_progress(&mut self, now: Moment) {
        self.check_at = Moment::NEVER;
        let (Schedule { attempts, started, policy, .. }, pending) =
            (&self.schedule, self.schedule.attempts.pending());
        let Some(&(node, sent)) = started.last().filter(|_| pending.contains(&attempts.count())) else {
            return;
        };
        let mut moves_at = self.cluster.check_progress(node, policy.kind, sent, policy.patience);
        if now >= moves_at && self.has_untried_coordinator(now) {
            self.schedule.on_stall(&[], now);
        } else if let Target::Key(key) = policy.target {
            let mut replicas = self.cluster.replicas(key, policy.kind, now);
            replicas.retain(|replica| replica.reachability == Reachability::Good);
            moves_at = routing::overtaken_at(&replicas, (node, sent), self.is_trial)
                .map_or(moves_at, |at| at.min(moves_at));
            replicas.retain(|replica| {
                pending.iter().all(|attempt| self.schedule.node_of(*attempt) != replica.node)
            });
            if now >= moves_at && !replicas.is_empty() {
                self.schedule.on_stall(&self.replies.sent_attempts(), now);
            }
            self.check_at = now + STALLED_AFTER_MIN;
        }
        if now < moves_at {
            self.check_at = self.check_at.min(moves_at);
        }
    }

    fn on_failure(&mut self, failed: FailedAttempt) {
        let (cluster, now, code) = (self.cluster, self.cluster.now(), failed.problem.code);
        if failed.is_from_node() && retry::is_retryable(code) {
            cluster.record_refusal(self.schedule.node_of(failed.attempt));
        }
        cluster.with_rng(|rng| self.schedule.on_failure(failed, now, rng));
        match (code, self.schedule.policy.throttle) {
            // One overloaded node does not justify throttling, because the next attempt goes to another node.
            (Code::Overloaded, Some((throttle, _))) if self.schedule.failures > 1 => {
                throttle.on_overload(now)
            }
            (Code::RingChanged | Code::NotReady, _) => cluster.request_refresh(),
            _ => {}
        }
    }

    /// Withdraws the attempts that are still waiting for a connection.
    fn withdraw_unsent(&mut self) {
        for attempt in self.schedule.attempts.pending() {
            if self.replies.withdraw(attempt) {
                self.schedule.attempts.record(attempt, AttemptOutcome::NotSent);
            }
        }
    }

    fn has_untried_replica(&self, now: Moment) -> bool {
        let is_untried_replica = |candidate: &Candidate| {
            candidate.is_replica && candidate.reachability == Reachability::Good && candidate.attempts == 0
        };
        !matches!(self.schedule.policy.target, Target::Node(_))
            && (self.has_untried_coordinator(now) || self.candidates(&[], now).iter().any(is_untried_replica))
    }

    /// Whether the operation is a listing that another node may complete, such as one across a partition.
    fn has_untried_coordinator(&self, now: Moment) -> bool {
        let Schedule { policy, started, .. } = &self.schedule;
        let is_untried = |node: &Candidate| node.attempts == 0 && node.reachability != Reachability::Down;
        matches!((policy.kind, policy.target), (RequestKind::Listing { .. }, Target::Any))
            && started.len() < LISTING_COORDINATORS
            && self.candidates(&[], now).iter().any(is_untried)
    }

    /// The best node, and when its response counts as late.
    fn choose_node(&mut self, now: Moment) -> Option<(NodeId, Option<Duration>)> {
        let mut candidates = self.candidates(self.schedule.policy.avoided, now);
        if self.schedule.policy.effect == Effect::Increment {
            routing::postpone_trials(&mut candidates);
        }
        // While writes are in flight, send reads to the same coordinator too. Callers then get their responses together
        // and issue their next writes together, which keeps the batches large.
        let preference = self.schedule.policy.preference.unwrap_or_else(|| {
            if self.cluster.write_throttle.running() > 0 {
                Preference::Together
            } else {
                Preference::LeastBusy
            }
        });
        let node = self.cluster.with_rng(|rng| routing::choose(&candidates, preference, rng))?;
        let chosen = candidates.iter().find(|candidate| candidate.node == node)?;
        // Replicas that seem farther away get no requests, so only a connection can show that they are not.
        for other in candidates.iter().filter(|other| other.is_replica && !other.is_connected) {
            if !other.distance.zip(chosen.distance).is_some_and(|(other, chosen)| is_as_near(other, chosen)) {
                self.cluster.measure_distance(other.node, now);
            }
        }
        let is_slow = routing::slow_among(&candidates, preference);
        self.is_trial = chosen.responses.pace.is_due_for_trial && is_slow(chosen);
        let of_others = || {
            candidates
                .iter()
                .filter(|other| !is_slow(other))
                .filter_map(|other| other.responses.late_after)
                .max()
        };
        let own = chosen.responses.late_after;
        Some((node, own.filter(|_| !self.is_trial).or_else(of_others).or(own)))
    }

    fn candidates(&self, avoided: &[NodeId], now: Moment) -> Candidates {
        let key = if let Target::Key(key) = self.schedule.policy.target { Some(key) } else { None };
        let attempted =
            Vec::from_iter(self.schedule.started.iter().map(|(node, _)| node).chain(avoided).copied());
        self.cluster.candidates(key, self.schedule.policy.kind, &attempted, now)
    }
}
