//! One poll of a watch, in two rounds. The first reads each member's log after the cursor. The second reads,
//! for each key that changed, the record that each replica held at the cursor, and what it logged after its page.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_core::id::{Incarnation, NodeId, RequestId};
use starling_core::ring::replica_sets::RingQuorum;
use starling_core::ring::slot::Slot;
use starling_core::ring::view::RingView;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::changes::{ChangePage, HistoryMessage, PollChanges, WatchCursor};
use starling_core::wire::client::{Answer, Code, Level, Problem};
use starling_core::wire::history::{HistoryQuery, HistoryReply};
use starling_core::wire::peer::PeerMessage;

use super::cursor::{self, Pages};
use super::history::read_history;
use super::page::PageBuilder;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::{Event, Operation, Progress};
use crate::replication::request::check_key;

/// The maximum number of changes that one member returns per poll.
const CHANGES_MAX: usize = 256;

/// The maximum number of changes per poll from all members together. Pages are kept small because a client
/// can save its cursor only between pages.
const ALL_CHANGES_MAX: usize = 12 * CHANGES_MAX;

/// How long a round waits for members that are reachable but slow, once it has a quorum. Only a write's coordinator
/// is sure to have logged it separately, so a poll that does without a log may skip states.
const PATIENCE: Duration = Duration::from_secs(1);

/// A poll in progress. A round ends when a majority of every slot's replicas has replied, and the other
/// members have replied or timed out.
#[derive(Debug)]
pub(crate) struct Poll {
    request: RequestId,
    origin: Origin,
    deadline: Moment,
    started: WallTime,
    /// The ring when the poll started. Logs do not depend on the ring, so the poll continues across a ring
    /// change.
    view: RingView,
    /// The client's cursor.
    cursor: Option<WatchCursor>,
    /// This round's outstanding queries.
    open: BTreeMap<NodeId, (Option<Incarnation>, HistoryQuery)>,
    quorum: RingQuorum,
    resend_at: Moment,
    /// From this time on, a quorum is enough to end the round.
    patient_until: Moment,
    pages: Pages,
    /// `None` during the first round.
    builder: Option<Box<PageBuilder>>,
}

impl Poll {
    /// Queries all members. If the poll cannot start, responds immediately and returns `None`.
    pub(crate) fn start(
        request: RequestId,
        origin: Origin,
        PollChanges { prefix, cursor }: PollChanges,
        deadline: Moment,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<Poll> {
        if !prefix.is_empty()
            && let Err(problem) = check_key(&prefix, env.limits.key_bytes_max)
        {
            env.answer(origin, Answer::Refused(problem));
            return None;
        }
        let view = env.node.slots.view.clone();
        if cursor
            .as_ref()
            .is_some_and(|cursor| cursor.cluster == view.cluster() && cursor.ring > view.version())
        {
            let message = "the cursor is from a newer ring version than this node knows; try again, or use \
                           another node";
            env.answer(origin, Answer::Refused(Problem::new(Code::RingChanged, message)));
            return None;
        }
        let changes_max = (ALL_CHANGES_MAX / view.members().count().max(1)).clamp(16, CHANGES_MAX);
        let query_of = |member| {
            let log = cursor.as_ref().map(|cursor| cursor::of_member(cursor, member));
            let after = log.and_then(|log| log.position);
            let query = HistoryQuery::Changes { after, prefix: prefix.clone(), changes_max };
            (member, (log.and_then(|log| log.directory), query))
        };
        let mut poll = Poll {
            request,
            origin,
            deadline,
            started: env.node.node_time(),
            open: view.members().map(query_of).collect(),
            quorum: RingQuorum::new(view.replica_sets(), Level::Majority),
            view,
            cursor,
            resend_at: Moment::NEVER,
            patient_until: Moment::NEVER,
            pages: Pages::new(),
            builder: None,
        };
        poll.renew_patience(env);
        matches!(poll.ask(env), Progress::Pending).then_some(poll)
    }

    /// Leaves most of the remaining time for the next round and the response.
    fn renew_patience(&mut self, env: &ReplicationEnv<'_>) {
        let now = env.node.now.monotonic;
        self.patient_until = now + PATIENCE.min(self.deadline.since(now) / 4);
    }

    /// Sends the outstanding queries, or fails if they cannot produce a quorum.
    fn ask(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        if !self.quorum.is_possible(|member| self.open.contains_key(&member) && env.node.can_reach(member)) {
            return self.fail(Code::Unavailable, env);
        }
        self.resend_at = env.recheck_at();
        self.open.keys().for_each(|member| self.send(*member, env));
        Progress::Pending
    }

    fn send(&self, member: NodeId, env: &mut ReplicationEnv<'_>) {
        let (request, Some((directory, query))) = (self.request, self.open.get(&member).cloned()) else {
            return;
        };
        if member == env.node.id {
            read_history(member, request, directory, query, env);
        } else if env.node.can_reach(member) {
            env.node.send(member, PeerMessage::History(HistoryMessage::Ask { request, directory, query }));
        }
    }

    fn on_reply(
        &mut self,
        from: NodeId,
        directory: Incarnation,
        reply: HistoryReply,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        match (self.open.get_mut(&from), reply, &mut self.builder) {
            (Some((_, HistoryQuery::Changes { .. })), HistoryReply::Changes(page), _) => {
                self.pages.insert(from, (directory, page));
            }
            (
                Some((asked, HistoryQuery::Snapshot { keys: open, .. })),
                HistoryReply::Snapshot { keys, .. },
                Some(builder),
            ) if *asked == Some(directory) && open.first() == keys.first().map(|(key, _)| key) => {
                let answered = BTreeSet::from_iter(keys.iter().map(|(key, _)| key));
                open.retain(|key| !answered.contains(key));
                builder.add_snapshots(from, keys);
                if !open.is_empty() {
                    self.renew_patience(env);
                    self.send(from, env);
                    return Progress::Pending;
                }
            }
            _ => return Progress::Pending,
        }
        self.open.remove(&from);
        self.quorum.accept(from);
        if self.is_round_over(env) { self.end_round(env) } else { Progress::Pending }
    }

    fn is_round_over(&self, env: &ReplicationEnv<'_>) -> bool {
        let awaits_others = env.node.now.monotonic < self.patient_until
            && self.open.keys().any(|member| env.node.can_reach(*member));
        self.quorum.is_reached() && !awaits_others
    }

    fn end_round(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        if let Some(builder) = self.builder.take() {
            let page = builder.finish(&self.view, &self.pages, env);
            env.answer(self.origin, Answer::Changes(page));
            return Progress::Done;
        }
        let start = |old| PageBuilder::new(old, &self.view, &mut self.pages, self.started);
        let Some(builder) = self.cursor.as_ref().and_then(start) else {
            let page = ChangePage {
                changes: Vec::new(),
                undecided: Vec::new(),
                collected: Vec::new(),
                pending: None,
                has_gaps: false,
                cursor: cursor::at_present(&self.view, &self.pages, self.started),
                is_reset: self.cursor.is_some(),
                has_more: false,
            };
            env.answer(self.origin, Answer::Changes(page));
            return Progress::Done;
        };
        self.prepare_snapshots(&builder);
        self.builder = Some(Box::new(builder));
        self.renew_patience(env);
        if self.open.is_empty() { self.end_round(env) } else { self.ask(env) }
    }

    /// Prepares the second round.
    fn prepare_snapshots(&mut self, builder: &PageBuilder) {
        let mut keys_of: BTreeMap<NodeId, Vec<Bytes>> = BTreeMap::new();
        for key in builder.keys() {
            for replica in self.view.ring().replicas_of(Slot::of_key(key)) {
                keys_of.entry(*replica).or_default().push(key.clone());
            }
        }
        self.quorum = RingQuorum::new(self.view.replica_sets(), Level::Majority);
        self.open.clear();
        for (member, (directory, page)) in &self.pages {
            if let Some(keys) = keys_of.remove(member) {
                let query = HistoryQuery::Snapshot { at: page.after, through: page.through, keys };
                self.open.insert(*member, (Some(*directory), query));
            } else {
                self.quorum.accept(*member);
            }
        }
    }

    fn fail(&self, code: Code, env: &mut ReplicationEnv<'_>) -> Progress {
        let is_missing = |member: &NodeId| code == Code::Timeout || !env.node.can_reach(*member);
        let missing: Vec<String> =
            self.quorum.unanswered().filter(is_missing).map(|member| env.node.peers.name(member)).collect();
        let message = format!(
            "a watch needs a majority of every slot's replicas, and {} got no reply from {}",
            env.node.peers.name(env.node.id),
            missing.join(", "),
        );
        env.answer(self.origin, Answer::Refused(Problem::new(code, message)));
        Progress::Done
    }
}

impl Operation for Poll {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        let now = env.node.now.monotonic;
        match event {
            Event::History { from, directory, reply } => self.on_reply(from, directory, reply, env),
            Event::Deadline if now >= self.deadline => self.fail(Code::Timeout, env),
            Event::Deadline if now >= self.resend_at && self.is_round_over(env) => self.end_round(env),
            Event::Deadline if now >= self.resend_at => self.ask(env),
            _ => Progress::Pending,
        }
    }

    fn due(&self) -> Moment {
        self.resend_at.min(self.deadline)
    }
}
