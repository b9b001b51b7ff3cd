//! A poll for the decisions of transactions, which tells a backup which keys to read again. The coordinator reads each
//! member's log after the client's cursor, and [`coverage`] judges whether that was enough.

mod coverage;

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::id::{NodeId, RequestId};
use starling_core::ring::replica_sets::RingQuorum;
use starling_core::ring::view::RingView;
use starling_core::time::Moment;
use starling_core::wire::changes::HistoryMessage;
use starling_core::wire::client::{Answer, Code, Level, Problem};
use starling_core::wire::decisions::{Coverage, PollDecisions};
use starling_core::wire::history::{HistoryQuery, HistoryReply};
use starling_core::wire::peer::PeerMessage;

use self::coverage::Pages;
use super::watch::read_history;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::{Event, Operation, Progress};
use crate::replication::request::check_key;

/// How long a poll that has a quorum waits for members that are reachable but slow.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct DecisionPoll {
    request: RequestId,
    origin: Origin,
    ask: PollDecisions,
    deadline: Moment,
    /// The ring when the poll started. Members reply only under the same version.
    view: RingView,
    /// The members that have not replied.
    open: BTreeSet<NodeId>,
    quorum: RingQuorum,
    pages: Pages,
    resend_at: Moment,
    patient_until: Moment,
}

impl DecisionPoll {
    /// Queries all members. If the poll cannot start, responds immediately and returns `None`.
    pub(crate) fn start(
        request: RequestId,
        origin: Origin,
        ask: PollDecisions,
        deadline: Moment,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<DecisionPoll> {
        if !ask.prefix.is_empty()
            && let Err(problem) = check_key(&ask.prefix, env.limits.key_bytes_max)
        {
            env.answer(origin, Answer::Refused(problem));
            return None;
        }
        let (view, now) = (env.node.slots.view.clone(), env.node.now.monotonic);
        let cursor = ask.cursor.as_ref().filter(|cursor| cursor.cluster == view.cluster());
        if cursor.is_some_and(|cursor| cursor.ring > view.version()) {
            let message = "the cursor is from a newer ring version than this node knows; try again";
            env.answer(origin, Answer::Refused(Problem::new(Code::RingChanged, message)));
            return None;
        }
        let mut poll = DecisionPoll {
            request,
            origin,
            deadline,
            open: view
                .members()
                .chain(cursor.iter().flat_map(|cursor| cursor.logs.keys().copied()))
                .collect(),
            quorum: RingQuorum::new(view.replica_sets(), Level::Majority),
            view,
            ask,
            pages: Pages::new(),
            resend_at: Moment::NEVER,
            patient_until: now + PATIENCE.min(deadline.since(now) / 4),
        };
        matches!(poll.ask_members(env), Progress::Pending).then_some(poll)
    }

    fn ask_members(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        if !self.quorum.is_possible(|member| env.node.can_reach(member)) {
            return self.fail(Code::Unavailable, env);
        }
        self.resend_at = env.recheck_at();
        for &member in &self.open {
            let after = self.ask.cursor.as_ref().and_then(|cursor| coverage::next_after(cursor, member));
            let (request, ring, prefix) = (self.request, self.view.version(), self.ask.prefix.clone());
            let (directory, query) = (None, HistoryQuery::Decisions { ring, after, prefix });
            if member == env.node.id {
                read_history(member, request, directory, query, env);
            } else if env.node.can_reach(member) {
                env.node
                    .send(member, PeerMessage::History(HistoryMessage::Ask { request, directory, query }));
            }
        }
        Progress::Pending
    }

    /// Responds, unless it is worth waiting for more replies.
    fn try_finish(&self, env: &mut ReplicationEnv<'_>) -> Progress {
        let awaits_others = env.node.now.monotonic < self.patient_until
            && self.open.iter().any(|member| env.node.can_reach(*member));
        if !self.quorum.is_reached() || awaits_others && !self.ask.is_urgent {
            return Progress::Pending;
        }
        let decided = coverage::advance(self.ask.cursor.as_ref(), &self.view, &self.pages);
        if awaits_others && decided.coverage != Coverage::Complete {
            return Progress::Pending;
        }
        env.answer(self.origin, Answer::Decided(decided));
        Progress::Done
    }

    fn fail(&self, code: Code, env: &mut ReplicationEnv<'_>) -> Progress {
        let is_missing = |member: &NodeId| code == Code::Timeout || !env.node.can_reach(*member);
        let missing = Vec::from_iter(
            self.quorum.unanswered().filter(is_missing).map(|member| env.node.peers.name(member)),
        );
        let message = format!(
            "a majority of every slot's replicas is needed, and {} got no reply from {}",
            env.node.peers.name(env.node.id),
            missing.join(", "),
        );
        env.answer(self.origin, Answer::Refused(Problem::new(code, message)));
        Progress::Done
    }
}

impl Operation for DecisionPoll {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        let now = env.node.now.monotonic;
        match event {
            Event::History { from, directory, reply: HistoryReply::Decisions(page) }
                if self.open.remove(&from) =>
            {
                self.pages.insert(from, (directory, page));
                self.quorum.accept(from);
                self.try_finish(env)
            }
            Event::RingChanged { fresh } => {
                let Some(poll) =
                    DecisionPoll::start(fresh, self.origin, self.ask.clone(), self.deadline, env)
                else {
                    return Progress::Done;
                };
                *self = poll;
                Progress::Renumbered
            }
            Event::Deadline if now >= self.deadline => self.fail(Code::Timeout, env),
            Event::Deadline if now >= self.resend_at => match self.try_finish(env) {
                Progress::Pending => self.ask_members(env),
                done => done,
            },
            _ => Progress::Pending,
        }
    }

    fn due(&self) -> Moment {
        self.resend_at.min(self.deadline)
    }
}
