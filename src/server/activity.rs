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
use starling_core::wire::client::{
    Answer, Code, KeyRequest, NodeRequest, RangeRequest, Request, value_bytes,
};
use starling_core::wire::direct_read::DirectKey;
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
    /// The keys of a direct read, each of which counts as a request.
    vector: Vec<DirectKey>,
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
            Request::Key(KeyRequest::Read(read)) => (Some(read.key.clone()), 0),
            Request::Key(KeyRequest::Write(write)) => (Some(write.key.clone()), write.mutation.value_bytes()),
            Request::Range(RangeRequest::Insert(insert)) => {
                (None, insert.entries.iter().map(|(key, mutation)| key.len() + mutation.value_bytes()).sum())
            }
            _ => (None, 0),
        };
        let vector = if let Request::Node(NodeRequest::DirectRead(read)) = request {
            read.keys.clone()
        } else {
            Vec::new()
        };
        let (began, waited_for, explain_after) = (now, None, OVERDUE);
        self.in_flight
            .insert(id, InFlight { operation, began, key, vector, bytes, waited_for, explain_after });
    }

    pub(super) fn end(&mut self, id: ClientRequestId, answer: &Answer, client: Option<&Meter>, now: Moment) {
        let Some(request) = self.in_flight.remove(&id) else { return };
        let error = answer.problem().map(|problem| problem.code);
        if let Answer::Direct(reply) = answer {
            // A key that was skipped is counted when the client asks for it again.
            for (asked, state) in request.vector.iter().zip(reply.iter().flat_map(|reply| &reply.keys)) {
                let Ok(held) = state else { continue };
                let bytes_out = held.shown.as_ref().map_or(0, |shown| value_bytes(&shown.values));
                self.count(&request, Some(&asked.key), Ok(bytes_out), client, now);
            }
            return;
        }
        let result = error.map_or(Ok(answer.value_bytes()), Err);
        if request.vector.is_empty() {
            self.count(&request, request.key.as_ref(), result, client, now);
        }
        request.vector.iter().for_each(|asked| self.count(&request, Some(&asked.key), result, client, now));
    }

    /// Counts a request that has ended. `result` is the size of the values in its response, or its error.
    fn count(
        &mut self,
        request: &InFlight,
        key: Option<&Bytes>,
        result: Result<usize, Code>,
        client: Option<&Meter>,
        now: Moment,
    ) {
        let InFlight { operation, began, bytes, ref waited_for, .. } = *request;
        let (took, bytes_out, error) = (now.since(began), result.unwrap_or(0), result.err());
        self.metrics.count(operation, took, error);
        if let Some(code) = error {
            *self.errors.entry(code).or_default() += 1;
        }
        if let Some(client) = client {
            client.count(key.map_or(0, Bytes::len) + bytes, error.is_some());
        }
        if let Some(key) = key {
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
                key: key.map(|key| keys::truncated(key)),
                // Nothing checks the requests while the node's thread is blocked or gets no CPU time.
                waited_for: waited_for.clone().unwrap_or_else(|| "the node's thread".to_owned()),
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
            let is_local = request.key.is_some() || !request.vector.is_empty();
            let otherwise = if is_local { "the local disk" } else { "replicas" };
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
