//! Transactions that consist of conditions and writes.

use std::collections::BTreeMap;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use starling_core::causality::{Condition, OperationId};

use super::transaction::Transaction;
use crate::atomic::call::Access;
use crate::client::{Client, bytes_of};
use crate::error::WriteError;
use crate::results::decided::Found;
use crate::transaction::entries::Entries;
use crate::transaction::request::Run;

/// Writes that take effect together, provided that all conditions hold. Created by [`Client::when`].
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is awaited"]
pub struct When {
    transaction: Transaction,
    clauses: Clauses,
    operation: Option<OperationId>,
}

#[derive(Clone, Debug, Default, Serialize)]
struct Clauses {
    conditions: Vec<(Bytes, Condition)>,
    /// Each key's value and TTL, or `None` to delete it.
    writes: BTreeMap<Bytes, Option<(Bytes, Option<Duration>)>>,
}

/// The result of a transaction with conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transacted {
    /// All conditions held, and the writes are committed.
    Done,
    /// Nothing was changed. Has the state of each key with a condition, all from the instant at which one failed.
    NotDone(BTreeMap<Bytes, Found>),
}

impl Transacted {
    /// Returns whether the writes are committed.
    #[must_use]
    pub fn is_done(&self) -> bool {
        *self == Transacted::Done
    }
}

impl Client {
    /// Starts a [transaction](Client::transaction) whose writes depend on this condition, and on any that you add.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use starling::client::Condition;
    ///
    /// let sign_up = client.when("email/ada", Condition::Absent).set("email/ada", "u1").set("user/u1", "Ada");
    /// if !sign_up.await?.is_done() {
    ///     println!("the address is taken");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A key without a condition is not read, and is replaced whatever it holds, as by [`AtomicKey::set`](crate::AtomicKey::set).
    pub fn when(&self, key: impl AsRef<[u8]>, condition: Condition) -> When {
        When { transaction: self.transaction([&key]), clauses: Clauses::default(), operation: None }
            .and(key, condition)
    }
}

impl When {
    /// Adds a condition.
    pub fn and(mut self, key: impl AsRef<[u8]>, condition: Condition) -> When {
        let key = bytes_of(key);
        self.transaction.keys.insert(key.clone(), Access::Update);
        self.clauses.conditions.push((key, condition));
        self
    }

    /// Replaces a key's values, and removes its TTL. If a key is written several times, the last write counts.
    pub fn set(self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> When {
        self.write(bytes_of(key), Some((value.into(), None)))
    }

    /// Like [`set`](When::set), for a value that expires.
    pub fn set_with_ttl(self, key: impl AsRef<[u8]>, value: impl Into<Bytes>, ttl: Duration) -> When {
        self.write(bytes_of(key), Some((value.into(), Some(ttl))))
    }

    /// Deletes a key.
    pub fn delete(self, key: impl AsRef<[u8]>) -> When {
        self.write(bytes_of(key), None)
    }

    fn write(mut self, key: Bytes, value: Option<(Bytes, Option<Duration>)>) -> When {
        self.transaction.keys.entry(key.clone()).or_insert(Access::Overwrite);
        self.clauses.writes.insert(key, value);
        self
    }

    /// Makes the transaction take effect at most once; see [`Transaction::run_once`]. A repetition is
    /// [done](Transacted::Done), even though the conditions may no longer hold.
    pub fn idempotency_key(self, operation: OperationId) -> When {
        When { operation: Some(operation), ..self }
    }

    /// Sets the time limit; see [`Transaction::deadline`].
    pub fn deadline(self, deadline: Duration) -> When {
        When { transaction: self.transaction.deadline(deadline), ..self }
    }

    /// Sets how long to wait for unavailable replicas; see [`Put::wait_for_owners`](crate::Put::wait_for_owners).
    pub fn wait_for_owners(self, at_most: Duration) -> When {
        When { transaction: self.transaction.wait_for_owners(at_most), ..self }
    }
}

impl Clauses {
    fn apply(&self, entries: &mut Entries) -> (Run, Transacted) {
        let holds = |(key, condition): &(Bytes, Condition)| match entries.stored.get(key) {
            Some(found) => found.satisfies(condition),
            None => Found { values: Vec::from_iter(entries[key].value().cloned()), version: None }
                .satisfies(condition),
        };
        if !self.conditions.iter().all(holds) {
            // A value that this batch has yet to store has no version.
            let found = |(key, _): &(Bytes, Condition)| Some((key.clone(), entries.stored.get(key)?.clone()));
            let found: Option<BTreeMap<Bytes, Found>> = self.conditions.iter().map(found).collect();
            let run = if found.is_some() { Run::Failed } else { Run::Deferred };
            return (run, Transacted::NotDone(found.unwrap_or_default()));
        }
        for (key, value) in &self.writes {
            let entry = &mut entries[key];
            match value {
                Some((value, ttl)) => entry.overwrite(value.clone(), ttl.map(|ttl| entry.now().plus(ttl))),
                None => entry.delete(),
            }
            // A key that was not read only seems absent.
            entry.is_changed = true;
        }
        (Run::Succeeded, Transacted::Done)
    }
}

impl IntoFuture for When {
    type Output = Result<Transacted, WriteError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let When { transaction, clauses, operation } = self;
        let operation = operation.map(|operation| operation.of_request(&clauses));
        Box::pin(async move {
            Ok(transaction
                .call(operation, move |entries| clauses.apply(entries))
                .await?
                .unwrap_or(Transacted::Done))
        })
    }
}
