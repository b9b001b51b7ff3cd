//! The CASPaxos proposer, which changes or confirms the state of a register (a key with conditional writes).
//!
//! The key's replicas are the voters. Their side of the protocol is just record merging, described in
//! `causality/record/register.rs`.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Applied, Decision, Proposal, Record, RecordHash, Refusal};
use starling_core::consensus::Ballot;
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::time::{Moment, Timestamp, WallTime};
use starling_core::wire::client::{Code, Level, Problem};
use starling_core::wire::peer::{PeerRefusal, Purpose};
use xxhash_rust::xxh3::xxh3_64;

use super::fast_ballot;
use crate::disk_tracker::{DiskPurpose, Reply};
use crate::local_node::RecordAtEpoch;
use crate::membership::NodeTime;
use crate::replication::env::ReplicationEnv;
use crate::replication::operation::Event;
use crate::replication::quorum::{Quorum, QuorumStatus};
use crate::replication::replies::Replies;
use crate::replication::round::{Round, Timeout};
use crate::replication::time;
use crate::replication::wait::Wait;

/// The initial limit on the random backoff after a ballot is pre-empted. The limit doubles with each further
/// pre-empted ballot.
const BACKOFF_MIN: Duration = Duration::from_millis(4);

/// The limit is at least this many times as long as the pre-empted phase has taken.
const BACKOFF_PHASES: u32 = 8;

/// The upper limit for the backoff between ballots.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// A node issues the ballots of all registers from one counter, so one register whose ballot is ahead of node
/// time also raises the ballots of the others. If the counter gets further ahead than this, it is reset. See
/// `BallotIssuer::issue_from`.
const AHEAD_MAX: Duration = Duration::from_secs(10);

/// Advances a register to its next state, or confirms the current one.
///
/// ```text
/// Preparing ──a majority has promised──▶ Accepting ──a majority has accepted──▶ the state is chosen
///     ▲                                     │
///     └─── a replica has promised a higher ballot, or the ring has changed ─────┘
/// ```
///
/// In both phases the proposer sends a record. Each replica merges it, and replies with the merged record
/// once that is durable. If that is the proposer's state, the reply has only its hash.
///
/// The first ballot of most writes is [fast](fast_ballot): it prepares only the local replica.
#[derive(Debug)]
pub(crate) struct RegisterProposer {
    request: RequestId,
    key: Bytes,
    /// The write to apply, or `None` for a read.
    write: Option<Proposal>,
    /// The merged replies of the read that this proposer completes. They may come from more replicas than a ballot
    /// hears from, and so have increments that it would miss.
    found: Option<RecordAtEpoch>,
    /// How many replicas must accept the state. At least a majority is always required.
    w: Level,
    ballot: Ballot,
    phase: Phase,
    phase_began: Moment,
    fast: Option<Fast>,
    /// If the local promise takes longer, it is faster to ask the other replicas for theirs, which can do without it.
    promise_wait: Duration,
    /// The requests of this phase.
    round: Round,
    /// Local replies that are waiting for the log to be synced.
    unsynced: VecDeque<Reply>,
    /// The highest promised ballot that this proposer has seen in any replica's record.
    highest_seen: Option<Ballot>,
    /// Whether a state that includes the write has been proposed.
    may_be_done: bool,
    /// When to start the next ballot.
    restart_at: Moment,
    backoff: Duration,
}

#[derive(Debug)]
enum Phase {
    /// Phase 1: collecting promises, along with each replica's record.
    Preparing { replies: Replies },
    /// Phase 2: asking the replicas to accept the next state.
    Accepting { state: Record, epoch: GcEpoch, decision: Option<Decision> },
}

/// The stage of a fast ballot. After the first vote, it goes on as an ordinary one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fast {
    /// Only the local replica has been asked to promise.
    Promising,
    /// The next state, which follows the one at ballot `base`, has been sent to the other replicas only.
    Unconfirmed { base: Option<Ballot> },
}

/// The proposer's progress after an event.
#[derive(Debug)]
pub(crate) enum Step {
    /// Waiting for more events.
    Pending,
    /// This state is chosen.
    Chosen(Record, Option<Decision>),
    /// Too few replicas can vote.
    Failed(Problem),
}

impl RegisterProposer {
    /// Starts a ballot higher than `seen`.
    pub(crate) fn start(
        request: RequestId,
        key: &Bytes,
        write: Proposal,
        seen: Option<Ballot>,
        env: &mut ReplicationEnv<'_>,
    ) -> RegisterProposer {
        let fast = fast_ballot::suits(key, &write, env).then_some(Fast::Promising);
        let mut proposer = RegisterProposer::new(request, key, Some(write), seen, env);
        proposer.issue_ballot(env);
        proposer.begin_phase(Phase::Preparing { replies: Replies::default() }, fast, env);
        proposer
    }

    /// Gets a state chosen for a read that has `found` this record. A partially accepted proposal is resent at its
    /// original ballot, which helps its proposer instead of pre-empting it.
    pub(crate) fn confirm(
        request: RequestId,
        key: &Bytes,
        found: RecordAtEpoch,
        env: &mut ReplicationEnv<'_>,
    ) -> RegisterProposer {
        let RecordAtEpoch { record: state, epoch } = found.clone();
        let mut proposer = RegisterProposer::new(request, key, None, state.promised(), env);
        proposer.found = Some(found);
        match state.accepted().filter(|_| state.is_complete()) {
            Some(ballot) => {
                proposer.ballot = ballot;
                proposer.begin_phase(Phase::Accepting { state, epoch, decision: None }, None, env);
            }
            None => proposer.begin_ballot(env),
        }
        proposer
    }

    fn new(
        request: RequestId,
        key: &Bytes,
        write: Option<Proposal>,
        seen: Option<Ballot>,
        env: &mut ReplicationEnv<'_>,
    ) -> RegisterProposer {
        RegisterProposer {
            request,
            key: key.clone(),
            write,
            found: None,
            w: Level::Majority,
            ballot: Ballot { round: 0, actor: env.node.actor },
            phase: Phase::Preparing { replies: Replies::default() },
            phase_began: env.node.now.monotonic,
            fast: None,
            promise_wait: env.majority_latency(key).max(env.config.hedge_min),
            round: Round::resending_after(env.config.resend_after, voters(key, Level::Majority, env), env),
            unsynced: VecDeque::new(),
            highest_seen: seen,
            may_be_done: false,
            restart_at: Moment::NEVER,
            backoff: BACKOFF_MIN,
        }
    }

    /// Requires `w` replicas to accept the state, if that is more than a majority.
    pub(crate) fn with_level(self, w: Level) -> RegisterProposer {
        RegisterProposer { w, ..self }
    }

    /// Whether the write has been proposed. A proposed write may take effect even if this proposer never
    /// hears that a majority accepted it.
    pub(crate) fn may_be_done(&self) -> bool {
        self.may_be_done
    }

    /// Whether the proposer has yet to decide the write at its current ballot.
    pub(crate) fn is_preparing(&self) -> bool {
        matches!(self.phase, Phase::Preparing { .. })
    }

    /// When the current phase started. A state chosen in this phase was the register's latest at some point
    /// after that time.
    pub(crate) fn phase_began(&self) -> Moment {
        self.phase_began
    }

    /// The replicas that have accepted the chosen state.
    pub(crate) fn accepted_by(&self) -> &[NodeId] {
        self.round.quorum.accepted()
    }

    /// Starts an ordinary ballot.
    fn begin_ballot(&mut self, env: &mut ReplicationEnv<'_>) {
        self.issue_ballot(env);
        self.begin_phase(Phase::Preparing { replies: Replies::default() }, None, env);
    }

    /// Ballots are derived from node time. Tombstone GC can therefore remove a register along with its last
    /// ballot: if the key is written again, the new ballots are still higher than any that a lagging replica
    /// remembers.
    fn issue_ballot(&mut self, env: &mut ReplicationEnv<'_>) {
        // If the clocks have jumped back since GC removed the register, only this limit keeps its fencing tokens
        // increasing.
        let collected = env.node.slots.gc_epochs.newest(Slot::of_key(&self.key)).forgotten;
        // Ballots never fall, so one from a clock that is ahead would delay the register's GC for that long.
        let client_time = self.write.as_ref().map(Proposal::started).unwrap_or_default();
        let time = if env.node.time().is_known() { env.node.node_time() } else { client_time };
        let round = Timestamp::at(time.max(collected)).0;
        planted!(BallotsBeginAnew => let round = 0);
        let ahead_max = Timestamp::at(WallTime::default().plus(AHEAD_MAX)).0;
        env.writes.counts.ballots += 1;
        self.ballot = env.writes.ballots.issue_from(round, ahead_max, self.highest_seen);
    }

    fn begin_phase(&mut self, phase: Phase, fast: Option<Fast>, env: &mut ReplicationEnv<'_>) {
        (self.phase, self.fast) = (phase, fast);
        self.phase_began = env.node.now.monotonic;
        self.restart_at = Moment::NEVER;
        let is_accepted = matches!(self.phase, Phase::Accepting { .. });
        self.round =
            Round::start(voters(&self.key, if is_accepted { self.w } else { Level::Majority }, env), env);
        if !self.is_unconfirmed() {
            self.merge_locally(env);
        }
        self.send(env);
        planted!(FastStateStoredBeforeAVote if self.is_unconfirmed() => self.merge_locally(env));
    }

    fn is_unconfirmed(&self) -> bool {
        matches!(self.fast, Some(Fast::Unconfirmed { .. }))
    }

    fn merge_locally(&self, env: &mut ReplicationEnv<'_>) {
        if env.node.slots.is_readable(&self.key) && env.node.slots.of_key(&self.key).is_replica(env.node.id) {
            let (record, epoch) = self.message(env);
            let record = RecordAtEpoch { record, epoch };
            env.node.merge_for(self.purpose(), DiskPurpose::Operation(self.request), &self.key, record);
        }
    }

    fn purpose(&self) -> Purpose {
        if self.write.as_ref().is_some_and(Proposal::has_value) { Purpose::Write } else { Purpose::WriteBack }
    }

    /// The record for the replicas to merge in this phase, and the GC epoch at which it was read.
    fn message(&self, env: &ReplicationEnv<'_>) -> (Record, GcEpoch) {
        let slot = Slot::of_key(&self.key);
        match &self.phase {
            Phase::Preparing { .. } => {
                let committed = env.node.slots.gc_epochs.newest(slot).committed;
                (Record::promise(self.ballot, committed), env.node.slots.read_epoch(slot))
            }
            Phase::Accepting { state, epoch, .. } => (state.clone(), *epoch),
        }
    }

    /// Sends this phase's record to every other reachable replica that has not replied.
    fn send(&self, env: &mut ReplicationEnv<'_>) {
        let purpose = match self.fast {
            Some(Fast::Promising) => return,
            Some(Fast::Unconfirmed { base }) => Purpose::FastAccept { base, progress: env.node.log_progress },
            None => self.purpose(),
        };
        let (record, epoch) = self.message(env);
        self.round.send(env, |replica, env| {
            env.replicate(replica, self.request, self.ballot.actor, &self.key, (&record, epoch), purpose)
        });
    }

    /// Continues a fast ballot as an ordinary one, provided that it has sent nothing yet.
    fn prepare_all(&mut self, env: &mut ReplicationEnv<'_>) {
        if self.fast.take_if(|fast| *fast == Fast::Promising).is_some() {
            self.send(env);
        }
    }

    fn count_vote(&mut self, from: NodeId, env: &mut ReplicationEnv<'_>) {
        self.round.quorum.accept(from);
        if self.fast.take().is_some() {
            env.writes.counts.fast_ballots += 1;
            self.merge_locally(env);
        }
    }

    /// Handles an event, ignoring any that do not concern the proposer.
    pub(crate) fn on_event(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Step {
        match event {
            // The local replica reports through `Applied` and `Logged` instead.
            Event::Fetched { from, reply } if from != env.node.id => self.on_reply(from, reply, env),
            Event::Equal { from, reply } => self.on_vote(from, reply.hash, env),
            Event::Refused { from, reason } => self.on_refusal(from, &reason, env),
            Event::Applied(applied) => self.on_applied(applied, env),
            Event::Logged => self.on_logged(env),
            Event::Deadline => self.on_deadline(env),
            Event::MembersChanged => {
                self.round.on_members_change(env);
                Step::Pending
            }
            _ => Step::Pending,
        }
    }

    /// Handles the hash of a replica's merged record. A late reply to an earlier message has another hash.
    fn on_vote(&mut self, from: NodeId, hash: RecordHash, env: &mut ReplicationEnv<'_>) -> Step {
        if matches!(&self.phase, Phase::Accepting { state, .. } if state.hash(&self.key) == hash) {
            self.count_vote(from, env);
        }
        self.step(env)
    }

    /// Handles a replica's merged record.
    fn on_reply(&mut self, from: NodeId, reply: Reply, env: &mut ReplicationEnv<'_>) -> Step {
        let Some(record) = &reply.record else { return Step::Pending };
        if record.promised() > Some(self.ballot) {
            planted!(VotesAgainstPromises => crate::replication::planted::vote(&mut self.round.quorum, from, record, self.ballot));
            self.highest_seen = self.highest_seen.max(record.promised());
            self.restart_soon(env);
            return self.step(env);
        }
        match &mut self.phase {
            Phase::Preparing { replies } if record.promised() == Some(self.ballot) => {
                if !replies.has(from) && !replies.add(from, reply, &mut self.round.quorum).is_empty() {
                    self.restart_soon(env);
                }
                if let Some(problem) = self.withdraw_disputed_replies(env) {
                    return Step::Failed(problem);
                }
            }
            Phase::Accepting { .. }
                if record.promised() == Some(self.ballot) && record.accepted() == Some(self.ballot) =>
            {
                self.count_vote(from, env);
            }
            // A late reply to an earlier message.
            Phase::Preparing { .. } | Phase::Accepting { .. } => {}
        }
        self.step(env)
    }

    /// Discards the promises of replicas that dispute the time, if the decision depends on it. Returns the
    /// error if too few replicas are left.
    fn withdraw_disputed_replies(&mut self, env: &ReplicationEnv<'_>) -> Option<Problem> {
        let Phase::Preparing { replies } = &mut self.phase else { return None };
        let writes_ttl = self.write.as_ref().is_some_and(Proposal::has_ttl);
        if !writes_ttl && self.write.as_ref().is_some_and(|write| !write.depends_on_values()) {
            return None;
        }
        while let Some(dispute) =
            replies.withdraw_disputed(self.phase_began, writes_ttl, &mut self.round.quorum, &env.node)
        {
            if !self.round.is_possible(env) {
                return Some(dispute.problem(&env.node));
            }
        }
        None
    }

    /// Advances to the next phase if a quorum has agreed.
    fn step(&mut self, env: &mut ReplicationEnv<'_>) -> Step {
        let is_fast = self.fast == Some(Fast::Promising) && self.round.quorum.accepted() == [env.node.id];
        if self.round.quorum.status() != QuorumStatus::Reached && !is_fast {
            return Step::Pending;
        }
        match &mut self.phase {
            Phase::Preparing { replies } => {
                let replies = std::mem::take(replies);
                // The read's record counts like a delayed promise, unless a GC round has completed since.
                let found = self.found.as_ref().filter(|found| replies.committed() <= found.epoch);
                let Replies(replies) = replies;
                let epochs =
                    replies.iter().map(|(_, reply)| reply.raised).chain(found.map(|found| found.epoch));
                let epoch = epochs.min().unwrap_or_default();
                let mut merged = found.map(|found| found.record.clone()).unwrap_or_default();
                for record in replies.into_iter().filter_map(|(_, reply)| reply.record) {
                    merged.merge(&record);
                }
                // A value's version is its timestamp, and the new value gets this ballot's round as its
                // version. Versions must increase, but a value from a plain write got its timestamp from
                // another clock, which may be ahead of this ballot. In that case, retry with a higher ballot.
                let newest =
                    merged.siblings().iter().map(|sibling| sibling.dot.at.0).max().unwrap_or_default();
                if newest >= self.ballot.round {
                    self.highest_seen = Some(Ballot { round: newest, ..self.ballot });
                    self.begin_ballot(env);
                    return Step::Pending;
                }
                if self.write.as_ref().is_some_and(Proposal::depends_on_values)
                    && let Err(problem) = time::check_expiry(&merged, &env.node)
                {
                    return Step::Failed(problem);
                }
                let NodeTime { now, is_settled, .. } = env.node.time();
                // While the nodes may disagree about the time, the marks may be right and this node wrong.
                if is_settled {
                    merged.drop_marks_ahead_of(now, self.ballot);
                }
                let (state, decision) = merged.next_state(self.ballot, self.write.as_ref(), now);
                self.may_be_done |= matches!(decision, Some(Decision::Done(_)));
                let fast = is_fast.then_some(Fast::Unconfirmed { base: merged.accepted() });
                self.begin_phase(Phase::Accepting { state, epoch, decision }, fast, env);
                Step::Pending
            }
            Phase::Accepting { state, decision, .. } => Step::Chosen(state.clone(), *decision),
        }
    }

    /// Schedules a new ballot after a random backoff. Without the backoff, two proposers could pre-empt each
    /// other forever.
    fn restart_soon(&mut self, env: &mut ReplicationEnv<'_>) {
        if self.restart_at == Moment::NEVER {
            // The rival needs at least a round trip to finish. If syncs are slow, it needs much longer, which only
            // the duration of this phase shows (`paxos_duel_on_slow_disks`).
            let elapsed = env.node.now.monotonic.since(self.phase_began);
            planted!(BackoffIgnoresSyncs => let elapsed = Duration::ZERO);
            self.backoff = self.backoff.max((elapsed * BACKOFF_PHASES).min(BACKOFF_MAX));
            let voters = voters(&self.key, Level::Majority, env);
            self.backoff = self.backoff.max(env.reads.latencies.round_trip(&voters, &mut env.node));
            let seed = [self.ballot.round, self.ballot.actor.0].map(u64::to_le_bytes).concat();
            let pause = 1 + xxh3_64(&seed) % self.backoff.as_micros() as u64;
            self.restart_at = env.node.now.monotonic + Duration::from_micros(pause);
            self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Handles a replica's refusal to merge the record.
    fn on_refusal(&mut self, from: NodeId, reason: &PeerRefusal, env: &mut ReplicationEnv<'_>) -> Step {
        match reason {
            // Unlike an ordinary ballot, a fast one cannot delete on a full disk.
            PeerRefusal::OtherState | PeerRefusal::DiskFull if self.is_unconfirmed() => {
                planted!(FastBallotReused => { self.begin_phase(Phase::Preparing { replies: Replies::default() }, None, env); return Step::Pending });
                self.begin_ballot(env);
                Step::Pending
            }
            // Another replica has voted since, so this one can get the state as an ordinary accept.
            PeerRefusal::OtherState if !self.is_preparing() => {
                self.send(env);
                Step::Pending
            }
            PeerRefusal::Lost | PeerRefusal::Rebuilding | PeerRefusal::DiskFull => self.decline(from, env),
            // The replica has completed a GC round since the state was read.
            PeerRefusal::Collected => {
                self.restart_soon(env);
                Step::Pending
            }
            PeerRefusal::OtherRing(_)
            | PeerRefusal::NotReady
            | PeerRefusal::Overloaded
            | PeerRefusal::Unpinned(_)
            | PeerRefusal::TooManyPins
            | PeerRefusal::OtherKind
            | PeerRefusal::OtherState => Step::Pending,
        }
    }

    fn decline(&mut self, replica: NodeId, env: &mut ReplicationEnv<'_>) -> Step {
        self.prepare_all(env);
        self.round.quorum.decline(replica);
        if self.round.quorum.status() != QuorumStatus::Impossible {
            return Step::Pending;
        }
        let message = format!(
            "need {} of the key's replicas to agree, but {} cannot take part: a copy is corrupt or being \
             rebuilt, or a disk is full",
            self.round.quorum.required(),
            env.names(self.round.quorum.declined())
        );
        Step::Failed(Problem::new(Code::Unavailable, message))
    }

    /// Handles the local disk's result of merging this phase's record.
    fn on_applied(&mut self, applied: Applied, env: &mut ReplicationEnv<'_>) -> Step {
        let record = match applied.into_record() {
            Ok(record) => record,
            Err(Refusal::Collected) => {
                self.prepare_all(env);
                self.restart_soon(env);
                return Step::Pending;
            }
            Err(_) => return self.decline(env.node.id, env),
        };
        let stays_fast = |write| fast_ballot::goes_on(&record, self.ballot, write, env);
        if self.fast == Some(Fast::Promising) && !self.write.as_ref().is_some_and(stays_fast) {
            self.prepare_all(env);
        }
        self.unsynced.push_back(env.node.slots.reply(Slot::of_key(&self.key), Some(record)));
        planted!(FastAcceptBeforeThePromiseIsDurable if self.fast == Some(Fast::Promising) => return self.on_logged(env));
        Step::Pending
    }

    /// Counts the oldest pending local reply, which is now durable.
    fn on_logged(&mut self, env: &mut ReplicationEnv<'_>) -> Step {
        if self.is_preparing() {
            env.writes.is_promise_slow = env.node.now.monotonic >= self.phase_began + self.promise_wait;
        }
        match self.unsynced.pop_front() {
            Some(reply) if env.node.slots.is_readable(&self.key) => self.on_reply(env.node.id, reply, env),
            Some(_) => self.decline(env.node.id, env),
            None => Step::Pending,
        }
    }

    /// Starts a new ballot under the request id `fresh`, because the slot's configuration has changed. A
    /// replica may have lost its promise or vote.
    pub(crate) fn on_ring_change(&mut self, fresh: RequestId, env: &mut ReplicationEnv<'_>) {
        self.request = fresh;
        self.unsynced.clear();
        self.begin_ballot(env);
    }

    /// Starts the next ballot or resends messages, whichever is due.
    fn on_deadline(&mut self, env: &mut ReplicationEnv<'_>) -> Step {
        if env.node.now.monotonic >= self.restart_at {
            self.begin_ballot(env);
        }
        if env.node.now.monotonic >= self.promise_due() {
            env.writes.is_promise_slow = true;
            self.prepare_all(env);
        }
        match self.round.on_deadline(env) {
            Timeout::Wait => {}
            Timeout::Resend => {
                self.round.report_silent(env);
                self.send(env);
            }
            Timeout::GiveUp => return Step::Failed(env.unavailable(&self.round.quorum)),
        }
        Step::Pending
    }

    pub(crate) fn wait(&self) -> Wait {
        match self.fast {
            _ if self.restart_at < Moment::NEVER => Wait::Contention,
            Some(Fast::Promising) => Wait::LocalDisk,
            _ => self.round.wait(),
        }
    }

    /// When the proposer next needs an [`Event::Deadline`].
    pub(crate) fn due(&self) -> Moment {
        self.round.due().min(self.restart_at).min(self.promise_due())
    }

    fn promise_due(&self) -> Moment {
        if self.fast == Some(Fast::Promising) { self.phase_began + self.promise_wait } else { Moment::NEVER }
    }
}

/// A quorum of `level` or a majority, whichever is larger. This node is excluded if it cannot serve reads for
/// the key's slot.
fn voters(key: &Bytes, level: Level, env: &ReplicationEnv<'_>) -> Quorum {
    let slot = env.node.slots.of_key(key);
    let mut quorum = Quorum::of_writes(&slot, level).at_least_majority();
    if !env.node.slots.is_readable(key) {
        quorum.decline(env.node.id);
    }
    quorum
}
