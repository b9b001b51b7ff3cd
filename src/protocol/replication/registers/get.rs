//! Continues a majority read that has found a register in a state that Paxos may not have chosen. Such a read is
//! always atomic. If a proposal is in progress, it waits a while for that to finish, and then confirms the state itself.

use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::Problem;

use super::proposer::{RegisterProposer, Step};
use super::rereads::Rereads;
use crate::local_node::RecordAtEpoch;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::get::Get;
use crate::replication::operation::{Event, Operation, Progress, Successor, UnchosenState};
use crate::replication::reads::quorum_read::QuorumRead;
use crate::replication::request::Query;
use crate::replication::wait::Wait;

#[derive(Debug)]
pub(crate) struct RegisterGet {
    query: Query,
    rereads: Rereads,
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
    pub(crate) fn take_over(found: UnchosenState, env: &mut ReplicationEnv<'_>) -> RegisterGet {
        let rereads = Rereads::new(found.query.arrived, found.query.deadline);
        RegisterGet::settle(found, rereads, env)
    }

    fn settle(found: UnchosenState, mut rereads: Rereads, env: &mut ReplicationEnv<'_>) -> RegisterGet {
        let UnchosenState { query, record, epoch, replies } = found;
        let (request, key) = (query.request, &query.read.key);
        let state = if !record.is_complete()
            && let Some(at) = rereads.next(key, env)
        {
            State::Waiting(at)
        } else {
            let proposer = RegisterProposer::confirm(request, key, RecordAtEpoch { record, epoch }, env);
            State::Confirming(Box::new(proposer), replies)
        };
        RegisterGet { query, rereads, state }
    }

    fn on_event(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Result<Progress, Problem> {
        let query = &mut self.query;
        if let Event::Deadline = event {
            query.check_deadline(env)?;
        }
        match (&mut self.state, event) {
            (State::Rereading(get), event) => match get.handle(event, env) {
                Progress::Replaced(Successor::RegisterRead(found)) => {
                    *self = RegisterGet::settle(*found, self.rereads, env)
                }
                progress => return Ok(progress),
            },
            (state, Event::RingChanged { fresh }) => {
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
                    query.answer(Some(&record), std::mem::take(replies), env)?;
                    return Ok(Progress::Done);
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
