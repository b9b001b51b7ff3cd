//! Transactions that consist of conditions and writes.

use std::collections::BTreeMap;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Condition, OperationId};
use starling_core::clauses::{Clauses, KeyAction};

use super::transaction::Transaction;
use crate::client::{Client, bytes_of};
use crate::error::WriteError;
use crate::results::decided::Found;
use crate::transaction::clauses::{self, Concluded};

/// Writes that take effect together, provided that all conditions hold. Created by [`Client::when`].
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is awaited"]
pub struct When {
    transaction: Transaction,
    clauses: Clauses,
    operation: Option<OperationId>,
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
        self.with_clauses(Clauses::default()).and(key, condition)
    }

    #[doc(hidden)]
    pub fn with_clauses(&self, clauses: Clauses) -> When {
        When { transaction: self.transaction(None::<Bytes>), clauses, operation: None }
    }
}

impl When {
    /// Adds a condition.
    pub fn and(mut self, key: impl AsRef<[u8]>, condition: Condition) -> When {
        self.clauses.conditions.push((bytes_of(key), condition));
        self
    }

    /// Replaces a key's values, and removes its TTL. If a key is written several times, the last write counts.
    pub fn set(self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> When {
        self.then(key, KeyAction::Set { value: value.into(), ttl: None })
    }

    /// Like [`set`](When::set), for a value that expires.
    pub fn set_with_ttl(self, key: impl AsRef<[u8]>, value: impl Into<Bytes>, ttl: Duration) -> When {
        self.then(key, KeyAction::Set { value: value.into(), ttl: Some(ttl) })
    }

    /// Deletes a key.
    pub fn delete(self, key: impl AsRef<[u8]>) -> When {
        self.then(key, KeyAction::Delete)
    }

    fn then(mut self, key: impl AsRef<[u8]>, action: KeyAction) -> When {
        self.clauses.actions.push((bytes_of(key), action));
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

    /// Runs the transaction, and returns the effect of each action too.
    #[doc(hidden)]
    pub async fn conclude(self) -> Result<Concluded, WriteError> {
        let When { mut transaction, clauses, operation } = self;
        transaction.keys = clauses::keys_of(&clauses);
        let operation = operation.map(|operation| operation.of_request(&clauses));
        let ran = transaction.call(operation, None, move |entries| clauses::apply(&clauses, entries)).await?;
        ran.unwrap_or(Ok(Concluded::Repeated))
    }
}

impl IntoFuture for When {
    type Output = Result<Transacted, WriteError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            Ok(match self.conclude().await? {
                Concluded::Done(_) | Concluded::Repeated => Transacted::Done,
                Concluded::NotDone(found) => Transacted::NotDone(found),
            })
        })
    }
}
