//! A client that increments, deletes and reads counters. Enabled for some seeds.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{ADDITIONS_MAX, Addition, Counter, History, Sum};
use starling_core::causality::OperationId;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Level, Mutation, Outcome, Read, Request, Write};

use super::probe::{Attempts, Phase, Probe};
use super::{ClientAction, ClusterView};

/// Selects this client's independent random stream.
pub(super) const STREAM: u64 = 0x636f_756e;

/// How long the client waits for a response.
const TIMEOUT: Duration = Duration::from_millis(700);

/// The maximum number of attempts per increment.
const ATTEMPTS_MAX: u32 = 8;

pub(super) struct Adder {
    rng: Rng,
    requests: u64,
    awaited: Option<Awaited>,
    phase: Phase,
}

/// The operation in flight.
enum Awaited {
    /// The counter's index in the history, and when the read was sent.
    Read(usize, Moment),
    /// The counter's index. Deletes are not retried.
    Deletion(usize),
    Addition(Increment),
}

/// An increment. As in the client library, retries go to the same node as long as an earlier attempt may
/// still take effect.
struct Increment {
    /// The counter's index in the history.
    counter: usize,
    /// The increment's index. `None` for an increment by zero, which is not checked and only serves to fill
    /// the counter with partial sums.
    addition: Option<usize>,
    host: usize,
    operation: OperationId,
    attempts: Attempts,
}

impl Adder {
    pub(super) fn new(seed: u64) -> Adder {
        Adder { rng: Rng::from_number(seed), requests: 0, awaited: None, phase: Phase::Running }
    }

    fn begin_addition(&mut self, cluster: &ClusterView<'_>, history: &mut History) -> Increment {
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
        Increment {
            counter,
            addition,
            host,
            operation: OperationId { started: cluster.time(host), nonce: self.rng.bits() },
            attempts: Attempts::default(),
        }
    }

    /// Builds the request for the next attempt.
    fn attempt(&mut self, increment: &mut Increment, history: &History, hosts: usize) -> Request {
        if increment.attempts.in_doubt() == 0 && increment.attempts.sent() > 0 {
            increment.host = self.rng.index(hosts);
        }
        increment.attempts.add(self.requests);
        Request::Write(Write {
            key: history.counters[increment.counter].key.clone(),
            mutation: Mutation::Increment { by: increment.addition.map_or(0, Counter::number) },
            operation: increment.operation,
            attempt: increment.attempts.in_doubt(),
            w: Level::Majority,
            sloppy: false,
        })
    }

    fn end(increment: &Increment, outcome: Outcome, now: Moment, history: &mut History) {
        if let Some(addition) = increment.addition {
            let addition = &mut history.counters[increment.counter].additions[addition];
            (addition.outcome, addition.ended) = (outcome, now);
        }
    }

    /// Stops waiting for the current increment and records its outcome.
    fn give_up(&mut self, now: Moment, history: &mut History) {
        if let Some(Awaited::Addition(increment)) = self.awaited.take() {
            Adder::end(&increment, increment.attempts.outcome(), now, history);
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
        if matches!(&self.awaited, Some(Awaited::Addition(increment)) if increment.attempts.sent() >= ATTEMPTS_MAX)
        {
            self.give_up(cluster.now, history);
        }
        if self.phase == Phase::Stopped {
            return None;
        }
        self.requests += 1;
        let next = match self.awaited.take() {
            Some(Awaited::Addition(increment)) => Awaited::Addition(increment),
            _ if let Some(place) = self.phase.unread() => Awaited::Read(place, cluster.now),
            _ if !history.counters.is_empty() && self.rng.chance(300) => {
                Awaited::Read(self.rng.index(history.counters.len()), cluster.now)
            }
            _ if !history.counters.is_empty() && self.rng.chance(40) => {
                let place = history.counters.len() - 1;
                let deletion = Addition { started: cluster.now, ..Addition::default() };
                history.counters[place].deletions.push(deletion);
                Awaited::Deletion(place)
            }
            _ => Awaited::Addition(self.begin_addition(cluster, history)),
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
            Awaited::Addition(mut increment) => {
                let request = self.attempt(&mut increment, history, cluster.hosts.len());
                (increment.host, request, Awaited::Addition(increment))
            }
        };
        self.awaited = Some(next);
        // The node's deadline outlasts the client's, so retries overlap with earlier attempts.
        let deadline_ms = 4 * TIMEOUT.as_millis() as u32;
        actions.push(ClientAction::Ask { client, host, id: self.requests, deadline_ms, request });
        Some(cluster.now + TIMEOUT)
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
                    self.phase.advance(history.counters.len());
                }
                self.awaited = None;
            }
            (Some(Awaited::Deletion(place)), Answer::Written(written)) if id == self.requests => {
                if let Some(deletion) = history.counters[*place].deletions.last_mut() {
                    (deletion.outcome, deletion.ended) = (written.outcome, now);
                }
                self.awaited = None;
            }
            (Some(Awaited::Addition(increment)), Answer::Written(written))
                if increment.attempts.includes(id) =>
            {
                match written.outcome {
                    Outcome::Committed => {
                        Adder::end(increment, Outcome::Committed, now, history);
                        self.awaited = None;
                    }
                    Outcome::NotApplied => increment.attempts.not_applied(id),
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
        self.phase = Phase::final_reads(history.counters.len());
    }

    fn stop(&mut self) {
        self.phase = Phase::Stopped;
    }

    fn is_idle(&self) -> bool {
        self.phase.unread().is_none()
    }
}
