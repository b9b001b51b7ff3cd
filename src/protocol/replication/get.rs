//! A quorum get.
//!
//! A replica coordinates the read, as for a put. It asks R replicas, itself included, and merges their records, so
//! that a newer value replaces an older one and concurrent values become siblings. It sends the merged record to any
//! replica that was stale (*read repair*), and responds with its values and their context.
//!
//! If R + W > N, as with the default of majorities, every committed write is in at least one reply, unless its quorum was
//! sloppy. During a partition, a coordinator that cannot reach R replicas fails. With a lower R it may miss writes.
//!
//! A majority get is *atomic* by default: if the replies differ, it responds only once a majority holds the result. See
//! [`WriteBack`].

use starling_core::causality::Record;
use starling_core::id::NodeId;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{Level, Problem, ReadMode};

use super::env::{Origin, ReplicationEnv};
use super::operation::{Event, Operation, PendingState, Progress, Successor};
use super::quorum::{Quorum, QuorumStatus};
use super::reads::quorum_read::{MergedReplies, QuorumRead};
use super::reads::repair::repair;
use super::reads::staleness::StalenessCheck;
use super::reads::write_back::{Step, WriteBack};
use super::request::Query;
use super::wait::Wait;

#[derive(Debug)]
pub(super) struct Get {
    query: Query,
    /// When the read started, in node time.
    started: WallTime,
    state: State,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "every get uses the largest variant")]
enum State {
    /// A [round](super::round) of requests to the nearest R replicas, and to more if those are slow.
    Reading(QuorumRead),
    WritingBack(WriteBack),
    /// The write-back was outdated. The next read needs a fresh request id, or a late acknowledgement could count towards
    /// the write-back of another record.
    Restarting,
}

impl Get {
    /// Starts a get. If it cannot reach a quorum, responds immediately and returns `None`.
    pub(super) fn start(query: Query, env: &mut ReplicationEnv<'_>) -> Option<Get> {
        let read = QuorumRead::start_digest_read(query.request, &query.read.key, query.read.r, env);
        let read = read.map_err(|problem| query.fail(problem, env)).ok()?;
        Some(Get::with_read(query, read, env))
    }

    pub(super) fn with_read(query: Query, read: QuorumRead, env: &ReplicationEnv<'_>) -> Get {
        Get { query, started: env.node.node_time(), state: State::Reading(read) }
    }

    fn on_event(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Result<Progress, Problem> {
        let query = &mut self.query;
        if let Event::Deadline = event {
            query.check_deadline(env)?;
        }
        match (&mut self.state, event) {
            // Replies from before and after the change must not count towards the same quorum.
            (state, Event::RingChanged { fresh } | Event::Restarted { fresh }) => {
                query.renumber(fresh, env)?;
                match state {
                    State::Reading(read) => *read = read.restart(fresh, query.read.r, env)?,
                    State::WritingBack(write_back) => write_back.restart(query, env),
                    State::Restarting => {
                        *state =
                            State::Reading(QuorumRead::start(fresh, &query.read.key, query.read.r, env)?);
                    }
                }
                Ok(Progress::Renumbered)
            }
            (State::Reading(read), event) => match read.on_event(event, env) {
                QuorumStatus::Pending => Ok(Progress::Pending),
                QuorumStatus::Impossible => Err(read.problem(env)),
                QuorumStatus::Reached => {
                    let merged = read.finish();
                    self.on_replies(merged, env)
                }
            },
            (State::WritingBack(write_back), event) => match write_back.handle(event, query, env)? {
                Step::Pending => Ok(Progress::Pending),
                Step::Restart => Ok(Progress::Restart),
                Step::Stored(record, replies) => self.answer(Some(&record), replies, env),
                Step::ReadAgain => {
                    self.state = State::Restarting;
                    Ok(Progress::Restart)
                }
            },
            (State::Restarting, _) => Ok(Progress::Restart),
        }
    }

    /// Handles the merged record of R replicas.
    fn on_replies(
        &mut self,
        merged: MergedReplies,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<Progress, Problem> {
        let MergedReplies { record, from: replies, stale, epoch, committed } = merged;
        self.query.committed = committed;
        let Some(record) = record else { return self.answer(None, replies, env) };
        let query = &self.query;
        let holders = |env: &ReplicationEnv<'_>| {
            let mut majority = Quorum::of_writes(&env.node.slots.of_key(&query.read.key), Level::Majority);
            replies
                .iter()
                .filter(|replica| !stale.contains(replica))
                .for_each(|replica| majority.accept(*replica));
            majority
        };
        let is_atomic = query.is_atomic(env);
        planted!(ReadsSkipWriteBack => let is_atomic = query.read.atomic == Some(true));
        if record.is_register() && query.is_of_majority(env) && query.read.mode != ReadMode::Context {
            env.observe_lock(&query.read.key, &record);
            planted!(PeeksIgnoreLocks if query.read.mode == ReadMode::Peek && record.is_locked() => return self.answer(Some(&record.shown_at(env.node.node_time())), replies, env));
            if query.finds_busy(&record) {
                return self.answer(Some(&record), replies, env);
            }
            // Paxos has chosen a state if a majority holds it, and none of those replicas has a higher promise or
            // an increment that the state is missing.
            let is_chosen = record.is_complete() && holders(env).status() == QuorumStatus::Reached;
            planted!(UnsettledStatesShown => let is_chosen = true);
            planted!(GetsIgnoreLocks if is_chosen => return self.answer(Some(&record), replies, env));
            if !is_chosen || record.is_locked() {
                let state = PendingState { query: query.clone(), record, epoch, replies, is_chosen };
                return Ok(Progress::Replaced(Successor::RegisterRead(Box::new(state))));
            }
        } else if is_atomic
            && !record.is_register()
            && let holders = holders(env)
            && holders.status() != QuorumStatus::Reached
        {
            self.state = State::WritingBack(WriteBack::start(query, (record, epoch), replies, holders, env));
            return Ok(Progress::Pending);
        }
        for replica in stale {
            repair(replica, &query.read.key, (&record, epoch), &replies, env);
        }
        self.answer(Some(&record), replies, env)
    }

    /// Responds. A sample of the reads of one replica is then compared with a majority, to measure staleness.
    fn answer(
        &self,
        record: Option<&Record>,
        replies: Vec<NodeId>,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<Progress, Problem> {
        let query = &self.query;
        let is_of_one_replica = replies.len() == 1 && !query.is_of_majority(env);
        query.answer(record, replies, env)?;
        if !is_of_one_replica {
            return Ok(Progress::Done);
        }
        Ok(Progress::replaced_by(StalenessCheck::sample(
            query.request,
            &query.read.key,
            record,
            self.started,
            env,
        )))
    }
}

impl Operation for Get {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        Progress::of_read(self.on_event(event, env), &self.query, env)
    }

    fn due(&self) -> Moment {
        self.query.deadline.min(match &self.state {
            State::Reading(read) => read.due(),
            State::WritingBack(write_back) => write_back.round.due(),
            State::Restarting => Moment::NEVER,
        })
    }

    fn wait(&self) -> Option<(Origin, Wait)> {
        let wait = match &self.state {
            State::Reading(read) => read.wait(),
            State::WritingBack(write_back) => write_back.round.wait(),
            State::Restarting => return None,
        };
        Some((self.query.origin, wait))
    }
}

#[cfg(test)]
mod tests;
