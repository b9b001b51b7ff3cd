//! Clients that run atomic updates on the registers of the [CAS clients](super::swaps), which also do the
//! final reads. Each step of an update is one operation in the register's history.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{History, RegisterAction, RegisterOperation, RegisterResult};
use starling_core::atomic::Updater;
use starling_core::causality::Session;
use starling_core::rng::Rng;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{Answer, Level, Mutation, Outcome, Replace, Request, Write, Written};

use super::probe::{Attempts, Probe};
use super::swaps::{ATTEMPTS_MAX, OPERATIONS, TIMEOUT, TTL_MS_MAX, rests, shown};
use super::{ClientAction, ClusterView};

const CLIENTS: u64 = 2;

pub(super) struct AtomicClient {
    rng: Rng,
    requests: u64,
    session: Session,
    /// The index in the history of the register that `updater` tracks.
    register: usize,
    updater: Updater,
    awaited: Option<Step>,
    is_stopped: bool,
    uses_expiry: bool,
}

/// The step in flight.
struct Step {
    /// The index among the register's operations.
    index: usize,
    write: Write,
    attempts: Attempts,
    /// A refusal, which becomes final once no other attempt is in doubt.
    refusal: Option<Written>,
}

impl AtomicClient {
    /// The clients of a run.
    pub(super) fn all(seed: u64, uses_expiry: bool) -> impl Iterator<Item = Box<dyn Probe>> {
        (0..CLIENTS).map(move |number| -> Box<dyn Probe> {
            Box::new(AtomicClient {
                rng: Rng::from_number(seed.wrapping_add(number)),
                requests: 0,
                session: Session::default(),
                register: 0,
                updater: Updater::default(),
                awaited: None,
                is_stopped: false,
                uses_expiry,
            })
        })
    }

    /// Chooses the next step, unless the newest register is full or is being left idle.
    fn begin(&mut self, now: Moment, node_time: WallTime, history: &mut History) -> Option<Step> {
        let newest = history.registers.len().checked_sub(1)?;
        if rests(history, now) || history.registers[newest].operations.len() >= OPERATIONS {
            return None;
        }
        if std::mem::replace(&mut self.register, newest) != newest {
            self.updater = Updater::default();
        }
        let value = self.rng.chance(800).then(|| Bytes::from(format!("{:016x}", self.rng.bits())));
        let has_ttl = value.is_some() && self.uses_expiry && self.rng.chance(250);
        let ttl = has_ttl.then(|| Duration::from_millis(self.rng.between(200, TTL_MS_MAX)));
        let expires = ttl.map(|ttl| node_time.plus(ttl));
        let (request, expects) = match self.rng.index(10) {
            0 => (Replace::FETCH, None),
            1 | 2 => (Replace::overwrite(value.clone(), expires), None),
            _ => {
                let seen = self.updater.snapshot().map(|snapshot| snapshot.value.clone());
                (self.updater.replace(value.clone(), expires), seen)
            }
        };
        let action = match request.is_fetch() {
            true => RegisterAction::Read,
            false => RegisterAction::Write { expects, value, expires: ttl.map(|ttl| now + ttl) },
        };
        let register = &mut history.registers[newest];
        let (index, result) = (register.operations.len(), RegisterResult::Unknown);
        register.operations.push(RegisterOperation { started: now, ended: Moment::NEVER, action, result });
        let write = Write {
            key: register.key.clone(),
            mutation: Mutation::Replace(request),
            operation: self.session.next_operation(node_time, &mut self.rng),
            attempt: 0,
            w: Level::Majority,
            sloppy: false,
        };
        Some(Step { index, write, attempts: Attempts::default(), refusal: None })
    }

    /// Records the final response to the step.
    fn end(&mut self, response: Written, now: Moment, history: &mut History) {
        let Some(Step { index, write: Write { mutation: Mutation::Replace(request), .. }, .. }) =
            self.awaited.take()
        else {
            return;
        };
        self.updater.on_response(request, &response);
        let operation = &mut history.registers[self.register].operations[index];
        operation.ended = now;
        match response.found {
            None => operation.result = RegisterResult::Done(response.dot.map_or(0, |dot| dot.at.0)),
            // A refused step is only a read. Its value leaves the history, so no client may ever see it.
            Some(found) => (operation.action, operation.result) = (RegisterAction::Read, shown(*found)),
        }
    }
}

impl Probe for AtomicClient {
    fn wake(
        &mut self,
        client: usize,
        cluster: &ClusterView<'_>,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Option<Moment> {
        if self.is_stopped {
            return None;
        }
        // The attempts of an abandoned step may still be in flight when the session's next step starts.
        if let Some(step) = self.awaited.take_if(|step| step.attempts.sent() >= ATTEMPTS_MAX)
            && step.attempts.in_doubt() == 0
        {
            history.registers[self.register].operations[step.index].result = RegisterResult::NotApplied;
        }
        let host = self.rng.index(cluster.hosts.len());
        if self.awaited.is_none() {
            self.awaited = self.begin(cluster.now, cluster.time(host), history);
        }
        if let Some(step) = &mut self.awaited {
            self.requests += 1;
            step.attempts.add(self.requests);
            let request = Request::Write(Write { attempt: step.attempts.sent(), ..step.write.clone() });
            // The node's deadline outlasts the client's, so retries overlap with earlier attempts.
            let deadline_ms = 3 * TIMEOUT.as_millis() as u32;
            actions.push(ClientAction::Ask { client, host, id: self.requests, deadline_ms, request });
        }
        // Some retries are early enough to race with an attempt that has met no fault.
        Some(cluster.now + if self.rng.chance(200) { TIMEOUT / 200 } else { TIMEOUT })
    }

    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment> {
        let step = self.awaited.as_mut().filter(|step| step.attempts.includes(id))?;
        let Answer::Written(written) = answer else { return None };
        let response = match written.outcome {
            Outcome::Committed => Some(written),
            Outcome::Unknown => None,
            Outcome::NotApplied => {
                step.attempts.not_applied(id);
                if written.found.is_some() {
                    step.refusal = Some(written);
                }
                step.refusal.take_if(|_| step.attempts.in_doubt() == 0)
            }
        };
        if let Some(response) = response {
            self.end(response, now, history);
        }
        // A short pause claims a reservation, and a long one lets it expire.
        let pause_max = if self.rng.chance(500) { 5 } else { 500 };
        Some(now + Duration::from_millis(self.rng.between(1, pause_max)))
    }

    fn begin_final_phase(&mut self, _history: &mut History) {
        self.stop();
    }

    fn stop(&mut self) {
        self.is_stopped = true;
    }

    fn is_idle(&self) -> bool {
        true
    }
}
