//! Reads a key from a quorum of replicas and merges the replies. Shared by gets and writes.

use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use starling_core::causality::{Record, RecordHash, Refusal};
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::client::{Level, Problem};
use starling_core::wire::peer::{KeyedAttempt, PeerMessage, PeerRefusal, Repetition};

use crate::disk_tracker::{DiskPurpose, EqualReply, Reply};
use crate::replication::env::ReplicationEnv;
use crate::replication::operation::Event;
use crate::replication::quorum::{Quorum, QuorumStatus, ReplicaIds};
use crate::replication::replies::Replies;
use crate::replication::retries::pins;
use crate::replication::round::{Round, Timeout};
use crate::replication::time::Dispute;
use crate::replication::wait::Wait;

/// If the local record is not durable after this long, the disk may be hung, and all replicas are asked. They
/// make up the quorum, so a coordinator with a hung disk keeps responding and does not count as stalled.
const LOCAL_SYNC_MAX: Duration = Duration::from_millis(20);

/// Reads a key from the nearest replicas that make a quorum. If one of them refuses or is slower
/// than usual, further replicas are asked (a hedged request; Dean and Barroso, *The Tail at Scale*, 2013).
#[derive(Debug)]
pub(crate) struct QuorumRead {
    request: RequestId,
    key: Bytes,
    round: Round,
    /// The write that this read precedes, if that may have another attempt.
    attempt: Option<Repetition>,
    has_too_many_pins: bool,
    /// The replicas asked so far.
    asked: ReplicaIds,
    /// The replicas that have refused. They are asked again later, but the read does not wait for them.
    refused: Vec<NodeId>,
    /// The replicas that are chosen but not asked yet. A digest read (which sends the local record's hash)
    /// asks them once the local read completes.
    deferred: ReplicaIds,
    /// In a digest read, the local record and the hash that was sent to the other replicas.
    known: Option<(RecordHash, Record)>,
    replies: Replies,
    /// Replicas that were asked again because their first reply was outdated: it came from before a GC round
    /// that another replica has completed.
    outdated: Vec<NodeId>,
    /// The last replica whose reply was discarded because of its node time.
    dispute: Option<Dispute>,
    started: Moment,
    /// When to ask all remaining replicas.
    hedge_at: Moment,
}

/// The merged result of a quorum read.
#[derive(Debug)]
pub(crate) struct MergedReplies {
    /// The merged record; `None` if the key is absent from all replies.
    pub(crate) record: Option<Record>,
    /// The replicas that replied, in arrival order.
    pub(crate) from: Vec<NodeId>,
    /// The replicas whose record differs from the merged one.
    pub(crate) stale: Vec<NodeId>,
    /// The lowest GC epoch at which any of the records was read.
    pub(crate) epoch: GcEpoch,
    /// The newest GC round that any of the replicas has completed.
    pub(crate) committed: GcEpoch,
}

impl QuorumRead {
    /// Starts a read. This node is asked first if it is a replica, because it replies fastest.
    pub(crate) fn start(
        request: RequestId,
        key: &Bytes,
        level: Level,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<QuorumRead, Problem> {
        QuorumRead::start_for(None, request, key, level, env)
    }

    /// Like [`start`](QuorumRead::start), for a write that may have another attempt; see [`pins`].
    pub(crate) fn start_for(
        attempt: Option<Repetition>,
        request: RequestId,
        key: &Bytes,
        level: Level,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<QuorumRead, Problem> {
        let mut read = QuorumRead { attempt, ..QuorumRead::new(request, key, level, env)? };
        read.ask_deferred(None, env);
        Ok(read)
    }

    /// Like [`start`](QuorumRead::start), but as a [digest read](starling_core::wire::digest_read): reads
    /// the local record first, then sends its hash to the other replicas. Events must be passed to
    /// [`on_event`](QuorumRead::on_event).
    ///
    /// No hash is sent if the local record is absent or not yet durable. Hedged requests and resends omit it too.
    pub(crate) fn start_digest_read(
        request: RequestId,
        key: &Bytes,
        level: Level,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<QuorumRead, Problem> {
        let mut read = QuorumRead::new(request, key, level, env)?;
        if read.deferred.first() == Some(&env.node.id) {
            read.asked.push(read.deferred.remove(0));
            read.ask(env.node.id, None, env);
        } else {
            read.ask_deferred(None, env);
        }
        Ok(read)
    }

    /// Creates a read and chooses its replicas, without sending any requests.
    fn new(
        request: RequestId,
        key: &Bytes,
        level: Level,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<QuorumRead, Problem> {
        let slot = env.node.slots.of_key(key);
        let mut quorum = Quorum::of_reads(&slot, level);
        if !env.node.slots.is_readable(key) {
            quorum.decline(env.node.id);
        }
        if !quorum.is_possible(|replica| env.node.can_reach(replica)) {
            return Err(if quorum.unreachable_set(|replica| env.node.can_reach(replica)).is_none() {
                env.copies_lost(&quorum)
            } else {
                env.unavailable(&quorum)
            });
        }
        let now = env.node.now.monotonic;
        let chosen = env.reads.latencies.complete_quorum(&quorum, &[], quorum.unanswered(), &mut env.node);
        let hedge_after = env.reads.latencies.late_after(&chosen, &env.node).max(env.config.hedge_min);
        Ok(QuorumRead {
            request,
            key: key.clone(),
            round: Round::start(quorum, env),
            attempt: None,
            has_too_many_pins: false,
            asked: SmallVec::new(),
            refused: Vec::new(),
            deferred: chosen,
            known: None,
            replies: Replies::default(),
            outdated: Vec::new(),
            dispute: None,
            started: now,
            hedge_at: now + hedge_after,
        })
    }

    /// Restarts the read under a new request id after the slot's configuration has changed. Replies from
    /// before and after the change must not count towards the same quorum.
    pub(crate) fn restart(
        &self,
        request: RequestId,
        level: Level,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<QuorumRead, Problem> {
        QuorumRead::start_for(self.attempt, request, &self.key, level, env)
    }

    /// Handles an event, ignoring any that do not concern the read.
    pub(crate) fn on_event(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> QuorumStatus {
        match event {
            Event::Fetched { from, reply } => self.on_reply(from, reply, env),
            Event::Equal { from, reply } => self.on_equal(from, reply, env),
            // The local read is waiting for a log sync, and the other replicas probably will too. Ask them
            // now, so that the waits overlap.
            Event::AwaitsSync(_) => {
                self.hedge_at = self.hedge_at.min(env.node.now.monotonic + LOCAL_SYNC_MAX);
                self.ask_deferred(None, env);
                QuorumStatus::Pending
            }
            Event::Refused { from, reason } => self.on_refusal(from, &reason, env),
            Event::Deadline => self.on_deadline(env),
            Event::MembersChanged => {
                self.round.on_members_change(env);
                QuorumStatus::Pending
            }
            _ => QuorumStatus::Pending,
        }
    }

    /// Handles a replica's reply. Duplicates, and replies from nodes that were not asked, are ignored.
    pub(crate) fn on_reply(
        &mut self,
        from: NodeId,
        reply: Reply,
        env: &mut ReplicationEnv<'_>,
    ) -> QuorumStatus {
        if self.was_asked(from) && self.counts(&reply) && !self.replies.has(from) {
            if from == env.node.id && !env.node.slots.is_readable(&self.key) {
                // This node stopped serving reads for the slot while the disk read was in flight.
                self.round.quorum.decline(from);
                self.ask_replacements(env);
                return self.round.quorum.status();
            }
            if !self.deferred.is_empty() {
                self.known = reply.record.clone().map(|record| (record.hash(&self.key), record));
                self.ask_deferred(self.known.as_ref().map(|(hash, _)| *hash), env);
            }
            for replica in self.replies.add(from, reply, &mut self.round.quorum) {
                self.ask_outdated_again(replica, env);
            }
            while let Some(dispute) =
                self.replies.withdraw_disputed(self.started, false, &mut self.round.quorum, &env.node)
            {
                self.dispute = Some(dispute);
                self.refused.push(dispute.replica);
                if !self.round.is_possible(env) {
                    return QuorumStatus::Impossible;
                }
                self.ask_replacements(env);
            }
        }
        self.round.quorum.status()
    }

    /// Handles a replica's confirmation that its record matches our hash.
    fn on_equal(&mut self, from: NodeId, reply: EqualReply, env: &mut ReplicationEnv<'_>) -> QuorumStatus {
        let EqualReply { hash, raised, committed, time } = reply;
        match self.known.as_ref().filter(|(known, _)| *known == hash) {
            Some((_, record)) => {
                self.on_reply(from, Reply { record: Some(record.clone()), raised, committed, time }, env)
            }
            None => QuorumStatus::Pending,
        }
    }

    /// Asks a replica once more, because its reply predates a GC round. If its second reply does too, the replica has lost
    /// the GC epoch that it had agreed to, and is treated as having declined.
    fn ask_outdated_again(&mut self, replica: NodeId, env: &mut ReplicationEnv<'_>) {
        if self.outdated.contains(&replica) {
            self.round.quorum.decline(replica);
            self.ask_replacements(env);
        } else {
            self.outdated.push(replica);
            self.ask(replica, None, env);
        }
    }

    /// Handles a replica's refusal by asking another replica. The refusing replica is asked again later,
    /// unless its copy is corrupt or being rebuilt.
    pub(crate) fn on_refusal(
        &mut self,
        from: NodeId,
        reason: &PeerRefusal,
        env: &mut ReplicationEnv<'_>,
    ) -> QuorumStatus {
        self.refused.push(from);
        self.has_too_many_pins |= *reason == PeerRefusal::TooManyPins;
        if matches!(reason, PeerRefusal::Lost | PeerRefusal::Rebuilding | PeerRefusal::TooManyPins) {
            self.round.quorum.decline(from);
        }
        self.ask_replacements(env);
        self.round.quorum.status()
    }

    pub(crate) fn wait(&self) -> Wait {
        Wait::Replicas(
            self.round.quorum.unanswered().filter(|replica| self.asked.contains(replica)).collect(),
        )
    }

    /// When to call [`on_deadline`](QuorumRead::on_deadline).
    pub(crate) fn due(&self) -> Moment {
        self.hedge_at.min(self.round.due())
    }

    /// Sends any hedged requests and resends that are due. Returns `Impossible` if too few replicas are
    /// reachable.
    pub(crate) fn on_deadline(&mut self, env: &mut ReplicationEnv<'_>) -> QuorumStatus {
        let now = env.node.now.monotonic;
        if now >= self.hedge_at {
            self.hedge_at = Moment::NEVER;
            self.ask_all(env);
        }
        match self.round.on_deadline(env) {
            Timeout::Wait => {}
            Timeout::Resend => {
                self.round.send(env, |replica, env| {
                    if self.was_asked(replica) {
                        env.node.report_unresponsive(replica);
                        self.ask(replica, None, env);
                    }
                });
                self.ask_all(env);
            }
            Timeout::GiveUp => return QuorumStatus::Impossible,
        }
        self.round.quorum.status()
    }

    /// The error that explains why the quorum is impossible.
    pub(crate) fn problem(&self, env: &ReplicationEnv<'_>) -> Problem {
        if let Some(dispute) = self.dispute {
            return dispute.problem(&env.node);
        }
        if self.has_too_many_pins {
            return Problem::from(Refusal::TooManyPins);
        }
        if !self.round.quorum.declined().is_empty() {
            return env.copies_lost(&self.round.quorum);
        }
        env.unavailable(&self.round.quorum)
    }

    /// Whether a reply has shown that a write with an idempotency key has a rival, which not all replicas that replied
    /// knew. The attempt must then read again, as a retry.
    pub(crate) fn has_found_rival(&self) -> bool {
        let Some(Repetition::Possible(KeyedAttempt { operation, .. })) = self.attempt else { return false };
        let is_pinned = |(_, reply): &(NodeId, Reply)| {
            reply.record.as_ref().is_some_and(|record| record.is_pinned(operation))
        };
        self.replies.0.iter().any(is_pinned) && !self.replies.0.iter().all(is_pinned)
    }

    /// Whether a replica has no room to pin the retry.
    pub(crate) fn has_too_many_pins(&self) -> bool {
        self.has_too_many_pins
    }

    /// A retry counts only the replicas that have pinned it. Any other reply belongs to an earlier read.
    fn counts(&self, reply: &Reply) -> bool {
        planted!(RetriesUnpinned => return true);
        let Some(Repetition::Certain(operation)) = self.attempt else { return true };
        reply.record.as_ref().is_some_and(|record| record.is_pinned(operation) || record.is_register())
    }

    /// Merges the replies.
    pub(crate) fn finish(&mut self) -> MergedReplies {
        let committed = self.replies.committed();
        let Replies(replies) = std::mem::take(&mut self.replies);
        let from = replies.iter().map(|(replica, _)| *replica).collect();
        let epoch = replies.iter().map(|(_, reply)| reply.raised).min().unwrap_or_default();
        let mut replies: SmallVec<[(NodeId, Option<Record>); 3]> =
            replies.into_iter().map(|(replica, reply)| (replica, reply.record)).collect();
        // Merge the others into the first record, so that equal replies need no copy.
        let Some(first) = replies.iter().position(|(_, record)| record.is_some()) else {
            return MergedReplies { record: None, from, stale: Vec::new(), epoch, committed };
        };
        let (first, mut merged) = replies.swap_remove(first);
        let mut is_first_stale = false;
        if let Some(merged) = &mut merged {
            for record in replies.iter().filter_map(|(_, record)| record.as_ref()) {
                is_first_stale |= record != merged && merged.merge(record);
            }
        }
        let others = replies.iter().filter(|(_, record)| *record != merged).map(|(replica, _)| *replica);
        let stale = is_first_stale.then_some(first).into_iter().chain(others).collect();
        MergedReplies { record: merged, from, stale, epoch, committed }
    }

    fn was_asked(&self, replica: NodeId) -> bool {
        self.asked.contains(&replica)
    }

    /// Asks the nearest replicas that make up for those that have refused or become unreachable.
    fn ask_replacements(&mut self, env: &mut ReplicationEnv<'_>) {
        let mut awaited = self.asked.clone();
        awaited.retain(|replica| !self.refused.contains(replica) && env.node.can_reach(*replica));
        let unasked = self.round.quorum.unanswered().filter(|replica| !self.was_asked(*replica));
        self.deferred =
            env.reads.latencies.complete_quorum(&self.round.quorum, &awaited, unasked, &mut env.node);
        self.ask_deferred(None, env);
    }

    /// Asks every reachable replica that has not been asked yet.
    pub(crate) fn ask_all(&mut self, env: &mut ReplicationEnv<'_>) {
        let is_next = |replica: &NodeId| !self.was_asked(*replica) && env.node.can_reach(*replica);
        self.deferred = self.round.quorum.unanswered().filter(is_next).collect();
        self.ask_deferred(None, env);
    }

    fn ask_deferred(&mut self, known: Option<RecordHash>, env: &mut ReplicationEnv<'_>) {
        for replica in std::mem::take(&mut self.deferred) {
            self.asked.push(replica);
            self.ask(replica, known, env);
        }
    }

    fn ask(&self, replica: NodeId, known: Option<RecordHash>, env: &mut ReplicationEnv<'_>) {
        if replica == env.node.id {
            pins::read(
                DiskPurpose::OwnRead(self.request, Slot::of_key(&self.key)),
                &self.key,
                self.attempt,
                env,
            );
        } else {
            env.reads.latencies.on_read_sent(replica, self.request, env.node.now.monotonic);
            let digest = env.node.slots.of_key(&self.key).digest;
            let wants_time =
                known.is_some() && self.known.as_ref().is_some_and(|(_, record)| record.has_expiry());
            let (request, key, attempt) = (self.request, self.key.clone(), self.attempt);
            env.node.send(replica, PeerMessage::Fetch { request, digest, key, known, wants_time, attempt });
        }
    }
}
