//! A client that sends bulk inserts of both new and existing keys. Enabled for some seeds.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{Action, Basis, Ending, History, Operation, WriteId};
use starling_core::causality::OperationId;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Insert, Level, Request};
use starling_core::wire::insert::Insertion;

use super::probe::Probe;
use super::{ClientAction, ClusterView};

/// Selects this client's independent random stream.
pub(super) const STREAM: u64 = 0x6275_6c6b;

/// How long the client waits for a response.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The first write id, above those of all other clients.
const FIRST_WRITE: u64 = 1_000_000_000;

/// Existing keys are chosen from this many of the most recent operations, because some replica may still be
/// missing those.
const LATEST: usize = 20;

/// Each entry is recorded in the history as a blind put, so all write checkers see it.
pub(super) struct Inserter {
    rng: Rng,
    requests: u64,
    /// The history indexes of the entries of the request in flight.
    awaited: Range<usize>,
    is_stopped: bool,
}

impl Inserter {
    pub(super) fn new(seed: u64) -> Inserter {
        Inserter { rng: Rng::from_number(seed), requests: 0, awaited: 0..0, is_stopped: false }
    }

    fn draw_keys(&mut self, history: &History) -> BTreeSet<Bytes> {
        let latest = &history.operations[history.operations.len().saturating_sub(LATEST)..];
        let draw = |number| match self.rng.pick(latest).filter(|_| self.rng.chance(600)) {
            Some(operation) => operation.key.clone(),
            None => Bytes::from(format!("new {}.{number}", self.requests)),
        };
        (0..4).map(draw).collect()
    }

    fn end(&mut self, outcomes: impl Iterator<Item = Insertion>, now: Moment, history: &mut History) {
        for (operation, outcome) in
            history.operations[std::mem::take(&mut self.awaited)].iter_mut().zip(outcomes)
        {
            operation.ended = now;
            operation.ending = match outcome {
                Insertion::Committed(dot) => Ending::Committed(Some(dot)),
                Insertion::Unknown => Ending::Unknown,
                Insertion::NotApplied => Ending::NotApplied,
            };
        }
    }
}

impl Probe for Inserter {
    fn wake(
        &mut self,
        client: usize,
        cluster: &ClusterView<'_>,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Option<Moment> {
        self.end(std::iter::repeat(Insertion::Unknown), cluster.now, history);
        if self.is_stopped {
            return None;
        }
        self.requests += 1;
        let w = *self.rng.pick(&[Level::One, Level::Majority, Level::Majority, Level::All])?;
        let (first, mut entries) = (history.operations.len(), Vec::new());
        for key in self.draw_keys(history) {
            let id = WriteId(FIRST_WRITE + history.inserts.len() as u64);
            entries.push((key.clone(), id.to_value()));
            history.inserts.push(history.operations.len());
            history.operations.push(Operation {
                client: client as u32 + 1,
                key,
                action: Action::Write {
                    id,
                    deletes: false,
                    basis: Basis::Shown(BTreeSet::new()),
                    w,
                    sloppy: false,
                },
                invoked: cluster.now,
                ended: Moment::NEVER,
                ending: Ending::Open,
                attempts: 1,
                must_succeed_by: None,
            });
        }
        self.awaited = first..history.operations.len();
        let host = self.rng.index(cluster.hosts.len());
        let operation = OperationId { started: cluster.time(host), nonce: self.rng.bits() };
        let (request, deadline_ms) =
            (Request::Insert(Insert { entries, operation, w }), TIMEOUT.as_millis() as u32 / 2);
        actions.push(ClientAction::Ask { client, host, id: self.requests, deadline_ms, request });
        Some(cluster.now + TIMEOUT)
    }

    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment> {
        if id != self.requests || self.awaited.is_empty() {
            return None;
        }
        match answer {
            Answer::Inserted(inserted) => self.end(inserted.outcomes.into_iter(), now, history),
            _ => self.end(std::iter::repeat(Insertion::NotApplied), now, history),
        }
        Some(now + Duration::from_millis(self.rng.between(1, 1_000)))
    }

    fn begin_final_phase(&mut self, _history: &mut History) {}

    fn stop(&mut self) {
        self.is_stopped = true;
    }

    fn is_idle(&self) -> bool {
        self.awaited.is_empty()
    }
}
