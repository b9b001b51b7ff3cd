//! A client that writes values with a TTL and reads them before and after they expire. Enabled for some
//! seeds.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{ExpiringValue, History};
use starling_core::causality::OperationId;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Level, Mutation, Outcome, Read, Request, Write};

use super::probe::{Phase, Probe};
use super::{ClientAction, ClusterView};

/// Selects this client's independent random stream.
pub(super) const STREAM: u64 = 0x6578_7069;

/// How long the client waits for a response.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The longest time to live, in milliseconds.
const TTL_MS_MAX: u64 = 20_000;

pub(super) struct Expirer {
    rng: Rng,
    requests: u64,
    /// The history index of the value that the last request concerns, and when that request was sent.
    awaited: Option<(usize, Moment)>,
    phase: Phase,
}

impl Expirer {
    pub(super) fn new(seed: u64) -> Expirer {
        let rng = Rng::from_number(seed);
        Expirer { rng, requests: 0, awaited: None, phase: Phase::Running }
    }

    fn put(&mut self, host: usize, cluster: &ClusterView<'_>, history: &mut History) -> Request {
        let key = Bytes::from(format!("expiring {}", history.expiring.len()));
        let ttl = Duration::from_millis(self.rng.between(2_000, TTL_MS_MAX));
        let (started, reads, committed) = (cluster.now, Vec::new(), None);
        history.expiring.push(ExpiringValue { key: key.clone(), started, ttl, committed, reads });
        Request::Write(Write {
            key,
            mutation: Mutation::Put { value: "gone soon".into(), context: None, ttl: Some(ttl) },
            operation: OperationId { started: cluster.time(host), nonce: self.rng.bits() },
            attempt: 1,
            w: Level::Majority,
            sloppy: false,
        })
    }
}

impl Probe for Expirer {
    fn wake(
        &mut self,
        client: usize,
        cluster: &ClusterView<'_>,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Option<Moment> {
        if self.phase == Phase::Stopped {
            return None;
        }
        self.requests += 1;
        let host = self.rng.index(cluster.hosts.len());
        let known = history.expiring.len();
        let (place, request) = match self.phase.unread() {
            None if known == 0 || self.rng.chance(400) => (known, self.put(host, cluster, history)),
            unread => {
                let place = unread.unwrap_or_else(|| self.rng.index(known));
                let key = history.expiring.get(place)?.key.clone();
                (place, Request::Read(Read { key, r: Level::Majority, atomic: false }))
            }
        };
        self.awaited = Some((place, cluster.now));
        let deadline_ms = TIMEOUT.as_millis() as u32;
        actions.push(ClientAction::Ask { client, host, id: self.requests, deadline_ms, request });
        Some(cluster.now + TIMEOUT)
    }

    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment> {
        let (place, invoked) = self.awaited.take_if(|_| id == self.requests)?;
        let value = history.expiring.get_mut(place)?;
        match answer {
            Answer::Written(written) if written.outcome == Outcome::Committed => value.committed = Some(now),
            Answer::Read(read) if read.available => {
                value.reads.push((invoked, now, !read.values.is_empty()));
                self.phase.advance(history.expiring.len());
            }
            _ => {}
        }
        Some(now + Duration::from_millis(self.rng.between(1, 500)))
    }

    fn begin_final_phase(&mut self, history: &mut History) {
        self.awaited = None;
        self.phase = Phase::final_reads(history.expiring.len());
    }

    fn stop(&mut self) {
        self.phase = Phase::Stopped;
    }

    fn is_idle(&self) -> bool {
        self.phase.unread().is_none()
    }
}
