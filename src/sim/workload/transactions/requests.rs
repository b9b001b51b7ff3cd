//! Runs one request on a group of keys, and records it as a transaction.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::transactions::{Transaction, Values, appended};
use starling_client::{AtomicEntry, Condition, Entries, OperationId, Reading, Transacted, WriteError};
use starling_core::time::Moment;
use starling_core::wire::client::{Level, Outcome};

use super::Shared;
use crate::platform::lock;
use crate::workload::SimClient;

/// A transaction's function.
#[derive(Clone)]
pub(super) struct Program {
    pub(super) id: Bytes,
    pub(super) edits: BTreeMap<Bytes, Edit>,
    pub(super) ttl: Option<Duration>,
    /// Whether the function returns an error after its edits.
    pub(super) fails: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Edit {
    Read,
    Append,
    Overwrite,
    Delete,
    /// Deletes a value, or creates one.
    Toggle,
}

/// The reads and writes of a function's last run.
type LastRun = Arc<Mutex<(Values, Values)>>;

impl Program {
    /// The key's new value, or `None` if it stays as it is.
    fn write(&self, edit: Edit, old: Option<&Bytes>) -> Option<Option<Bytes>> {
        match edit {
            Edit::Read => None,
            Edit::Append => Some(Some(appended(old, &self.id))),
            Edit::Overwrite => Some(Some(self.id.clone())),
            Edit::Delete => Some(None),
            Edit::Toggle => Some(old.is_none().then(|| self.id.clone())),
        }
    }

    fn apply(
        &self,
        edit: Edit,
        key: &Bytes,
        entry: &mut AtomicEntry,
        (reads, writes): &mut (Values, Values),
    ) {
        let old = if entry.has_siblings() { Some("siblings".into()) } else { entry.value().cloned() };
        let write = self.write(edit, old.as_ref()).filter(|new| *new != old);
        match &write {
            Some(Some(value)) => entry.overwrite(value.clone(), self.ttl.map(|ttl| entry.now().plus(ttl))),
            Some(None) => entry.delete(),
            None => {}
        }
        reads.insert(key.clone(), old);
        writes.extend(write.map(|new| (key.clone(), new)));
    }

    fn apply_all(&self, entries: &mut Entries, run: &mut (Values, Values)) {
        *run = Default::default();
        self.edits.iter().for_each(|(key, edit)| self.apply(*edit, key, &mut entries[key], run));
    }
}

pub(super) struct Requests<'a> {
    pub(super) sim: &'a SimClient,
    pub(super) shared: &'a RefCell<Shared>,
    pub(super) group: usize,
    /// Whether the client has no other requests, with which this one could form a batch.
    pub(super) is_alone: bool,
}

impl Requests<'_> {
    pub(super) async fn get(&self, key: &Bytes) {
        let started = self.sim.now();
        if let Ok(reading) = self.sim.get(key, Level::Majority, false).await {
            self.record_read(started, values_of(&[reading]).collect());
        }
    }

    /// Returns whether the read succeeded.
    pub(super) async fn get_many(&self, keys: &[Bytes]) -> bool {
        let started = self.sim.now();
        let readings = self.sim.client.get_many(keys).consistent().await;
        readings.map(|readings| self.record_read(started, values_of(&readings).collect())).is_ok()
    }

    /// The keys that were not busy must have had their values at one instant.
    pub(super) async fn read_tentatively(&self, keys: &[Bytes]) {
        let started = self.sim.now();
        if let Ok((readings, _)) = self.sim.client.read_tentatively(keys.to_vec()).await {
            self.record_read(started, values_of(&readings).collect());
        }
    }

    pub(super) async fn list(&self, prefix: &str, keys: &[Bytes]) {
        let started = self.sim.now();
        if let Ok(readings) = self.sim.client.list(prefix).consistent().await {
            let absent = keys.iter().map(|key| (key.clone(), None));
            self.record_read(started, absent.chain(values_of(&readings)).collect());
        }
    }

    /// A plain set or delete.
    pub(super) async fn write_plainly(&self, key: &Bytes, value: Option<Bytes>) -> Outcome {
        let (index, client) = (self.begin(None), &self.sim.client);
        let write = match &value {
            Some(value) => client.put_blind(key, value.clone()).replacing_current(),
            None => client.delete(key),
        };
        let outcome = self.sim.send(key, write, Level::Majority, false).await.outcome;
        self.end(index, outcome, (Values::new(), [(key.clone(), value)].into()))
    }

    /// Adds one to a counter, which then has this sum.
    pub(super) async fn increment(&self, key: &Bytes, sum: u64) -> Outcome {
        let index = self.begin(None);
        let outcome =
            self.sim.send(key, self.sim.client.increment(key, 1), Level::Majority, false).await.outcome;
        self.end(index, outcome, (Values::new(), [(key.clone(), Some(sum.to_string().into()))].into()))
    }

    /// Appends with an atomic update.
    pub(super) async fn update(&self, key: &Bytes, program: &Program) {
        let (index, last_run) = (self.begin(Some(program)), LastRun::default());
        let (run, program, name) = (Arc::clone(&last_run), program.clone(), key.clone());
        let function =
            move |entry: &mut AtomicEntry| program.apply(Edit::Append, &name, entry, &mut lock(&run));
        let outcome = outcome_of(&self.sim.client.atomic(key).update(function).await);
        self.end(index, outcome, lock(&last_run).clone());
    }

    pub(super) async fn overwrite(&self, key: &Bytes, program: &Program) {
        let index = self.begin(Some(program));
        let outcome = outcome_of(&self.sim.client.atomic(key).set(program.id.clone(), program.ttl).await);
        self.end(index, outcome, (Values::new(), [(key.clone(), Some(program.id.clone()))].into()));
    }

    /// Runs the program on the condition that the keys which it reads have their `known` values.
    pub(super) async fn when(&self, program: &Program, known: &Values) {
        let (mut reads, mut writes) = (Values::new(), Values::new());
        for (key, edit) in &program.edits {
            let old = known.get(key).cloned().flatten();
            writes.extend(program.write(*edit, old.as_ref()).map(|new| (key.clone(), new)));
            // Only the first key always has a condition, so that many of these transactions succeed.
            if reads.is_empty() || matches!(edit, Edit::Read | Edit::Append | Edit::Toggle) {
                reads.insert(key.clone(), old);
            }
        }
        let mut conditions =
            reads.iter().map(|(key, old)| (key, old.clone().map_or(Condition::Absent, Condition::Value)));
        let Some((key, condition)) = conditions.next() else { return };
        let when =
            conditions.fold(self.sim.client.when(key, condition), |when, (key, next)| when.and(key, next));
        let when = writes.iter().fold(when, |when, (key, value)| match (value.clone(), program.ttl) {
            (Some(value), Some(ttl)) => when.set_with_ttl(key, value, ttl),
            (Some(value), None) => when.set(key, value),
            (None, _) => when.delete(key),
        });
        let index = self.begin(Some(program));
        let result = when.await;
        if let Ok(Transacted::NotDone(found)) = &result {
            let found =
                Values::from_iter(found.iter().map(|(key, found)| (key.clone(), one_value(&found.values))));
            // If all conditions hold, the checker expects the writes.
            writes.retain(|_, _| found == reads);
            reads = found;
        }
        self.end(index, outcome_of(&result), (reads, writes));
    }

    /// The history models an idempotency key as one more key, which a transaction must find absent, and writes.
    pub(super) async fn run(&self, program: &Program, operation: Option<OperationId>) -> Outcome {
        let (started, index, last_run) = (self.sim.now(), self.begin(Some(program)), LastRun::default());
        let transaction = self.sim.client.transaction(program.edits.keys());
        let (run, program) = (Arc::clone(&last_run), program.clone());
        // An error without a cause is the function's own.
        let function = move |entries: &mut Entries| -> Result<(), Option<WriteError>> {
            let run = &mut *lock(&run);
            program.apply_all(entries, run);
            run.1.retain(|_, _| !program.fails);
            if program.fails { Err(None) } else { Ok(()) }
        };
        let result = match operation {
            Some(operation) => transaction.run_once(operation, function).await,
            None => transaction.run(function).await.map(Some),
        };
        let (mut reads, mut writes) = lock(&last_run).clone();
        if let Some(operation) = operation {
            let (mark, applied) =
                (Bytes::from(format!("operation {:x}", operation.nonce)), Some("applied".into()));
            reads.insert(mark.clone(), None);
            writes.extend((!writes.is_empty()).then(|| (mark.clone(), applied.clone())));
            if result == Ok(None) {
                self.record_read(started, [(mark, applied)].into());
            }
        }
        let outcome = match result {
            Ok(Some(())) | Err(None) => Outcome::Committed,
            // The run that has taken effect may be this one.
            Ok(None) => Outcome::Unknown,
            Err(Some(error)) => outcome_of::<()>(&Err(error)),
        };
        if operation.is_some() {
            // A watch cannot report the extra key.
            self.sim.history().key_groups[self.group].transactions[index].is_watchable = false;
        }
        self.end(index, outcome, (reads, writes))
    }

    /// Runs the program as the Redis gateway runs a batch, which does not read the keys that it overwrites.
    pub(super) async fn run_tentatively(&self, program: &Program) {
        let (index, last_run) = (self.begin(Some(program)), LastRun::default());
        let is_unread = |key: &Bytes| program.edits[key] == Edit::Overwrite;
        let overwritten = program.edits.keys().filter(|key| is_unread(key)).cloned();
        let transaction = self.sim.client.transaction(program.edits.keys()).overwriting(overwritten);
        let (run, own) = (Arc::clone(&last_run), program.clone());
        let function = move |entries: &mut Entries| own.apply_all(entries, &mut lock(&run));
        let outcome = match transaction.run_tentatively(function).await {
            Ok(Err(_)) => Outcome::NotApplied,
            result => outcome_of(&result),
        };
        let (mut reads, writes) = lock(&last_run).clone();
        reads.retain(|key, _| !is_unread(key));
        self.end(index, outcome, (reads, writes));
    }

    /// Adds a write to the history, and returns its index. A plain write has no program.
    fn begin(&self, program: Option<&Program>) -> usize {
        let (ttl, is_watchable) =
            (program.and_then(|program| program.ttl), program.is_some() && self.is_alone);
        let transactions = &mut self.sim.history().key_groups[self.group].transactions;
        transactions.push(Transaction {
            ttl,
            is_watchable,
            ..Transaction::new(self.sim.id(), self.sim.now())
        });
        transactions.len() - 1
    }

    fn end(&self, index: usize, outcome: Outcome, (reads, writes): (Values, Values)) -> Outcome {
        if outcome == Outcome::Committed {
            self.shared.borrow_mut().groups[self.group]
                .known
                .extend(reads.clone().into_iter().chain(writes.clone()));
        }
        let transaction = &mut self.sim.history().key_groups[self.group].transactions[index];
        *transaction = Transaction { ended: self.sim.now(), outcome, reads, writes, ..*transaction };
        outcome
    }

    fn record_read(&self, started: Moment, reads: Values) {
        self.shared.borrow_mut().groups[self.group].known.extend(reads.clone());
        let read = Transaction::read(self.sim.id(), (started, self.sim.now()), reads);
        self.sim.history().key_groups[self.group].transactions.push(read);
    }
}

pub(super) fn values_of(readings: &[Reading]) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
    readings.iter().map(|reading| (reading.key().clone(), one_value(reading.values())))
}

/// Joins siblings into a value that nobody has written.
fn one_value(values: &[Bytes]) -> Option<Bytes> {
    (!values.is_empty()).then(|| values.join(&b" | "[..]).into())
}

fn outcome_of<T>(result: &Result<T, WriteError>) -> Outcome {
    match result {
        Ok(_) => Outcome::Committed,
        Err(WriteError::NotApplied { .. }) => Outcome::NotApplied,
        Err(WriteError::Unknown(_)) => Outcome::Unknown,
    }
}
