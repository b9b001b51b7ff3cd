//! Quorum writes: puts, deletes, increments and map edits.

use std::time::Duration;

use starling_core::causality::{
    Applied, Change, ContextToken, Dot, Put as PutChange, PutKind, Record, Refusal, VersionVector,
};
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Level, Mutation, Outcome, Problem, Write};
use starling_core::wire::peer::{PeerMessage, PeerRefusal};

use self::answer::with_right_advice;
use self::check::{can_commit, counts_hints, guard_of};
pub(super) use self::check::{check, check_operation_is_remembered, check_size};
use super::answer::{problem_of, uncommitted};
use super::env::{Origin, ReplicationEnv};
use super::operation::{Event, Operation, Progress};
use super::quorum::{Quorum, QuorumStatus};
use super::reads::quorum_read::{MergedReplies, QuorumRead};
use super::registers::conditional_put::ConditionalPut;
use super::time::Dispute;
use super::wait::Wait;
use crate::disk_tracker::DiskPurpose;
use crate::hints::fallback::{FallbackNodes, HintedWrite};
use crate::hints::holders::HintHolders;
use crate::local_node::{LocalNode, RecordAtEpoch};
use crate::output::{Notice, Output};
use crate::slots::table::SlotStatus;

mod answer;
mod check;
mod increment;
mod map;
mod pins;

/// A write, coordinated by one of the key's replicas.
///
/// The coordinator applies the write locally, sends the whole resulting record to the other replicas, and
/// responds once W replicas have it on disk.
///
/// ```text
/// (Reading) ─────────▶ Applying ──▶ Replicating ─────▶ responded ────▶ done
///   only for retries,    to the       until the record   until fallback
///   deletes without a    local        is durable on      nodes have
///   context, or a stale  replica      W replicas         replied
///   local replica
/// ```
///
/// For each unreachable replica, a fallback node is asked to hold a hint. Hints count towards W only if the
/// client asked for a *sloppy* quorum.
///
/// A failure before the write is applied locally is reported as *not applied*. After that the write is in
/// this node's log and may still spread, so a failure to reach W is reported as *unknown*.
#[derive(Debug)]
pub(super) struct Put {
    request: RequestId,
    origin: Origin,
    write: Write,
    deadline: Moment,
    state: State,
    /// The latest read before the write, if one has started.
    last_read: Option<CatchUp>,
    fallbacks: FallbackNodes,
    is_answered: bool,
    /// Whether this is a retry of an increment that was already applied.
    is_repetition: bool,
    /// An increment is added to its actor's partial sum in the counter. This field is set once another
    /// replica reports that the partial sum has been deleted.
    withdrawal: Option<Box<increment::Withdrawal>>,
    /// The CAS operation that takes over when the key is a register.
    replacement: Option<ConditionalPut>,
}

/// The replicas that a coordinator reads before a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CatchUp {
    Quorum,
    /// The last resort of a [map] edit with an exact context.
    AllReplicas,
}

#[derive(Debug)]
enum State {
    /// Reading from a majority. A retry must find its earlier attempts, a delete without a context needs to
    /// know what to delete, and a local replica that is behind the client's context must catch up.
    Reading { read: Box<QuorumRead>, context: VersionVector },
    /// Applying the write locally.
    Applying { issued: Dot },
    /// Reading back the local record for an increment that an earlier attempt has already applied.
    Recalling { dot: Dot },
    /// Sending the record to the other replicas.
    Replicating {
        record: Record,
        /// The GC epoch at which the record was read from the local store.
        epoch: GcEpoch,
        /// The write's dot: either a new one, or that of an earlier attempt, possibly issued by another node.
        /// Replicas acknowledge with their context entry for the dot's actor.
        dot: Dot,
        quorum: Quorum,
        began: Moment,
        resend_at: Moment,
        /// The current resend interval. Doubles with each resend.
        pause: Duration,
    },
}

impl Put {
    /// Starts a write. If it is refused up front, responds immediately and returns `None`.
    pub(super) fn start(
        request: RequestId,
        origin: Origin,
        write: Write,
        deadline: Moment,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<Put> {
        let started = check(&write, env).and_then(|context| {
            if write.mutation.is_increment() {
                return increment::start(request, origin, &write, env);
            }
            if write.why_it_reads().is_none() {
                let issued = issue(request, &write, context, None, env)?;
                return Ok(State::Applying { issued });
            }
            match QuorumRead::start_for(
                pins::keyed_attempt(&write, env),
                request,
                &write.key,
                map::read_level(&write, env),
                env,
            ) {
                Ok(read) => Ok(State::Reading { read: Box::new(read), context }),
                Err(problem) => Err((Outcome::NotApplied, problem)),
            }
        });
        match started {
            Ok(state) => {
                let fallbacks = FallbackNodes::default();
                let (is_answered, is_repetition) = (false, false);
                Some(Put {
                    request,
                    origin,
                    write,
                    deadline,
                    last_read: matches!(state, State::Reading { .. }).then_some(CatchUp::Quorum),
                    state,
                    fallbacks,
                    is_answered,
                    is_repetition,
                    withdrawal: None,
                    replacement: None,
                })
            }
            Err((outcome, problem)) => {
                env.answer(origin, Answer::Written(uncommitted(outcome, with_right_advice(problem, &write))));
                None
            }
        }
    }

    /// Handles the majority read. If the result contains an earlier attempt, applying the write will adopt
    /// that attempt's dot.
    fn on_read(
        &mut self,
        replies: MergedReplies,
        mut context: VersionVector,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        let MergedReplies { record, epoch, .. } = replies;
        if self.write.mutation.is_blind_delete() {
            // Write a tombstone even if the key is absent, because the tombstone carries the operation's mark
            // (its entry in the record's list of recent operations). Without the mark, a delayed attempt of
            // the same delete would not be recognised, and would remove values written after the client got
            // its response.
            context = record.as_ref().map(|record| record.context().clone()).unwrap_or_default();
        }
        self.apply(context, record, epoch, env)
    }

    /// Applies the write locally on top of `base`, the result of a majority read. `None` means that the key
    /// was absent or that no majority was available.
    fn apply(
        &mut self,
        context: VersionVector,
        base: Option<Record>,
        epoch: GcEpoch,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        let base = Base {
            record: base.unwrap_or_default(),
            epoch,
            is_complete: self.last_read == Some(CatchUp::AllReplicas),
        };
        match issue(self.request, &self.write, context, Some(base), env) {
            Ok(issued) => {
                self.state = State::Applying { issued };
                Progress::Pending
            }
            Err((outcome, problem)) => {
                env.answer(self.origin, Answer::Written(uncommitted(outcome, problem)));
                Progress::Done
            }
        }
    }

    /// Reads from other replicas, because the client's context covers writes that the local one is missing.
    fn catch_up(&mut self, from: CatchUp, env: &mut ReplicationEnv<'_>) -> Progress {
        self.last_read = Some(from);
        let level = if from == CatchUp::AllReplicas { Level::All } else { map::read_level(&self.write, env) };
        let token = self.write.mutation.context();
        let context =
            token.and_then(|token| env.keyring.open(token, &self.write.key).ok()).unwrap_or_default();
        match QuorumRead::start(self.request, &self.write.key, level, env) {
            Ok(read) => {
                self.state = State::Reading { read: Box::new(read), context };
                Progress::Pending
            }
            Err(cause) => self.skip_catching_up(context, &cause, env),
        }
    }

    /// Applies the write although too few replicas can be read, because the client's consistency level requires
    /// only W replicas. Most map edits cannot do that.
    fn skip_catching_up(
        &mut self,
        context: VersionVector,
        cause: &Problem,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        match map::cannot_catch_up(&self.write, cause, env) {
            Some(problem) => self.refuse(problem, env),
            None => self.apply(context, None, GcEpoch::default(), env),
        }
    }

    /// Handles the local disk's result: it applied the write with the dot `issued`, adopted an earlier
    /// attempt, or refused.
    fn on_applied(&mut self, applied: Applied, issued: Dot, env: &mut ReplicationEnv<'_>) -> Progress {
        match applied {
            // Only a map edit can still be behind after a read.
            Applied::Refused(Refusal::Behind) if self.last_read.is_some() => {
                if map::may_be_elsewhere(&self.write.key, env) {
                    self.refuse(map::still_behind(env), env)
                } else {
                    self.catch_up(CatchUp::AllReplicas, env)
                }
            }
            Applied::Refused(Refusal::Behind | Refusal::Collected) if !self.write.mutation.is_increment() => {
                self.catch_up(CatchUp::Quorum, env)
            }
            Applied::Refused(Refusal::Register)
                if let Some(guard) = guard_of(&self.write, self.origin, env) =>
            {
                let (request, origin, write) = (self.request, self.origin, (self.write.clone(), guard));
                self.replacement = ConditionalPut::start(request, origin, write, self.deadline, true, env);
                Progress::Replaced
            }
            Applied::Refused(Refusal::Register) if self.write.mutation.as_map_edit().is_some() => {
                let message = "the key is a CAS register, so it accepts no map edits until about a minute after \
                               it is deleted; use another key";
                self.refuse(Problem::new(Code::BadRequest, message), env)
            }
            Applied::Refused(Refusal::TooManyPins) => self.on_too_many_pins(env),
            Applied::Refused(refusal @ Refusal::Forgotten) => {
                self.answer(Outcome::Unknown, Some(problem_of(refusal, &env.node)), env)
            }
            Applied::Refused(refusal) => {
                if self.write.mutation.is_increment() {
                    env.writes.increments.remove(self.write.operation);
                }
                self.refuse(problem_of(refusal, &env.node), env)
            }
            Applied::Adopted { record, dot, .. } => self.start_replicating(record, dot, env),
            Applied::Changed { record, .. } | Applied::Unchanged { record } => {
                self.start_replicating(record, issued, env)
            }
        }
    }

    /// Sends the local record, which now contains the write `dot`, to the other replicas.
    fn start_replicating(&mut self, record: Record, dot: Dot, env: &mut ReplicationEnv<'_>) -> Progress {
        if self.write.mutation.is_increment() {
            env.writes.increments.confirm(self.write.operation);
        }
        let quorum = Quorum::of_writes(&env.node.slots.of_key(&self.write.key), self.write.w);
        let pause = env.resend_after(&quorum);
        self.state = State::Replicating {
            record,
            epoch: env.node.slots.read_epoch(Slot::of_key(&self.write.key)),
            dot,
            quorum,
            began: env.node.now.monotonic,
            resend_at: env.node.now.monotonic + pause,
            pause,
        };
        self.replicate(env);
        self.update_fallbacks(env, FallbackNodes::assign);
        Progress::Pending
    }

    /// Sends the record to every other reachable replica that has not acknowledged it.
    fn replicate(&self, env: &mut ReplicationEnv<'_>) {
        let State::Replicating { record, epoch, dot, quorum, .. } = &self.state else { return };
        let attempt =
            pins::keyed_attempt(&self.write, env).filter(|_| !record.is_pinned(self.write.operation));
        let (request, epoch, actor) = (self.request, *epoch, dot.actor);
        for replica in quorum.unanswered() {
            if replica != env.node.id && env.node.can_reach(replica) {
                let (key, record) = (self.write.key.clone(), record.clone());
                let digest = env.node.slots.of_key(&key).digest;
                env.node.send(
                    replica,
                    PeerMessage::Replicate { request, digest, epoch, actor, key, record, attempt },
                );
            }
        }
    }

    /// Calls a method of [`FallbackNodes`] with the current record, provided that replicas would accept it as
    /// a hint.
    fn update_fallbacks(
        &mut self,
        env: &mut ReplicationEnv<'_>,
        update: impl FnOnce(&mut FallbackNodes, &HintedWrite<'_>, &mut HintHolders, &mut LocalNode<'_>),
    ) {
        let State::Replicating { record, epoch, quorum, .. } = &self.state else { return };
        let unreachable: Vec<NodeId> =
            quorum.unanswered().filter(|replica| !env.node.can_reach(*replica)).collect();
        let write = HintedWrite {
            request: self.request,
            key: &self.write.key,
            record,
            epoch: *epoch,
            unreachable: &unreachable,
        };
        if write.prepare(&mut env.node) {
            update(&mut self.fallbacks, &write, env.hint_holders, &mut env.node);
        }
    }

    /// Handles a fallback node's acknowledgement of a hint.
    fn on_hinted(&mut self, from: NodeId, env: &mut ReplicationEnv<'_>) -> Progress {
        let Some(replica) = self.fallbacks.on_hinted(from) else { return Progress::Pending };
        // Ignore a node that is no longer in the hint-holder list. Either it has delivered the hint already,
        // or it holds a hint that tombstone GC does not know about.
        if !env.hint_holders.on_hinted(Slot::of_key(&self.write.key), from, env.node.now.monotonic) {
            return Progress::Pending;
        }
        if let State::Replicating { quorum, .. } = &mut self.state
            && counts_hints(&self.write)
        {
            quorum.accept_hint_for(replica);
        }
        self.answer_if_committed(env)
    }

    /// Handles a replica's acknowledgement.
    fn on_stored(&mut self, replica: NodeId, env: &mut ReplicationEnv<'_>) -> Progress {
        let State::Replicating { quorum, .. } = &mut self.state else { return Progress::Pending };
        quorum.accept(replica);
        self.answer_if_committed(env)
    }

    /// Responds as soon as W replicas have the record. The operation finishes once its fallback nodes have
    /// replied too.
    fn answer_if_committed(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let State::Replicating { quorum, .. } = &self.state else { return Progress::Pending };
        // A delayed attempt of a delete without a context removes newer values unless its majority read finds the
        // operation's mark (`late_delete_below_a_majority`).
        let needs_majority = self.write.mutation.is_blind_delete();
        let is_reached =
            quorum.status() == QuorumStatus::Reached && (!needs_majority || quorum.has_strict_majority());
        if !self.is_answered && self.withdrawal.is_none() && is_reached {
            return self.answer(Outcome::Committed, None, env);
        }
        self.progress()
    }

    fn progress(&self) -> Progress {
        if self.is_answered && self.fallbacks.is_settled() { Progress::Done } else { Progress::Pending }
    }

    /// Restarts the current phase under the request id `fresh`, because the slot's configuration has changed.
    /// A replica may have lost what it acknowledged before the change, so old and new acknowledgements must
    /// not count towards the same quorum.
    fn on_ring_change(&mut self, fresh: RequestId, env: &mut ReplicationEnv<'_>) -> Progress {
        let slot = env.node.slots.of_key(&self.write.key);
        if !slot.is_replica(env.node.id) {
            let message = "the key's replicas changed while the write was in flight";
            return self.give_up(Problem::new(Code::RingChanged, message), env);
        }
        if self.is_answered {
            // Only hints are outstanding, and nodes refuse hints that carry the old slot digest. Leave the
            // rest to anti-entropy.
            self.fallbacks.abandon(&self.write.key, &mut env.node);
            return Progress::Done;
        }
        match &mut self.state {
            State::Reading { read, .. } => {
                match read.restart(fresh, map::read_level(&self.write, env), env) {
                    Ok(restarted) => (**read, self.last_read) = (restarted, Some(CatchUp::Quorum)),
                    Err(problem) => return self.give_up(problem, env),
                }
            }
            // No other replica has been contacted yet, and the local disk will reply under the old request
            // id.
            State::Applying { .. } | State::Recalling { .. } => return Progress::Pending,
            State::Replicating { record, epoch, quorum, resend_at, pause, .. } => {
                let next = Quorum::of_writes(&slot, self.write.w);
                planted!(AcksOfAnyDigest => let next = super::planted::keep_acks(next, quorum));
                *quorum = next;
                *pause = env.resend_after(quorum);
                *resend_at = env.node.now.monotonic + *pause;
                if env.node.slots.status_of(&self.write.key) != SlotStatus::Closed {
                    let record = RecordAtEpoch { record: record.clone(), epoch: *epoch };
                    env.node.merge(DiskPurpose::Operation(fresh), &self.write.key, record);
                }
            }
        }
        self.request = fresh;
        self.fallbacks = FallbackNodes::default();
        self.replicate(env);
        self.update_fallbacks(env, FallbackNodes::assign);
        Progress::Renumbered
    }

    fn on_deadline(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let now = env.node.now.monotonic;
        if now >= self.deadline {
            self.fallbacks.abandon(&self.write.key, &mut env.node);
            if self.is_answered {
                return Progress::Done;
            }
            let message = match self.state {
                State::Reading { .. } => "timed out reading from the key's replicas before the write",
                _ => "timed out waiting for enough replicas to acknowledge the write",
            };
            return self.give_up(Problem::new(Code::Timeout, message), env);
        }
        match &mut self.state {
            State::Reading { read, .. } => {
                let status = read.on_deadline(env);
                self.on_read_status(status, env)
            }
            State::Applying { .. } | State::Recalling { .. } => Progress::Pending,
            State::Replicating { quorum, resend_at, pause, .. } => {
                if now < *resend_at {
                    return Progress::Pending;
                }
                *pause *= 2;
                *resend_at = now + *pause;
                if !self.is_answered && !can_commit(quorum, &self.write, &env.node) {
                    let message = env.describe_reachable(quorum);
                    return self.give_up(Problem::new(Code::Unavailable, message), env);
                }
                let own = env.node.id;
                quorum
                    .unanswered()
                    .filter(|replica| *replica != own)
                    .for_each(|replica| env.node.report_unresponsive(replica));
                if !self.is_answered {
                    self.replicate(env);
                }
                self.update_fallbacks(env, FallbackNodes::resend);
                self.progress()
            }
        }
    }

    fn on_read_status(&mut self, status: QuorumStatus, env: &mut ReplicationEnv<'_>) -> Progress {
        let State::Reading { read, context } = &mut self.state else { return Progress::Pending };
        match status {
            QuorumStatus::Pending => Progress::Pending,
            // The client has timed out and nothing has been written yet, so do not start now.
            QuorumStatus::Reached if env.node.now.monotonic >= self.deadline => self.on_deadline(env),
            QuorumStatus::Reached => {
                let (replies, context) = (read.finish(env), std::mem::take(context));
                self.on_read(replies, context, env)
            }
            QuorumStatus::Impossible
                if self.write.attempt == 1 && self.write.mutation.context().is_some() =>
            {
                let (context, cause) = (std::mem::take(context), read.problem(env));
                self.skip_catching_up(context, &cause, env)
            }
            QuorumStatus::Impossible => {
                let problem = read.problem(env);
                self.refuse(problem, env)
            }
        }
    }

    /// Fails a write that cannot reach its quorum. The outcome is *not applied* if the write was never
    /// submitted to the local disk, and *unknown* otherwise.
    fn give_up(&mut self, problem: Problem, env: &mut ReplicationEnv<'_>) -> Progress {
        planted!(LoggedAsNotApplied => return self.refuse(problem, env));
        match &self.state {
            _ if self.is_answered => Progress::Done,
            State::Reading { .. } => self.refuse(problem, env),
            State::Applying { .. } | State::Recalling { .. } | State::Replicating { .. } => {
                self.answer(Outcome::Unknown, Some(problem), env)
            }
        }
    }

    /// Fails the write as *not applied*.
    fn refuse(&self, problem: Problem, env: &mut ReplicationEnv<'_>) -> Progress {
        let problem = with_right_advice(problem, &self.write);
        env.answer(self.origin, Answer::Written(uncommitted(Outcome::NotApplied, problem)));
        Progress::Done
    }
}

impl Operation for Put {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        match (&mut self.state, event) {
            (State::Reading { read, .. }, Event::Fetched { from, reply }) => {
                let status = read.on_reply(from, reply, env);
                self.on_read_status(status, env)
            }
            (State::Reading { read, .. }, Event::Refused { from, reason }) => {
                let status = read.on_refusal(from, &reason, env);
                self.on_read_status(status, env)
            }
            (State::Applying { issued }, Event::Applied(applied)) => {
                let issued = *issued;
                self.on_applied(applied, issued, env)
            }
            (State::Recalling { .. }, Event::Applied(applied)) => self.on_recalled(applied, env),
            (State::Replicating { .. }, Event::Logged) => self.on_stored(env.node.id, env),
            (State::Replicating { quorum, began, .. }, Event::Stored { from, time, .. })
                if self.write.expires().is_some()
                    && let Some(dispute) = Dispute::of_reply(from, time, *began, &env.node) =>
            {
                quorum.decline(from);
                if self.is_answered || can_commit(quorum, &self.write, &env.node) {
                    return Progress::Pending;
                }
                self.give_up(dispute.problem(&env.node), env)
            }
            (State::Replicating { dot, .. }, Event::Stored { from, entry, .. }) => {
                // The acknowledgement proves that the replica has merged the write only if the replica's
                // version-vector entry covers the dot.
                let is_proof = env.writes.dots.accepts_ack(*dot, entry);
                planted!(AckUnchecked => let is_proof = true);
                if is_proof { self.on_stored(from, env) } else { Progress::Pending }
            }
            // The replica has completed a GC round since the record was read, so reread it from the local
            // store.
            (State::Replicating { epoch, .. }, Event::Refused { reason: PeerRefusal::Collected, .. }) => {
                // Rereading only helps if this node has agreed to that GC round too. If it has not agreed
                // yet, do nothing: the replica will refuse the next resend, and this check will run again.
                if *epoch < env.node.slots.read_epoch(Slot::of_key(&self.write.key)) {
                    env.node.read_for_operation(self.request, &self.write.key);
                }
                Progress::Pending
            }
            (State::Replicating { .. }, Event::Refused { from, reason: PeerRefusal::Contested }) => {
                self.on_contested(from, env)
            }
            (State::Replicating { .. }, Event::Fetched { from, reply })
                if from != env.node.id || self.withdrawal.is_some() =>
            {
                self.on_replica_disagrees(from, reply, env)
            }
            (State::Replicating { record, epoch, .. }, Event::Fetched { reply, .. }) => {
                // Ignore a late reply to an earlier read, which does not include this write.
                let is_newer = |newer: &Record| newer.includes(record);
                if let Some(newer) = reply.record.filter(is_newer) {
                    (*record, *epoch) = (newer, reply.raised);
                    self.replicate(env);
                    self.update_fallbacks(env, FallbackNodes::resend);
                }
                Progress::Pending
            }
            (State::Replicating { .. }, Event::HintHolderAdded(fallback)) => {
                self.update_fallbacks(env, |fallbacks, write, _, node| {
                    fallbacks.on_holder_added(fallback, write, node);
                });
                Progress::Pending
            }
            (State::Replicating { .. }, Event::Hinted(from)) => self.on_hinted(from, env),
            (State::Replicating { .. }, Event::Refused { from, .. })
                if !env.node.slots.of_key(&self.write.key).is_replica(from) =>
            {
                self.update_fallbacks(env, |fallbacks, write, holders, node| {
                    fallbacks.on_refused(from, write, holders, node);
                });
                self.progress()
            }
            (State::Replicating { quorum, .. }, Event::Refused { from, reason }) => {
                if matches!(reason, PeerRefusal::Lost | PeerRefusal::DiskFull) {
                    quorum.decline(from);
                }
                if quorum.status() == QuorumStatus::Impossible && !self.is_answered {
                    let names: Vec<String> =
                        quorum.declined().iter().map(|replica| env.node.peers.name(*replica)).collect();
                    let message = format!(
                        "{} cannot store the key: the disk is nearly full, or the stored record is corrupt",
                        names.join(", ")
                    );
                    return self.give_up(Problem::new(Code::Unavailable, message), env);
                }
                Progress::Pending
            }
            (State::Replicating { quorum, .. }, Event::Applied(Applied::Refused(_))) => {
                quorum.decline(env.node.id);
                Progress::Pending
            }
            (State::Reading { read, .. }, Event::MembersChanged) => {
                read.on_event(Event::MembersChanged, env);
                Progress::Pending
            }
            (State::Replicating { quorum, resend_at, .. }, Event::MembersChanged) => {
                if !self.is_answered && !can_commit(quorum, &self.write, &env.node) {
                    *resend_at = env.recheck_at().min(*resend_at);
                }
                Progress::Pending
            }
            (_, Event::RingChanged { fresh }) => self.on_ring_change(fresh, env),
            (_, Event::Deadline) => self.on_deadline(env),
            _ => Progress::Pending,
        }
    }

    fn replacement(&mut self) -> Option<Box<dyn Operation>> {
        self.replacement.take().map(|put| Box::new(put) as Box<dyn Operation>)
    }

    fn wait(&self) -> Option<(Origin, Wait)> {
        let wait = match &self.state {
            State::Reading { read, .. } => read.wait(),
            State::Applying { .. } | State::Recalling { .. } => Wait::LocalDisk,
            State::Replicating { quorum, .. } => Wait::for_quorum(quorum),
        };
        Some((self.origin, wait))
    }

    fn due(&self) -> Moment {
        let due = match &self.state {
            State::Reading { read, .. } => read.due(),
            State::Applying { .. } | State::Recalling { .. } => Moment::NEVER,
            State::Replicating { resend_at, .. } => *resend_at,
        };
        due.min(self.deadline)
    }
}

/// The result of the read before a write.
pub(super) struct Base {
    record: Record,
    /// The GC epoch at which the record was read.
    epoch: GcEpoch,
    /// Whether it has every write that has not been garbage-collected or lost.
    is_complete: bool,
}

/// Issues a dot and submits the change to the local disk. Both happen within one input, so the disk applies a
/// key's puts in dot order.
pub(super) fn issue(
    request: RequestId,
    write: &Write,
    context: VersionVector,
    base: Option<Base>,
    env: &mut ReplicationEnv<'_>,
) -> Result<Dot, (Outcome, Problem)> {
    check_operation_is_remembered(write, env)?;
    let time = env.node.time();
    let Some(dot) = env.writes.dots.issue(time.for_dots(env.node.now.wall)) else {
        let message =
            "the node is switching to a new actor id and cannot coordinate writes for a moment; try again";
        return Err((Outcome::NotApplied, Problem::new(Code::NotReady, message)));
    };
    env.node.out.push(Output::Notice(Notice::Issued(dot)));
    let (base, epoch, is_complete) =
        base.map(|base| (Some(base.record), base.epoch, base.is_complete)).unwrap_or_default();
    let kind = match (&write.mutation, write.mutation.value()) {
        (Mutation::Map(edit), _) => PutKind::Map(map::write_of(write, edit, is_complete, env)),
        (Mutation::Increment { by }, _) => PutKind::Increment(*by),
        (_, Some(value)) => PutKind::Value { value: value.clone(), expires: write.expires() },
        (_, None) => PutKind::Delete,
    };
    let put = PutChange {
        kind,
        context,
        marks: write.mutation.context().map(ContextToken::marks).unwrap_or_default(),
        dot,
        operation: write.operation,
        base,
        age: env.node.slots.age(&write.key, epoch),
        limits: *env.limits,
        at_most_once: write.mutation.has_idempotency_key(),
        now: (write.mutation.has_idempotency_key() && time.is_known()).then_some(time.now),
        pin: pins::pin_of(write, env),
        has_format_12: env.node.slots.has_format_12,
    };
    env.node.update(DiskPurpose::Operation(request), &write.key, Change::Put(put));
    Ok(dot)
}

#[cfg(test)]
mod tests;
