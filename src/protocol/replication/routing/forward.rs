//! Forwards an operation to one of its key's replicas.

use std::ops::Range;
use std::time::Duration;

use starling_core::id::{NodeId, RequestId};
use starling_core::latency::{ROUND_TRIPS_MAX, STALLED_AFTER_MIN};
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, KeyRequest, Level, Outcome, Problem, Write};
use starling_core::wire::frame::LARGE_BYTES;
use starling_core::wire::peer::PeerMessage;

use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::{Event, Operation, Progress};
use crate::replication::quorum::Quorum;
use crate::replication::request::{failure_of, refusal_of};
use crate::replication::state::increments::Memory;
use crate::replication::time;
use crate::replication::wait::Wait;

/// An operation that another node coordinates on behalf of this node's client.
///
/// If a replica does not respond, the next one is tried, wrapping around after the last. That happens much
/// sooner if the replica has [stalled](starling_core::latency::Stall). While an earlier request
/// for a write is unanswered, the next carries a higher attempt number, which makes the replica check whether that
/// one was applied. A write is reported as *not applied* only if every replica that was asked has said so.
///
/// An increment goes to a second replica only after the first has refused it; see
/// [`increments`](crate::replication::state::increments).
#[derive(Debug)]
pub(crate) struct Forward {
    request: RequestId,
    origin: Origin,
    operation: KeyRequest,
    arrived: Moment,
    deadline: Moment,
    /// The replicas asked so far, most recent last.
    asked: Vec<Asked>,
    /// The number of requests sent.
    sends: u32,
    next_send_at: Moment,
    /// When the latest request was sent.
    sent_at: Moment,
    /// When to check whether its replica has stalled.
    check_at: Moment,
    /// How long to wait for the current replica. Doubles after each timeout.
    pause: Duration,
    /// A replica's reply that it cannot deduplicate the write, held back while another replica may commit it.
    expired: Option<Answer>,
}

#[derive(Debug)]
struct Asked {
    replica: NodeId,
    requests: u32,
    has_answered: bool,
}

impl Forward {
    /// Sends the operation to a replica. If none is reachable, responds immediately and returns `None`.
    pub(crate) fn start(
        request: RequestId,
        origin: Origin,
        operation: KeyRequest,
        Range { start: arrived, end: deadline }: Range<Moment>,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<Forward> {
        if let Some(write) = operation.increment() {
            env.writes.increments.add(write.operation, Memory::PassedOn, env.node.now.monotonic);
        }
        // Long enough for the replica to resend its own messages once.
        let pause = env.config.resend_after * 4;
        let mut forward = Forward {
            request,
            origin,
            operation,
            arrived,
            deadline,
            asked: Vec::new(),
            sends: 0,
            next_send_at: Moment::NEVER,
            sent_at: Moment::NEVER,
            check_at: Moment::NEVER,
            pause,
            expired: None,
        };
        if let Some(replica) = forward.next_unasked(env) {
            forward.send(replica, env);
            return Some(forward);
        }
        let problem = env.unavailable(&forward.quorum(env));
        forward.finish(refusal_of(&forward.operation, problem), env);
        None
    }

    /// The quorum that the operation needs.
    fn quorum(&self, env: &ReplicationEnv<'_>) -> Quorum {
        let slot = env.node.slots.of_key(self.operation.key());
        match &self.operation {
            KeyRequest::Write(write) => Quorum::of_writes(&slot, write.w),
            KeyRequest::Read(read) => Quorum::of_reads(&slot, read.r),
            KeyRequest::Explain { .. } => Quorum::of_reads(&slot, Level::One),
        }
    }

    /// Fails the operation. A replica may still execute it, so the outcome of a write is *unknown*.
    fn give_up(&mut self, problem: Problem, env: &mut ReplicationEnv<'_>) -> Progress {
        let answer = failure_of(&self.operation, Outcome::Unknown, problem);
        self.finish(answer, env)
    }

    fn is_increment(&self) -> bool {
        self.operation.increment().is_some()
    }

    /// The nearest reachable replica that has not been asked yet. Conditional writes use the ring's order
    /// instead, so that they meet on one coordinator wherever they come from.
    fn next_unasked(&self, env: &mut ReplicationEnv<'_>) -> Option<NodeId> {
        let is_first_awaited = self.is_increment() && !self.is_fully_answered();
        planted!(IncrementsAskedTwice => let is_first_awaited = false);
        if is_first_awaited {
            return None;
        }
        let was_asked = |replica: NodeId| self.asked.iter().any(|asked| asked.replica == replica);
        let replicas = env.node.slots.of_key(self.operation.key()).read_set();
        let own = env.node.id;
        let unasked = replicas.iter().copied().filter(|replica| *replica != own && !was_asked(*replica));
        if matches!(&self.operation, KeyRequest::Write(write) if write.mutation.is_conditional()) {
            let reachable = unasked.filter(|replica| env.node.can_reach(*replica));
            return reachable.min_by_key(|replica| (is_stalled(*replica, env), is_bypassed(*replica, env)));
        }
        let nearest_first = env.reads.latencies.nearest_first(unasked, &mut env.node);
        nearest_first.into_iter().min_by_key(|replica| is_stalled(*replica, env))
    }

    /// Moves on to a replica that has not been asked yet, if the latest one has stalled.
    fn check_progress(&mut self, env: &mut ReplicationEnv<'_>) {
        self.check_at = Moment::NEVER;
        let Some(&Asked { replica, has_answered: false, .. }) = self.asked.last() else { return };
        let now = env.node.now.monotonic;
        let stalled_at = env.reads.latencies.check_progress(replica, self.sent_at, now);
        if now < stalled_at {
            self.check_at = stalled_at;
        } else if let Some(next) = self.next_unasked(env).filter(|next| !is_stalled(*next, env)) {
            self.send(next, env);
        }
    }

    fn send(&mut self, replica: NodeId, env: &mut ReplicationEnv<'_>) {
        let asked_before = self.asked.iter().find(|asked| asked.replica == replica);
        let requests = asked_before.map_or(0, |asked| asked.requests);
        let mut ask = self.operation.clone();
        // Refused requests do not make this one a retry, which a replica might be unable to deduplicate.
        let earlier_attempts = if self.is_increment() || (requests == 0 && self.is_fully_answered()) {
            requests
        } else {
            self.sends
        };
        if let KeyRequest::Write(write) = &mut ask {
            write.attempt = write.attempt.saturating_add(earlier_attempts);
            write.sent = time::estimate(write, self.arrived, &env.node);
        }
        let now = env.node.now.monotonic;
        // Give the replica a slightly earlier deadline, so that its response, which includes the dot, arrives
        // in time.
        let left = self.deadline.since(now) * 7 / 8;
        let deadline_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1);
        env.node.send(replica, PeerMessage::Forward { request: self.request, deadline_ms, ask });
        self.asked.retain(|asked| asked.replica != replica);
        self.asked.push(Asked { replica, requests: requests + 1, has_answered: false });
        self.sends = self.sends.saturating_add(1);
        let round_trip = env.reads.latencies.round_trip_to(replica);
        self.next_send_at = now + self.pause.max(round_trip * ROUND_TRIPS_MAX);
        env.reads.latencies.on_forward_sent(replica, self.request, now);
        // Progress can be judged only if the distance is known, and the time to send the request does not matter.
        let is_large = matches!(&self.operation, KeyRequest::Write(write)
            if write.mutation.value_bytes() > LARGE_BYTES);
        let is_judged = !round_trip.is_zero() && !is_large;
        (self.sent_at, self.check_at) =
            (now, if is_judged { now + STALLED_AFTER_MIN } else { Moment::NEVER });
    }

    /// Whether every request has been answered. This is never true once a replica has been asked twice,
    /// because it may have refused one request and still execute the other.
    fn is_fully_answered(&self) -> bool {
        self.asked.iter().all(|asked| asked.has_answered && asked.requests == 1)
    }

    fn on_answer(&mut self, from: NodeId, answer: Answer, env: &mut ReplicationEnv<'_>) -> Progress {
        let Some(asked) = self.asked.iter_mut().find(|asked| asked.replica == from) else {
            return Progress::Pending;
        };
        asked.has_answered = true;
        // The client does not retry after this code, and the replica's time may just be wrong.
        let is_expired = matches!(&answer, Answer::Written(written) if written.outcome == Outcome::Unknown)
            && answer.problem().is_some_and(|problem| problem.code == Code::OperationExpired);
        if is_expired {
            self.expired = Some(answer.clone());
        } else if !answer.is_refusal() {
            return self.finish(answer, env);
        }
        if self.expired.is_some() {
            return self.on_expired(env);
        }
        if answer.problem().is_some_and(|problem| may_succeed_elsewhere(problem.code))
            && let Some(next) = self.next_unasked(env)
        {
            self.send(next, env);
            return Progress::Pending;
        }
        // Pass the refusal on only if no other request is outstanding, because another replica that was asked
        // may still execute the operation.
        if self.is_fully_answered() { self.finish(answer, env) } else { Progress::Pending }
    }

    /// Passes a replica's refusal of a late retry on, once no other replica may report a commit.
    fn on_expired(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let is_final = self.asked.iter().all(|asked| asked.has_answered);
        self.expired.take_if(|_| is_final).map_or(Progress::Pending, |answer| self.finish(answer, env))
    }

    fn on_deadline(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let now = env.node.now.monotonic;
        if now >= self.deadline {
            let message = "timed out waiting for the replica that the request was forwarded to";
            return self.give_up(Problem::new(Code::Timeout, message), env);
        }
        if now >= self.check_at {
            self.check_progress(env);
        }
        if now >= self.next_send_at {
            // An increment is resent only to the replica that has not responded.
            let may_ask = |asked: &&Asked| !self.is_increment() || !asked.has_answered;
            let asked = self.asked.iter().filter(may_ask);
            let unasked = self.next_unasked(env);
            let first_asked =
                || asked.map(|asked| asked.replica).find(|replica| env.node.can_reach(*replica));
            let next = unasked.or_else(first_asked);
            self.pause *= 2;
            let Some(replica) = next else {
                let message = env.describe_reachable(&self.quorum(env));
                return self.give_up(Problem::new(Code::Unavailable, message), env);
            };
            self.send(replica, env);
        }
        Progress::Pending
    }

    fn finish(&mut self, answer: Answer, env: &mut ReplicationEnv<'_>) -> Progress {
        if let Some(write) = self.operation.increment()
            && answer.is_refusal()
        {
            env.writes.increments.remove(write.operation);
        }
        env.answer(self.origin, answer);
        Progress::Done
    }
}

impl Operation for Forward {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        match event {
            Event::Forwarded { from, answer } => self.on_answer(from, answer, env),
            Event::Refused { from, .. } => {
                let message = "none of the key's replicas is ready to serve; try again in a moment";
                let answer = refusal_of(&self.operation, Problem::new(Code::NotReady, message));
                self.on_answer(from, answer, env)
            }
            Event::MembersChanged => {
                if self.asked.last().is_some_and(|asked| !env.node.can_reach(asked.replica)) {
                    self.next_send_at = env.recheck_at().min(self.next_send_at);
                }
                Progress::Pending
            }
            Event::Deadline => self.on_deadline(env),
            _ => Progress::Pending,
        }
    }

    fn wait(&self) -> Option<(Origin, Wait)> {
        let wait = Wait::Replicas(vec![self.asked.last()?.replica]);
        Some((self.origin, wait))
    }

    fn due(&self) -> Moment {
        self.next_send_at.min(self.check_at).min(self.deadline)
    }
}

/// Whether a replica should forward a client's write instead of coordinating it.
pub(crate) fn should_forward(write: &Write, env: &ReplicationEnv<'_>) -> bool {
    // A clock that is too far from the others would give the write's dot a wrong timestamp. Without node time,
    // this node cannot tell, and cannot check the write's operation id either.
    let lacks_time = (env.is_clock_off() || !env.node.time().is_known()) && !write.mutation.is_increment();
    // A full node proposes no values, but the other replicas may still form a majority.
    if lacks_time || write.mutation.is_conditional() && env.disk_refusal().is_some() {
        let mut replicas = env.node.slots.of_key(&write.key).read_set().iter();
        return replicas
            .any(|node| *node != env.node.id && env.node.can_reach(*node) && !is_stalled(*node, env));
    }
    // `RegisterWrite` forwards other atomic updates later, and only if the key turns out to be busy.
    write.needs_first_replica() && has_queue_elsewhere(write, env)
}

/// Whether the write belongs in another replica's queue. Atomic updates take turns fairly only if they all
/// meet on the first replica that is reachable and not slow. A retry is exempt, because that replica may be the reason for it.
pub(crate) fn has_queue_elsewhere(write: &Write, env: &ReplicationEnv<'_>) -> bool {
    write.mutation.is_atomic()
        && !write.is_retry()
        && earlier_replicas(write, env)
            .any(|node| env.node.can_reach(node) && !is_stalled(node, env) && !is_bypassed(node, env))
}

/// Called for each conditional write that this node coordinates. The sender of a retried atomic update has
/// probably given up on the earlier replicas. This node then bypasses them until they reply to a ballot or a
/// read, so that the next update does not wait to discover the same stall.
pub(crate) fn learn_from_retry(write: &Write, env: &mut ReplicationEnv<'_>) {
    if write.mutation.is_atomic() && write.is_retry() {
        for replica in earlier_replicas(write, env) {
            env.reads.latencies.on_bypass(replica, env.node.now.monotonic);
        }
    }
}

/// The key's replicas that precede this node.
fn earlier_replicas<'a>(write: &Write, env: &ReplicationEnv<'a>) -> impl Iterator<Item = NodeId> + use<'a> {
    let own = env.node.id;
    env.node.slots.of_key(&write.key).read_set().iter().copied().take_while(move |node| *node != own)
}

fn is_stalled(node: NodeId, env: &ReplicationEnv<'_>) -> bool {
    env.reads.latencies.is_stalled(node, env.node.now.monotonic)
}

fn is_bypassed(node: NodeId, env: &ReplicationEnv<'_>) -> bool {
    env.reads.latencies.is_bypassed(node, env.node.now.monotonic)
}

/// Whether a request that was refused with this code might succeed on another replica.
fn may_succeed_elsewhere(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable
            | Code::Overloaded
            | Code::NotReady
            | Code::RingChanged
            | Code::DiskFull
            | Code::RecordLost
    )
}

#[cfg(test)]
mod tests;
