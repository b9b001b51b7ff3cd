//! Follows each client request from its arrival to its response, for the metrics and `starling top`.

pub(super) mod disk_usage;
mod keys;
mod slow_log;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use starling_core::id::SessionId;
use starling_core::time::Moment;
use starling_core::wire::activity::{Activity, SlowRequest};
use starling_core::wire::client::{Answer, Code, Outcome, Request};
use starling_transport::meter::Meter;

use self::keys::{HotKeys, LargeKeys};
use self::slow_log::SlowLog;
use crate::metrics::{Operation, RequestMetrics};

const SLOW_REQUEST: Duration = Duration::from_millis(100);

/// How often to look for requests of at least this age. It is half of [`SLOW_REQUEST`], so no slow request is missed.
const OVERDUE: Duration = Duration::from_millis(50);

/// A client's connection, and its number for the request.
pub(super) type ClientRequestId = (SessionId, u64);

#[derive(Default)]
pub(super) struct RequestTracker {
    pub(super) metrics: RequestMetrics,
    in_flight: HashMap<ClientRequestId, InFlight>,
    checked_at: Moment,
    latencies: BTreeMap<u64, u64>,
    errors: BTreeMap<Code, u64>,
    hot_keys: HotKeys,
    large_keys: LargeKeys,
    slow_log: SlowLog,
}

struct InFlight {
    operation: Operation,
    began: Moment,
    key: Option<Bytes>,
    bytes: usize,
    waited_for: Option<String>,
    /// The age at which to find out again. It doubles, so the result describes the second half of the wait.
    explain_after: Duration,
}

impl InFlight {
    /// A watch's poll is meant to wait.
    fn needs_explanation(&self, now: Moment) -> bool {
        now.since(self.began) >= self.explain_after && self.operation != Operation::Watch
    }
}

impl RequestTracker {
    pub(super) fn begin(&mut self, id: ClientRequestId, request: &Request, now: Moment) {
        let Some(operation) = Operation::of(request) else { return };
        let (key, bytes) = match request {
            Request::Read(read) => (Some(read.key.clone()), 0),
            Request::DirectRead(read) => (Some(read.key.clone()), 0),
            Request::Write(write) => (Some(write.key.clone()), write.mutation.value_bytes()),
            Request::Insert(insert) => {
                (None, insert.entries.iter().map(|(key, value)| key.len() + value.len()).sum())
            }
            _ => (None, 0),
        };
        self.in_flight.insert(
            id,
            InFlight { operation, began: now, key, bytes, waited_for: None, explain_after: OVERDUE },
        );
    }

    pub(super) fn end(&mut self, id: ClientRequestId, answer: &Answer, client: Option<&Meter>, now: Moment) {
        let Some(InFlight { operation, began, key, bytes, waited_for, .. }) = self.in_flight.remove(&id)
        else {
            return;
        };
        if matches!(answer, Answer::Direct(None)) {
            // The read will be counted on the coordinator that the client falls back to.
            return;
        }
        // A failed precondition is a normal result, not an error.
        let is_decided = matches!(answer, Answer::Written(written) if written.outcome == Outcome::Committed || written.found.is_some());
        let error = answer.problem().filter(|_| !is_decided).map(|problem| problem.code);
        let (took, bytes_out) = (now.since(began), answer.value_bytes());
        self.metrics.count(operation, took, error);
        if let Some(code) = error {
            *self.errors.entry(code).or_default() += 1;
        }
        if let Some(client) = client {
            client.count(key.as_ref().map_or(0, Bytes::len) + bytes, error.is_some());
        }
        if let Some(key) = &key {
            self.hot_keys.add(key, now);
            if error.is_none() {
                self.large_keys.add(key, bytes.max(bytes_out) as u64, now);
            }
        }
        if operation == Operation::Watch {
            return;
        }
        let took_micros = took.as_micros() as u64;
        // Three significant bits.
        let shift = (took_micros | 4).ilog2() - 2;
        *self.latencies.entry(took_micros >> shift << shift).or_default() += 1;
        if took >= SLOW_REQUEST {
            let slow = SlowRequest {
                ended_micros: now.0,
                took_micros,
                operation: operation.label().to_owned(),
                client: client.map_or("(disconnected)", |client| &client.name).to_owned(),
                key: key.as_deref().map(keys::truncated),
                // Nothing checks the requests while the node's thread is blocked or gets no CPU time.
                waited_for: waited_for.unwrap_or_else(|| "the node's thread".to_owned()),
            };
            self.slow_log.add(slow, now);
        }
    }

    /// Whether it is time to [explain](RequestTracker::explain) some requests.
    pub(super) fn has_overdue(&mut self, now: Moment) -> bool {
        if now.since(self.checked_at) < OVERDUE {
            return false;
        }
        self.checked_at = now;
        self.in_flight.values().any(|request| request.needs_explanation(now))
    }

    /// Records what the overdue requests are waiting for. `waits` omits direct reads, and requests for many keys.
    pub(super) fn explain(&mut self, mut waits: BTreeMap<ClientRequestId, String>, now: Moment) {
        for (id, request) in self.in_flight.iter_mut().filter(|(_, request)| request.needs_explanation(now)) {
            request.explain_after = 2 * now.since(request.began);
            let otherwise = if request.key.is_some() { "the local disk" } else { "replicas" };
            request.waited_for = Some(waits.remove(id).unwrap_or_else(|| otherwise.to_owned()));
        }
    }

    pub(super) fn report(&self, shows_keys: bool, now: Moment) -> Activity {
        let mut activity = Activity {
            uptime_micros: now.0,
            latencies: self.latencies.clone(),
            errors: self.errors.iter().map(|(code, count)| (code.name().to_owned(), *count)).collect(),
            clients: Meter::read_all(),
            slow_requests: self.slow_log.recent(),
            ..Activity::default()
        };
        if shows_keys {
            (activity.hot_keys, activity.large_keys) = (self.hot_keys.rates(now), self.large_keys.sizes(now));
        } else {
            activity.slow_requests.iter_mut().for_each(|request| request.key = None);
        }
        activity
    }
}
