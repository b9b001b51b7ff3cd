//! A client that watches all keys, under some seeds. Now and then it pauses, and resumes with nothing but its cursor.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::probe::Probe;
use super::{ClientAction, ClusterView};
use crate::check::history::History;
use crate::check::history::watch::Watched;
use crate::protocol::replication::watch::DuplicateFilter;
use crate::protocol::rng::Rng;
use crate::protocol::time::Moment;
use crate::protocol::wire::changes::{ChangePage, PollChanges, WatchCursor};
use crate::protocol::wire::client::{Answer, Level, Read, ReadAnswer, Request};

/// Separates these random numbers from all others, so that those do not depend on them.
pub(super) const STREAM: u64 = 0x0077_6174_6368;

/// How long the client waits for an answer.
const PATIENCE: Duration = Duration::from_secs(3);

/// The client.
pub(super) struct Watcher {
    rng: Rng,
    /// The number of the last request.
    requests: u64,
    cursor: Option<WatchCursor>,
    filter: DuplicateFilter,
    watched: Watched,
    /// Keys to be read before the next poll.
    unread: VecDeque<Bytes>,
    /// Whether the last poll has reached the ends of the logs.
    is_caught_up: bool,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// Nobody writes any more: it reads the last changes.
    CatchingUp,
    /// It reads all keys, for the checker.
    Comparing,
    /// It reads the changes that its own reads have repaired.
    Ending,
    Stopped,
}

impl Watcher {
    pub(super) fn new(seed: u64) -> Watcher {
        Watcher {
            rng: Rng::from_number(seed),
            requests: 0,
            cursor: None,
            filter: DuplicateFilter::default(),
            watched: Watched::default(),
            unread: VecDeque::new(),
            is_caught_up: false,
            phase: Phase::Running,
        }
    }

    fn on_page(&mut self, page: ChangePage, now: Moment) {
        if page.is_reset || self.cursor.is_none() {
            self.watched = Watched { since: now, ..Watched::default() };
            self.filter = DuplicateFilter::default();
        }
        for change in page.changes {
            let (key, state) = change.into_parts();
            self.report(key, &state);
        }
        (self.cursor, self.unread, self.is_caught_up) =
            (Some(page.cursor), page.undecided.into(), !page.has_more);
    }

    fn report(&mut self, key: Bytes, state: &ReadAnswer) {
        if self.filter.admit(&key, state) {
            let watched = self.watched.keys.entry(key).or_default();
            watched.last = state.into();
            watched.covered.join(&watched.last.context);
        }
    }
}

impl Probe for Watcher {
    fn wake(
        &mut self,
        client: usize,
        cluster: &ClusterView<'_>,
        _history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Option<Moment> {
        let r = match self.phase {
            Phase::Stopped => return None,
            Phase::Comparing => Level::All,
            _ => Level::Majority,
        };
        self.requests += 1;
        let request = match self.unread.front() {
            Some(key) => Request::Read(Read { key: key.clone(), r, atomic: false }),
            None => Request::PollChanges(PollChanges { prefix: Bytes::new(), cursor: self.cursor.clone() }),
        };
        let (host, deadline_ms) = (self.rng.index(cluster.hosts.len()), PATIENCE.as_millis() as u32);
        actions.push(ClientAction::Ask { client, host, id: self.requests, deadline_ms, request });
        Some(cluster.now + PATIENCE)
    }

    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment> {
        if id != self.requests {
            return None;
        }
        self.requests += 1;
        match answer {
            Answer::Changes(page) => self.on_page(page, now),
            Answer::Read(read) if read.available && self.phase == Phase::Comparing => {
                self.watched.keys.get_mut(&self.unread.pop_front()?)?.read = Some((&read).into());
            }
            Answer::Read(read) if read.available => {
                let key = self.unread.pop_front()?;
                self.report(key, &read);
            }
            _ => return Some(now + Duration::from_millis(100)),
        }
        let mut pause_ms = 1;
        match self.phase {
            _ if !self.is_caught_up || !self.unread.is_empty() => {}
            Phase::Running if self.rng.chance(50) => {
                self.filter = DuplicateFilter::default();
                pause_ms = self.rng.between(1, 5_000);
            }
            Phase::Running => pause_ms = self.rng.between(1, 200),
            Phase::CatchingUp if !self.watched.keys.is_empty() => {
                (self.phase, self.unread) = (Phase::Comparing, self.watched.keys.keys().cloned().collect());
            }
            Phase::CatchingUp | Phase::Comparing => (self.phase, pause_ms) = (Phase::Ending, 2_000),
            Phase::Ending => {
                history.watch = Some(Watched { is_complete: true, ..std::mem::take(&mut self.watched) });
                self.phase = Phase::Stopped;
            }
            Phase::Stopped => {}
        }
        Some(now + Duration::from_millis(pause_ms))
    }

    fn begin_final_phase(&mut self, _history: &mut History) {
        self.phase = Phase::Running;
    }

    fn after_last_write(&mut self, history: &mut History) {
        // The answer to a poll that is under way may lack the last writes.
        self.requests += 1;
        (self.phase, self.is_caught_up) = (Phase::CatchingUp, false);
        history.watch = Some(Watched::default());
    }

    fn stop(&mut self) {
        self.phase = Phase::Stopped;
    }

    fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Stopped)
    }
}
