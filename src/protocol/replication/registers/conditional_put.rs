//! Conditional writes (compare-and-set, CAS), from the coordinator's side.
//!
//! A conditional write is decided by a Paxos round among the key's replicas; see
//! [`register`](super::proposer). The first round also turns a plain key into a register, whether or not the
//! condition holds. To avoid that side effect, the coordinator reads the key first, and refuses without a
//! round if it can prove that the condition fails.
//!
//! The steps of an atomic update are conditional writes too. They accept a counter or a key with concurrent
//! values, and their writes always turn it into a register. Only an overwrite accepts a map.

use starling_core::causality::{Condition, ConditionalWrite, Decision, Expected, Guard, Record, Refusal};
use starling_core::id::{NodeId, RequestId};
use starling_core::time::{Moment, Timestamp};
use starling_core::wire::client::{
    Answer, Code, KeyRequest, Level, Mutation, Outcome, Problem, ReadAnswer, Replace, Write, Written,
};

use super::proposer::{RegisterProposer, Step};
use super::rereads::{REREADS_MAX, Rereads};
use super::reservation::Reservation;
use crate::local_node::RecordAtEpoch;
use crate::replication::answer::{problem_of, shown, uncommitted};
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::{ChosenState, Event, Operation, Progress};
use crate::replication::quorum::{Quorum, QuorumStatus};
use crate::replication::reads::quorum_read::{MergedReplies, QuorumRead};
use crate::replication::reads::repair::bring_up_to_date;
use crate::replication::request::{Attempt, not_applied};
use crate::replication::retries::check_operation_is_remembered;
use crate::replication::routing::forward::{Forward, has_queue_elsewhere};
use crate::replication::time;
use crate::replication::wait::Wait;
use crate::replication::writes::check::check;

/// How many times to retry repairing replicas that are missing a plain value. Other conditional writes to the
/// key wait meanwhile.
const REPAIRS_MAX: u32 = 12;

/// The precondition of a request that only fetches the state for an atomic update. A fetch queues with the
/// key's writes, because an ordinary read would have to wait for a pause between ballots, or pre-empt one.
const FETCH: Guard = Guard::Atomic(Expected::Nothing);

/// A conditional put or delete, coordinated by one of the key's replicas.
///
/// ```text
/// Queued ────▶ refused, Proposing    waits for earlier writes to the key, which may pass on their result
///    ▼
/// Looking ───▶ Proposing             if the local replica is a register and satisfies the condition
///    ▼
/// Reading ◀─▶ Waiting                repairs stale replicas, or lets another proposal finish
///    │
///    ├──▶ refused                    the condition fails; a plain key stays plain
///    ▼
/// Proposing ──▶ done or refused      Paxos decides
/// ```
#[derive(Debug)]
pub(crate) struct ConditionalPut {
    request: RequestId,
    origin: Origin,
    write: Write,
    change: ConditionalWrite,
    deadline: Moment,
    state: State,
    rereads: Rereads,
    /// How many times a plain value has been sent to stale replicas.
    repairs: u32,
    /// When the request arrived at this node.
    arrived: Moment,
    /// When the replicas were asked for the state that the decision is based on.
    asked: Moment,
    /// The final state, to pass to the next queued write to the key.
    left: Option<ChosenState>,
}

#[derive(Debug)]
enum State {
    /// Waiting for its [turn](super::turns).
    Queued,
    /// Reading the local replica. If the disk has not replied by the given time, the write falls back to a
    /// majority read.
    Looking(Moment),
    Reading(Box<QuorumRead>),
    /// Waiting until this time to read again.
    Waiting(Moment),
    Proposing(Box<RegisterProposer>),
}

impl ConditionalPut {
    /// Starts the write with the precondition `guard`, or queues it. If the write is refused up front,
    /// responds immediately and returns `None`.
    pub(crate) fn start(
        attempt: Attempt,
        guard: Guard,
        is_its_turn: bool,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<ConditionalPut> {
        if let Err((outcome, problem)) = check(&attempt, env) {
            env.answer(attempt.origin, Answer::Written(uncommitted(outcome, problem)));
            return None;
        }
        let Attempt { request, origin, arrived, deadline, write } = attempt;
        // A fetch changes nothing, so its earlier attempts do not matter.
        let is_retry = write.attempt > 1 && guard != FETCH;
        let change = ConditionalWrite {
            guard,
            value: write.mutation.value().cloned(),
            expires: write.expires(),
            is_lease: matches!(write.mutation, Mutation::PutIf { is_lease: true, .. }),
            operation: write.operation,
            is_retry,
            is_keyed: write.is_keyed,
        };
        let (state, now) = (State::Queued, env.node.now.monotonic);
        let mut put = ConditionalPut {
            request,
            origin,
            write,
            change,
            deadline,
            state,
            rereads: Rereads::new(now, deadline),
            repairs: 0,
            arrived,
            asked: now,
            left: None,
        };
        if is_its_turn && matches!(put.begin(env), Progress::Done) {
            return None;
        }
        Some(put)
    }

    /// Continues a plain write that the local disk has refused, because its key is a register.
    pub(crate) fn take_over(attempt: Attempt, env: &mut ReplicationEnv<'_>) -> Option<ConditionalPut> {
        let Some(guard) = guard_of(&attempt.write, attempt.origin, env) else {
            attempt.fail(not_applied(problem_of(Refusal::Register, &env.node)), env);
            return None;
        };
        ConditionalPut::start(attempt, guard, true, env)
    }

    /// Starts the write now that the earlier writes to the key have finished.
    fn on_turn(&mut self, state: Option<ChosenState>, env: &mut ReplicationEnv<'_>) -> Progress {
        let Some(ChosenState { record, after }) = state else { return self.begin(env) };
        if let Some(progress) = self.forward_if_busy(&record, env) {
            return progress;
        }
        let is_known = record.operations().find(self.write.operation).is_some();
        if is_known || self.change.guard.holds(&record.shown_at(env.node.node_time())) {
            return self.propose(&record, env);
        }
        // The condition fails on the state that the previous write left. That justifies a refusal only if
        // this write was already queued when the replicas voted on that state. If this write arrived later,
        // another node may have changed the register in between. A retry always needs a Paxos round, because
        // the replicas must record its refusal.
        let is_decided = self.arrived < after && !self.change.is_retry;
        planted!(RefusedByOlderStates => let is_decided = true);
        if !is_decided {
            return self.begin(env);
        }
        self.asked = after;
        self.refuse(Outcome::NotApplied, record, env)
    }

    fn begin(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        if self.write.mutation.is_overwrite() && !self.bypasses_queue(env) {
            return self.propose(&Record::default(), env);
        }
        if (self.change.guard == FETCH && !self.bypasses_queue(env))
            || !env.node.slots.is_readable(&self.write.key)
        {
            return self.read(env);
        }
        let pause = env.majority_latency(&self.write.key).max(env.config.hedge_min);
        self.asked = env.node.now.monotonic;
        self.state = State::Looking(self.asked + pause);
        env.node.read_for_operation(self.request, &self.write.key);
        Progress::Pending
    }

    /// Handles the local read. A stale record is harmless, because Paxos decides based on a majority. The
    /// majority read is skipped if the local record is a register that satisfies the condition and has a
    /// value. The value is required because a deleted register may have become a plain key again on the other
    /// replicas, and a Paxos round would turn it back into a register.
    fn on_local_read(&mut self, record: Option<Record>, env: &mut ReplicationEnv<'_>) -> Progress {
        let record = record.unwrap_or_default();
        if let Some(progress) = self.forward_if_busy(&record, env) {
            return progress;
        }
        let shown = record.shown_at(env.node.node_time());
        let may_skip_read = self.is_atomic() || (record.is_settled() && !shown.values().is_empty());
        if may_skip_read && self.change.guard.holds(&shown) {
            self.propose(&record, env)
        } else {
            self.read(env)
        }
    }

    /// Whether this is a client's atomic update, which has not been forwarded to the key's queue.
    fn bypasses_queue(&self, env: &ReplicationEnv<'_>) -> bool {
        matches!(self.origin, Origin::Client { .. }) && has_queue_elsewhere(&self.write, env)
    }

    /// Any replica may update an idle key, so that a client's writes share one coordinator and its syncs.
    /// On a busy key, the ballot would pre-empt the writes in the first replica's queue.
    fn forward_if_busy(&mut self, record: &Record, env: &mut ReplicationEnv<'_>) -> Option<Progress> {
        let busy_until = Timestamp(record.promised()?.round).millis().plus(Replace::BUSY_FOR);
        if busy_until < env.node.node_time() || !self.bypasses_queue(env) {
            return None;
        }
        let write = KeyRequest::Write(self.write.clone());
        Some(Progress::replaced_by(Forward::start(
            self.request,
            self.origin,
            write,
            self.arrived..self.deadline,
            env,
        )))
    }

    fn read(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        // When coming from `Looking`, leave `asked` unchanged. A slow disk may still reply to the local read
        // that started then, and that reply would count towards this quorum.
        if !matches!(self.state, State::Looking(_)) {
            self.asked = env.node.now.monotonic;
        }
        match QuorumRead::start(self.request, &self.write.key, Level::Majority, env) {
            Ok(read) => {
                self.state = State::Reading(Box::new(read));
                Progress::Pending
            }
            Err(problem) => self.give_up(problem, env),
        }
    }

    fn propose(&mut self, record: &Record, env: &mut ReplicationEnv<'_>) -> Progress {
        // A full disk accepts promises, because a delete needs them, and each one logs the whole record.
        if let Some(refusal) = env.disk_refusal().filter(|_| self.change.value.is_some()) {
            let message = format!("{} is refusing writes: {refusal}", env.node.peers.name(env.node.id));
            return self.give_up(Problem::new(Code::Unavailable, message), env);
        }
        let (change, seen) = (self.change.clone(), record.promised());
        let proposer = RegisterProposer::start(self.request, &self.write.key, change, seen, env);
        self.state = State::Proposing(Box::new(proposer.with_level(self.write.w)));
        Progress::Pending
    }

    fn on_read_status(&mut self, status: QuorumStatus, env: &mut ReplicationEnv<'_>) -> Progress {
        let State::Reading(read) = &mut self.state else { return Progress::Pending };
        match status {
            QuorumStatus::Pending => Progress::Pending,
            QuorumStatus::Reached => {
                let replies = read.finish();
                self.on_read(replies, env)
            }
            QuorumStatus::Impossible => {
                let problem = read.problem(env);
                self.finish(uncommitted(Outcome::NotApplied, problem), env)
            }
        }
    }

    /// Handles the majority read. Refuses the write if the replies alone justify a refusal, and otherwise
    /// proposes it in a Paxos round.
    fn on_read(&mut self, replies: MergedReplies, env: &mut ReplicationEnv<'_>) -> Progress {
        let record = replies.record.unwrap_or_default();
        if self.change.guard.depends_on_values()
            && let Err(problem) = time::check_expiry(&record, &env.node)
        {
            return self.give_up(problem, env);
        }
        let shown = record.shown_at(env.node.node_time());
        if !record.is_register() && !self.write.mutation.is_conditional() {
            let problem = Problem::new(Code::NotReady, "the key is no longer a CAS register; try again");
            return self.finish(uncommitted(Outcome::NotApplied, problem), env);
        }
        if shown.is_map() && self.write.mutation.is_conditional() && !self.write.mutation.is_overwrite() {
            return self.refuse(Outcome::NotApplied, record, env);
        }
        if self.write.is_keyed && record.has_other_request_of(self.write.operation) {
            return self.give_up(Problem::from(Refusal::ReusedKey), env);
        }
        if record.has_late_increments() {
            return self.propose(&record, env);
        }
        let only_reads =
            matches!(self.change.guard, Guard::Atomic(Expected::Nothing | Expected::AlreadyApplied));
        // An atomic update could lose to plain writes for ever. Turning the key into a register stops them.
        // A request that only reads leaves the key plain, unless the replicas still differ after all repairs.
        if self.is_atomic() && !record.is_register() && (!only_reads || self.repairs == REPAIRS_MAX) {
            return self.propose(&record, env);
        }
        let unfit = match shown.distinct_values().len() {
            _ if self.is_atomic() => None,
            _ if record.is_counter() && !record.is_register() => {
                Some("the key is a counter: increment it, or delete it first")
            }
            // A register has concurrent values if a plain write raced with its first ballot.
            2.. if self.write.mutation.is_conditional() => Some(
                "the key has concurrent values: read it, and write back one value with the context from \
                 that read",
            ),
            _ => None,
        };
        if let Some(message) = unfit {
            return self
                .finish(uncommitted(Outcome::NotApplied, Problem::new(Code::BadRequest, message)), env);
        }
        if !self.change.guard.holds(&shown) {
            let is_same = replies.stale.is_empty();
            planted!(UnsettledStatesShown => let is_same = true);
            if is_same && (!record.is_register() || record.is_settled() && !self.change.is_retry) {
                return self.refuse(Outcome::NotApplied, record, env);
            }
            // A refusal reports the current value, so that value must be on a majority first. If it were not,
            // a later read could miss a value that the client has already seen. If another proposal is in
            // progress, wait for it to finish, because our ballot would pre-empt it.
            if !record.is_register() && self.repairs == REPAIRS_MAX {
                let message = "could not repair a replica that is missing the key's current value; try \
                               again through another node";
                let problem = Problem::new(Code::NotReady, message);
                return self.finish(uncommitted(Outcome::NotApplied, problem), env);
            }
            if let Some(at) = self.next_read_at(&record, env) {
                if !record.is_register() || record.is_settled() {
                    let record = RecordAtEpoch { record, epoch: replies.epoch };
                    let bring = |replica: &NodeId| bring_up_to_date(*replica, &self.write.key, &record, env);
                    replies.stale.iter().for_each(bring);
                }
                self.state = State::Waiting(at);
                return Progress::Pending;
            }
        }
        self.propose(&record, env)
    }

    /// When to read the key again, or `None` if Paxos has to decide.
    fn next_read_at(&mut self, record: &Record, env: &mut ReplicationEnv<'_>) -> Option<Moment> {
        if record.is_register() {
            return self.rereads.next(&self.write.key, env).filter(|_| !self.change.is_retry);
        }
        self.repairs += 1;
        Some(env.node.now.monotonic + env.majority_latency(&self.write.key) * self.repairs.min(REREADS_MAX))
    }

    fn on_step(&mut self, step: Step, env: &mut ReplicationEnv<'_>) -> Progress {
        match step {
            Step::Pending => Progress::Pending,
            Step::Failed(problem) => self.give_up(problem, env),
            Step::Chosen(record, Some(Decision::Done(dot))) => {
                let acks = match &self.state {
                    State::Proposing(proposer) => proposer.accepted_by().to_vec(),
                    _ => Vec::new(),
                };
                // If an earlier attempt succeeded, the register may by now hold a newer value that the client
                // has not read. Do not return that value's context, because the client could then overwrite
                // the value without having read it.
                let is_newest = matches!(record.siblings(), [only] if only.dot == dot);
                planted!(ContextOfLaterStates => let is_newest = true);
                let context = is_newest.then(|| env.secret.sign(record.context(), &self.write.key));
                let written = Written {
                    outcome: Outcome::Committed,
                    context: context.or_else(|| self.write.mutation.context().cloned()),
                    dot: Some(dot),
                    siblings: record.values().len().max(1) as u32,
                    acks,
                    hinted: Vec::new(),
                    problem: None,
                    found: self.change.guard.is_repeatable().then(|| self.shown(&record, env)),
                };
                self.leave(record);
                self.finish(written, env)
            }
            // The replicas have recorded the refusal of this retry, so it is final for all attempts. A final
            // refusal is reported with the outcome *committed*, but only if the client sent an explicit
            // condition. The client of a plain write would take *committed* to mean that its write was
            // applied.
            Step::Chosen(record, Some(Decision::Refused))
                if self.change.is_retry && self.write.mutation.is_conditional() =>
            {
                self.refuse(Outcome::Committed, record, env)
            }
            Step::Chosen(record, Some(Decision::Refused)) => self.refuse(Outcome::NotApplied, record, env),
            Step::Chosen(_, Some(Decision::ReusedKey)) => {
                self.give_up(Problem::from(Refusal::ReusedKey), env)
            }
            Step::Chosen(_, Some(Decision::TooEarly)) => self.give_up(Problem::from(Refusal::TooEarly), env),
            Step::Chosen(_, Some(Decision::Forgotten)) if !self.change.is_retry && !self.may_be_done() => {
                let message = "retries cannot be deduplicated, because the key has changed too many times \
                               since the operation started; start a new operation";
                let problem = Problem::new(Code::OperationExpired, message);
                self.finish(uncommitted(Outcome::NotApplied, problem), env)
            }
            Step::Chosen(_, Some(Decision::Forgotten) | None) => {
                let problem = Problem::from(Refusal::Forgotten);
                self.finish(uncommitted(Outcome::Unknown, problem), env)
            }
        }
    }

    /// Responds that the condition failed, and includes the key's current state.
    fn refuse(&mut self, outcome: Outcome, record: Record, env: &mut ReplicationEnv<'_>) -> Progress {
        let found = self.shown(&record, env);
        // With the state, an atomic update would go on to replace all fields with one value.
        if !found.fields.is_empty() {
            let problem = Problem::from(Refusal::IsAMap);
            return self.finish(uncommitted(Outcome::NotApplied, problem), env);
        }
        // No attempt of a fetch can be applied, so its refusal is always final.
        let outcome = if self.change.guard == FETCH { Outcome::Committed } else { outcome };
        self.leave(record);
        let problem = match self.change.guard {
            Guard::Unchanged(_) => {
                let message = "another client has changed the key since it was read; read it again";
                Problem::new(Code::OperationExpired, message)
            }
            _ if !self.write.mutation.is_conditional() => Problem::from(Refusal::Register),
            Guard::Condition(_) | Guard::Atomic(_) => {
                Problem::new(Code::BadRequest, "the condition does not hold")
            }
        };
        self.finish(Written { found: Some(found), ..uncommitted(outcome, problem) }, env);
        self.reserve(env.node.now.monotonic)
    }

    /// The key's state, for the response.
    fn shown(&self, record: &Record, env: &ReplicationEnv<'_>) -> Box<ReadAnswer> {
        let revision = self.is_atomic().then(|| record.revision_at(env.node.node_time()));
        Box::new(ReadAnswer { revision, ..shown(Some(record), &self.write.key, Vec::new(), env) })
    }

    /// Ends a refused write. Keeps the key's turn for the client, if it has asked for that.
    fn reserve(&mut self, now: Moment) -> Progress {
        let Some(replace) = self.write.mutation.as_replace().filter(|replace| !replace.reserve.is_zero())
        else {
            return Progress::Done;
        };
        let (refused, until) = (self.write.operation, now + replace.reserve.min(Replace::RESERVATION_MAX));
        Progress::replaced_by(Some(Reservation { refused, until, state: self.left.take() }))
    }

    fn is_atomic(&self) -> bool {
        matches!(self.change.guard, Guard::Atomic(_))
    }

    /// Saves the state for the next queued write to the key.
    fn leave(&mut self, record: Record) {
        if let State::Proposing(proposer) = &self.state {
            self.asked = proposer.phase_began();
        }
        self.left = record.is_register().then_some(ChosenState { record, after: self.asked });
    }

    fn may_be_done(&self) -> bool {
        matches!(&self.state, State::Proposing(proposer) if proposer.may_be_done())
    }

    fn give_up(&self, problem: Problem, env: &mut ReplicationEnv<'_>) -> Progress {
        let outcome = if self.may_be_done() { Outcome::Unknown } else { Outcome::NotApplied };
        self.finish(uncommitted(outcome, problem), env)
    }

    fn finish(&self, mut written: Written, env: &mut ReplicationEnv<'_>) -> Progress {
        if let Some(problem) = written.problem.as_mut().filter(|problem| problem.code == Code::Unavailable) {
            let quorum = Quorum::of_writes(&env.node.slots.of_key(&self.write.key), Level::Majority);
            if quorum.unreachable_set(|replica| env.node.can_reach(replica)).is_some() {
                let reachable = env.describe_reachable(&quorum);
                *problem = Problem::partitioned(&format!("conditional writes need a majority: {reachable}"));
            }
        }
        env.answer(self.origin, Answer::Written(written));
        Progress::Done
    }

    fn on_ring_change(&mut self, fresh: RequestId, env: &mut ReplicationEnv<'_>) -> Progress {
        if !env.node.slots.of_key(&self.write.key).is_replica(env.node.id) {
            let message = "the key's replicas changed while the write was in flight";
            return self.give_up(Problem::new(Code::RingChanged, message), env);
        }
        self.request = fresh;
        let progress = match &mut self.state {
            State::Looking(_) | State::Reading(_) => self.read(env),
            State::Queued | State::Waiting(_) => Progress::Pending,
            State::Proposing(proposer) => {
                proposer.on_ring_change(fresh, env);
                Progress::Pending
            }
        };
        if let Progress::Done = progress { Progress::Done } else { Progress::Renumbered }
    }
}

impl Operation for ConditionalPut {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        if let Err(problem) = time::check_estimate(&self.write, self.arrived, &env.node) {
            return self.give_up(problem, env);
        }
        let is_late = env.node.now.monotonic >= self.deadline;
        match (&mut self.state, event) {
            (_, Event::RingChanged { fresh }) => self.on_ring_change(fresh, env),
            (_, Event::Deadline) if is_late => {
                let message = match self.state {
                    State::Queued => "timed out waiting for earlier writes to the same key",
                    State::Looking(_) => "timed out waiting for the coordinator's disk",
                    _ => "timed out waiting for a majority of the key's replicas to agree",
                };
                self.give_up(Problem::new(Code::Timeout, message), env)
            }
            (State::Queued, Event::Turn { state }) => self.on_turn(state, env),
            (State::Looking(_), Event::Fetched { reply, .. }) => self.on_local_read(reply.record, env),
            // The record only decides what to do next, so a hung disk need not delay that.
            (State::Looking(_), Event::AwaitsSync(record)) => self.on_local_read(record, env),
            // The local record is corrupt.
            (State::Looking(_), Event::Refused { .. }) => self.read(env),
            (State::Looking(until) | State::Waiting(until), Event::Deadline)
                if env.node.now.monotonic >= *until =>
            {
                self.read(env)
            }
            (State::Queued | State::Looking(_) | State::Waiting(_), _) => Progress::Pending,
            // The key's whole queue would wait for a slow local disk.
            (State::Reading(read), Event::AwaitsSync(_)) => {
                read.ask_all(env);
                Progress::Pending
            }
            (State::Reading(read), event) => {
                let status = read.on_event(event, env);
                self.on_read_status(status, env)
            }
            (State::Proposing(proposer), event) => {
                // While the write waited, tombstone GC may have removed the decision on another attempt.
                if proposer.is_preparing()
                    && let Err((outcome, problem)) = check_operation_is_remembered(&self.write, env)
                {
                    let outcome = if proposer.may_be_done() { Outcome::Unknown } else { outcome };
                    return self.finish(uncommitted(outcome, problem), env);
                }
                let step = proposer.on_event(event, env);
                self.on_step(step, env)
            }
        }
    }

    fn wait(&self) -> Option<(Origin, Wait)> {
        let wait = match &self.state {
            State::Queued | State::Waiting(_) => Wait::Contention,
            State::Looking(_) => Wait::LocalDisk,
            State::Reading(read) => read.wait(),
            State::Proposing(proposer) => proposer.wait(),
        };
        Some((self.origin, wait))
    }

    fn due(&self) -> Moment {
        let due = match &self.state {
            State::Queued => Moment::NEVER,
            State::Reading(read) => read.due(),
            State::Looking(until) | State::Waiting(until) => *until,
            State::Proposing(proposer) => proposer.due(),
        };
        due.min(self.deadline)
    }

    fn takes_turns(&self) -> bool {
        true
    }

    fn chosen_state(&mut self) -> Option<ChosenState> {
        self.left.take()
    }
}

/// The precondition of a write when the key is a register, or `None` if registers refuse the write. A put
/// without a context would add a sibling to an existing value, which a register does not allow, so its
/// precondition is that the key is absent.
fn guard_of(write: &Write, origin: Origin, env: &ReplicationEnv<'_>) -> Option<Guard> {
    // The node is deleting an expired value that it found on its disk. That state may never have been chosen, and
    // its context also covers the value that it was meant to replace.
    if origin == Origin::Local {
        return Some(Guard::Condition(Condition::Absent));
    }
    match &write.mutation {
        Mutation::Put { context, .. } | Mutation::Delete { context } => match context {
            Some(token) => token.open(&write.key, env.secret).ok().map(Guard::Unchanged),
            None => Some(Guard::Condition(Condition::Absent)),
        },
        Mutation::PutIf { .. } | Mutation::DeleteIf { .. } | Mutation::Replace(_) => write.mutation.guard(),
        Mutation::Increment { .. } | Mutation::Map(_) => None,
    }
}

#[cfg(test)]
mod tests;
