//! One poll of a watch, in two rounds. The first reads each member's log after the cursor. The second reads,
//! for each key that changed, the record that each replica held at the cursor's position.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::id::{Incarnation, Lsn, NodeId, RequestId};
use starling_core::ring::replica_sets::RingQuorum;
use starling_core::ring::slot::Slot;
use starling_core::ring::view::RingView;
use starling_core::stored_value::StoredValue;
use starling_core::time::{Moment, Timestamp, WallTime};
use starling_core::wire::changes::{
    ChangePage, HistoryMessage, KeyChange, Lineage, PollChanges, WatchCursor,
};
use starling_core::wire::client::{Answer, Code, Level, Problem};
use starling_core::wire::history::{HistoryQuery, HistoryReply};
use starling_core::wire::peer::PeerMessage;

use super::cursor::{self, Pages};
use super::history::read_history;
use super::versions::{KeyVersions, written_at};
use crate::replication::answer::shown;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::{Event, Operation, Progress};
use crate::replication::request::check_key;
use crate::replication::time;

/// The maximum number of changes that one member returns per poll.
const CHANGES_MAX: usize = 256;

/// The maximum number of changes per poll from all members together. Pages are kept small because a client
/// can save its cursor only between pages.
const ALL_CHANGES_MAX: usize = 12 * CHANGES_MAX;

/// The size limit of a response. Keys whose states do not fit are left for the client to read.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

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
    pages: Pages,
    /// The cursor to return; `None` during the first round.
    next: Option<WatchCursor>,
    keys: BTreeMap<Bytes, KeyVersions>,
    collected: BTreeSet<Bytes>,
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
            pages: Pages::new(),
            next: None,
            keys: BTreeMap::new(),
            collected: BTreeSet::new(),
        };
        matches!(poll.ask(env), Progress::Pending).then_some(poll)
    }

    /// Sends the outstanding queries, or fails if they cannot produce a quorum.
    fn ask(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        if !self.quorum.is_possible(|member| self.open.contains_key(&member) && env.node.can_reach(member)) {
            return self.fail(Code::Unavailable, env);
        }
        self.resend_at = env.recheck_at();
        let request = self.request;
        for (member, (directory, query)) in self.open.clone() {
            if member == env.node.id {
                read_history(member, request, directory, query, env);
            } else if env.node.can_reach(member) {
                env.node
                    .send(member, PeerMessage::History(HistoryMessage::Ask { request, directory, query }));
            }
        }
        Progress::Pending
    }

    fn on_reply(
        &mut self,
        from: NodeId,
        directory: Incarnation,
        reply: HistoryReply,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        match (self.open.get(&from), reply) {
            (Some((_, HistoryQuery::Changes { .. })), HistoryReply::Changes(page)) => {
                self.pages.insert(from, (directory, page));
            }
            (Some((asked, HistoryQuery::Snapshot { .. })), HistoryReply::Snapshot(records))
                if *asked == Some(directory) =>
            {
                for (key, value) in records {
                    if let (Some(versions), Ok(record)) = (self.keys.get_mut(&key), value.open(&key)) {
                        versions.before.insert(from, record);
                    }
                }
            }
            _ => return Progress::Pending,
        }
        self.open.remove(&from);
        self.quorum.accept(from);
        let awaits_others = self.open.keys().any(|member| env.node.can_reach(*member));
        if self.quorum.is_reached() && !awaits_others { self.end_round(env) } else { Progress::Pending }
    }

    fn end_round(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        if let Some(next) = self.next.take() {
            return self.report(next, env);
        }
        // If a majority of every slot's replicas returned complete pages, those pages contain every committed
        // write, so skip `align`. Calling it could do harm: a new member's log is full of old copied records,
        // and `align` would truncate the complete pages to match that member's page.
        let is_complete = |member| {
            self.pages.get(&member).is_some_and(|(_, page)| page.through == page.end && !page.has_gap)
                && self.cursor.iter().all(|cursor| cursor::of_member(cursor, member).gap_at.is_none())
        };
        let has_all = RingQuorum::new(self.view.replica_sets(), Level::Majority).is_possible(is_complete);
        let later = if has_all { Vec::new() } else { align(&mut self.pages) };
        let advance = |old| cursor::advance(old, &self.view, &self.pages, self.started);
        let Some(next) = self.cursor.as_ref().and_then(advance) else {
            let page = ChangePage {
                changes: Vec::new(),
                undecided: Vec::new(),
                collected: Vec::new(),
                cursor: cursor::at_present(&self.view, &self.pages, self.started),
                is_reset: self.cursor.is_some(),
                has_more: false,
            };
            env.answer(self.origin, Answer::Changes(page));
            return Progress::Done;
        };
        for (member, (_, page)) in &mut self.pages {
            // A non-replica may only have handed the record over, but it may also have collected it before a
            // ring change (`watch_after_gc_and_a_ring_change`).
            self.collected.extend(page.collected.drain(..));
            for (lsn, key, value) in page.changes.drain(..) {
                let record = value.open(&key);
                // Tombstone GC removes a deleted register in two steps. It first *closes* the register, which
                // leaves a record without siblings, and it removes that record in a later round. Treat both
                // steps as a removal.
                if record
                    .as_ref()
                    .is_ok_and(|record| record.closed().is_some() && record.siblings().is_empty())
                {
                    self.collected.insert(key.clone());
                }
                let slot = Slot::of_key(&key);
                let replicas = [self.view.ring().replicas_of(slot), self.view.next_replicas(slot)];
                let versions = self.keys.entry(key).or_default();
                versions.is_logged_elsewhere |= !replicas.iter().any(|replicas| replicas.contains(member));
                versions.logged.extend(record.map(|record| (*member, lsn, record)));
            }
        }
        for (member, key, value) in later {
            if let Some(versions) = self.keys.get_mut(&key) {
                versions.later.extend(value.open(&key).map(|record| (member, record)));
            }
        }
        self.prepare_snapshots();
        if self.open.is_empty() {
            return self.report(next, env);
        }
        self.next = Some(next);
        self.ask(env)
    }

    /// Prepares the second round.
    fn prepare_snapshots(&mut self) {
        let mut keys_of: BTreeMap<NodeId, Vec<Bytes>> = BTreeMap::new();
        for key in self.keys.keys() {
            for replica in self.view.ring().replicas_of(Slot::of_key(key)) {
                keys_of.entry(*replica).or_default().push(key.clone());
            }
        }
        self.quorum = RingQuorum::new(self.view.replica_sets(), Level::Majority);
        self.open.clear();
        for (member, (directory, page)) in &self.pages {
            if let Some(keys) = keys_of.remove(member) {
                self.open
                    .insert(*member, (Some(*directory), HistoryQuery::Snapshot { at: page.after, keys }));
            } else {
                self.quorum.accept(*member);
            }
        }
    }

    fn report(&mut self, mut cursor: WatchCursor, env: &mut ReplicationEnv<'_>) -> Progress {
        let has_gap = |replica| {
            self.cursor
                .iter()
                .chain([&cursor])
                .any(|cursor| cursor::of_member(cursor, replica).gap_at.is_some())
        };
        let moving = self.view.changed_slots();
        let (mut changes, mut undecided, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut in_flight = Vec::new();
        for (key, mut versions) in std::mem::take(&mut self.keys) {
            let slot = Slot::of_key(&key);
            let replicas = self.view.ring().replicas_of(slot);
            // A replica may not have heard yet that its slot is moving.
            let is_steady = |replica: &&NodeId| {
                !moving.contains(slot) && self.pages.get(replica).is_some_and(|(_, page)| page.is_steady)
            };
            versions.steady = replicas.iter().filter(is_steady).copied().collect();
            versions.next_replicas = self.view.next_replicas(slot).to_vec();
            let mut report = versions.report(replicas, has_gap, self.started);
            in_flight.append(&mut report.in_flight);
            let mut at = Timestamp::default();
            for state in report.states {
                bytes += key.len() as u64 + state.encoded_len();
                if bytes > ANSWER_BYTES_MAX || time::check_expiry(&state, &env.node).is_err() {
                    report.is_undecided = true;
                    break;
                }
                at = at.max(written_at(&state));
                let answer = shown(Some(&state), &key, Vec::new(), env);
                changes
                    .push((at, KeyChange { key: key.clone(), state: answer, lineage: Lineage::of(&state) }));
            }
            if report.is_undecided {
                undecided.push(key);
            }
        }
        // The sort is stable, so the states of each key stay in order.
        changes.sort_by_key(|(at, _)| *at);
        let changes = changes.into_iter().map(|(_, change)| change).collect();
        for (member, lsn, written) in in_flight {
            cursor::stay_before(&mut cursor, member, lsn, written);
        }
        // Polling again at once is of no use for a log in which the cursor has stayed behind.
        let has_more = self.pages.iter().any(|(member, (_, page))| {
            page.through < page.end && cursor::of_member(&cursor, *member).position == Some(page.through)
        });
        let collected = std::mem::take(&mut self.collected).into_iter().collect();
        let page = ChangePage { changes, undecided, collected, cursor, is_reset: false, has_more };
        env.answer(self.origin, Answer::Changes(page));
        Progress::Done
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
            Event::Deadline if now >= self.resend_at && self.quorum.is_reached() => self.end_round(env),
            Event::Deadline if now >= self.resend_at => self.ask(env),
            _ => Progress::Pending,
        }
    }

    fn due(&self) -> Moment {
        self.resend_at.min(self.deadline)
    }
}

/// Truncates all pages at the timestamp where the earliest incomplete page ends. A replica that was down has
/// a short log, so without the truncation its page could report a key's final state before the pages from the
/// other logs reach that key's earlier states. Returns the entries that were cut off.
fn align(pages: &mut Pages) -> Vec<(NodeId, Bytes, StoredValue)> {
    let time =
        |(_, key, value): &(Lsn, Bytes, StoredValue)| value.open(key).ok().map(|record| written_at(&record));
    let incomplete = pages.values().filter(|(_, page)| page.through < page.end);
    let Some(end) = incomplete.filter_map(|(_, page)| page.changes.iter().map(time).max()).min() else {
        return Vec::new();
    };
    let mut later = Vec::new();
    for (member, (_, page)) in pages {
        if let Some(first_later) = page.changes.iter().position(|change| time(change) > end) {
            page.through = Lsn(page.changes[first_later].0.0.saturating_sub(1));
            later.extend(page.changes.drain(first_later..).map(|(_, key, value)| (*member, key, value)));
        }
    }
    later
}
