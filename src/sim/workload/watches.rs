//! A client that watches all keys. Enabled for some seeds. It occasionally pauses, and resumes from its last
//! checkpoint with no other state.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::History;
use starling_check::history::watch::{KeyVersion, Report, Watched};
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::watch::WatchState;
use starling_core::wire::changes::ChangePage;
use starling_core::wire::client::{Answer, Level, Read, ReadAnswer, Request};

use super::probe::Probe;
use super::{ClientAction, ClusterView};

/// Selects this client's independent random stream.
pub(super) const STREAM: u64 = 0x0077_6174_6368;

/// How long the client waits for a response.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Watcher {
    rng: Rng,
    /// The id of the last request.
    requests: u64,
    state: WatchState,
    watched: Watched,
    /// The key that the last request read.
    reading: Option<Bytes>,
    /// Keys to read for the checker.
    uncompared: VecDeque<Bytes>,
    /// Whether the next request is a poll, even if there are keys to list or read.
    is_poll_due: bool,
    /// False in the final phase, so that the watch has to find the last expiries through its timers. The scan
    /// that follows a resume would find them too, and hide a broken timer.
    may_resume: bool,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// Writes have stopped, and the client reads the remaining changes.
    CatchingUp,
    /// The client reads all keys for the checker.
    Comparing,
    /// The client reads the changes caused by its own read repairs, and reports the expiries that those reads
    /// saw.
    Ending,
    Stopped,
}

impl Watcher {
    pub(super) fn new(seed: u64) -> Watcher {
        Watcher {
            rng: Rng::from_number(seed),
            requests: 0,
            state: WatchState::new(Bytes::new(), None),
            watched: Watched::default(),
            reading: None,
            uncompared: VecDeque::new(),
            is_poll_due: true,
            may_resume: true,
            phase: Phase::Running,
        }
    }

    fn on_page(&mut self, page: ChangePage, now: Moment) {
        if page.is_reset || self.watched.sessions.is_empty() {
            (self.watched.since, self.watched.keys) = (now, Default::default());
            self.watched.sessions.push(Vec::new());
        }
        for (key, state) in self.state.on_page(page) {
            self.report(key, &state, now);
        }
        self.is_poll_due = false;
    }

    fn report(&mut self, key: Bytes, state: &ReadAnswer, at: Moment) {
        let state = KeyVersion::from(state);
        let watched = self.watched.keys.entry(key.clone()).or_default();
        watched.covered.join(&state.context);
        watched.last = state.clone();
        if let Some(session) = self.watched.sessions.last_mut() {
            session.push(Report { at, key, state });
        }
    }

    fn next_request(&mut self) -> Request {
        let read = |key: &Bytes, r| Request::Read(Read { key: key.clone(), r, atomic: false });
        if let Some(key) = self.uncompared.front() {
            return read(key, Level::All);
        }
        self.reading = self.state.unread().next().cloned();
        let listing = || self.state.listing().map(Request::ListKeys);
        let work = self.reading.as_ref().map(|key| read(key, Level::Majority)).or_else(listing);
        work.filter(|_| !self.is_poll_due).unwrap_or_else(|| Request::PollChanges(self.state.poll()))
    }

    fn is_caught_up(&self) -> bool {
        let has_work = self.state.unread().next().is_some() || self.state.listing().is_some();
        !self.is_poll_due && !self.state.is_behind() && !has_work && self.uncompared.is_empty()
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
        if self.phase == Phase::Stopped {
            return None;
        }
        if self.requests == 0 {
            // The planted-bug search fixes this client's seed, so mix in the time to vary when it resumes.
            self.rng = Rng::from_number(self.rng.bits() ^ cluster.now.0);
        }
        self.requests += 1;
        let request = self.next_request();
        // Like the client library, poll occasionally during a long series of reads.
        let is_poll = matches!(request, Request::PollChanges(_));
        self.is_poll_due = self.phase != Phase::Comparing && (is_poll || self.rng.chance(100));
        let (host, deadline_ms) = (self.rng.index(cluster.hosts.len()), TIMEOUT.as_millis() as u32);
        actions.push(ClientAction::Ask { client, host, id: self.requests, deadline_ms, request });
        Some(cluster.now + TIMEOUT)
    }

    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment> {
        if id != self.requests {
            return None;
        }
        self.requests += 1;
        match answer {
            Answer::Changes(page) => self.on_page(page, now),
            Answer::Keys(listed) => self.state.on_listed(listed),
            Answer::Read(read) if read.available && self.phase == Phase::Comparing => {
                self.watched.keys.get_mut(&self.uncompared.pop_front()?)?.read = Some((&read).into());
            }
            Answer::Read(read) if read.available => {
                let key = self.reading.take()?;
                if self.state.on_read(&key, &read) {
                    self.report(key, &read, now);
                }
            }
            _ => {
                self.is_poll_due = self.phase != Phase::Comparing;
                return Some(now + Duration::from_millis(100));
            }
        }
        let mut pause_ms = 1;
        match self.phase {
            Phase::Running
                if self.may_resume
                    && self.rng.chance(30)
                    && let Some(checkpoint) = self.state.checkpoint() =>
            {
                (self.state, self.is_poll_due) = (WatchState::new(Bytes::new(), Some(checkpoint)), true);
                self.watched.sessions.push(Vec::new());
                pause_ms = self.rng.between(1, 5_000);
            }
            _ if !self.is_caught_up() => {}
            Phase::Running => pause_ms = self.rng.between(1, 200),
            Phase::CatchingUp if !self.watched.keys.is_empty() => {
                (self.phase, self.uncompared) =
                    (Phase::Comparing, self.watched.keys.keys().cloned().collect());
            }
            Phase::CatchingUp | Phase::Comparing => (self.phase, pause_ms) = (Phase::Ending, 4_000),
            Phase::Ending => {
                history.watch = Some(Watched { is_complete: true, ..std::mem::take(&mut self.watched) });
                self.phase = Phase::Stopped;
            }
            Phase::Stopped => {}
        }
        Some(now + Duration::from_millis(pause_ms))
    }

    fn begin_final_phase(&mut self, _history: &mut History) {
        (self.phase, self.may_resume) = (Phase::Running, false);
    }

    fn after_last_write(&mut self, history: &mut History) {
        // Discard any poll in flight, because its response may miss the last writes.
        self.requests += 1;
        (self.phase, self.is_poll_due) = (Phase::CatchingUp, true);
        history.watch = Some(Watched::default());
    }

    fn stop(&mut self) {
        self.phase = Phase::Stopped;
    }

    fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Stopped)
    }
}
