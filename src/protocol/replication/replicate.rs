//! The phase that all plain writes share: the coordinator sends its whole record to the other replicas, and responds
//! once W replicas have it on disk.
//!
//! For each unreachable replica, a *fallback node*, the next reachable node in the preference list, is asked to hold the
//! record as a *hint*, and delivers it when the replica returns. The fallback node is first added to the slot's
//! *hint-holder list*, so that tombstone GC waits for it. Hints count towards W only if the client asked for a *sloppy*
//! quorum. If a replica gets neither the record nor a hint, read repair or anti-entropy delivers the write later.
//!
//! The write is already in this node's write-ahead log and may still spread, so a failure to reach W is reported as *unknown*.

use starling_core::causality::{Applied, ContextToken, Dot, OperationId, Record};
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Outcome, Problem, Write};
use starling_core::wire::peer::{PeerRefusal, Purpose};

use super::answer::without_copies;
use super::env::ReplicationEnv;
use super::operation::{Event, Progress};
use super::quorum::{Quorum, QuorumStatus};
use super::request::Attempt;
use super::round::{Round, Timeout};
use super::time::{Dispute, check_estimate};
use super::writes::kinds;
use crate::disk_tracker::DiskPurpose;
use crate::local_node::{LocalNode, RecordAtEpoch};
use crate::repair::hints::fallback::{FallbackNodes, HintedWrite};
use crate::repair::hints::holders::HintHolders;
use crate::slots::table::SlotStatus;

/// Finds the number of values after a write, and the context for the client's next one.
type Describe = fn(&Write, &Record, Dot, &ReplicationEnv<'_>) -> (u32, Option<ContextToken>);

#[derive(Debug)]
pub(super) struct Replicate {
    pub(super) record: Record,
    /// The slot's epoch of tombstone GC when the record was read. Replicas refuse a record from an earlier epoch as
    /// `Collected`, because it could bring back a deleted value.
    pub(super) epoch: GcEpoch,
    /// The write's dot: either a new one, or that of an earlier attempt, possibly issued by another node.
    pub(super) dot: Dot,
    pub(super) round: Round,
    began: Moment,
    fallbacks: FallbackNodes,
    describe: Describe,
    /// Cleared if a replica turns out to have a record that overrides the write.
    may_commit: bool,
    /// Whether the local disk counts towards the quorum, by the same rules as the others.
    counts_locally: bool,
    pub(super) is_answered: bool,
}

impl Replicate {
    /// Sends the local record, which now contains the write `dot`.
    pub(super) fn start(
        attempt: &Attempt,
        (record, dot): (Record, Dot),
        describe: Describe,
        env: &mut ReplicationEnv<'_>,
    ) -> Replicate {
        let mut replicate = Replicate {
            record,
            epoch: env.node.slots.read_epoch(Slot::of_key(&attempt.write.key)),
            dot,
            round: round_of(attempt, env),
            began: env.node.now.monotonic,
            fallbacks: FallbackNodes::default(),
            describe,
            may_commit: true,
            counts_locally: false,
            is_answered: false,
        };
        replicate.counts_locally = replicate.may_count_locally(attempt, env);
        replicate.send(attempt, env);
        replicate.update_fallbacks(attempt, env, FallbackNodes::assign);
        replicate
    }

    pub(super) fn handle(
        &mut self,
        event: Event,
        attempt: &mut Attempt,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        match event {
            Event::Logged if self.counts_locally => return self.on_stored(env.node.id, attempt, env),
            Event::Stored { from, .. }
                if let Err(problem) = check_estimate(&attempt.write, attempt.arrived, &env.node) =>
            {
                return self.do_without(from, problem, attempt, env);
            }
            Event::Stored { from, time, .. }
                if attempt.write.expires().is_some()
                    && let Some(dispute) = Dispute::of_reply(from, time, self.began, &env.node) =>
            {
                return self.do_without(from, dispute.problem(&env.node), attempt, env);
            }
            Event::Stored { from, entry, .. } => {
                // The acknowledgement proves that the replica has merged the write only if the replica's
                // version-vector entry covers the dot.
                let is_proof = env.writes.dots.accepts_ack(self.dot, entry);
                planted!(AckUnchecked => let is_proof = true);
                if is_proof {
                    return self.on_stored(from, attempt, env);
                }
            }
            Event::Deadline => return self.on_deadline(attempt, env),
            Event::HintHolderAdded(fallback) => {
                self.update_fallbacks(attempt, env, |fallbacks, write, _, node| {
                    fallbacks.on_holder_added(fallback, write, node);
                })
            }
            Event::Hinted(from) => return self.on_hinted(from, attempt, env),
            Event::Refused { from, reason } => return self.on_refusal(from, &reason, attempt, env),
            Event::MembersChanged if !self.is_answered => self.round.on_members_change(env),
            Event::RingChanged { fresh } | Event::Restarted { fresh } => {
                return self.restart(fresh, attempt, env);
            }
            Event::Applied(Applied::Refused(_)) => self.round.quorum.decline(env.node.id),
            // The local replica has merged the record again, after a restart.
            Event::Applied(Applied::Changed { record, .. } | Applied::Unchanged { record }) => {
                self.counts_locally = self.may_count_locally(attempt, env) && !record.is_register();
                return self.pin(record.pins_missing_from(&self.record));
            }
            // The local record has been reread. A late reply to an earlier read does not include this write.
            Event::Fetched { from, reply } if from == env.node.id => {
                if let Some(newer) = reply.record.filter(|newer| newer.includes(&self.record)) {
                    let has_new_pins = !newer.pins_missing_from(&self.record).is_empty();
                    (self.record, self.epoch) = (newer, reply.raised);
                    if has_new_pins && !self.is_answered {
                        return Progress::Restart;
                    }
                    self.send(attempt, env);
                    self.update_fallbacks(attempt, env, FallbackNodes::resend);
                }
            }
            // The key has become a register on that replica, perhaps with this write. A retry will find out.
            Event::Fetched { reply, .. } if !self.is_answered => {
                if let Some(record) = reply.record.filter(Record::is_register) {
                    return self.lose_to(&RecordAtEpoch { record, epoch: reply.raised }, attempt, env);
                }
            }
            // The same, if the record was already a register when it was reread.
            Event::Equal { .. } if !self.is_answered && self.record.is_register() => {
                return self.lose_to(
                    &RecordAtEpoch { record: self.record.clone(), epoch: self.epoch },
                    attempt,
                    env,
                );
            }
            _ => {}
        }
        Progress::Pending
    }

    /// Sends the record to the replicas that have not acknowledged it.
    fn send(&self, Attempt { request, write, .. }: &Attempt, env: &mut ReplicationEnv<'_>) {
        let purpose = kinds::check_of(write, env).map_or(Purpose::Write, Purpose::CheckedWrite);
        self.round.send(env, |replica, env| {
            env.replicate(replica, *request, self.dot.actor, &write.key, (&self.record, self.epoch), purpose)
        });
    }

    fn on_stored(&mut self, replica: NodeId, attempt: &Attempt, env: &mut ReplicationEnv<'_>) -> Progress {
        self.round.quorum.accept(replica);
        self.answer_if_committed(attempt, env)
    }

    fn answer_if_committed(&mut self, attempt: &Attempt, env: &mut ReplicationEnv<'_>) -> Progress {
        if self.round.quorum.status() == QuorumStatus::Reached && self.may_commit && !self.is_answered {
            self.answer(Outcome::Committed, None, attempt, env);
        }
        self.progress()
    }

    fn answer(
        &mut self,
        outcome: Outcome,
        problem: Option<Problem>,
        attempt: &Attempt,
        env: &mut ReplicationEnv<'_>,
    ) {
        let mut written = without_copies(outcome, problem);
        written.dot = Some(self.dot);
        written.acks = self.round.quorum.accepted().to_vec();
        written.hinted = self.fallbacks.holding();
        (written.siblings, written.context) = (self.describe)(&attempt.write, &self.record, self.dot, env);
        env.answer(attempt.origin, Answer::Written(written));
        self.is_answered = true;
    }

    /// After the response, the operation continues until its fallback nodes have replied too.
    fn progress(&self) -> Progress {
        if self.is_answered && self.fallbacks.is_settled() { Progress::Done } else { Progress::Pending }
    }

    fn on_deadline(&mut self, attempt: &Attempt, env: &mut ReplicationEnv<'_>) -> Progress {
        if let Err(problem) =
            attempt.check_deadline("waiting for enough replicas to acknowledge the write", env)
        {
            self.fallbacks.abandon(&attempt.write.key, &mut env.node);
            return if self.is_answered { Progress::Done } else { self.give_up(problem, attempt, env) };
        }
        match self.round.on_deadline(env) {
            Timeout::Wait => Progress::Pending,
            Timeout::GiveUp if !self.is_answered => {
                let message = env.describe_reachable(&self.round.quorum);
                self.give_up(Problem::new(Code::Unavailable, message), attempt, env)
            }
            Timeout::GiveUp | Timeout::Resend => {
                self.round.report_silent(env);
                if !self.is_answered {
                    self.send(attempt, env);
                }
                self.update_fallbacks(attempt, env, FallbackNodes::resend);
                self.progress()
            }
        }
    }

    pub(super) fn give_up(
        &mut self,
        problem: Problem,
        attempt: &Attempt,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        planted!(LoggedAsNotApplied => return Progress::of_write(Err((Outcome::NotApplied, problem)), attempt, env));
        if self.is_answered {
            return Progress::Done;
        }
        self.answer(Outcome::Unknown, Some(problem), attempt, env);
        self.progress()
    }

    fn on_hinted(&mut self, from: NodeId, attempt: &Attempt, env: &mut ReplicationEnv<'_>) -> Progress {
        let Some(replica) = self.fallbacks.on_hinted(from) else { return Progress::Pending };
        // Ignore a node that is no longer in the hint-holder list. Either it has delivered the hint already,
        // or it holds a hint that tombstone GC does not know about.
        if !env.hint_holders.on_hinted(Slot::of_key(&attempt.write.key), from, env.node.now.monotonic) {
            return Progress::Pending;
        }
        if attempt.sloppy_slot().is_some() {
            self.round.quorum.accept_hint_for(replica);
        }
        self.answer_if_committed(attempt, env)
    }

    /// Calls a method of [`FallbackNodes`] with the record, provided that replicas would accept it as a hint.
    fn update_fallbacks(
        &mut self,
        attempt: &Attempt,
        env: &mut ReplicationEnv<'_>,
        update: impl FnOnce(&mut FallbackNodes, &HintedWrite<'_>, &mut HintHolders, &mut LocalNode<'_>),
    ) {
        let unreachable =
            &Vec::from_iter(self.round.quorum.unanswered().filter(|node| !env.node.can_reach(*node)));
        let (request, key) = (attempt.request, &attempt.write.key);
        let write = HintedWrite { request, key, record: &self.record, epoch: self.epoch, unreachable };
        if write.prepare(&mut env.node) {
            update(&mut self.fallbacks, &write, env.hint_holders, &mut env.node);
        }
    }

    fn on_refusal(
        &mut self,
        from: NodeId,
        reason: &PeerRefusal,
        attempt: &Attempt,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        let slot = env.node.slots.of_key(&attempt.write.key);
        match reason {
            // The replica has completed a GC round since the record was read. Rereading it helps only once this node
            // has agreed to that round too. Until then, the replica will refuse each resend.
            PeerRefusal::Collected if self.epoch < env.node.slots.read_epoch(slot.slot) => {
                env.node.read_for_operation(attempt.request, &attempt.write.key);
                return Progress::Pending;
            }
            PeerRefusal::Collected => return Progress::Pending,
            PeerRefusal::Unpinned(operations) => return self.pin(operations.clone()),
            PeerRefusal::OtherKind => {
                let message = format!(
                    "the key's kind (plain, counter or map) does not allow this write, but only {} knew that, and the \
                     coordinator had already stored it; read the key, and delete it if it holds both kinds",
                    env.node.peers.name(from)
                );
                return self.give_up(Problem::new(Code::BadRequest, message), attempt, env);
            }
            _ if !slot.is_replica(from) => {
                self.update_fallbacks(attempt, env, |fallbacks, write, holders, node| {
                    fallbacks.on_refused(from, write, holders, node);
                });
                return self.progress();
            }
            PeerRefusal::Lost | PeerRefusal::DiskFull => self.round.quorum.decline(from),
            _ => {}
        }
        if self.is_answered || self.round.quorum.status() != QuorumStatus::Impossible {
            return Progress::Pending;
        }
        let names = env.names(self.round.quorum.declined());
        let message =
            format!("{names} cannot store the key: the disk is nearly full, or the stored record is corrupt");
        self.give_up(Problem::new(Code::Unavailable, message), attempt, env)
    }

    /// Stops counting on a replica, and fails with `problem` if the write needs it.
    fn do_without(
        &mut self,
        replica: NodeId,
        problem: Problem,
        attempt: &Attempt,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        self.round.quorum.decline(replica);
        if self.is_answered || self.round.is_possible(env) {
            Progress::Pending
        } else {
            self.give_up(problem, attempt, env)
        }
    }

    /// Starts again under the request id `fresh`. A replica may have lost what it acknowledged before a ring change,
    /// or have acknowledged the record without a pin. So old and new acknowledgements must not count towards the same quorum.
    fn restart(&mut self, fresh: RequestId, attempt: &mut Attempt, env: &mut ReplicationEnv<'_>) -> Progress {
        if let Err(problem) = attempt.check_ring(env) {
            self.give_up(problem, attempt, env);
        }
        // Nodes refuse hints that carry an old slot digest, so leave those to anti-entropy.
        self.fallbacks.abandon(&attempt.write.key, &mut env.node);
        if self.is_answered {
            return Progress::Done;
        }
        let round = round_of(attempt, env);
        planted!(AcksOfAnyDigest => let round = super::planted::keep_acks(round, &self.round.quorum));
        (attempt.request, self.round, self.fallbacks) = (fresh, round, FallbackNodes::default());
        if env.node.slots.status_of(&attempt.write.key) != SlotStatus::Closed {
            let record = RecordAtEpoch { record: self.record.clone(), epoch: self.epoch };
            env.node.merge(DiskPurpose::Operation(fresh), &attempt.write.key, record);
        }
        self.send(attempt, env);
        self.update_fallbacks(attempt, env, FallbackNodes::assign);
        Progress::Renumbered
    }

    /// A replica that is being rebuilt counts only if the client has asked for a single copy.
    fn may_count_locally(&self, attempt: &Attempt, env: &ReplicationEnv<'_>) -> bool {
        planted!(RebuildingReplicaAcknowledges => return true);
        env.node.slots.is_readable(&attempt.write.key) || self.round.quorum.required() == 1
    }

    /// Pins the operations that a replica has found unpinned. The record must then reach a whole quorum again.
    fn pin(&mut self, operations: Vec<OperationId>) -> Progress {
        if operations.is_empty() || self.is_answered {
            return Progress::Pending;
        }
        operations.into_iter().for_each(|operation| self.record.announce(operation));
        Progress::Restart
    }

    /// Merges a replica's record that overrides the write, which then cannot commit.
    pub(super) fn yield_to(
        &mut self,
        theirs: &RecordAtEpoch,
        attempt: &Attempt,
        env: &mut ReplicationEnv<'_>,
    ) {
        if std::mem::take(&mut self.may_commit) {
            env.node.merge(DiskPurpose::Unawaited, &attempt.write.key, theirs.clone());
            self.fallbacks.abandon(&attempt.write.key, &mut env.node);
        }
    }

    fn lose_to(
        &mut self,
        register: &RecordAtEpoch,
        attempt: &Attempt,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        self.yield_to(register, attempt, env);
        let message = "the write raced with a conditional write to the same key; try again";
        self.give_up(Problem::new(Code::NotReady, message), attempt, env)
    }
}

fn round_of(attempt: &Attempt, env: &mut ReplicationEnv<'_>) -> Round {
    let quorum = Quorum::of_writes(&env.node.slots.of_key(&attempt.write.key), attempt.write.w);
    Round::start(quorum, env).sloppy(attempt.sloppy_slot())
}
