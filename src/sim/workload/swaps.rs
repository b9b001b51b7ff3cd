//! Clients that read registers and update them with compare-and-set (CAS). Enabled for some seeds.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{
    History, REGISTER_OPERATIONS_MAX, Register, RegisterAction, RegisterOperation, RegisterResult,
};
use starling_core::causality::{Condition, ContextToken, OperationId};
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{
    Answer, Level, Mutation, Outcome, Read, ReadAnswer, Request, Write, Written,
};

use super::probe::{Attempts, Phase, Probe};
use super::{ClientAction, ClusterView};

/// Selects these clients' independent random stream.
pub(super) const STREAM: u64 = 0x7377_6170;

const CLIENTS: u64 = 3;

/// How long a client waits for a response before retrying.
pub(super) const TIMEOUT: Duration = Duration::from_millis(900);

/// The longest time to live, in milliseconds. Most values are overwritten or read within that time.
pub(super) const TTL_MS_MAX: u64 = 5_000;

/// The maximum number of attempts per operation.
pub(super) const ATTEMPTS_MAX: u32 = 6;

/// How long some registers are left idle after a delete.
const REST: Duration = Duration::from_secs(5);

/// The number of operations on a register before the clients move to the next. Leaves room for the final
/// reads.
pub(super) const OPERATIONS: usize = REGISTER_OPERATIONS_MAX - 2 * CLIENTS as usize;

pub(super) struct Swapper {
    rng: Rng,
    requests: u64,
    awaited: Option<Pending>,
    /// The last value and version that the client saw of the newest register.
    seen: Option<(Bytes, u64)>,
    /// The context of the last read or write.
    context: Option<ContextToken>,
    phase: Phase,
    /// Whether some values expire.
    uses_expiry: bool,
}

/// The operation in flight.
struct Pending {
    /// The index of the register in the history, and of the operation on the register.
    place: (usize, usize),
    request: Request,
    nonce: u64,
    /// The operation id, timestamped by the node that received the first attempt.
    operation: Option<OperationId>,
    attempts: Attempts,
    /// The key's current state, as reported by an attempt whose condition failed.
    found: Option<ReadAnswer>,
}

impl Swapper {
    /// The clients of a run.
    pub(super) fn all(seed: u64, uses_expiry: bool) -> impl Iterator<Item = Box<dyn Probe>> {
        (0..CLIENTS).map(move |number| -> Box<dyn Probe> {
            Box::new(Swapper {
                rng: Rng::from_number(seed.wrapping_add(number)),
                requests: 0,
                awaited: None,
                seen: None,
                context: None,
                phase: Phase::Running,
                uses_expiry,
            })
        })
    }

    /// Chooses the next operation.
    fn begin(&mut self, now: Moment, history: &mut History) -> Pending {
        let is_full = |register: &Register| register.operations.len() >= OPERATIONS;
        let mut action = None;
        if self.phase.unread().is_none() && history.registers.last().is_none_or(is_full) {
            let key = Bytes::from(format!("register {}", history.registers.len()));
            history.registers.push(Register { key, ..Register::default() });
            self.seen = None;
        }
        let register = self.phase.unread().unwrap_or(history.registers.len() - 1);
        // Some registers start as plain values, or get a plain write while the first CAS is in flight.
        let is_plain = |operation: &RegisterOperation| {
            matches!(operation.action, RegisterAction::Write { expects: None, .. })
        };
        let earlier = &history.registers[register].operations;
        if self.phase.unread().is_none()
            && earlier.len() < 3
            && !earlier.iter().any(is_plain)
            && self.rng.chance(400)
        {
            action = Some((None, None, Some(self.value())));
        }
        let key = history.registers[register].key.clone();
        if action.is_none() && self.phase.unread().is_none() && self.rng.chance(650) {
            action = Some(self.choose_write(&history.registers[register]));
        }
        let nonce = self.rng.bits();
        let (recorded, request) = match action {
            None => {
                // The final reads bring all replicas up to date.
                let r = if self.phase.unread().is_some() { Level::All } else { Level::Majority };
                (RegisterAction::Read, Request::Read(Read { key, r, atomic: true }))
            }
            Some((condition, context, value)) => {
                let seen = self.seen.clone().map(|(value, _)| value);
                let expects = match condition {
                    Some(Condition::Absent) => Some(None),
                    Some(Condition::Value(_) | Condition::Version(_)) => Some(seen),
                    None => context.as_ref().map(|_| seen),
                };
                let operation = OperationId { started: Default::default(), nonce };
                let expires = value.is_some() && self.uses_expiry && self.rng.chance(250);
                let ttl = expires.then(|| Duration::from_millis(self.rng.between(200, TTL_MS_MAX)));
                let mutation = match condition {
                    Some(condition) => Mutation::conditional(value.clone(), condition),
                    None => Mutation::plain(value.clone(), context),
                };
                let (mutation, w) = (mutation.with_ttl(ttl), Level::Majority);
                let write = Write { key, mutation, operation, attempt: 0, w, sloppy: false };
                let expires = ttl.map(|ttl| now + ttl);
                (RegisterAction::Write { expects, value, expires }, Request::Write(write))
            }
        };
        let operations = &mut history.registers[register].operations;
        operations.push(RegisterOperation {
            started: now,
            ended: Moment::NEVER,
            action: recorded,
            result: RegisterResult::Unknown,
        });
        Pending {
            place: (register, operations.len() - 1),
            request,
            nonce,
            operation: None,
            attempts: Attempts::default(),
            found: None,
        }
    }

    /// A unique value.
    fn value(&mut self) -> Bytes {
        Bytes::from(format!("{:016x}", self.rng.bits()))
    }

    fn choose_write(&mut self, register: &Register) -> Writing {
        let value = self.rng.chance(800).then(|| self.value());
        let is_of_register = |seen: &&(Bytes, u64)| {
            let shows = |operation: &RegisterOperation| match &operation.action {
                RegisterAction::Write { value, .. } => value.as_ref() == Some(&seen.0),
                RegisterAction::Read => false,
            };
            register.operations.iter().any(shows)
        };
        // Send a plain write only if the key is certainly still a register. Once tombstone GC has turned it
        // back into a plain key, a plain write no longer follows the rules for registers.
        let is_surely_one =
            register.operations.iter().any(is_decided) && !register.operations.iter().any(ends);
        match self.seen.as_ref().filter(is_of_register).cloned() {
            Some(_) if is_surely_one && self.rng.chance(300) => match self.context.clone() {
                context if self.rng.chance(700) => (None, context, value),
                _ => (None, None, None),
            },
            Some((seen, _)) if self.rng.chance(500) => (Some(Condition::Value(seen)), None, value),
            Some((_, version)) => (Some(Condition::Version(version)), None, value),
            None => {
                let value = value.unwrap_or_else(|| self.value());
                (Some(Condition::Absent), None, Some(value))
            }
        }
    }

    /// Ends the current operation with this result.
    fn end(&mut self, result: RegisterResult, now: Moment, history: &mut History) {
        let Some(pending) = self.awaited.take() else { return };
        let operation = &mut history.registers[pending.place.0].operations[pending.place.1];
        match (&result, &operation.action) {
            (RegisterResult::Shown(values), _) => self.seen = values.last().cloned(),
            (RegisterResult::Done(version), RegisterAction::Write { value, .. }) => {
                self.seen = value.clone().map(|value| (value, *version));
            }
            _ => {}
        }
        let is_known = result != RegisterResult::Unknown;
        (operation.result, operation.ended) = (result, if is_known { now } else { Moment::NEVER });
        if is_known {
            self.phase.advance(history.registers.len());
        }
    }

    /// Stops waiting for the current operation and records it as *unknown* if an attempt may still take
    /// effect, or else as *not applied*.
    fn give_up(&mut self, now: Moment, history: &mut History) {
        let is_unknown = self.awaited.as_ref().is_some_and(|pending| pending.attempts.in_doubt() > 0);
        let result = if is_unknown { RegisterResult::Unknown } else { RegisterResult::NotApplied };
        self.end(result, now, history);
    }

    fn written(&mut self, id: u64, written: Written, now: Moment, history: &mut History) {
        let Some(pending) = &mut self.awaited else { return };
        // A register refuses a blind put whatever its current value is, so the refusal is not a failed
        // condition.
        let is_blind = matches!(
            &pending.request,
            Request::Write(Write {
                mutation: Mutation::Put { context: None, .. } | Mutation::Delete { context: None },
                ..
            })
        );
        match (written.outcome, written.found.filter(|_| !is_blind)) {
            (Outcome::Committed, None) => {
                self.context = written.context;
                let version = written.dot.map_or(0, |dot| dot.at.0);
                return self.end(RegisterResult::Done(version), now, history);
            }
            (Outcome::Committed, Some(found)) => {
                self.context.clone_from(&found.context);
                return self.end(shown(*found), now, history);
            }
            (Outcome::NotApplied, found) => {
                pending.attempts.not_applied(id);
                pending.found = found.map(|found| *found).or(pending.found.take());
            }
            (Outcome::Unknown, _) => {}
        }
        if pending.attempts.in_doubt() == 0
            && let Some(found) = pending.found.take()
        {
            self.context.clone_from(&found.context);
            self.end(shown(found), now, history);
        }
    }
}

/// A write's condition, context and value.
type Writing = (Option<Condition>, Option<ContextToken>, Option<Bytes>);

/// Whether the operation is a successful CAS.
fn is_decided(operation: &RegisterOperation) -> bool {
    let is_conditional = matches!(operation.action, RegisterAction::Write { expects: Some(_), .. });
    is_conditional && matches!(operation.result, RegisterResult::Done(_))
}

/// Whether the key may be absent after an operation.
fn ends(operation: &RegisterOperation) -> bool {
    matches!(
        operation.action,
        RegisterAction::Write { value: None, .. } | RegisterAction::Write { expires: Some(_), .. }
    )
}

/// Whether the newest register should be left idle after a delete, so that some registers are
/// garbage-collected before they are written again.
pub(super) fn rests(history: &History, now: Moment) -> bool {
    let Some(last) = history.registers.last().and_then(|register| register.operations.last()) else {
        return false;
    };
    let is_deletion = matches!(last.action, RegisterAction::Write { value: None, .. });
    let is_recent = now.since(last.ended) < REST;
    history.registers.len() % 3 == 1
        && is_deletion
        && matches!(last.result, RegisterResult::Done(_))
        && is_recent
}

pub(super) fn shown(answer: ReadAnswer) -> RegisterResult {
    let value = |sibling: starling_core::causality::Sibling| Some((sibling.value?, sibling.dot.at.0));
    RegisterResult::Shown(answer.values.into_iter().filter_map(value).collect())
}

impl Probe for Swapper {
    fn wake(
        &mut self,
        client: usize,
        cluster: &ClusterView<'_>,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Option<Moment> {
        if self.requests == 0 {
            // The planted-bug search fixes these clients' seed, so mix in the time to vary them between runs.
            self.rng = Rng::from_number(self.rng.bits() ^ cluster.now.0);
        }
        if self.awaited.as_ref().is_some_and(|pending| pending.attempts.sent() >= ATTEMPTS_MAX) {
            self.give_up(cluster.now, history);
        }
        if self.awaited.is_none() && self.phase == Phase::Stopped {
            return None;
        }
        if self.awaited.is_none() && self.phase.unread().is_none() && rests(history, cluster.now) {
            return Some(cluster.now + TIMEOUT);
        }
        let mut pending = match self.awaited.take() {
            Some(pending) => pending,
            None => self.begin(cluster.now, history),
        };
        self.requests += 1;
        let host = self.rng.index(cluster.hosts.len());
        let nonce = pending.nonce;
        let operation =
            *pending.operation.get_or_insert_with(|| OperationId { started: cluster.time(host), nonce });
        pending.attempts.add(self.requests);
        if let Request::Write(write) = &mut pending.request {
            (write.operation, write.attempt) = (operation, pending.attempts.sent());
        }
        let request = pending.request.clone();
        self.awaited = Some(pending);
        // The node's deadline outlasts the client's, so retries overlap with earlier attempts.
        let deadline_ms = 3 * TIMEOUT.as_millis() as u32;
        actions.push(ClientAction::Ask { client, host, id: self.requests, deadline_ms, request });
        Some(cluster.now + TIMEOUT)
    }

    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment> {
        let pause = Duration::from_millis(self.rng.between(1, 250));
        if self.awaited.as_ref().is_none_or(|pending| !pending.attempts.includes(id)) {
            return None;
        }
        match answer {
            Answer::Read(read) if read.available => {
                self.context.clone_from(&read.context);
                self.end(shown(read), now, history);
            }
            Answer::Written(written) => self.written(id, written, now, history),
            _ => {}
        }
        Some(now + pause)
    }

    fn begin_final_phase(&mut self, history: &mut History) {
        if self.awaited.is_some() {
            self.end(RegisterResult::Unknown, Moment::NEVER, history);
        }
        self.phase = Phase::final_reads(history.registers.len());
    }

    fn stop(&mut self) {
        self.phase = Phase::Stopped;
    }

    fn is_idle(&self) -> bool {
        self.phase.unread().is_none()
    }
}
