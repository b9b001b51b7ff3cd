//! Decides when an operation sends its next attempt, and when it ends. This is a pure state machine: the
//! [driver](super) reports what has happened, and does the routing and the I/O.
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
//! A slow attempt is not abandoned: the next one is sent in parallel, and the first success wins. Hedging and
//! failover only bring the next attempt forward.

use std::time::Duration;

use smallvec::SmallVec;
use starling_core::id::NodeId;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Problem};

use super::outcome::Failure;
use super::outcome::{AttemptOutcome, Attempts, OperationOutcome};
use super::policy::{Effect, Policy, Target};
use crate::cluster::routing::Preference;
use crate::retry;

/// The driver's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Send,
    /// Wait for a reply, at most until this time.
    Wait(Moment),
    GiveUp,
}

pub(super) struct Schedule<'a> {
    pub(super) policy: Policy<'a>,
    pub(super) deadline: Moment,
    pub(super) attempts: Attempts,
    /// The node and the start time of each attempt.
    pub(super) started: SmallVec<[(NodeId, Moment); 1]>,
    pub(super) failures: u32,
    /// When the next attempt starts; `None` if there will be no more.
    next_at: Option<Moment>,
    /// The node for the next attempt, if routing must not choose it.
    next_node: Option<NodeId>,
    /// Set while the last node to respond reports too few replicas: when to stop waiting for them.
    wait_for_replicas_until: Option<Moment>,
    /// The attempts that nodes do not treat as retries.
    first_attempts: SmallVec<[u32; 1]>,
    /// Whether an error has ended the retries. Earlier attempts may still be in flight.
    is_final: bool,
    /// See [`Failure`] for these four.
    problem: Option<Problem>,
    unknown_because: Option<Problem>,
    time_refused_by: Option<NodeId>,
    too_old_for: Option<NodeId>,
}

impl Schedule<'_> {
    pub(super) fn new(policy: Policy<'_>, now: Moment) -> Schedule<'_> {
        Schedule {
            policy,
            deadline: now + policy.options.deadline,
            attempts: Attempts::default(),
            started: SmallVec::new(),
            failures: 0,
            next_at: Some(now),
            next_node: policy.first_node,
            wait_for_replicas_until: None,
            first_attempts: SmallVec::new(),
            too_old_for: None,
            is_final: false,
            problem: None,
            unknown_because: None,
            time_refused_by: None,
        }
    }

    pub(super) fn step(&mut self, now: Moment) -> Step {
        if now >= self.deadline {
            return Step::GiveUp;
        }
        let is_due = self.next_at.take_if(|at| now >= *at).is_some();
        if is_due
            && self.attempts.count() < self.policy.options.attempts.max(1)
            && now < self.policy.last_start
        {
            return Step::Send;
        }
        if self.next_at.is_none() && !self.attempts.any_pending() {
            return Step::GiveUp;
        }
        Step::Wait(self.wake_at(now))
    }

    pub(super) fn wake_at(&self, now: Moment) -> Moment {
        let until = self.wait_for_replicas_until;
        let wake_times = [self.next_at, until, until.map(|until| until + self.policy.patience)];
        wake_times.into_iter().flatten().filter(|at| *at > now).fold(self.deadline, Moment::min)
    }

    /// The node that must get the next attempt, if routing has no choice.
    pub(super) fn required_node(&self) -> Option<NodeId> {
        match self.policy.target {
            Target::Node(node) => Some(node),
            _ => self.pinning_attempts().first().map(|attempt| self.node_of(*attempt)).or(self.next_node),
        }
    }

    /// The attempts that tie an increment to their node.
    fn pinning_attempts(&self) -> Vec<u32> {
        if self.policy.effect == Effect::Increment { self.attempts.in_doubt() } else { Vec::new() }
    }

    /// Starts an attempt, whose response is late after `late_after`. Returns the number that its request carries.
    pub(super) fn begin(&mut self, node: NodeId, late_after: Option<Duration>, now: Moment) -> u32 {
        let Policy { effect, patience, hedge_min, preference, .. } = self.policy;
        let earlier = match self.attempts.outcome() {
            _ if effect == Effect::Increment => self.pinning_attempts().len() as u32,
            // Nodes forward a first attempt to the key's first replica, which this client has failed to reach.
            _ if preference == Some(Preference::First) => self.attempts.count(),
            // A node that cannot deduplicate a retry would have to reply that the outcome is unknown.
            OperationOutcome::NotApplied => 0,
            _ => self.attempts.count() - self.attempts.unsent(),
        };
        let attempt = self.attempts.begin();
        self.started.push((node, now));
        self.first_attempts.extend((earlier == 0).then_some(attempt));
        let hedge = late_after.zip(hedge_min).filter(|_| attempt == 1);
        self.next_at = Some(now + hedge.map_or(patience, |(late, least)| late.max(least).min(patience)));
        self.next_node = None;
        earlier + 1
    }

    /// The latest attempt's node has stalled, and another replica has not. `sent` are the attempts that have left
    /// this process.
    pub(super) fn on_stall(&mut self, sent: &[u32], now: Moment) {
        if !self.pinning_attempts().iter().any(|attempt| sent.contains(attempt)) {
            self.next_at = self.next_at.map(|_| now);
        }
    }

    pub(super) fn on_failure(&mut self, failed: FailedAttempt, now: Moment, rng: &mut Rng) {
        let is_from_node = failed.is_from_node();
        let FailedAttempt { attempt, outcome, problem, is_wrong_time } = failed;
        self.failures += 1;
        self.attempts.record(attempt, outcome);
        if problem.code == Code::OperationExpired {
            self.too_old_for = Some(self.node_of(attempt));
        }
        if is_wrong_time {
            self.time_refused_by = Some(self.node_of(attempt));
        }
        if is_from_node {
            let until = now + self.policy.options.wait_for_owners.min(self.policy.options.deadline);
            self.wait_for_replicas_until =
                retry::too_few_replicas(problem.code).then(|| self.wait_for_replicas_until.unwrap_or(until));
        }
        // A first attempt's failed condition says nothing about a retry, whose node may never respond. Only the
        // refusal of a retry holds for all attempts.
        let is_first_refusal = self.policy.effect == Effect::Write
            && problem.code == Code::BadRequest
            && self.first_attempts.contains(&attempt);
        // An operation that is in doubt cannot start over, and a wrong time may only mean that the attempt was delayed.
        let is_worth_retrying =
            (is_wrong_time || is_first_refusal) && self.attempts.outcome() == OperationOutcome::Unknown;
        let ends_retries = !retry::is_retryable(problem.code) && !is_worth_retrying;
        self.is_final |= ends_retries;
        self.next_at = self.next_at.filter(|_| !ends_retries).map(|at| match problem.code {
            // A late failure of an earlier attempt does not reschedule the next one.
            _ if attempt != self.attempts.count() => at,
            // A broken connection says nothing about other nodes.
            Code::Connection if self.failures <= 2 && !matches!(self.policy.target, Target::Node(_)) => now,
            _ => now + retry::backoff(self.failures, rng),
        });
        if outcome == AttemptOutcome::Unknown {
            self.unknown_because = Some(problem.clone());
        }
        // A node's "too few replicas" error is more useful than a later failure to reach some other node.
        if ends_retries || !self.is_final && (is_from_node || self.wait_for_replicas_until.is_none()) {
            self.problem = Some(problem);
        }
    }

    /// Whether nodes have reported too few replicas for as long as the caller wants to wait.
    pub(super) fn has_waited_for_replicas(&self, now: Moment) -> bool {
        self.wait_for_replicas_until.is_some_and(|until| now >= until)
    }

    /// Whether to end after that wait. An untried replica might still reach its peers. A write also waits one more
    /// `patience` for the attempts that it has `sent`, because its outcome would otherwise be unknown.
    pub(super) fn gives_up(&self, sent: &[u32], has_untried_replica: bool, now: Moment) -> bool {
        let awaits_write = self.policy.effect != Effect::None
            && self.attempts.any_pending_of(sent)
            && self.wait_for_replicas_until.is_some_and(|until| now < until + self.policy.patience);
        !awaits_write && (!has_untried_replica || !self.pinning_attempts().is_empty())
    }

    pub(super) fn node_of(&self, attempt: u32) -> NodeId {
        self.started[attempt as usize - 1].0
    }

    /// Ends the operation. Attempts other than the `sent` ones must never leave this process.
    pub(super) fn into_failure(mut self, sent: &[u32], name_of: impl Fn(NodeId) -> String) -> Failure {
        for attempt in (1..=self.attempts.count()).filter(|attempt| !sent.contains(attempt)) {
            self.attempts.record(attempt, AttemptOutcome::NotSent);
        }
        let problem = self.problem.take().unwrap_or_else(|| {
            let silent = self.policy.avoided.iter().chain(self.started.iter().map(|(node, _)| node));
            let (mut nodes, millis) =
                (Vec::from_iter(silent.copied().map(&name_of)), self.policy.options.deadline.as_millis());
            nodes.dedup();
            Problem::new(Code::Timeout, format!("no response within {millis} ms from {}", nodes.join(", ")))
        });
        let unknown_because = self.unknown_because.take().or_else(|| {
            let unanswered = sent.iter().find(|attempt| self.attempts.any_pending_of(&[**attempt]))?;
            Some(Problem::new(
                Code::Timeout,
                format!("{} did not respond", name_of(self.node_of(*unanswered))),
            ))
        });
        // A failed condition that does not hold for all attempts does not explain the outcome.
        let is_beside_the_point = problem.code == Code::BadRequest && !self.is_final;
        Failure {
            outcome: self.attempts.outcome(),
            problem: unknown_because.clone().filter(|_| is_beside_the_point).unwrap_or(problem),
            unknown_because,
            attempts: self.attempts.count(),
            time_refused_by: self.time_refused_by,
            too_old_for: self.too_old_for,
        }
    }
}

pub(super) struct FailedAttempt {
    pub(super) attempt: u32,
    pub(super) outcome: AttemptOutcome,
    pub(super) problem: Problem,
    /// Whether the node found its timestamp too far from node time.
    pub(super) is_wrong_time: bool,
}

impl FailedAttempt {
    pub(super) fn is_from_node(&self) -> bool {
        self.outcome != AttemptOutcome::NotSent && self.problem.code != Code::Connection
    }
}

#[cfg(test)]
mod tests {
    use super::AttemptOutcome::{NotApplied, Unknown};
    use super::*;
    use crate::options::CommonOptions;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const SECOND: Duration = Duration::from_secs(1);
    const START: Moment = Moment(0);

    /// An operation of at most two attempts, whose first has gone to `A`.
    fn started(effect: Effect) -> Schedule<'static> {
        let options = CommonOptions { deadline: 5 * SECOND, attempts: 2, wait_for_owners: Duration::ZERO };
        let mut schedule =
            Schedule::new(Policy { effect, ..Policy::new(Target::Any, options, SECOND) }, START);
        assert_eq!((schedule.step(START), schedule.begin(A, None, START)), (Step::Send, 1));
        schedule
    }

    fn fail(schedule: &mut Schedule<'_>, attempt: u32, outcome: AttemptOutcome, code: Code) {
        let failed =
            FailedAttempt { attempt, outcome, problem: Problem::new(code, ""), is_wrong_time: false };
        schedule.on_failure(failed, START, &mut Rng::from_number(1));
    }

    #[test]
    fn stall_brings_the_next_attempt_forward_unless_an_increment_was_sent() {
        for (effect, sent, step) in [
            (Effect::Write, &[1][..], Step::Send),
            (Effect::Increment, &[], Step::Send),
            (Effect::Increment, &[1], Step::Wait(START + SECOND)),
        ] {
            let mut schedule = started(effect);
            schedule.on_stall(sent, START);
            assert_eq!(schedule.step(START), step);
        }
    }

    #[test]
    fn attempt_is_a_retry_only_if_an_earlier_one_may_take_effect() {
        for (outcome, node, number) in [(NotApplied, None, 1), (Unknown, Some(A), 2)] {
            let mut schedule = started(Effect::Increment);
            fail(&mut schedule, 1, outcome, Code::Timeout);
            assert_eq!((schedule.required_node(), schedule.begin(A, None, START)), (node, number));
        }
    }

    #[test]
    fn final_error_ends_the_retries_but_waits_for_earlier_attempts() {
        let mut schedule = started(Effect::Write);
        schedule.begin(B, None, START);
        fail(&mut schedule, 2, NotApplied, Code::BadKey);
        assert_eq!(schedule.step(START), Step::Wait(START + 5 * SECOND));
        fail(&mut schedule, 1, NotApplied, Code::Timeout);
        assert_eq!(schedule.step(START), Step::GiveUp);
        let failure = schedule.into_failure(&[1, 2], |node| node.to_string());
        assert_eq!((failure.outcome, failure.problem.code), (OperationOutcome::NotApplied, Code::BadKey));
    }

    #[test]
    fn unanswered_retry_explains_the_outcome_even_if_the_first_attempt_was_refused() {
        let mut schedule = started(Effect::Write);
        schedule.begin(B, None, START);
        fail(&mut schedule, 1, NotApplied, Code::BadRequest);
        let failure = schedule.into_failure(&[1, 2], |node| node.to_string());
        assert_eq!((failure.outcome, failure.problem.code), (OperationOutcome::Unknown, Code::Timeout));
    }

    #[test]
    fn write_without_enough_replicas_waits_for_a_sent_attempt_and_an_untried_replica() {
        let mut schedule = started(Effect::Write);
        schedule.begin(B, None, START);
        fail(&mut schedule, 2, NotApplied, Code::Unavailable);
        assert!(schedule.has_waited_for_replicas(START));
        assert!(!schedule.gives_up(&[1, 2], false, START) && !schedule.gives_up(&[2], true, START));
        assert!(schedule.gives_up(&[2], false, START) && schedule.gives_up(&[1, 2], false, START + SECOND));
    }
}
