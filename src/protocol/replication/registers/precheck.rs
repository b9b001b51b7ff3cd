//! Reads a key before a conditional write, and refuses the write without a ballot if it can prove that the condition fails.
//!
//! That is cheaper, and has no side effect: a key's first ballot turns it into a register, whether or not the condition holds.
//!
//! ```text
//! Looking ───▶ propose        if the local replica is a register and satisfies the condition
//!    ▼
//! Reading ◀─▶ Waiting         repairs stale replicas, or lets another proposal finish
//!    ├──▶ refuse              the condition fails; a plain key stays plain
//!    ▼
//! propose
//! ```

use starling_core::causality::{Expected, Proposal, Record, Refusal};
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Level, Mutation, Replace};

use super::rereads::{REREADS_MAX, Rereads};
use super::stage::{Job, Next, StageResult, refusal};
use super::steps;
use super::turns::{bypasses_queue, is_busy_elsewhere};
use crate::local_node::RecordAtEpoch;
use crate::replication::env::ReplicationEnv;
use crate::replication::operation::{ChosenState, Event};
use crate::replication::quorum::QuorumStatus;
use crate::replication::reads::quorum_read::{MergedReplies, QuorumRead};
use crate::replication::reads::repair::bring_up_to_date;
use crate::replication::request::{Failure, not_applied};
use crate::replication::time;
use crate::replication::wait::Wait;

/// How many times to retry repairing replicas that are missing a plain value. Other conditional writes to the
/// key wait meanwhile.
const REPAIRS_MAX: u32 = 12;

#[derive(Debug)]
pub(super) struct Precheck {
    state: State,
    rereads: Rereads,
    /// How many times a plain value has been sent to stale replicas.
    repairs: u32,
    /// When the first read started. A late reply to it may count towards the quorum of a later one.
    asked: Moment,
}

#[derive(Debug)]
enum State {
    /// Reading the local replica. If the disk has not replied by the given time, reads a majority instead.
    Looking(Moment),
    Reading(Box<QuorumRead>),
    /// Waiting until this time to read again.
    Waiting(Moment),
}

impl Precheck {
    pub(super) fn new(rereads: Rereads, now: Moment) -> Precheck {
        Precheck { state: State::Waiting(now), rereads, repairs: 0, asked: now }
    }

    pub(super) fn begin(&mut self, job: &Job, env: &mut ReplicationEnv<'_>) -> StageResult {
        let (write, is_in_its_queue) = (&job.attempt.write, !bypasses_queue(job, env));
        if write.mutation.is_overwrite() && is_in_its_queue {
            return Ok(Next::Propose(None));
        }
        if (write.mutation == Mutation::Fetch && is_in_its_queue) || !env.node.slots.is_readable(&write.key) {
            return self.read(job, env);
        }
        let pause = env.majority_latency(&write.key).max(env.config.hedge_min);
        self.state = State::Looking(self.asked + pause);
        env.node.read_for_operation(job.attempt.request, &write.key);
        Ok(Next::Wait)
    }

    pub(super) fn handle(&mut self, event: Event, job: &Job, env: &mut ReplicationEnv<'_>) -> StageResult {
        match (&mut self.state, event) {
            (State::Looking(_), Event::Fetched { reply, .. }) => self.on_local_read(reply.record, job, env),
            // The record only decides what to do next, so a hung disk need not delay that.
            (State::Looking(_), Event::AwaitsSync(record)) => self.on_local_read(record, job, env),
            // The local record is corrupt.
            (State::Looking(_), Event::Refused { .. }) => self.read(job, env),
            (State::Looking(_) | State::Reading(_), Event::RingChanged { .. }) => self.read(job, env),
            (State::Looking(until) | State::Waiting(until), Event::Deadline)
                if env.node.now.monotonic >= *until =>
            {
                self.read(job, env)
            }
            (State::Looking(_) | State::Waiting(_), _) => Ok(Next::Wait),
            // The key's whole queue would wait for a slow local disk.
            (State::Reading(read), Event::AwaitsSync(_)) => {
                read.ask_all(env);
                Ok(Next::Wait)
            }
            (State::Reading(read), event) => match read.on_event(event, env) {
                QuorumStatus::Pending => Ok(Next::Wait),
                QuorumStatus::Impossible => Err(not_applied(read.problem(env))),
                QuorumStatus::Reached => {
                    let replies = read.finish();
                    self.on_majority_read(replies, job, env)
                }
            },
        }
    }

    /// A stale record is harmless, because Paxos decides based on a majority. To skip the majority read, a
    /// compare-and-set needs a value: a deleted register may have become a plain key again on the other replicas, and a
    /// ballot would turn it back into a register.
    fn on_local_read(
        &mut self,
        record: Option<Record>,
        job: &Job,
        env: &mut ReplicationEnv<'_>,
    ) -> StageResult {
        let record = record.unwrap_or_default();
        if is_busy_elsewhere(&record, job, env) {
            return Ok(Next::Forward);
        }
        if let Some(step) = job.proposal.step() {
            env.observe_lock(&job.attempt.write.key, &record);
            return steps::on_local_read(step, &record, job, env).map_or_else(|| self.read(job, env), Ok);
        }
        let now = env.node.node_time();
        let has_value = || record.is_settled() && !record.shown_at(now).values().is_empty();
        if (job.is_atomic() || has_value()) && job.proposal.applies_to(&record, now) {
            Ok(Next::Propose(record.promised()))
        } else {
            self.read(job, env)
        }
    }

    /// Reads a majority.
    pub(super) fn read(&mut self, job: &Job, env: &mut ReplicationEnv<'_>) -> StageResult {
        let read = QuorumRead::start(job.attempt.request, &job.attempt.write.key, Level::Majority, env);
        self.state = State::Reading(Box::new(read.map_err(not_applied)?));
        Ok(Next::Wait)
    }

    fn on_majority_read(
        &mut self,
        replies: MergedReplies,
        job: &Job,
        env: &mut ReplicationEnv<'_>,
    ) -> StageResult {
        let MergedReplies { record, stale, epoch, .. } = replies;
        let (record, write) = (record.unwrap_or_default(), &job.attempt.write);
        let propose = Ok(Next::Propose(record.promised()));
        env.observe_lock(&write.key, &record);
        if job.proposal.is_blocked_by(&record) {
            return Ok(steps::blocked(job));
        }
        if job.proposal.depends_on_values() {
            time::check_expiry(&record, &env.node).map_err(not_applied)?;
        }
        if let Some(step) = job.proposal.step() {
            return steps::on_majority_read(step, &record, stale.is_empty(), job, env);
        }
        let shown = record.shown_at(env.node.node_time());
        if !record.is_register() && !write.mutation.is_conditional() {
            return refusal(Code::NotReady, "the key is no longer a CAS register; try again");
        }
        if shown.is_map() && write.mutation.is_conditional() && job.proposal.depends_on_values() {
            return Err(not_applied(Refusal::IsAMap.into()));
        }
        if write.is_keyed && record.has_other_request_of(write.operation) {
            return Err(not_applied(Refusal::ReusedKey.into()));
        }
        // An atomic update could lose to plain writes for ever. Turning the key into a register stops them.
        // A request that only reads leaves the key plain, unless the replicas still differ after all repairs.
        let only_reads = matches!(job.proposal, Proposal::Fetch(_))
            || matches!(
                write.mutation,
                Mutation::Replace(Replace { expected: Expected::AlreadyApplied, .. })
            );
        let needs_register =
            job.is_atomic() && !record.is_register() && (!only_reads || self.repairs == REPAIRS_MAX);
        if record.has_late_increments() || needs_register {
            return propose;
        }
        check_kind(&record, &shown, job)?;
        if job.proposal.applies_to(&record, env.node.node_time()) {
            return propose;
        }
        self.refuse(RecordAtEpoch { record, epoch }, &stale, job, env)
    }

    /// A refusal reports the current value, so that value must be on a majority first. If it were not, a later read could
    /// miss a value that the client has already seen.
    fn refuse(
        &mut self,
        found: RecordAtEpoch,
        stale: &[NodeId],
        job: &Job,
        env: &mut ReplicationEnv<'_>,
    ) -> StageResult {
        let (record, key, is_repetition) =
            (&found.record, &job.attempt.write.key, job.proposal.is_repetition());
        let is_on_majority = stale.is_empty();
        planted!(UnsettledStatesShown => let is_on_majority = true);
        // The replicas must record the refusal of a repetition, which takes a ballot.
        if is_on_majority && (!record.is_register() || record.is_settled() && !is_repetition) {
            return job.unchanged(ChosenState { record: found.record, after: self.asked }, false, env);
        }
        let next_read = if record.is_register() {
            // A ballot would pre-empt a proposal that is in progress.
            self.rereads.next(key, env).filter(|_| !is_repetition)
        } else if self.repairs < REPAIRS_MAX {
            self.repairs += 1;
            Some(env.node.now.monotonic + env.majority_latency(key) * self.repairs.min(REREADS_MAX))
        } else {
            let message = "could not repair a replica that is missing the key's current value; try again through another node";
            return refusal(Code::NotReady, message);
        };
        let Some(next_read) = next_read else { return Ok(Next::Propose(record.promised())) };
        if !record.is_unsettled() {
            stale.iter().for_each(|replica| bring_up_to_date(*replica, key, &found, env));
        }
        self.state = State::Waiting(next_read);
        Ok(Next::Wait)
    }

    pub(super) fn wait(&self) -> Wait {
        match &self.state {
            State::Looking(_) => Wait::LocalDisk,
            State::Reading(read) => read.wait(),
            State::Waiting(_) => Wait::Contention,
        }
    }

    pub(super) fn due(&self) -> Moment {
        match &self.state {
            State::Reading(read) => read.due(),
            State::Looking(until) | State::Waiting(until) => *until,
        }
    }
}

/// Only an atomic update accepts a counter or concurrent values.
fn check_kind(record: &Record, shown: &Record, job: &Job) -> Result<(), Failure> {
    let message = match shown.distinct_values().len() {
        _ if job.is_atomic() => return Ok(()),
        _ if record.is_counter() && !record.is_register() => {
            "the key is a counter: increment it, or delete it first"
        }
        // A register has concurrent values if a plain write raced with its first ballot.
        2.. if job.attempt.write.mutation.is_conditional() => {
            "the key has concurrent values: read it, and write back one value with the context from that read"
        }
        _ => return Ok(()),
    };
    refusal(Code::BadRequest, message)
}
