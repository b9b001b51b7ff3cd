//! A client that increments, deletes and reads counters. Enabled for some seeds.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{ADDITIONS_MAX, Addition, Counter, History, Sum};
use starling_core::causality::OperationId;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Level, Mutation, Outcome, Read, Request, Write};

use super::probe::Probe;
use super::{ClientAction, ClusterView};

/// Selects this client's independent random stream.
pub(super) const STREAM: u64 = 0x636f_756e;

/// How long the client waits for a response.
const PATIENCE: Duration = Duration::from_millis(700);

/// The maximum number of attempts per increment.
const ATTEMPTS_MAX: u32 = 8;

pub(super) struct Adder {
    rng: Rng,
    requests: u64,
    awaited: Option<Awaited>,
    /// In the final phase, the next counter to read.
    unread: Option<usize>,
    is_stopped: bool,
}

/// The operation in flight.
enum Awaited {
    /// The counter's index in the history, and when the read was sent.
    Read(usize, Moment),
    /// The counter's index. Deletes are not retried.
    Deletion(usize),
    Addition(Attempts),
}

/// The attempts of an increment. As in the client library, all attempts that may take effect go to the same
/// node.
struct Attempts {
    /// The counter's index in the history.
    counter: usize,
    /// The increment's index. `None` for an increment by zero, which is not checked and only serves to fill
    /// the counter with partial sums.
    addition: Option<usize>,
    host: usize,
    operation: OperationId,
    /// The id of the first request.
    first: u64,
    /// The requests that may take effect.
    in_doubt: BTreeSet<u64>,
    sent: u32,
}

impl Adder {
    pub(super) fn new(seed: u64) -> Adder {
        Adder { rng: Rng::from_number(seed), requests: 0, awaited: None, unread: None, is_stopped: false }
    }

    fn begin_addition(&mut self, cluster: &ClusterView<'_>, history: &mut History) -> Attempts {
        if history.counters.last().is_none_or(|counter| counter.additions.len() == ADDITIONS_MAX) {
            let key = Bytes::from(format!("counter {}", history.counters.len()));
            history.counters.push(Counter { key, ..Counter::default() });
        }
        let counter = history.counters.len() - 1;
        let additions = &mut history.counters[counter].additions;
        let addition = self.rng.chance(300).then_some(additions.len());
        if addition.is_some() {
            additions.push(Addition { started: cluster.now, ..Addition::default() });
        }
        let host = self.rng.index(cluster.hosts.len());
        Attempts {
            counter,
            addition,
            host,
            operation: OperationId { started: cluster.time(host), nonce: self.rng.bits() },
            first: self.requests + 1,
            in_doubt: BTreeSet::new(),
            sent: 0,
        }
    }

    /// Builds the request for the next attempt.
    fn attempt(&mut self, attempts: &mut Attempts, history: &History, hosts: usize) -> Request {
        if attempts.in_doubt.is_empty() && attempts.sent > 0 {
            attempts.host = self.rng.index(hosts);
        }
        let attempt = attempts.in_doubt.len() as u32 + 1;
        attempts.in_doubt.insert(self.requests);
        attempts.sent += 1;
        Request::Write(Write {
            key: history.counters[attempts.counter].key.clone(),
            mutation: Mutation::Increment { by: attempts.addition.map_or(0, Counter::number) },
            operation: attempts.operation,
            attempt,
            w: Level::Majority,
            sloppy: false,
        })
    }

    fn end(attempts: &Attempts, outcome: Outcome, now: Moment, history: &mut History) {
        if let Some(addition) = attempts.addition {
            let addition = &mut history.counters[attempts.counter].additions[addition];
            (addition.outcome, addition.ended) = (outcome, now);
        }
    }

    /// Stops waiting for the current increment and records its outcome.
    fn give_up(&mut self, now: Moment, history: &mut History) {
        if let Some(Awaited::Addition(attempts)) = self.awaited.take() {
            let is_unknown = !attempts.in_doubt.is_empty();
            Adder::end(
                &attempts,
                if is_unknown { Outcome::Unknown } else { Outcome::NotApplied },
                now,
                history,
            );
        }
    }
}

/// A delete without a context. The coordinator reads the key and deletes what it finds.
fn delete(key: Bytes, operation: OperationId) -> Request {
    Request::Write(Write {
        key,
        mutation: Mutation::Delete { context: None },
        operation,
        attempt: 1,
        w: Level::Majority,
        sloppy: false,
    })
}

impl Probe for Adder {
    fn wake(
        &mut self,
        client: usize,
        cluster: &ClusterView<'_>,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Option<Moment> {
        if matches!(&self.awaited, Some(Awaited::Addition(attempts)) if attempts.sent >= ATTEMPTS_MAX) {
            self.give_up(cluster.now, history);
        }
        if self.is_stopped && self.unread.is_none() {
            return None;
        }
        self.requests += 1;
        let next = match self.awaited.take() {
            Some(Awaited::Addition(attempts)) => Awaited::Addition(attempts),
            _ if let Some(place) = self.unread => Awaited::Read(place, cluster.now),
            _ if !history.counters.is_empty() && self.rng.chance(300) => {
                Awaited::Read(self.rng.index(history.counters.len()), cluster.now)
            }
            _ if !history.counters.is_empty() && self.rng.chance(40) => {
                let place = history.counters.len() - 1;
                let deletion = Addition { started: cluster.now, ..Addition::default() };
                history.counters[place].deletions.push(deletion);
                Awaited::Deletion(place)
            }
            _ => {
                self.requests -= 1;
                let attempts = self.begin_addition(cluster, history);
                self.requests += 1;
                Awaited::Addition(attempts)
            }
        };
        let (host, request, next) = match next {
            Awaited::Read(place, _) => {
                let key = history.counters[place].key.clone();
                let read = Request::Read(Read { key, r: Level::Majority, atomic: false });
                (self.rng.index(cluster.hosts.len()), read, next)
            }
            Awaited::Deletion(place) => {
                let host = self.rng.index(cluster.hosts.len());
                let operation = OperationId { started: cluster.time(host), nonce: self.rng.bits() };
                (host, delete(history.counters[place].key.clone(), operation), next)
            }
            Awaited::Addition(mut attempts) => {
                let request = self.attempt(&mut attempts, history, cluster.hosts.len());
                (attempts.host, request, Awaited::Addition(attempts))
            }
        };
        self.awaited = Some(next);
        // The node's deadline outlasts the client's, so retries overlap with earlier attempts.
        let deadline_ms = 4 * PATIENCE.as_millis() as u32;
        actions.push(ClientAction::Ask { client, host, id: self.requests, deadline_ms, request });
        Some(cluster.now + PATIENCE)
    }

    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment> {
        let pause = Duration::from_millis(self.rng.between(1, 400));
        match (&mut self.awaited, answer) {
            (Some(Awaited::Read(place, invoked)), Answer::Read(read)) if id == self.requests => {
                if read.available {
                    let sum = Sum {
                        invoked: *invoked,
                        ended: now,
                        values: read.values.into_iter().filter_map(|sibling| sibling.value).collect(),
                    };
                    history.counters[*place].sums.push(sum);
                    let next = self.unread.map(|place| place + 1);
                    self.unread = next.filter(|next| *next < history.counters.len());
                }
                self.awaited = None;
            }
            (Some(Awaited::Deletion(place)), Answer::Written(written)) if id == self.requests => {
                if let Some(deletion) = history.counters[*place].deletions.last_mut() {
                    (deletion.outcome, deletion.ended) = (written.outcome, now);
                }
                self.awaited = None;
            }
            (Some(Awaited::Addition(attempts)), Answer::Written(written)) if id >= attempts.first => {
                match written.outcome {
                    Outcome::Committed => {
                        Adder::end(attempts, Outcome::Committed, now, history);
                        self.awaited = None;
                    }
                    Outcome::NotApplied => {
                        attempts.in_doubt.remove(&id);
                    }
                    Outcome::Unknown
                        if written.problem.is_some_and(|why| why.code == Code::OperationExpired) =>
                    {
                        self.give_up(now, history);
                    }
                    Outcome::Unknown => {}
                }
            }
            _ => return None,
        }
        Some(now + pause)
    }

    fn begin_final_phase(&mut self, history: &mut History) {
        self.awaited = None;
        self.unread = (!history.counters.is_empty()).then_some(0);
    }

    fn stop(&mut self) {
        self.is_stopped = true;
    }

    fn is_idle(&self) -> bool {
        self.unread.is_none()
    }
}
