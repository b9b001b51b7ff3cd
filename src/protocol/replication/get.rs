//! Quorum reads and read repair.

use std::time::Duration;

use starling_core::causality::{Applied, Dot, OperationMark, Record, Refusal};
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::time::{Moment, Timestamp, WallTime};
use starling_core::wire::client::{Answer, Code, Level, Problem, Read};
use starling_core::wire::peer::PeerRefusal;

use super::answer::{shown, unavailable};
use super::env::{Origin, ReplicationEnv};
use super::operation::{Event, Operation, Progress};
use super::quorum::{Quorum, QuorumStatus};
use super::reads::quorum_read::{MergedReplies, QuorumRead};
use super::reads::repair::repair;
use super::reads::staleness::StalenessCheck;
use super::registers::proposer::{RegisterProposer, Step};
use super::registers::rereads::Rereads;
use super::time;
use super::wait::Wait;
use crate::disk_tracker::DiskPurpose;
use crate::local_node::RecordAtEpoch;
use crate::slots::table::SlotStatus;

/// A get: reads from R replicas, responds with their merged record, and repairs any that were stale.
///
/// An *atomic* get responds only once a majority holds the result, so that no later majority read can return
/// an older one. This is the write-back phase of Attiya, Bar-Noy and Dolev, *Sharing Memory Robustly in
/// Message-Passing Systems*, 1995.
///
/// A majority read of a [register](super::registers::proposer) is always atomic, and returns only a state that Paxos has
/// chosen.
#[derive(Debug)]
pub(super) struct Get {
    request: RequestId,
    origin: Origin,
    read: Read,
    deadline: Moment,
    state: State,
    rereads: Rereads,
    /// When the read started, in node time.
    started: WallTime,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "every get uses the largest variant")]
enum State {
    Reading(QuorumRead),
    /// A proposal for the register is in progress. Waiting until this time to read again.
    Waiting(Moment),
    /// Using Paxos to confirm the register's state.
    Confirming(Box<RegisterProposer>, Vec<NodeId>),
    /// Writing the merged record back to a majority, for an atomic get.
    WritingBack {
        record: Record,
        /// The GC epoch at which the record was read.
        epoch: GcEpoch,
        /// The replicas that replied to the read.
        replies: Vec<NodeId>,
        /// The newest write in the result. Replicas acknowledge with their context entry for this dot's
        /// actor.
        newest: Dot,
        quorum: Quorum,
        resend_at: Moment,
        /// The current resend interval. Doubles with each resend.
        pause: Duration,
    },
}

impl Get {
    /// Starts a get. If it cannot reach a quorum, responds immediately and returns `None`.
    pub(super) fn start(
        request: RequestId,
        origin: Origin,
        read: Read,
        deadline: Moment,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<Get> {
        match QuorumRead::start_digest_read(request, &read.key, read.r, env) {
            Ok(reading) => {
                let state = State::Reading(reading);
                let started = env.node.node_time();
                let rereads = Rereads::new(env.node.now.monotonic, deadline);
                Some(Get { request, origin, read, deadline, state, rereads, started })
            }
            Err(problem) => {
                env.answer(origin, Answer::Read(unavailable(with_right_advice(problem, &read))));
                None
            }
        }
    }

    /// Handles a complete read quorum. Writes the merged record back first if the get is atomic; otherwise
    /// starts read repair and responds.
    fn on_replies(
        &mut self,
        replies: MergedReplies,
        marks: &[OperationMark],
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        let MergedReplies { record, from, stale, epoch } = replies;
        let Some(record) = record else { return self.answer(None, &[], from, env) };
        if record.is_register() && self.is_majority_read(env) {
            if !is_chosen(&record, &self.read.key, &from, &stale, env) {
                return self.settle(record, (from, epoch), env);
            }
        } else if self.read.atomic {
            let quorum = up_to_date(&self.read.key, &from, &stale, env);
            if quorum.status() != QuorumStatus::Reached {
                return self.start_write_back(record, epoch, from, quorum, env);
            }
        }
        for replica in stale {
            if !repair(replica, &self.read.key, &record, epoch, env) {
                // The repair budget is exhausted, so leave the repair to an anti-entropy session with the
                // stale replica. If the stale replica is this node, schedule the session with another replica
                // that replied.
                let peer = if replica == env.node.id {
                    from.iter().find(|other| **other != replica)
                } else {
                    Some(&replica)
                };
                peer.into_iter().for_each(|peer| env.node.report_missed_write(*peer, &self.read.key));
            }
        }
        let marks = if record.is_register() { &[] } else { marks };
        self.answer(Some(&record), marks, from, env)
    }

    fn is_majority_read(&self, env: &ReplicationEnv<'_>) -> bool {
        // During a ring change the old replicas decide, as in `Quorum::of_reads`.
        let replicas = env.node.slots.of_key(&self.read.key).quorum_sets().next().map_or(0, <[NodeId]>::len);
        self.read.atomic || self.read.r.of(replicas) >= Level::Majority.of(replicas)
    }

    /// Handles a register state that Paxos might not have chosen yet. If a proposal is in progress, waits a
    /// while for it to finish. Then confirms the state with a majority.
    fn settle(
        &mut self,
        record: Record,
        (from, epoch): (Vec<NodeId>, GcEpoch),
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        let (request, key) = (self.request, &self.read.key);
        self.state = if record.is_settled() && !record.has_late_increments() {
            State::Confirming(Box::new(RegisterProposer::confirm(request, key, (record, epoch), env)), from)
        } else if let Some(at) = self.rereads.next(key, env) {
            State::Waiting(at)
        } else {
            let proposer = RegisterProposer::start(request, key, None, record.promised(), env);
            State::Confirming(Box::new(proposer), from)
        };
        Progress::Pending
    }

    fn on_step(&mut self, step: Step, env: &mut ReplicationEnv<'_>) -> Progress {
        match (step, &mut self.state) {
            (Step::Chosen(record, _), State::Confirming(_, replies)) => {
                let replies = std::mem::take(replies);
                self.answer(Some(&record), &[], replies, env)
            }
            (Step::Failed(problem), _) => self.fail(problem, env),
            (Step::Pending | Step::Chosen(..), _) => Progress::Pending,
        }
    }

    fn read_again(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        match QuorumRead::start(self.request, &self.read.key, self.read.r, env) {
            Ok(read) => {
                self.state = State::Reading(read);
                Progress::Pending
            }
            Err(problem) => self.fail(problem, env),
        }
    }

    fn start_write_back(
        &mut self,
        record: Record,
        epoch: GcEpoch,
        replies: Vec<NodeId>,
        quorum: Quorum,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        if quorum.unanswered().any(|replica| replica == env.node.id) {
            let record = RecordAtEpoch { record: record.clone(), epoch };
            env.node.merge(DiskPurpose::Operation(self.request), &self.read.key, record);
        }
        let pause = env.resend_after(&quorum);
        // Use the newest sibling's dot rather than the context: compaction may remove the dots of superseded
        // writes from a context, but never the dot of a live sibling.
        let dots = record.siblings().iter().map(|sibling| sibling.dot);
        let none = Dot { actor: env.node.actor, at: Timestamp::default() };
        self.state = State::WritingBack {
            newest: dots.max_by_key(|dot| (dot.at, dot.actor)).unwrap_or(none),
            record,
            epoch,
            replies,
            quorum,
            resend_at: env.node.now.monotonic + pause,
            pause,
        };
        self.write_back(env);
        Progress::Pending
    }

    /// Sends the merged record to every other reachable replica that has not acknowledged it.
    fn write_back(&self, env: &mut ReplicationEnv<'_>) {
        let State::WritingBack { record, epoch, newest, quorum, .. } = &self.state else { return };
        for replica in quorum.unanswered() {
            if replica != env.node.id && env.node.can_reach(replica) {
                env.replicate(replica, self.request, newest.actor, &self.read.key, record, *epoch);
            }
        }
    }

    /// Handles a replica's acknowledgement of the write-back.
    fn on_stored(&mut self, replica: NodeId, env: &mut ReplicationEnv<'_>) -> Progress {
        let State::WritingBack { record, replies, quorum, .. } = &mut self.state else {
            return Progress::Pending;
        };
        quorum.accept(replica);
        if quorum.status() != QuorumStatus::Reached {
            return Progress::Pending;
        }
        let (record, replies) = (std::mem::take(record), std::mem::take(replies));
        self.answer(Some(&record), &[], replies, env)
    }

    /// Handles a replica's refusal of the write-back.
    fn on_store_refused(&mut self, replica: NodeId, env: &mut ReplicationEnv<'_>) -> Progress {
        let State::WritingBack { quorum, .. } = &mut self.state else { return Progress::Pending };
        quorum.decline(replica);
        if quorum.status() != QuorumStatus::Impossible {
            return Progress::Pending;
        }
        let message = "the atomic read could not write its result back to enough replicas; try again";
        self.fail(Problem::new(Code::Unavailable, message), env)
    }

    /// Responds with `record`, and adds `marks` to its context.
    fn answer(
        &mut self,
        record: Option<&Record>,
        marks: &[OperationMark],
        replies: Vec<NodeId>,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        if let Some(Err(problem)) = record.map(|record| time::check_expiry(record, &env.node)) {
            return self.fail(problem, env);
        }
        let is_of_one_replica = replies.len() == 1 && !self.is_majority_read(env);
        let mut answer = shown(record, &self.read.key, replies, env);
        answer.context = answer.context.map(|token| env.keyring.add_marks(token, marks));
        env.answer(self.origin, Answer::Read(answer));
        if !is_of_one_replica {
            return Progress::Done;
        }
        Progress::replaced_by(StalenessCheck::sample(self.request, &self.read.key, record, self.started, env))
    }

    fn fail(&self, problem: Problem, env: &mut ReplicationEnv<'_>) -> Progress {
        env.answer(self.origin, Answer::Read(unavailable(with_right_advice(problem, &self.read))));
        Progress::Done
    }

    fn on_read_status(&mut self, status: QuorumStatus, env: &mut ReplicationEnv<'_>) -> Progress {
        let State::Reading(read) = &mut self.state else { return Progress::Pending };
        match status {
            QuorumStatus::Pending => Progress::Pending,
            QuorumStatus::Reached => {
                let marks = read.unreplicated_marks();
                let replies = read.finish(env);
                self.on_replies(replies, &marks, env)
            }
            QuorumStatus::Impossible => {
                let problem = read.problem(env);
                self.fail(problem, env)
            }
        }
    }

    /// Restarts the current phase under the request id `fresh`, because the slot's configuration has changed.
    /// Replies from before and after the change must not count towards the same quorum.
    fn on_ring_change(&mut self, fresh: RequestId, env: &mut ReplicationEnv<'_>) -> Progress {
        let slot = env.node.slots.of_key(&self.read.key);
        if !slot.is_replica(env.node.id) {
            let message = "the key's replicas changed during the read; try again";
            return self.fail(Problem::new(Code::RingChanged, message), env);
        }
        self.request = fresh;
        match &mut self.state {
            State::Reading(read) => match read.restart(fresh, self.read.r, env) {
                Ok(restarted) => *read = restarted,
                Err(problem) => return self.fail(problem, env),
            },
            State::WritingBack { record, epoch, quorum, .. } => {
                *quorum = Quorum::of_writes(&slot, Level::Majority);
                if env.node.slots.status_of(&self.read.key) != SlotStatus::Closed {
                    let record = RecordAtEpoch { record: record.clone(), epoch: *epoch };
                    env.node.merge(DiskPurpose::Operation(fresh), &self.read.key, record);
                }
                self.write_back(env);
            }
            State::Confirming(proposer, _) => proposer.on_ring_change(fresh, env),
            State::Waiting(_) => {}
        }
        Progress::Renumbered
    }

    fn on_deadline(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let now = env.node.now.monotonic;
        if now >= self.deadline {
            let advice = if self.read.atomic { "" } else { " or a lower consistency level" };
            let message = format!(
                "timed out reading from the key's replicas; try again with a longer deadline{advice}"
            );
            return self.fail(Problem::new(Code::Timeout, message), env);
        }
        match &mut self.state {
            State::Reading(read) => {
                let status = read.on_deadline(env);
                self.on_read_status(status, env)
            }
            State::Waiting(until) if now < *until => Progress::Pending,
            State::Waiting(_) => self.read_again(env),
            State::Confirming(proposer, _) => {
                let step = proposer.on_event(Event::Deadline, env);
                self.on_step(step, env)
            }
            State::WritingBack { quorum, resend_at, pause, .. } => {
                if now >= *resend_at {
                    *pause *= 2;
                    *resend_at = now + *pause;
                    if !quorum.is_possible(|replica| env.node.can_reach(replica)) {
                        let problem = env.unavailable(quorum);
                        return self.fail(problem, env);
                    }
                    self.write_back(env);
                }
                Progress::Pending
            }
        }
    }
}

impl Operation for Get {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        match (&mut self.state, event) {
            (State::WritingBack { newest, .. }, Event::Stored { from, entry, .. }) => {
                if env.writes.dots.accepts_ack(*newest, entry) {
                    self.on_stored(from, env)
                } else {
                    Progress::Pending
                }
            }
            (State::WritingBack { .. }, Event::Logged) => self.on_stored(env.node.id, env),
            // A replica has completed a GC round since the read, so the record may contain a value whose
            // tombstone has been removed. Read again.
            (State::WritingBack { .. }, Event::Applied(Applied::Refused(Refusal::Collected)))
            | (State::WritingBack { .. }, Event::Refused { reason: PeerRefusal::Collected, .. }) => {
                self.read_again(env)
            }
            (
                State::WritingBack { .. },
                Event::Applied(Applied::Changed { record, .. } | Applied::Unchanged { record }),
            ) if record.is_register() => self.read_again(env),
            // The key has become a register since the read.
            (State::WritingBack { .. }, Event::Fetched { from, reply })
                if from != env.node.id && reply.record.as_ref().is_some_and(Record::is_register) =>
            {
                self.read_again(env)
            }
            (State::WritingBack { .. }, Event::Applied(Applied::Refused(_))) => {
                self.on_store_refused(env.node.id, env)
            }
            (
                State::WritingBack { .. },
                Event::Refused { from, reason: PeerRefusal::Lost | PeerRefusal::DiskFull },
            ) => self.on_store_refused(from, env),
            (State::WritingBack { quorum, resend_at, .. }, Event::MembersChanged) => {
                if !quorum.is_possible(|replica| env.node.can_reach(replica)) {
                    *resend_at = env.recheck_at().min(*resend_at);
                }
                Progress::Pending
            }
            (_, Event::RingChanged { fresh }) => self.on_ring_change(fresh, env),
            (_, Event::Deadline) => self.on_deadline(env),
            (State::Reading(read), event) => {
                let status = read.on_event(event, env);
                self.on_read_status(status, env)
            }
            (State::Confirming(proposer, _), event) => {
                let step = proposer.on_event(event, env);
                self.on_step(step, env)
            }
            _ => Progress::Pending,
        }
    }

    fn wait(&self) -> Option<(Origin, Wait)> {
        let wait = match &self.state {
            State::Reading(read) => read.wait(),
            State::Waiting(_) => Wait::Contention,
            State::Confirming(proposer, _) => proposer.wait(),
            State::WritingBack { quorum, .. } => Wait::for_quorum(quorum),
        };
        Some((self.origin, wait))
    }

    fn due(&self) -> Moment {
        let due = match &self.state {
            State::Reading(read) => read.due(),
            State::WritingBack { resend_at, .. } => *resend_at,
            State::Waiting(until) => *until,
            State::Confirming(proposer, _) => proposer.due(),
        };
        due.min(self.deadline)
    }
}

/// Stops an error from suggesting a lower consistency level, if that would not help this read.
fn with_right_advice(problem: Problem, read: &Read) -> Problem {
    if read.atomic { problem.needing_majority("an atomic read") } else { problem }
}

/// A majority quorum in which the replicas that replied with an up-to-date record are already counted.
fn up_to_date(key: &[u8], from: &[NodeId], stale: &[NodeId], env: &ReplicationEnv<'_>) -> Quorum {
    let mut quorum = Quorum::of_writes(&env.node.slots.of_key(key), Level::Majority);
    from.iter().filter(|replica| !stale.contains(replica)).for_each(|replica| quorum.accept(*replica));
    quorum
}

/// Whether a majority of the replicas holds this register state, has promised no higher ballot, and has no
/// increments that the state lacks.
fn is_chosen(
    record: &Record,
    key: &[u8],
    from: &[NodeId],
    stale: &[NodeId],
    env: &ReplicationEnv<'_>,
) -> bool {
    planted!(UnsettledStatesShown => return true);
    record.is_settled()
        && !record.has_late_increments()
        && up_to_date(key, from, stale, env).status() == QuorumStatus::Reached
}

#[cfg(test)]
mod tests;
