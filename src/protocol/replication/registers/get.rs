//! Continues a majority read that has found a register in a state that Paxos may not have chosen. Such a read is
//! always atomic. If a proposal is in progress, it waits a while for that to finish, and then confirms the state itself.
//!
//! The read also waits for a transaction's lock, because the transaction may have committed a new value on its primary.

use starling_core::causality::Record;
use starling_core::consensus::Ballot;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Problem};

use super::proposer::{RegisterProposer, Step};
use super::rereads::{LockPolls, Rereads};
use crate::local_node::RecordAtEpoch;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::get::Get;
use crate::replication::operation::{Event, Operation, PendingState, Progress, Successor};
use crate::replication::reads::quorum_read::QuorumRead;
use crate::replication::request::Query;
use crate::replication::wait::Wait;

#[derive(Debug)]
pub(crate) struct RegisterGet {
    query: Query,
    rereads: Rereads,
    polls: LockPolls,
    /// The ballot that took the first lock that the read has found in a chosen state.
    first_lock: Option<Ballot>,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Waiting until this time to read again.
    Waiting(Moment),
    Rereading(Box<Get>),
    /// Using Paxos, after a read to which these replicas replied.
    Confirming(Box<RegisterProposer>, Vec<NodeId>),
}

impl RegisterGet {
    pub(crate) fn take_over(found: PendingState, env: &mut ReplicationEnv<'_>) -> RegisterGet {
        let query = found.query.clone();
        let (rereads, state) = (Rereads::new(query.arrived, query.deadline), State::Waiting(Moment::NEVER));
        let mut get = RegisterGet { query, rereads, polls: LockPolls::default(), first_lock: None, state };
        match found.is_chosen {
            true => get.wait_for_lock(&found.record, env),
            false => get.confirm(found, env),
        }
        get
    }

    fn confirm(&mut self, found: PendingState, env: &mut ReplicationEnv<'_>) {
        let PendingState { record, epoch, replies, .. } = found;
        let (request, key) = (self.query.request, &self.query.read.key);
        self.state = if !record.is_complete()
            && let Some(at) = self.rereads.next(key, env)
        {
            State::Waiting(at)
        } else {
            let proposer = RegisterProposer::confirm(request, key, RecordAtEpoch { record, epoch }, env);
            State::Confirming(Box::new(proposer), replies)
        };
    }

    fn on_chosen(
        &mut self,
        record: &Record,
        replies: Vec<NodeId>,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<Progress, Problem> {
        env.observe_lock(&self.query.read.key, record);
        let (query, now) = (&self.query, env.node.node_time());
        planted!(GetsWaitOnce if self.first_lock.is_some() => self.first_lock = record.locked_at().map(|lock| Ballot { round: 0, ..lock }));
        if !record.is_locked() || query.finds_busy(record) {
            query.answer(Some(record), replies, env)?;
        } else if self.first_lock.is_some() && self.first_lock < record.locked_at() {
            // This lock was taken during the read, when the value under it was current. So the read cannot starve.
            query.answer_as_of(
                now.minus(env.node.now.monotonic.since(query.arrived)),
                Some(record),
                replies,
                env,
            )?;
        } else {
            self.wait_for_lock(record, env);
            // Late replies must not count for the next read or ballot.
            return Ok(Progress::Restart);
        }
        Ok(Progress::Done)
    }

    fn wait_for_lock(&mut self, record: &Record, env: &mut ReplicationEnv<'_>) {
        self.first_lock = self.first_lock.or(record.locked_at());
        self.rereads = Rereads::new(env.node.now.monotonic, self.query.deadline);
        self.state = State::Waiting(self.polls.next(&self.query.read.key, env));
    }

    fn on_event(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Result<Progress, Problem> {
        let query = &mut self.query;
        if let Event::Deadline = event {
            let is_locked = self.first_lock.is_some();
            let locked =
                || Problem::new(Code::Timeout, "timed out waiting for a transaction that has locked the key");
            query.check_deadline(env).map_err(|problem| if is_locked { locked() } else { problem })?;
        }
        match (&mut self.state, event) {
            (State::Rereading(get), event) => match get.handle(event, env) {
                Progress::Replaced(Successor::RegisterRead(found)) => {
                    self.query = found.query.clone();
                    if found.is_chosen {
                        return self.on_chosen(&found.record, found.replies, env);
                    }
                    self.confirm(*found, env);
                }
                progress => return Ok(progress),
            },
            (state, Event::RingChanged { fresh } | Event::Restarted { fresh }) => {
                query.renumber(fresh, env)?;
                if let State::Confirming(proposer, _) = state {
                    proposer.on_ring_change(fresh, env);
                }
                return Ok(Progress::Renumbered);
            }
            (State::Waiting(until), Event::Deadline) if env.node.now.monotonic >= *until => {
                let read = QuorumRead::start(query.request, &query.read.key, query.read.r, env)?;
                self.state = State::Rereading(Box::new(Get::with_read(query.clone(), read, env)));
            }
            (State::Waiting(_), _) => {}
            (State::Confirming(proposer, replies), event) => match proposer.on_event(event, env) {
                Step::Pending => {}
                Step::Failed(problem) => return Err(problem),
                Step::Chosen(record, _) => {
                    let replies = std::mem::take(replies);
                    return self.on_chosen(&record, replies, env);
                }
            },
        }
        Ok(Progress::Pending)
    }
}

impl Operation for RegisterGet {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        Progress::of_read(self.on_event(event, env), &self.query, env)
    }

    fn due(&self) -> Moment {
        self.query.deadline.min(match &self.state {
            State::Waiting(until) => *until,
            State::Rereading(get) => get.due(),
            State::Confirming(proposer, _) => proposer.due(),
        })
    }

    fn wait(&self) -> Option<(Origin, Wait)> {
        match &self.state {
            State::Waiting(_) => Some((self.query.origin, Wait::Contention)),
            State::Rereading(get) => get.wait(),
            State::Confirming(proposer, _) => Some((self.query.origin, proposer.wait())),
        }
    }
}
