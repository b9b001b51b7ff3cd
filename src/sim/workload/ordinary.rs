//! The ordinary clients: they read, put and delete plain values, and remember the contexts that they get.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use starling_check::exemptions::Exemption;
use starling_check::history::{Action, Basis, Ending, FinalReads, Operation, Seen, WriteId};
use starling_client::{Put, UpdateError, Updated, WriteError};
use starling_core::causality::{ContextToken, OperationId};
use starling_core::config::Limits;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Level, Mutation, Outcome, ReadAnswer, Written};

use super::{Profile, SimClient, crowded_slots};

/// A prefix deletion excuses the loss of all earlier values of its keys, so it matches at most this many.
const PREFIX_KEYS_MAX: usize = 12;

/// How long the repetition of a write waits for a node to restart.
const RESTART_WAIT_MAX: Duration = Duration::from_secs(8);

/// An operation to execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Read(Level),
    /// A put with the context that the client holds.
    Put,
    PutBlind,
    /// A delete with the context that the client holds.
    Delete,
    /// A delete without a context.
    Sweep,
    /// A put that reads its own context.
    Set,
    /// A read-modify-write that the library runs.
    Update,
    /// A delete of all keys that start with this one.
    DeletePrefix,
    /// A put with an invalid context, which must be refused.
    PutWrong,
    /// Fetches the records of all replicas until they are equal.
    Compare,
}

/// A context, and the writes whose values the client saw with it.
#[derive(Clone)]
pub(super) struct HeldContext {
    token: ContextToken,
    shown: BTreeSet<WriteId>,
}

/// The last context that a client got for each key.
pub(super) type Contexts = Rc<RefCell<BTreeMap<Bytes, HeldContext>>>;

pub(super) struct Ordinary {
    pub(super) sim: SimClient,
    pub(super) profile: Profile,
    pub(super) held: Contexts,
    /// The consistency level, if fixed.
    pub(super) level: Option<Level>,
    /// The deadline of the current operation, if it must succeed.
    pub(super) must_succeed_by: Option<Moment>,
    /// The history indexes of the operation in flight. A prefix deletion has one for each key.
    open: Range<usize>,
}

/// Runs random operations throughout the safety phase.
pub(super) async fn run(sim: SimClient, profile: Profile) {
    let mut client = Ordinary::new(sim, profile);
    while client.sim.pause(client.profile.think_max * client.sim.run.slowdown.get().max(1)).await {
        if client.sim.now() < client.sim.run.idle_until.get() {
            client.sim.sleep_until(client.sim.run.idle_until.get()).await;
            continue;
        }
        let (key, first, second) = client.choose();
        // The write of a read-modify-write depends on its read.
        if client.execute(&key, first).await
            && let Some(second) = second
            && client.sim.pause(Duration::from_millis(2)).await
        {
            client.execute(&key, second).await;
        }
    }
}

impl Ordinary {
    pub(super) fn new(sim: SimClient, profile: Profile) -> Ordinary {
        Ordinary { sim, profile, held: Contexts::default(), level: None, must_succeed_by: None, open: 0..0 }
    }

    /// Chooses a key, and one or two operations on it.
    fn choose(&mut self) -> (Bytes, Step, Option<Step>) {
        let (Profile { keys, weights, .. }, rng) = (&self.profile, &mut self.sim.rng);
        // Draw an upper bound first, so that low-numbered keys are used more often.
        let bound = rng.below(u64::from(*keys)) + 1;
        let key = crowded_slots::name(rng.below(bound), self.profile.page_keys.is_some());
        let (drawn, mut sum) = (rng.below(weights.iter().sum()), 0);
        let choice = weights.iter().position(|weight| {
            sum += weight;
            drawn < sum
        });
        let (knows, read) = (self.held.borrow().contains_key(&key), Step::Read(Level::Majority));
        // The history has no dots for an update's own reads, which the checks of lower levels would need.
        let is_variant = rng.chance(250);
        match choice {
            Some(1) if is_variant && self.profile.odd_level_per_mille == 0 => (key, Step::Update, None),
            Some(2) if is_variant => (key, Step::Set, None),
            Some(5) if is_variant => {
                let shorter = rng.chance(300).then(|| key.slice(..key.len() - 1));
                let is_narrow = |prefix: &Bytes| self.keys_with(prefix).len() <= PREFIX_KEYS_MAX;
                let prefix = shorter.into_iter().chain([key.clone()]).find(is_narrow);
                prefix.map_or((key, Step::Sweep, None), |prefix| (prefix, Step::DeletePrefix, None))
            }
            Some(1) => (key, read, Some(Step::Put)),
            Some(2) => (key, Step::PutBlind, None),
            Some(3) if knows => (key, Step::Put, None),
            Some(4) if knows => (key, Step::Delete, None),
            Some(4) => (key, read, Some(Step::Delete)),
            Some(5) => (key, Step::Sweep, None),
            Some(6) => (key, Step::PutWrong, None),
            _ => (key, read, None),
        }
    }

    /// The keys with this prefix that any ordinary client may use.
    fn keys_with(&self, prefix: &Bytes) -> Vec<Bytes> {
        let name = |number| crowded_slots::name(number, self.profile.page_keys.is_some());
        (0..u64::from(self.profile.keys)).map(name).filter(|key| key.starts_with(prefix)).collect()
    }

    /// Runs an operation and records it. Returns whether the client can go on with the next.
    pub(super) async fn execute(&mut self, key: &Bytes, step: Step) -> bool {
        match step {
            Step::Read(r) => self.read(key, r).await,
            Step::Compare => self.compare(key).await,
            Step::Update => self.update(key).await,
            Step::DeletePrefix => self.delete_prefix(key).await,
            Step::Put | Step::PutBlind | Step::Set | Step::Delete | Step::Sweep | Step::PutWrong => {
                self.write(key, step).await
            }
        }
    }

    async fn read(&mut self, key: &Bytes, r: Level) -> bool {
        let is_final = r == Level::All && self.must_succeed_by.is_some();
        let r = if r == Level::Majority { self.draw_level() } else { r };
        let chosen = match self.draw_option(self.profile.atomic_per_mille) {
            true => Some(true),
            false => (self.level.is_none() && self.draw_option(self.profile.odd_level_per_mille / 2))
                .then_some(false),
        };
        let atomic = chosen.unwrap_or(self.sim.history().is_majority(r));
        let (index, (deadline, attempts)) = (self.begin(key, Action::Read { r, atomic }), self.limits());
        let Ok(reading) =
            self.sim.get(key, r, false).atomic_if_set(chosen).deadline(deadline).attempts(attempts).await
        else {
            self.end(Ending::Unavailable);
            return false;
        };
        self.sim.history().note_quorum(key, self.sim.now(), r, reading.replies().len());
        let read = ReadAnswer::from(reading);
        let seen = Seen::of(&read.values, read.deleted);
        match read.context {
            Some(token) => {
                self.held.borrow_mut().insert(key.clone(), HeldContext { token, shown: seen.ids() })
            }
            None => self.held.borrow_mut().remove(key),
        };
        if is_final {
            self.sim
                .history()
                .final_reads
                .insert(key.clone(), FinalReads { read: index, replicas: Vec::new() });
        }
        self.end(Ending::Answered(seen));
        true
    }

    async fn write(&mut self, key: &Bytes, step: Step) -> bool {
        let (id, deletes) = (self.next_write(), matches!(step, Step::Delete | Step::Sweep));
        let sent = self.held.borrow().get(key).filter(|_| matches!(step, Step::Put | Step::Delete)).cloned();
        let (basis, context) = match &sent {
            _ if step == Step::PutWrong => (Basis::Nothing, Some(self.wrong_token(key))),
            Some(held) => (Basis::Shown(held.shown.clone()), Some(held.token.clone())),
            None if deletes || step == Step::Set => (Basis::CurrentValues, None),
            None => (Basis::Shown(BTreeSet::new()), None),
        };
        let (w, sloppy) = (self.draw_level(), self.draw_option(self.profile.sloppy_per_mille));
        let is_keyed = self.profile.keyed_per_mille > 0 && self.draw_option(self.profile.keyed_per_mille);
        let action = match basis {
            Basis::CurrentValues if deletes && (sloppy || w != Level::All) => {
                Action::Write { id, deletes, basis, w: Level::Majority, sloppy: false }
            }
            _ => Action::Write { id, deletes, basis, w, sloppy },
        };
        let index = self.begin(key, action);
        let (deadline, attempts) = self.limits();
        let value = (!deletes).then(|| id.to_sized_value(self.sim.run.value_size));
        let put = self.sim.write(key, Mutation::plain(value, context)).deadline(deadline);
        let put = if step == Step::Set { put.replacing_current() } else { put };
        let written = match is_keyed {
            true => self.repeat_with_key(key, put, (w, sloppy), attempts).await,
            false => self.sim.send(key, put.attempts(attempts), w, sloppy).await,
        };
        if written.outcome == Outcome::Committed {
            self.remember(key, (!deletes).then_some(id), sent, &written);
            self.sim.history().set_acks(index, written.acks.len());
            self.end(Ending::Committed(written.dot));
            return true;
        }
        self.end(if written.outcome == Outcome::Unknown { Ending::Unknown } else { Ending::NotApplied });
        let history = &mut *self.sim.history();
        // If the clocks are far apart or have stepped back, operations from the future make a record refuse every retry.
        let excuse = match written.problem {
            Some(problem) if self.is_full(problem.code) => Exemption::LowLimits,
            _ if written.outcome == Outcome::Unknown && !history.retries_are_exact => Exemption::WideSkew,
            _ => return false,
        };
        history.excused.extend(history.operations[index].must_succeed_by.take().map(|_| excuse));
        true
    }

    /// Runs `update` or `update_merging`. Each round is a write in the history. Only the last has a known outcome.
    async fn update(&mut self, key: &Bytes) -> bool {
        let (client, merges) = (self.sim.client.clone(), self.sim.rng.chance(300));
        let (this, rounds) = (RefCell::new(&mut *self), Cell::new(0));
        let round = |values: &[Bytes]| {
            rounds.update(|rounds| rounds + 1);
            let mut this = this.borrow_mut();
            let (id, shown) =
                (this.next_write(), values.iter().filter_map(|value| WriteId::of_value(value)).collect());
            this.end(Ending::Unknown);
            this.begin(
                key,
                Action::Write {
                    id,
                    deletes: false,
                    basis: Basis::Shown(shown),
                    w: Level::Majority,
                    sloppy: false,
                },
            );
            id.to_sized_value(this.sim.run.value_size)
        };
        // `change` gets the result of `merge`, if that has run.
        let change = |value: Option<Bytes>| match value {
            Some(merged) if !this.borrow().open.is_empty() => merged,
            value => round(value.as_slice()),
        };
        let result = if merges {
            client.update_merging(key, round, change).await
        } else {
            client.update(key, round).await
        };
        self.end(match &result {
            // A receipt with siblings may be an earlier round's, if the last was refused and another client then merged.
            Ok(Updated::Written(receipt)) if receipt.siblings <= 1 || rounds.get() == 1 => {
                Ending::Committed(receipt.dot)
            }
            Err(UpdateError::Write(WriteError::NotApplied { .. })) => Ending::NotApplied,
            _ => Ending::Unknown,
        });
        result.is_ok()
    }

    /// Each key with the prefix gets a delete in the history, whether or not the deletion finds it.
    async fn delete_prefix(&mut self, prefix: &Bytes) -> bool {
        let first = self.sim.history().operations.len();
        for key in self.keys_with(prefix) {
            let (id, basis) = (self.next_write(), Basis::CurrentValues);
            self.begin(&key, Action::Write { id, deletes: true, basis, w: Level::Majority, sloppy: false });
        }
        self.open.start = first;
        let result = self.sim.client.delete_prefix(prefix).await;
        if result.is_ok() && self.sim.run.real.is_none() {
            self.sim.run.prefix_deletes.borrow_mut().extend(self.open.clone());
        }
        self.end(match &result {
            Ok(_) => Ending::Committed(None),
            Err(error) if error.deleted + error.unknown > 0 => Ending::Unknown,
            _ => Ending::NotApplied,
        });
        result.is_ok()
    }

    fn next_write(&self) -> WriteId {
        self.sim.run.writes.update(|writes| writes + 1);
        WriteId(self.sim.run.writes.get())
    }

    /// Sends a write as an HTTP client would: each attempt is a new request with the same idempotency key.
    async fn repeat_with_key(
        &mut self,
        key: &Bytes,
        put: Put,
        (w, sloppy): (Level, bool),
        requests: u32,
    ) -> Written {
        let operation = OperationId { started: self.sim.client.node_time(), nonce: self.sim.rng.bits() };
        let put = put.idempotency_key(operation).attempts(1);
        let mut written = self.sim.send(key, put.clone(), w, sloppy).await;
        for repeat in (1..requests).take(if written.outcome == Outcome::Unknown { 3 } else { 0 }) {
            let per_mille = self.profile.late_repeats_per_mille;
            if repeat == 1 && per_mille > 0 && self.draw_option(per_mille) {
                self.await_restart().await;
            }
            let again = self.sim.send(key, put.clone(), w, sloppy).await;
            if again.outcome == Outcome::Committed {
                written = again;
                break;
            }
        }
        written
    }

    /// Waits until a node has started, and has had some time to open its slots.
    async fn await_restart(&mut self) {
        let (starts, until) = (self.sim.run.starts.get(), self.sim.now() + RESTART_WAIT_MAX);
        while self.sim.is_running() && self.sim.now() < until {
            let has_restarted = self.sim.run.starts.get() > starts;
            self.sim.pause(Duration::from_millis(500)).await;
            if has_restarted {
                return;
            }
        }
    }

    /// Whether a write was refused only because the seed chose very low limits. With low limits, the operation
    /// ids that a record keeps for deduplication (for up to a minute) can fill the record on their own. With
    /// the default limits, a required write must still succeed.
    fn is_full(&self, code: Code) -> bool {
        matches!(code, Code::RecordTooLarge | Code::TooManySiblings)
            && self.profile.limits != Limits::default()
    }

    /// Keeps the context of a committed write. `put` is `None` for a delete.
    fn remember(&self, key: &Bytes, put: Option<WriteId>, sent: Option<HeldContext>, written: &Written) {
        let Some(token) = written.context.clone() else { return };
        // If the written value is the only sibling, the client has seen everything that the new context
        // covers. Otherwise it has seen only the values that came with the context that it sent.
        let is_echo = sent.as_ref().is_some_and(|held| held.token == token);
        let mut shown = sent.map(|held| held.shown).unwrap_or_default();
        let is_replaced = |id| is_echo && self.sim.history().may_be_replaced(key, id);
        shown.extend(put.filter(|id| written.siblings == 1 && !is_replaced(*id)));
        self.held.borrow_mut().insert(key.clone(), HeldContext { token, shown });
    }

    async fn compare(&mut self, key: &Bytes) -> bool {
        let read = self.begin(key, Action::Compare);
        while self.must_succeed_by.is_some_and(|deadline| self.sim.now() < deadline) {
            if let Ok(explanation) = self.sim.client.explain(key).await {
                let views = explanation.replicas.into_iter();
                let replicas: Vec<_> = views.map(|replica| (replica.node, replica.record.ok())).collect();
                let mut history = self.sim.history();
                let is_equal = history.replicas_since(self.sim.now()).any(|count| count == replicas.len())
                    && replicas.iter().all(|(_, record)| record.is_some() && *record == replicas[0].1);
                let reads = history.final_reads.entry(key.clone());
                reads.or_insert(FinalReads { read, replicas: Vec::new() }).replicas = replicas;
                drop(history);
                if is_equal {
                    self.end(Ending::Equal);
                    return true;
                }
            }
            self.sim.pause(Duration::from_secs(1)).await;
        }
        self.end(Ending::Unavailable);
        false
    }

    fn draw_level(&mut self) -> Level {
        if self.level.is_none() && self.draw_option(self.profile.odd_level_per_mille) {
            return [Level::One, Level::All, Level::Count(2)][self.sim.rng.index(3)];
        }
        self.level.unwrap_or(Level::Majority)
    }

    /// Operations that must succeed use the default options.
    fn draw_option(&mut self, per_mille: u32) -> bool {
        self.must_succeed_by.is_none() && self.sim.rng.chance(per_mille)
    }

    /// The time limit and the maximum number of attempts of the next operation.
    fn limits(&self) -> (Duration, u32) {
        match self.must_succeed_by {
            Some(deadline) => (deadline.since(self.sim.now()), u32::MAX),
            None => (self.profile.deadline, self.profile.attempts_max),
        }
    }

    fn begin(&mut self, key: &Bytes, action: Action) -> usize {
        self.sim.platform.take_requests();
        let operations = &mut self.sim.history().operations;
        let must_succeed_by = self.must_succeed_by;
        operations.push(Operation { attempts: 0, must_succeed_by, ..self.sim.operation(key, action) });
        self.open = operations.len() - 1..operations.len();
        self.open.start
    }

    fn end(&mut self, ending: Ending) {
        let (mut history, attempts) = (self.sim.history(), self.sim.platform.take_requests());
        for operation in history.operations.get_mut(std::mem::take(&mut self.open)).into_iter().flatten() {
            let is_write = matches!(operation.action, Action::Write { .. });
            operation.ending =
                if ending == Ending::Unknown && !is_write { Ending::Unavailable } else { ending.clone() };
            (operation.ended, operation.attempts) = (self.sim.now(), attempts);
        }
    }

    /// A context that every node must refuse for this key, because it belongs to another key or has a flipped
    /// bit.
    fn wrong_token(&mut self, key: &Bytes) -> ContextToken {
        let (held, rng) = (self.held.borrow(), &mut self.sim.rng);
        let others: Vec<&Bytes> = held.keys().filter(|other| *other != key).collect();
        if rng.chance(500)
            && let Some(held) = rng.pick(&others).and_then(|other| held.get(*other))
        {
            return held.token.clone();
        }
        let mut bytes = held.get(key).map_or(vec![1; 40], |held| held.token.as_bytes().to_vec());
        let at = rng.index(bytes.len());
        bytes[at] ^= 1 << rng.below(8);
        ContextToken::from(Bytes::from(bytes))
    }
}

impl Drop for Ordinary {
    /// Records the outcome of an operation whose task is cancelled.
    fn drop(&mut self) {
        self.end(Ending::Unknown);
    }
}
