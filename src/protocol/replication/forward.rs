//! Forwards an operation to an owner of its key.

use std::time::Duration;

use super::additions::Memory;
use super::coordinator::{Event, Operation, Progress};
use super::env::{Origin, ReplicationEnv};
use super::get::unavailable;
use super::put::uncommitted;
use crate::protocol::id::{NodeId, RequestId};
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::time::Moment;
use crate::protocol::wire::client::{Answer, Code, Outcome, Problem, Request};
use crate::protocol::wire::peer::PeerMessage;

/// An operation that an owner runs for a client of this node.
///
/// If an owner does not answer, the next one is asked, and after the last one the first again. For a write
/// each of these requests is a further attempt of the operation, so that the owners look for what an earlier
/// attempt has done. A write is *not applied* only if every owner that was asked has answered so.
///
/// An addition to a counter goes to a second owner only after the first one has refused it: see
/// [`additions`](super::additions).
#[derive(Debug)]
pub(super) struct Forward {
    request: RequestId,
    origin: Origin,
    operation: Request,
    deadline: Moment,
    /// The owners that were asked, the latest last.
    asked: Vec<Asked>,
    /// The number of requests that were sent.
    sends: u32,
    next_send_at: Moment,
    /// The time that the latest owner has for its answer; it doubles each time.
    pause: Duration,
}

/// An owner that was asked.
#[derive(Debug)]
struct Asked {
    owner: NodeId,
    requests: u32,
    has_answered: bool,
}

impl Forward {
    /// Sends the operation to an owner. Answers at once and returns `None` if none can be reached.
    pub(super) fn start(
        request: RequestId,
        origin: Origin,
        operation: Request,
        deadline: Moment,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<Forward> {
        if let Request::Write(write) = &operation
            && write.adds.is_some()
        {
            env.additions.add(write.operation, Memory::PassedOn, env.node.now.monotonic);
        }
        // Long enough for the owner to resend its own messages once.
        let pause = env.config.resend_after * 4;
        let mut forward = Forward {
            request,
            origin,
            operation,
            deadline,
            asked: Vec::new(),
            sends: 0,
            next_send_at: Moment::NEVER,
            pause,
        };
        if let Some(owner) = forward.next_unasked(env) {
            forward.send(owner, env);
            return Some(forward);
        }
        let (owners, required) = forward.quorum(env);
        let problem = env.unavailable(&owners, required);
        forward.finish(refusal(&forward.operation, problem), env);
        None
    }

    /// The key's owners, and how many of them the client's level needs.
    fn quorum(&self, env: &ReplicationEnv<'_>) -> (Vec<NodeId>, usize) {
        let owners = key_of(&self.operation).map(|key| env.node.slots.of_key(key).read_set().to_vec());
        let owners = owners.unwrap_or_default();
        let required = match &self.operation {
            Request::Write(write) => write.w.of(owners.len()),
            Request::Read(read) => read.r.of(owners.len()),
            _ => 1,
        };
        (owners, required)
    }

    /// Ends an operation that some owner may still execute.
    fn give_up(&mut self, problem: Problem, env: &mut ReplicationEnv<'_>) -> Progress {
        let answer = match &self.operation {
            Request::Write(_) => Answer::Written(uncommitted(Outcome::Unknown, problem)),
            _ => refusal(&self.operation, problem),
        };
        self.finish(answer, env)
    }

    /// The first owner that can be reached and was not asked yet.
    fn next_unasked(&self, env: &ReplicationEnv<'_>) -> Option<NodeId> {
        let is_first_awaited = is_addition(&self.operation) && !self.is_fully_answered();
        #[cfg(test)]
        let is_first_awaited = is_first_awaited && !planted::is(Planted::AdditionsAskedTwice);
        if is_first_awaited {
            return None;
        }
        let was_asked = |owner: NodeId| self.asked.iter().any(|asked| asked.owner == owner);
        let owners = env.node.slots.of_key(key_of(&self.operation)?).read_set();
        owners
            .iter()
            .copied()
            .find(|owner| *owner != env.node.id && env.node.can_reach(*owner) && !was_asked(*owner))
    }

    fn send(&mut self, owner: NodeId, env: &mut ReplicationEnv<'_>) {
        let asked_before = self.asked.iter().find(|asked| asked.owner == owner);
        let requests = asked_before.map_or(0, |asked| asked.requests);
        let mut ask = self.operation.clone();
        let earlier_attempts = if is_addition(&ask) { requests } else { self.sends };
        if let Request::Write(write) = &mut ask {
            write.attempt = write.attempt.saturating_add(earlier_attempts);
        }
        let now = env.node.now.monotonic;
        // The owner's deadline is a little earlier than this node's, so that its answer, which names the dot,
        // still arrives.
        let left = self.deadline.since(now) * 7 / 8;
        let deadline_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1);
        env.node.send(owner, PeerMessage::Forward { request: self.request, deadline_ms, ask });
        self.asked.retain(|asked| asked.owner != owner);
        self.asked.push(Asked { owner, requests: requests + 1, has_answered: false });
        self.sends = self.sends.saturating_add(1);
        self.next_send_at = now + self.pause;
    }

    /// Whether every request was answered. An owner that was asked twice may have answered one request and
    /// still execute the other, so such an operation never counts as fully answered.
    fn is_fully_answered(&self) -> bool {
        self.asked.iter().all(|asked| asked.has_answered && asked.requests == 1)
    }

    fn on_answer(&mut self, from: NodeId, answer: Answer, env: &mut ReplicationEnv<'_>) -> Progress {
        let Some(asked) = self.asked.iter_mut().find(|asked| asked.owner == from) else {
            return Progress::Pending;
        };
        asked.has_answered = true;
        let Some(code) = refusal_code(&answer) else { return self.finish(answer, env) };
        if may_succeed_elsewhere(code)
            && let Some(next) = self.next_unasked(env)
        {
            self.send(next, env);
            return Progress::Pending;
        }
        // A refusal of one owner says nothing about the others that were asked.
        if self.is_fully_answered() { self.finish(answer, env) } else { Progress::Pending }
    }

    fn on_deadline(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let now = env.node.now.monotonic;
        if now >= self.deadline {
            let message = "the owner that ran the operation did not answer in time";
            return self.give_up(Problem::new(Code::Timeout, message), env);
        }
        if now >= self.next_send_at {
            // An addition goes again to the owner that has not answered, and to no other.
            let may_ask = |asked: &&Asked| !is_addition(&self.operation) || !asked.has_answered;
            let asked = self.asked.iter().filter(may_ask);
            let first_asked = || asked.map(|asked| asked.owner).find(|owner| env.node.can_reach(*owner));
            let next = self.next_unasked(env).or_else(first_asked);
            self.pause *= 2;
            let Some(owner) = next else {
                let (owners, required) = self.quorum(env);
                let message = env.describe_reachable(&owners, required);
                return self.give_up(Problem::new(Code::Unavailable, message), env);
            };
            self.send(owner, env);
        }
        Progress::Pending
    }

    fn finish(&mut self, answer: Answer, env: &mut ReplicationEnv<'_>) -> Progress {
        if let Request::Write(write) = &self.operation
            && write.adds.is_some()
            && refusal_code(&answer).is_some()
        {
            env.additions.remove(write.operation);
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
                let message = "no owner of the key is ready to serve; try again in a moment";
                let answer = refusal(&self.operation, Problem::new(Code::NotReady, message));
                self.on_answer(from, answer, env)
            }
            Event::MembersChanged => {
                if self.asked.last().is_some_and(|asked| !env.node.can_reach(asked.owner)) {
                    self.next_send_at = env.recheck_at().min(self.next_send_at);
                }
                Progress::Pending
            }
            Event::Deadline => self.on_deadline(env),
            _ => Progress::Pending,
        }
    }

    fn due(&self) -> Moment {
        self.next_send_at.min(self.deadline)
    }
}

/// Why nothing was done, if the answer says that nothing was done.
fn refusal_code(answer: &Answer) -> Option<Code> {
    let problem = match answer {
        Answer::Written(written) if written.outcome == Outcome::NotApplied => written.problem.as_ref(),
        Answer::Read(read) if !read.available => read.problem.as_ref(),
        Answer::Refused(problem) => Some(problem),
        _ => return None,
    };
    Some(problem.map_or(Code::NotReady, |problem| problem.code))
}

/// Whether another owner might execute what one has refused with this code.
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

/// Whether the request adds to a counter.
pub(super) fn is_addition(request: &Request) -> bool {
    matches!(request, Request::Write(write) if write.adds.is_some())
}

/// The key of a request; `None` if the request is about the whole node.
pub(super) fn key_of(request: &Request) -> Option<&bytes::Bytes> {
    match request {
        Request::Write(write) => Some(&write.key),
        Request::Read(read) => Some(&read.key),
        Request::Explain { key } => Some(key),
        Request::ReadLocal(ask) => Some(&ask.key),
        Request::Topology
        | Request::Status
        | Request::Admin(_)
        | Request::Programs
        | Request::Settings
        | Request::Ring(_)
        | Request::Insert(_)
        | Request::DirectRead(_)
        | Request::PollChanges(_)
        | Request::ListKeys(_) => None,
    }
}

/// The answer to a request of which nothing was done.
pub(super) fn refusal(request: &Request, problem: Problem) -> Answer {
    match request {
        Request::Write(_) => Answer::Written(uncommitted(Outcome::NotApplied, problem)),
        Request::Read(_) => Answer::Read(unavailable(problem)),
        _ => Answer::Refused(problem),
    }
}

#[cfg(test)]
mod tests;
