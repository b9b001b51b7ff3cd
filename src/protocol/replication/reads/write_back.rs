//! The second phase of an atomic get: stores the result on a majority, so that no later majority read can return an
//! older one (Attiya, Bar-Noy and Dolev, *Sharing Memory Robustly in Message-Passing Systems*, 1995).

use starling_core::causality::{Applied, Dot, Record, Refusal};
use starling_core::id::{GcEpoch, NodeId};
use starling_core::ring::slot::Slot;
use starling_core::time::Timestamp;
use starling_core::wire::client::{Code, Level, Problem};
use starling_core::wire::peer::{PeerRefusal, Purpose};

use crate::disk_tracker::DiskPurpose;
use crate::local_node::RecordAtEpoch;
use crate::replication::env::ReplicationEnv;
use crate::replication::operation::Event;
use crate::replication::quorum::{Quorum, QuorumStatus};
use crate::replication::replica::check_ack;
use crate::replication::request::Query;
use crate::replication::round::{Round, Timeout};
use crate::slots::table::SlotStatus;

#[derive(Debug)]
pub(crate) struct WriteBack {
    result: RecordAtEpoch,
    /// The replicas that replied to the read.
    replies: Vec<NodeId>,
    /// The newest write in the result. Replicas acknowledge with their context entry for this dot's actor.
    newest: Dot,
    pub(crate) round: Round,
}

pub(crate) enum Step {
    Pending,
    /// A majority holds the record that these replicas' replies were merged into.
    Stored(Record, Vec<NodeId>),
    ReadAgain,
    /// The record has gained pins, so its acknowledgements no longer count.
    Restart,
}

impl WriteBack {
    /// `holders` is a majority quorum in which the replicas that have the record are already counted.
    pub(crate) fn start(
        query: &Query,
        (record, epoch): (Record, GcEpoch),
        replies: Vec<NodeId>,
        holders: Quorum,
        env: &mut ReplicationEnv<'_>,
    ) -> WriteBack {
        // Use the newest sibling's dot rather than the context: compaction may remove the dots of superseded
        // writes from a context, but never the dot of a live sibling.
        let newest =
            record.siblings().iter().map(|sibling| sibling.dot).max_by_key(|dot| (dot.at, dot.actor));
        let newest = newest.unwrap_or(Dot { actor: env.node.actor, at: Timestamp::default() });
        let is_stale = holders.unanswered().any(|replica| replica == env.node.id);
        let write_back = WriteBack {
            result: RecordAtEpoch { record, epoch },
            replies,
            newest,
            round: Round::start(holders, env),
        };
        write_back.send(is_stale, query, env);
        write_back
    }

    /// Starts again, without the earlier acknowledgements.
    pub(crate) fn restart(&mut self, query: &Query, env: &mut ReplicationEnv<'_>) {
        self.round.quorum = Quorum::of_writes(&env.node.slots.of_key(&query.read.key), Level::Majority);
        self.send(env.node.slots.status_of(&query.read.key) != SlotStatus::Closed, query, env);
    }

    fn send(&self, to_local_disk: bool, Query { request, read, .. }: &Query, env: &mut ReplicationEnv<'_>) {
        if to_local_disk {
            env.node.merge_for(
                Purpose::WriteBack,
                DiskPurpose::Operation(*request),
                &read.key,
                self.result.clone(),
            );
        }
        let RecordAtEpoch { record, epoch } = &self.result;
        self.round.send(env, |replica, env| {
            env.replicate(
                replica,
                *request,
                self.newest.actor,
                &read.key,
                (record, *epoch),
                Purpose::WriteBack,
            )
        });
    }

    pub(crate) fn handle(
        &mut self,
        event: Event,
        query: &Query,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<Step, Problem> {
        let (own, quorum) = (env.node.id, &mut self.round.quorum);
        planted!(WriteBackCountedBeforeDurable if matches!(event, Event::Applied(Applied::Changed { .. })) => quorum.accept(own));
        match event {
            Event::Stored { from, entry, .. } if env.writes.dots.accepts_ack(self.newest, entry) => {
                quorum.accept(from)
            }
            Event::Logged if !quorum.declined().contains(&own) => quorum.accept(own),
            // A replica has completed a GC round since the read, so the record may contain a value whose
            // tombstone has been removed.
            Event::Applied(Applied::Refused(Refusal::Collected))
            | Event::Refused { reason: PeerRefusal::Collected, .. } => return Ok(Step::ReadAgain),
            // The key has become a register since the read.
            Event::Applied(Applied::Changed { record, .. } | Applied::Unchanged { record })
                if record.is_register() =>
            {
                return Ok(Step::ReadAgain);
            }
            Event::Fetched { from, reply }
                if from != own && reply.record.as_ref().is_some_and(Record::is_register) =>
            {
                return Ok(Step::ReadAgain);
            }
            Event::Applied(Applied::Refused(_)) => quorum.decline(own),
            Event::Applied(Applied::Changed { record, .. } | Applied::Unchanged { record }) => {
                if let Err(reason) =
                    check_ack(&record, &self.result.record, Slot::of_key(&query.read.key), &env.node)
                {
                    return self.handle(Event::Refused { from: own, reason }, query, env);
                }
            }
            Event::Refused { reason: PeerRefusal::Unpinned(operations), .. } => {
                operations.into_iter().for_each(|operation| self.result.record.announce(operation));
                return Ok(Step::Restart);
            }
            Event::Refused {
                from,
                reason: PeerRefusal::Lost | PeerRefusal::DiskFull | PeerRefusal::Rebuilding,
            } => quorum.decline(from),
            Event::MembersChanged => self.round.on_members_change(env),
            Event::Deadline => match self.round.on_deadline(env) {
                Timeout::Wait => {}
                Timeout::Resend => self.send(false, query, env),
                Timeout::GiveUp => return Err(env.unavailable(&self.round.quorum)),
            },
            _ => {}
        }
        match self.round.quorum.status() {
            QuorumStatus::Pending => Ok(Step::Pending),
            QuorumStatus::Reached => {
                Ok(Step::Stored(self.result.record.clone(), std::mem::take(&mut self.replies)))
            }
            QuorumStatus::Impossible => {
                let message = "the read could not write its result back to enough replicas; try again";
                Err(Problem::new(Code::Unavailable, message))
            }
        }
    }
}
