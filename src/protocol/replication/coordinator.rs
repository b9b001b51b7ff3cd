//! Starts client operations, and routes events to the ones in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{OPERATION_LIFETIME, OperationId};
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::{RingView, SlotDigest};
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, KeyRequest, Problem, RangeRequest};

use super::env::{Origin, ReplicationEnv};
use super::get::Get;
use super::operation::{ChosenState, Event, Operation, Progress, Successor, boxed};
use super::ranges::decisions::DecisionPoll;
use super::ranges::insert::{self, BulkInsert};
use super::ranges::listing::{Listing, Slots};
use super::ranges::watch::Poll;
use super::reads::explain::Explain;
use super::reads::local_read::LocalRead;
use super::registers::get::RegisterGet;
use super::registers::turns::Turns;
use super::registers::write::RegisterWrite;
use super::request::{Attempt, Query, check_key, check_level, refusal_of};
use super::retries::receiver::IdempotentReceiver;
use super::routing::admission::{Admission, STUCK_AFTER_RESENDS, work_of_insert, work_of_write};
use super::routing::dispatch::{Dispatch, dispatch};
use super::routing::forward::{Forward, learn_from_retry};
use super::wait::Wait;
use super::{plain_write, time};

mod transactions;

/// The operations in flight, indexed by request id and by deadline: a Request Waiting List (*Patterns of
/// Distributed Systems*).
#[derive(Debug)]
pub struct Coordinator {
    /// The most recently assigned request id.
    last_request: u64,
    running: BTreeMap<RequestId, RunningOperation>,
    due: BTreeSet<(Moment, RequestId)>,
    receiver: IdempotentReceiver,
    turns: Turns,
    admission: Admission,
    /// When the settler next needs a tick.
    settler_due: Moment,
}

#[derive(Debug)]
struct RunningOperation {
    operation: Box<dyn Operation>,
    due: Moment,
    /// `None` if the operation spans all slots.
    slot: Option<Slot>,
    digest: SlotDigest,
    /// The key, if the operation takes [turns](Turns) with other writes to it.
    turn: Option<Bytes>,
    /// The operation's cost for [`Admission`].
    work: u64,
    /// When the operation is considered stuck and stops counting towards admission.
    stuck_at: Moment,
}

impl RunningOperation {
    /// Delivers an event. If another operation takes over, starts that one instead of reporting it.
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        let successor = match self.operation.handle(event, env) {
            Progress::Replaced(Successor::Started(operation)) => Some(operation),
            Progress::Replaced(Successor::RegisterWrite(attempt)) => {
                boxed(RegisterWrite::start(*attempt, true, env))
            }
            Progress::Replaced(Successor::RegisterRead(state)) => {
                boxed(Some(RegisterGet::take_over(*state, env)))
            }
            progress => return progress,
        };
        let Some(successor) = successor else { return Progress::Done };
        self.operation = successor;
        Progress::Pending
    }

    /// The key whose queue the operation should leave, because its successor does not need a place there.
    fn unneeded_turn(&mut self) -> Option<Bytes> {
        self.turn.take_if(|_| !self.operation.takes_turns())
    }
}

/// The configuration hash of a slot, or of the whole ring if `slot` is `None`.
fn digest_of(slot: Option<Slot>, view: &RingView) -> SlotDigest {
    slot.map_or_else(|| view.digest(), |slot| view.slot(slot).digest)
}

/// The upper limit on a client's timeout. There is a limit because operations in flight use memory, and
/// because retries of a write that is older than this can no longer be deduplicated.
const TIMEOUT_MAX: Duration = OPERATION_LIFETIME;

fn deadline_after(timeout: Duration, env: &ReplicationEnv<'_>) -> Moment {
    env.node.now.monotonic + timeout.min(TIMEOUT_MAX)
}

impl Coordinator {
    /// Creates a coordinator. Request ids start at a random value, so that late replies from before a restart
    /// cannot match a new request. The top bit is reserved for hint replays.
    #[must_use]
    pub fn new(rng: &mut Rng) -> Coordinator {
        Coordinator {
            last_request: rng.bits() >> 1,
            running: BTreeMap::new(),
            due: BTreeSet::new(),
            receiver: IdempotentReceiver::default(),
            turns: Turns::default(),
            admission: Admission::default(),
            settler_due: Moment::NEVER,
        }
    }

    /// Starts an operation that spans slots, or responds immediately if it cannot start.
    pub fn start_on_range(
        &mut self,
        origin: Origin,
        request: RangeRequest,
        timeout: Duration,
        env: &mut ReplicationEnv<'_>,
    ) {
        let deadline = deadline_after(timeout, env);
        match request {
            RangeRequest::ListKeys(ask) => self.start_on_all_slots(origin, 1, env, |request, env| {
                boxed(Listing::start(request, origin, ask, Slots::All, deadline, env))
            }),
            RangeRequest::ListAvailable(ask) => self.start_on_all_slots(origin, 1, env, |request, env| {
                boxed(Listing::start(request, origin, ask, Slots::Available, deadline, env))
            }),
            RangeRequest::PollChanges(ask) => self.start_on_all_slots(origin, 1, env, |request, env| {
                boxed(Poll::start(request, origin, ask, deadline, env))
            }),
            RangeRequest::PollDecisions(ask) => self.start_on_all_slots(origin, 1, env, |request, env| {
                boxed(DecisionPoll::start(request, origin, ask, deadline, env))
            }),
            RangeRequest::Insert(ask) => match insert::check(&ask, env) {
                Ok(()) => self.start_on_all_slots(origin, work_of_insert(&ask), env, |request, env| {
                    boxed(BulkInsert::start(request, origin, ask, deadline, env))
                }),
                Err(problem) => env.answer(origin, Answer::Refused(problem)),
            },
        }
    }

    /// Coordinates an operation on one key, forwards it to a replica, or responds immediately if it cannot start.
    pub fn start_on_key(
        &mut self,
        origin: Origin,
        operation: KeyRequest,
        timeout: Duration,
        env: &mut ReplicationEnv<'_>,
    ) {
        self.admit(origin, operation, timeout, env);
        self.settle(env);
    }

    fn admit(
        &mut self,
        origin: Origin,
        mut operation: KeyRequest,
        timeout: Duration,
        env: &mut ReplicationEnv<'_>,
    ) {
        let (write, deadline) = (operation.as_write(), deadline_after(timeout, env));
        if let (Origin::Peer { node, request }, Some(write)) = (origin, write)
            && !self.receiver.admit(node, request, write.attempt)
        {
            return;
        }
        let (key, arrived) = (operation.key(), env.node.now.monotonic);
        if let Err(problem) = check_arrival(key, deadline, env) {
            return env.answer(origin, refusal_of(&operation, problem));
        }
        let timed = write.filter(|write| !write.mutation.is_release());
        if let (Origin::Client { .. }, Some(write)) = (origin, timed)
            && let Err(problem) = time::check_write(write, &mut env.node)
        {
            return env.answer(origin, Answer::Refused(problem));
        }
        if let (Origin::Peer { .. }, Some(write)) = (origin, write)
            && let Err(problem) = time::check_replicas_agree(write, &mut env.node)
                .and_then(|()| time::check_estimate(write, arrived, &env.node))
        {
            return env.answer(origin, refusal_of(&operation, problem));
        }
        if let Some(write) = timed.filter(|write| !write.mutation.is_increment())
            && let Err(problem) = time::check_not_ahead(write.marked_as(), &env.node)
        {
            return env.answer(origin, refusal_of(&operation, problem));
        }
        let work = write.map_or(1, work_of_write);
        if let Err(problem) = self.check_load(work, env) {
            return env.answer(origin, refusal_of(&operation, problem));
        }
        let view = env.node.slots.of_key(key);
        if let Err(problem) = check_level(operation.level(), &view) {
            return env.answer(origin, refusal_of(&operation, problem));
        }
        if view.is_replica(env.node.id)
            && let Err(problem) = check_disk_queue(env)
        {
            return env.answer(origin, refusal_of(&operation, problem));
        }
        if write.is_some_and(|write| write.mutation.is_conditional())
            && view.read_set().first() != Some(&env.node.id)
        {
            env.reads.latencies.compare_replicas(key, &mut env.node);
        }
        if let (Origin::Client { .. }, KeyRequest::Write(write)) = (origin, &mut operation) {
            time::assume_estimate(write, &env.node);
        }
        let (request, slot) = (self.next_request(), Slot::of_key(operation.key()));
        let mut turn = None;
        let operation = match (dispatch(&operation, origin, env), operation) {
            (Dispatch::Refuse(answer), _) => return env.answer(origin, *answer),
            (Dispatch::Forward, operation) => {
                boxed(Forward::start(request, origin, operation, arrived..deadline, env))
            }
            (Dispatch::Coordinate, KeyRequest::Write(write)) => {
                let attempt = Attempt { request, origin, arrived, deadline, write };
                if attempt.write.mutation.is_conditional() {
                    let write = &attempt.write;
                    learn_from_retry(write, env);
                    let is_free = self.turns.is_free(&write.key);
                    turn = Some((write.key.clone(), write.operation));
                    boxed(RegisterWrite::start(attempt, is_free, env))
                } else {
                    plain_write::start(attempt, env)
                }
            }
            (Dispatch::Coordinate, KeyRequest::Read(read)) => boxed(Get::start(
                Query { request, origin, arrived, deadline, read, committed: GcEpoch::default() },
                env,
            )),
            (Dispatch::Coordinate, KeyRequest::Explain { key }) => {
                boxed(Explain::start(request, origin, key, deadline, env))
            }
        };
        self.run(request, operation, Some(slot), turn.clone().map(|(key, _)| key), work, env);
        if let Some((key, write)) = turn {
            self.claim_reservation(&key, request, write, env);
            if let Some(step) = self.let_pass(&key, env) {
                self.deliver(step, Event::Turn { state: None }, env);
            }
        }
    }

    /// If the key is reserved for this write, ends the reservation and runs the write next.
    fn claim_reservation(
        &mut self,
        key: &Bytes,
        request: RequestId,
        write: OperationId,
        env: &mut ReplicationEnv<'_>,
    ) {
        if let Some(first) = self.turns.first(key)
            && self.running.get(&first).is_some_and(|first| first.operation.is_reserved_for(write))
        {
            self.turns.promote(key, request);
            self.deliver(first, Event::Claimed, env);
        }
    }

    /// Reads this node's record of a key, whether or not the node is one of its replicas.
    pub fn start_local_read(
        &mut self,
        origin: Origin,
        key: &Bytes,
        timeout: Duration,
        env: &mut ReplicationEnv<'_>,
    ) {
        let deadline = deadline_after(timeout, env);
        let admitted = check_arrival(key, deadline, env)
            .and_then(|()| self.check_load(1, env))
            .and_then(|()| check_disk_queue(env));
        if let Err(problem) = admitted {
            return env.answer(origin, Answer::Refused(problem));
        }
        let request = self.next_request();
        let read = Box::new(LocalRead::start(request, origin, key, deadline, env));
        self.run(request, Some(read), Some(Slot::of_key(key)), None, 1, env);
    }

    /// Starts an operation that spans slots. Any node can coordinate these.
    fn start_on_all_slots(
        &mut self,
        origin: Origin,
        work: u64,
        env: &mut ReplicationEnv<'_>,
        start: impl FnOnce(RequestId, &mut ReplicationEnv<'_>) -> Option<Box<dyn Operation>>,
    ) {
        if let Err(problem) = self.check_load(work, env) {
            return env.answer(origin, Answer::Refused(problem));
        }
        let request = self.next_request();
        let operation = start(request, env);
        self.run(request, operation, None, None, work, env);
    }

    /// Urgent writes, whose `work` is zero, bypass [`Admission`], but `requests_max` applies to them too.
    fn check_load(&mut self, work: u64, env: &ReplicationEnv<'_>) -> Result<(), Problem> {
        if self.len() < env.config.requests_max
            && (work == 0 || self.admission.has_room(env.node.now.monotonic, env.config.resend_after))
        {
            return Ok(());
        }
        let message = format!("{} requests are already in flight; try again in a moment", self.len());
        Err(Problem::new(Code::Overloaded, message))
    }

    fn next_request(&mut self) -> RequestId {
        self.last_request += 1;
        RequestId(self.last_request)
    }

    /// Tracks a newly started operation, unless it has already finished.
    fn run(
        &mut self,
        request: RequestId,
        operation: Option<Box<dyn Operation>>,
        slot: Option<Slot>,
        turn: Option<Bytes>,
        work: u64,
        env: &ReplicationEnv<'_>,
    ) {
        if let Some(operation) = operation {
            let due = operation.due();
            self.due.insert((due, request));
            if let Some(key) = &turn {
                self.turns.join(key, request);
            }
            self.admission.begin(work);
            let digest = digest_of(slot, env.node.slots.view);
            let stuck_at =
                env.node.now.monotonic + env.config.resend_after.saturating_mul(STUCK_AFTER_RESENDS);
            self.running
                .insert(request, RunningOperation { operation, due, slot, digest, turn, work, stuck_at });
        }
    }

    /// Returns the wait reason of each read and write in flight.
    pub fn waits(&self) -> impl Iterator<Item = (Origin, Wait)> {
        self.running.values().filter_map(|running| running.operation.wait())
    }

    /// Whether this node has already received this attempt of a forwarded write.
    #[must_use]
    pub fn was_forwarded_before(&self, node: NodeId, request: RequestId, operation: &KeyRequest) -> bool {
        matches!(operation, KeyRequest::Write(write) if self.receiver.has_seen(node, request, write.attempt))
    }

    /// Delivers an event to the operation with this request id. Events for finished operations are dropped.
    pub fn handle(&mut self, request: RequestId, event: Event, env: &mut ReplicationEnv<'_>) {
        if let Event::Fetched { from, .. } | Event::Equal { from, .. } | Event::Refused { from, .. } = &event
        {
            env.reads.latencies.on_reply(*from, request, env.node.now.monotonic);
        } else if let Event::Forwarded { from, answer } = &event {
            env.reads.latencies.on_forwarded(*from, request, answer, env.node.now.monotonic);
        }
        self.deliver(request, event, env);
        self.settle(env);
    }

    fn deliver(&mut self, request: RequestId, event: Event, env: &mut ReplicationEnv<'_>) {
        let mut next = self.hand_over(request, event, env);
        while let Some((request, state)) = next {
            next = self.hand_over(request, Event::Turn { state }, env);
        }
    }

    /// Delivers one event. If that finishes a conditional write, returns the next queued write and the state
    /// to pass to it.
    fn hand_over(
        &mut self,
        request: RequestId,
        event: Event,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<(RequestId, Option<ChosenState>)> {
        let running = self.running.get_mut(&request)?;
        if env.node.now.monotonic >= running.stuck_at {
            self.admission.write_off(std::mem::take(&mut running.work));
        }
        let progress = running.handle(event, env);
        if let Progress::Restart = progress {
            let turn = running.turn.clone();
            let next = match self.restart(request, |fresh| Event::Restarted { fresh }, env) {
                Some((key, ended)) => self.turns.leave(&key, ended),
                None => self.let_pass(&turn?, env),
            };
            return Some((next?, None));
        }
        if let Progress::Done = progress {
            self.due.remove(&(running.due, request));
            let mut ended = self.running.remove(&request)?;
            self.admission.finish(ended.work);
            return Some((self.turns.leave(&ended.turn?, request)?, ended.operation.chosen_state()));
        }
        let due = running.operation.due();
        if due != running.due {
            self.due.remove(&(running.due, request));
            running.due = due;
            self.due.insert((due, request));
        }
        Some((self.turns.leave(&running.unneeded_turn()?, request)?, None))
    }

    /// Delivers [`Event::Deadline`] to every operation that is due.
    pub fn tick(&mut self, env: &mut ReplicationEnv<'_>) {
        let now = env.node.now.monotonic;
        let late: Vec<RequestId> =
            self.due.iter().take_while(|(due, _)| *due <= now).map(|(_, request)| *request).collect();
        for request in late {
            self.handle(request, Event::Deadline, env);
        }
        self.settle(env);
    }

    /// Restarts every operation whose slot digest has changed. Acknowledgements from before and after the
    /// change must not count towards the same quorum. They carry no digest, so a fresh request id tells them apart.
    pub fn on_ring_change(&mut self, env: &mut ReplicationEnv<'_>) {
        let is_affected =
            |running: &RunningOperation| digest_of(running.slot, env.node.slots.view) != running.digest;
        let affected: Vec<RequestId> = self
            .running
            .iter()
            .filter(|(_, running)| is_affected(running))
            .map(|(request, _)| *request)
            .collect();
        let restart = |request| self.restart(request, |fresh| Event::RingChanged { fresh }, env);
        let turns = BTreeSet::from_iter(affected.into_iter().filter_map(restart));
        for (key, ended) in turns {
            if let Some(next) = self.turns.leave(&key, ended) {
                self.deliver(next, Event::Turn { state: None }, env);
            }
        }
        self.settle(env);
    }

    /// Offers an operation a fresh request id. Returns its place in a key's queue, if it no longer needs that.
    fn restart(
        &mut self,
        request: RequestId,
        event: fn(RequestId) -> Event,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<(Bytes, RequestId)> {
        let mut running = self.running.remove(&request)?;
        self.due.remove(&(running.due, request));
        let fresh = self.next_request();
        running.digest = digest_of(running.slot, env.node.slots.view);
        let number = match running.handle(event(fresh), env) {
            Progress::Done => {
                self.admission.finish(running.work);
                return Some((running.turn?, request));
            }
            Progress::Renumbered => fresh,
            Progress::Pending | Progress::Replaced(_) | Progress::Restart => request,
        };
        let unneeded = running.unneeded_turn().map(|key| (key, request));
        if let Some(key) = &running.turn {
            self.turns.renumber(key, request, number);
        }
        running.due = running.operation.due();
        self.due.insert((running.due, number));
        self.running.insert(number, running);
        unneeded
    }

    /// Notifies all operations that members have become reachable or unreachable. An operation that can no
    /// longer reach a quorum then fails early, instead of waiting for its next resend.
    pub fn on_members_change(&mut self, env: &mut ReplicationEnv<'_>) {
        let all: Vec<RequestId> = self.running.keys().copied().collect();
        for request in all {
            self.handle(request, Event::MembersChanged, env);
        }
    }

    /// When to call [`tick`](Coordinator::tick).
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        self.due.first().map_or(Moment::NEVER, |(due, _)| *due).min(self.settler_due)
    }

    /// The number of running operations.
    #[must_use]
    pub fn len(&self) -> usize {
        self.running.len()
    }

    /// The request id of the newest operation.
    #[cfg(test)]
    pub(super) fn newest(&self) -> RequestId {
        RequestId(self.last_request)
    }

    /// Whether no operation is running.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }
}

/// Refuses a request whose deadline has passed or whose key is invalid.
fn check_arrival(key: &Bytes, deadline: Moment, env: &ReplicationEnv<'_>) -> Result<(), Problem> {
    if deadline <= env.node.now.monotonic {
        return Err(Problem::new(Code::Timeout, "the deadline had passed before the request arrived"));
    }
    check_key(key, env.limits.key_bytes_max)
}

fn check_disk_queue(env: &ReplicationEnv<'_>) -> Result<(), Problem> {
    if !env.node.is_disk_behind() {
        return Ok(());
    }
    let waiting = env.node.disk.len();
    let message = format!("{waiting} requests are already waiting for the disk; try again in a moment");
    Err(Problem::new(Code::Overloaded, message))
}

#[cfg(test)]
mod tests;
