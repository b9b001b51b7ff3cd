//! Clients that read registers and update them with compare-and-set (CAS). Enabled for some seeds.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{
    History, REGISTER_OPERATIONS_MAX, Register, RegisterAction, RegisterOperation, RegisterResult,
};
use starling_client::Put;
use starling_core::causality::{Condition, ContextToken};
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Level, Mutation, Outcome, ReadAnswer};

use super::{Phase, SimClient};

pub(super) const CLIENTS: usize = 3;

const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The longest time to live, in milliseconds. Most values are overwritten or read within that time.
const TTL_MS_MAX: u64 = 5_000;

/// How long some registers are left idle after a delete.
const REST: Duration = Duration::from_secs(5);

/// The number of operations on a register before the clients move to the next. Leaves room for the final
/// reads.
pub(super) const OPERATIONS: usize = REGISTER_OPERATIONS_MAX - 2 * CLIENTS;

struct Swapper {
    sim: SimClient,
    /// The last value and version that the client saw of the newest register.
    seen: Option<(Bytes, u64)>,
    /// The context of the last read or write.
    context: Option<ContextToken>,
    /// Whether some values expire.
    uses_expiry: bool,
}

pub(super) async fn run(sim: SimClient, uses_expiry: bool) {
    let mut swapper = Swapper { sim, seen: None, context: None, uses_expiry };
    while swapper.sim.pause(PAUSE_MAX).await {
        if rests(&swapper.sim.history(), swapper.sim.now()) {
            continue;
        }
        match swapper.choose() {
            (register, Some(writing)) => swapper.write(register, writing).await,
            (register, None) => {
                swapper.read(register, Level::Majority).await;
            }
        }
    }
    // The final reads bring all replicas up to date.
    let _required = swapper.sim.enter(Phase::Final).await;
    let registers = swapper.sim.history().registers.len();
    for register in 0..registers {
        while !swapper.read(register, Level::All).await {
            swapper.sim.pause(PAUSE_MAX).await;
        }
    }
}

impl Swapper {
    /// Chooses a register, and a write or else a read.
    fn choose(&mut self) -> (usize, Option<Writing>) {
        let run = Rc::clone(&self.sim.run);
        let registers = &mut run.history.borrow_mut().registers;
        if registers.last().is_none_or(|register| register.operations.len() >= OPERATIONS) {
            let key = Bytes::from(format!("register {}", registers.len()));
            registers.push(Register { key, ..Register::default() });
            self.seen = None;
        }
        let index = registers.len() - 1;
        // Some registers start as plain values, or get a plain write while the first CAS is in flight.
        let is_plain = |operation: &RegisterOperation| {
            matches!(operation.action, RegisterAction::Write { expects: None, .. })
        };
        let earlier = &registers[index].operations;
        if earlier.len() < 3 && !earlier.iter().any(is_plain) && self.sim.rng.chance(400) {
            return (index, Some((None, None, Some(unique_value(&mut self.sim.rng)))));
        }
        (index, self.sim.rng.chance(650).then(|| self.choose_write(&registers[index])))
    }

    fn choose_write(&mut self, register: &Register) -> Writing {
        let value = self.sim.rng.chance(800).then(|| unique_value(&mut self.sim.rng));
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
            Some(_) if is_surely_one && self.sim.rng.chance(300) => match self.context.clone() {
                context if self.sim.rng.chance(700) => (None, context, value),
                _ => (None, None, None),
            },
            Some((seen, _)) if self.sim.rng.chance(500) => (Some(Condition::Value(seen)), None, value),
            Some((_, version)) => (Some(Condition::Version(version)), None, value),
            None => {
                let value = value.unwrap_or_else(|| unique_value(&mut self.sim.rng));
                (Some(Condition::Absent), None, Some(value))
            }
        }
    }

    /// Returns whether the read succeeded.
    async fn read(&mut self, register: usize, r: Level) -> bool {
        let (key, place) = begin(&self.sim, register, RegisterAction::Read);
        let Some(read) = self.sim.read(&key, r, true).await else { return false };
        let result = self.see(read);
        end(&self.sim, place, result);
        true
    }

    async fn write(&mut self, register: usize, (condition, context, value): Writing) {
        let seen = self.seen.clone().map(|(value, _)| value);
        let expects = match condition {
            Some(Condition::Absent) => Some(None),
            Some(Condition::Value(_) | Condition::Version(_)) => Some(seen),
            None => context.as_ref().map(|_| seen),
        };
        // A register refuses a blind put whatever its current value is, so the refusal is not a failed
        // condition.
        let is_blind = expects.is_none();
        let ttl = draw_ttl(&mut self.sim.rng).filter(|_| value.is_some() && self.uses_expiry);
        let expires = ttl.map(|ttl| self.sim.now() + ttl);
        let (key, place) =
            begin(&self.sim, register, RegisterAction::Write { expects, value: value.clone(), expires });
        let mutation = match condition {
            Some(condition) => Mutation::conditional(value.clone(), condition),
            None => Mutation::plain(value.clone(), context),
        };
        // A conditional write needs a majority whatever its level. A plain one may be a plain key's first write.
        let w =
            if mutation.is_conditional() && self.sim.rng.chance(300) { Level::One } else { Level::Majority };
        let written = ttl.into_iter().fold(self.sim.write(&key, mutation), Put::ttl).w(w).answer().await;
        let result = match (written.outcome, written.found.filter(|_| !is_blind)) {
            (Outcome::Unknown, _) => RegisterResult::Unknown,
            (_, Some(found)) => self.see(*found),
            (Outcome::NotApplied, None) => RegisterResult::NotApplied,
            (Outcome::Committed, None) => {
                let version = written.dot.map_or(0, |dot| dot.at.0);
                (self.context, self.seen) = (written.context, value.map(|value| (value, version)));
                RegisterResult::Done(version)
            }
        };
        end(&self.sim, place, result);
    }

    fn see(&mut self, answer: ReadAnswer) -> RegisterResult {
        let values = answer.values.into_iter().filter_map(|sibling| Some((sibling.value?, sibling.dot.at.0)));
        let values = Vec::from_iter(values);
        (self.context, self.seen) = (answer.context, values.last().cloned());
        RegisterResult::Shown(values)
    }
}

/// The index of a register in the history, and of an operation on that register.
pub(super) type Place = (usize, usize);

/// Records the start of an operation. Returns the register's key.
pub(super) fn begin(sim: &SimClient, register: usize, action: RegisterAction) -> (Bytes, Place) {
    let Register { key, operations } = &mut sim.history().registers[register];
    let (started, ended) = (sim.now(), Moment::NEVER);
    operations.push(RegisterOperation { started, ended, action, result: RegisterResult::Unknown });
    (key.clone(), (register, operations.len() - 1))
}

pub(super) fn end(sim: &SimClient, (register, index): Place, result: RegisterResult) {
    if result != RegisterResult::Unknown {
        let operation = &mut sim.history().registers[register].operations[index];
        (operation.result, operation.ended) = (result, sim.now());
    }
}

pub(super) fn unique_value(rng: &mut Rng) -> Bytes {
    Bytes::from(format!("{:016x}", rng.bits()))
}

pub(super) fn draw_ttl(rng: &mut Rng) -> Option<Duration> {
    rng.chance(250).then(|| Duration::from_millis(rng.between(200, TTL_MS_MAX)))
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
