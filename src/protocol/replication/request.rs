//! Requests on one key, before and while a replica coordinates them.

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotView;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{
    Answer, Code, KeyRequest, Level, Outcome, Problem, Read, ReadAnswer, ReadMode, Write,
};

use super::answer::{context_of, peeked_revision, shown_at, unavailable, uncommitted};
use super::env::{Origin, ReplicationEnv};
use super::time;

/// The response to a request that failed. `outcome` applies only to writes.
pub(super) fn failure_of(request: &KeyRequest, outcome: Outcome, problem: Problem) -> Answer {
    match request {
        KeyRequest::Write(_) => Answer::Written(uncommitted(outcome, problem)),
        KeyRequest::Read(_) => Answer::Read(unavailable(problem)),
        KeyRequest::Explain { .. } => Answer::Refused(problem),
    }
}

/// The response to a request that had no effect.
pub(super) fn refusal_of(request: &KeyRequest, problem: Problem) -> Answer {
    failure_of(request, Outcome::NotApplied, problem)
}

/// One attempt of a write that this node coordinates.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    pub(super) request: RequestId,
    pub(super) origin: Origin,
    pub(super) arrived: Moment,
    pub(super) deadline: Moment,
    pub(super) write: Write,
}

/// Why a write was not committed, and whether it may still take effect.
pub(super) type Failure = (Outcome, Problem);

/// The failure of a write that has not reached the local disk, or that the disk has refused.
pub(super) fn not_applied(problem: Problem) -> Failure {
    (Outcome::NotApplied, problem)
}

impl Attempt {
    pub(super) fn fail(&self, (outcome, mut problem): Failure, env: &mut ReplicationEnv<'_>) {
        // A lower consistency level would not help such a write.
        if let Some(what) = self.write.why_it_reads() {
            problem = problem.needing_majority(what);
        }
        env.answer(self.origin, Answer::Written(uncommitted(outcome, problem)));
    }

    /// Fails once the deadline has passed. `doing` completes the message "timed out ...".
    pub(super) fn check_deadline(&self, doing: &str, env: &ReplicationEnv<'_>) -> Result<(), Problem> {
        if env.node.now.monotonic < self.deadline {
            return Ok(());
        }
        Err(Problem::new(Code::Timeout, format!("timed out {doing}")))
    }

    /// Fails if this node is no longer a replica of the key, or the key has too few for the consistency level.
    pub(super) fn check_ring(&self, env: &ReplicationEnv<'_>) -> Result<(), Problem> {
        self.check_is_replica(env)?;
        check_level(self.write.w, &env.node.slots.of_key(&self.write.key))
    }

    pub(super) fn check_is_replica(&self, env: &ReplicationEnv<'_>) -> Result<(), Problem> {
        if env.node.slots.of_key(&self.write.key).is_replica(env.node.id) {
            return Ok(());
        }
        Err(Problem::new(Code::RingChanged, "the key's replicas changed while the write was in flight"))
    }

    /// The key's slot, if a hint counts as an acknowledgement from the replica that it is held for.
    pub(super) fn sloppy_slot(&self) -> Option<Slot> {
        let is_sloppy = self.write.sloppy;
        planted!(HintForStrict => let is_sloppy = true);
        is_sloppy.then(|| Slot::of_key(&self.write.key))
    }
}

/// A read that this node coordinates.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    pub(super) request: RequestId,
    pub(super) origin: Origin,
    pub(super) arrived: Moment,
    pub(super) deadline: Moment,
    pub(super) read: Read,
    /// The newest GC round that the replicas have completed, once they have replied.
    pub(super) committed: GcEpoch,
}

impl Query {
    /// Responds with `record`.
    pub(super) fn answer(
        &self,
        record: Option<&Record>,
        replies: Vec<NodeId>,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<(), Problem> {
        self.answer_as_of(env.node.node_time(), record, replies, env)
    }

    /// Responds with the values that `record` had at this node time.
    pub(super) fn answer_as_of(
        &self,
        time: WallTime,
        record: Option<&Record>,
        replies: Vec<NodeId>,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<(), Problem> {
        let Read { key, mode, .. } = &self.read;
        let answer = if *mode == ReadMode::Context {
            Answer::Read(context_of(record, key, replies, env))
        } else if record.is_some_and(|record| self.finds_busy(record)) {
            Answer::Busy
        } else {
            record.map_or(Ok(()), |record| time::check_expiry(record, &env.node))?;
            let revision = (*mode == ReadMode::Peek).then(|| peeked_revision(record, self.committed, env));
            Answer::Read(ReadAnswer { revision, ..shown_at(time, record, key, replies, env) })
        };
        env.answer(self.origin, answer);
        Ok(())
    }

    /// Whether this is a peek that would have to wait for a lock or a ballot.
    pub(super) fn finds_busy(&self, record: &Record) -> bool {
        self.read.mode == ReadMode::Peek
            && record.is_register()
            && (record.is_locked() || !record.is_complete())
    }

    pub(super) fn fail(&self, problem: Problem, env: &mut ReplicationEnv<'_>) {
        let problem =
            if self.read.atomic == Some(true) { problem.needing_majority("an atomic read") } else { problem };
        env.answer(self.origin, Answer::Read(unavailable(problem)));
    }

    pub(super) fn check_deadline(&self, env: &ReplicationEnv<'_>) -> Result<(), Problem> {
        if env.node.now.monotonic < self.deadline {
            return Ok(());
        }
        let advice = if self.read.atomic == Some(true) || self.read.r == Level::One {
            ""
        } else {
            " or a lower consistency level"
        };
        let message =
            format!("timed out reading from the key's replicas; try again with a longer deadline{advice}");
        Err(Problem::new(Code::Timeout, message))
    }

    /// Continues under the request id `fresh` after a ring change, unless this node is no longer a replica of the key.
    pub(super) fn renumber(&mut self, fresh: RequestId, env: &ReplicationEnv<'_>) -> Result<(), Problem> {
        let slot = env.node.slots.of_key(&self.read.key);
        if !slot.is_replica(env.node.id) {
            return Err(Problem::new(
                Code::RingChanged,
                "the key's replicas changed during the read; try again",
            ));
        }
        self.request = fresh;
        check_level(self.read.r, &slot)
    }

    pub(super) fn is_of_majority(&self, env: &ReplicationEnv<'_>) -> bool {
        // During a ring change the old replicas decide, as in `Quorum::of_reads`.
        let replicas = env.node.slots.of_key(&self.read.key).quorum_sets().next().map_or(0, <[NodeId]>::len);
        self.read.atomic == Some(true) || self.read.r.of(replicas) >= Level::Majority.of(replicas)
    }

    pub(super) fn is_atomic(&self, env: &ReplicationEnv<'_>) -> bool {
        self.read.atomic != Some(false) && self.is_of_majority(env)
    }
}

/// Refuses a consistency level that the slot has too few replicas for.
pub(super) fn check_level(level: Level, slot: &SlotView<'_>) -> Result<(), Problem> {
    let (Level::Count(count) | Level::CountAndMajority(count)) = level else { return Ok(()) };
    let replicas = slot.quorum_sets().map(<[NodeId]>::len).max().unwrap_or(0);
    if usize::from(count) <= replicas {
        return Ok(());
    }
    let message = format!(
        "the consistency level asks for {count} replicas, but the key has only {replicas}; ask for fewer, or add nodes \
         or replicas (`starling ring` shows them)"
    );
    Err(Problem::new(Code::BadRequest, message))
}

/// Checks the length of a key.
pub(super) fn check_key(key: &Bytes, bytes_max: usize) -> Result<(), Problem> {
    match key.len() {
        0 => Err(Problem::new(Code::BadKey, "the key is empty; keys must be at least one byte long")),
        len if len > bytes_max => Err(Problem::new(
            Code::BadKey,
            format!("the key has {len} bytes; at most {bytes_max} are allowed"),
        )),
        _ => Ok(()),
    }
}
