//! The requests of a scenario's clients, with their retries.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use starling_check::scenario::script::Repeat;
use starling_check::scenario::target::direct_answer;
use starling_core::causality::OperationId;
use starling_core::time::Moment;
use starling_core::wire::client::{
    Answer, Code, DirectRead, Mutation, Outcome as Written, Problem, Replace, Request, Write,
    Written as WriteAnswer,
};
use starling_core::wire::direct_read::agreed;

use super::super::cluster::Cluster;
use super::updates::Updates;
use crate::workload::ClientAction;

/// An attempt with no response after this time is retried, although it may still succeed. The client library
/// does the same.
const RETRY_AFTER: Duration = Duration::from_millis(1_500);

/// The initial and maximum backoff after a refusal.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// A scenario's requests in flight.
#[derive(Default)]
pub(in super::super) struct Calls {
    open: BTreeMap<usize, Call>,
    /// For each direct read, the number of nodes asked and their replies so far.
    direct: BTreeMap<usize, (usize, Vec<Answer>)>,
    /// The atomic updates that the open requests are steps of.
    pub(super) updates: BTreeMap<usize, Updates>,
    /// The puts and deletes that have the option `once` or `times`.
    pub(super) repeats: BTreeMap<usize, Repeat>,
    /// The operation id of each idempotency key.
    named_operations: BTreeMap<String, OperationId>,
    pub(super) done: VecDeque<(usize, Answer, Moment, u32)>,
    numbers: u64,
}

/// A request with all of its attempts.
struct Call {
    /// The hosts to send attempts to, in round-robin order.
    hosts: Vec<usize>,
    request: Request,
    until: Moment,
    attempts: u32,
    failures: u32,
    /// The request ids of the attempts in flight.
    awaited: BTreeSet<u64>,
    /// Whether an attempt may have taken effect.
    in_doubt: bool,
    /// When the next attempt is made; [`Moment::NEVER`] if there is none.
    next_at: Moment,
    /// The combined results of the failed attempts so far.
    partial_answer: WriteAnswer,
}

impl Call {
    fn new(hosts: Vec<usize>, request: Request, now: Moment, until: Moment) -> Call {
        Call {
            hosts,
            request,
            until,
            attempts: 0,
            failures: 0,
            awaited: BTreeSet::new(),
            in_doubt: false,
            next_at: now,
            partial_answer: WriteAnswer {
                outcome: Written::Unknown,
                context: None,
                dot: None,
                siblings: 0,
                acks: Vec::new(),
                hinted: Vec::new(),
                problem: None,
                found: None,
            },
        }
    }
}

impl Calls {
    /// Sends the first attempt of a request.
    pub(super) fn call(
        &mut self,
        cluster: &mut Cluster,
        number: usize,
        hosts: Vec<usize>,
        deadline: Duration,
        request: Request,
        actions: &mut Vec<ClientAction>,
    ) {
        let now = cluster.now();
        self.open.insert(number, Call::new(hosts, request, now, now + deadline));
        self.wake(cluster, number, actions);
    }

    /// Sends a direct read to each host. Only the first is asked for the values.
    pub(super) fn call_directly(
        &mut self,
        number: usize,
        hosts: &[usize],
        until: Moment,
        key: &Bytes,
        actions: &mut Vec<ClientAction>,
    ) {
        self.direct.insert(number, (hosts.len(), Vec::new()));
        for (host, id) in hosts.iter().zip(1..) {
            let request = Request::DirectRead(DirectRead { key: key.clone(), wants_values: id == 1 });
            actions.push(ClientAction::Ask {
                client: number,
                host: *host,
                id,
                deadline_ms: u32::MAX,
                request,
            });
        }
        actions.push(ClientAction::Wake { client: number, at: until });
    }

    /// Handles a request's timer by making the next attempt or ending the request.
    pub(in super::super) fn wake(
        &mut self,
        cluster: &mut Cluster,
        number: usize,
        actions: &mut Vec<ClientAction>,
    ) {
        let (now, nonce) = (cluster.now(), cluster.rng.bits());
        let Some(call) = self.open.get_mut(&number) else { return self.end_direct_read(number, now) };
        if now >= call.until {
            return self.fail(number, now);
        }
        if now < call.next_at {
            return;
        }
        let host = call.hosts[call.attempts as usize % call.hosts.len()];
        call.attempts += 1;
        call.next_at = now + RETRY_AFTER;
        if let Request::Write(write) = &mut call.request {
            write.attempt = call.attempts - 1 + write.mutation.as_replace().map_or(1, Replace::first_attempt);
            if call.attempts == 1 {
                let started = cluster.hosts[host].client_time(now);
                write.operation = match self.updates.get_mut(&number) {
                    Some(Updates { once: Some(name), .. }) => {
                        *self.named_operations.entry(name.clone()).or_insert(OperationId { started, nonce })
                    }
                    Some(updates) => updates.session.next_operation(started, &mut cluster.rng),
                    None => OperationId { started, nonce },
                };
            }
            if let Some(Repeat::Once(name)) = self.repeats.get(&number) {
                write.operation = *self.named_operations.entry(name.clone()).or_insert(write.operation);
                write.mutation = write.mutation.clone().at_most_once();
                // Another client may have made the first attempt.
                write.attempt += 1;
            }
        }
        if let Request::Insert(insert) = &mut call.request {
            insert.operation = OperationId { started: cluster.hosts[host].client_time(now), nonce };
            call.next_at = Moment::NEVER;
        }
        self.numbers += 1;
        let (id, request) = (self.numbers, call.request.clone());
        call.awaited.insert(id);
        let wait = call.until.since(now).as_millis();
        let deadline_ms = u32::try_from(wait).unwrap_or(u32::MAX).max(1);
        actions.push(ClientAction::Ask { client: number, host, id, deadline_ms, request });
        actions.push(ClientAction::Wake { client: number, at: call.next_at.min(call.until) });
    }

    /// Handles the response to an attempt.
    pub(in super::super) fn receive(
        &mut self,
        now: Moment,
        number: usize,
        id: u64,
        answer: Answer,
        actions: &mut Vec<ClientAction>,
    ) {
        if let Some((asked, answers)) = self.direct.get_mut(&number) {
            answers.push(answer);
            if answers.len() == *asked {
                self.end_direct_read(number, now);
            }
            return;
        }
        let Some(call) = self.open.get_mut(&number) else { return };
        if !call.awaited.remove(&id) {
            return;
        }
        let is_only_attempt = !call.in_doubt && call.awaited.is_empty();
        let is_final = |written: &WriteAnswer| {
            written.outcome == Written::Committed || (written.found.is_some() && is_only_attempt)
        };
        let problem = match answer {
            Answer::Written(written) if self.updates.contains_key(&number) && is_final(&written) => {
                return self.continue_updates(number, written, now, actions);
            }
            Answer::Written(written) if !is_final(&written) => {
                call.in_doubt |= written.outcome == Written::Unknown;
                call.partial_answer.dot = call.partial_answer.dot.or(written.dot);
                call.partial_answer.acks.extend(written.acks);
                call.partial_answer.acks.sort();
                call.partial_answer.acks.dedup();
                written.problem
            }
            Answer::Written(WriteAnswer { found: None, .. })
                if let Some(Repeat::Times(left @ 2..)) = self.repeats.get_mut(&number) =>
            {
                *left -= 1;
                *call = Call::new(call.hosts.clone(), call.request.clone(), now, call.until);
                return actions.push(ClientAction::Wake { client: number, at: now });
            }
            Answer::Read(read) if !read.available => read.problem,
            Answer::Refused(problem) => Some(problem),
            answer => {
                let attempts = call.attempts;
                self.open.remove(&number);
                self.done.push_back((number, answer, now, attempts));
                return;
            }
        };
        let may_retry = !matches!(call.request, Request::Insert(_))
            && problem.as_ref().is_none_or(|problem| may_retry(problem.code));
        call.partial_answer.problem = problem.or(call.partial_answer.problem.take());
        call.failures += 1;
        let pause = RETRY_PAUSES.0.saturating_mul(1 << call.failures.min(10)).min(RETRY_PAUSES.1);
        call.next_at = if may_retry { now + pause } else { Moment::NEVER };
        let at = call.next_at.min(call.until);
        if !may_retry && call.awaited.is_empty() {
            return self.fail(number, now);
        }
        actions.push(ClientAction::Wake { client: number, at });
    }

    /// Handles the final response to a step of an atomic update.
    fn continue_updates(
        &mut self,
        number: usize,
        response: WriteAnswer,
        now: Moment,
        actions: &mut Vec<ClientAction>,
    ) {
        let (Some(call), Some(updates)) = (self.open.remove(&number), self.updates.get_mut(&number)) else {
            return;
        };
        let Request::Write(write) = call.request else { return };
        let Mutation::Replace(step) = write.mutation else { return };
        let answer = match updates.next(step, &response, now) {
            Ok(Some(next)) => {
                let request = Request::Write(Write { mutation: Mutation::Replace(next), ..write });
                self.open.insert(number, Call::new(call.hosts, request, now, updates.until));
                return actions.push(ClientAction::Wake { client: number, at: now });
            }
            Ok(None) => Answer::Written(WriteAnswer { found: None, ..response }),
            Err(problem) => Answer::Refused(problem),
        };
        self.done.push_back((number, answer, now, call.attempts));
    }

    /// Ends a failed request, reporting what is known of its outcome.
    fn fail(&mut self, number: usize, now: Moment) {
        let Some(call) = self.open.remove(&number) else { return };
        let silent = || Problem::new(Code::Timeout, "timed out waiting for a response");
        let problem = call.partial_answer.problem.clone().unwrap_or_else(silent);
        let is_write = match &call.request {
            Request::Write(_) | Request::Insert(_) => true,
            Request::Read(_)
            | Request::DirectRead(_)
            | Request::Explain { .. }
            | Request::InvalidWrite(_)
            | Request::Topology
            | Request::Status
            | Request::Admin(_)
            | Request::Programs
            | Request::Ring(_)
            | Request::ListKeys(_)
            | Request::ReadLocal(_)
            | Request::PollChanges(_)
            | Request::SetClientFaults(_)
            | Request::Settings => false,
        };
        let answer = if is_write && (call.in_doubt || !call.awaited.is_empty()) {
            Answer::Written(WriteAnswer { problem: Some(problem), ..call.partial_answer })
        } else {
            Answer::Refused(problem)
        };
        self.done.push_back((number, answer, now, call.attempts));
    }

    /// Ends direct read `number`, if it exists, with the replies received so far.
    fn end_direct_read(&mut self, number: usize, now: Moment) {
        if let Some((_, answers)) = self.direct.remove(&number) {
            self.done.push_back((number, direct_answer(agreed(answers)), now, 1));
        }
    }
}

/// Whether a retry, later or through another node, may succeed.
fn may_retry(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable
            | Code::Timeout
            | Code::Overloaded
            | Code::NotReady
            | Code::RingChanged
            | Code::DiskFull
            | Code::RecordLost
            | Code::Connection
    )
}
