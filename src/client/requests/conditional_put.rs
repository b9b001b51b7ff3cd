//! Conditional writes (compare-and-set).

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use starling_core::wire::client::{ReadAnswer, Written};

use super::put::Put;
use super::receipt::Receipt;
use crate::error::WriteError;

/// A put or delete guarded by a [`Condition`](crate::Condition). Set any options, then await it.
///
/// Created by [`Client::put_if`](crate::Client::put_if) and [`Client::delete_if`](crate::Client::delete_if).
#[derive(Clone)]
#[must_use = "a write does nothing until it is awaited"]
pub struct ConditionalPut(Put);

/// The result of a conditional write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decided {
    /// The condition held and the write was committed.
    Done(Receipt),
    /// The condition did not hold. Nothing was changed.
    NotDone(Found),
}

/// The state of a key at the time a condition on it failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The key's current values; empty if the key is absent. There is more than one only if values were
    /// written concurrently before the key's first conditional write.
    pub values: Vec<Bytes>,
    /// The version of the newest value, for [`Condition::Version`](crate::Condition::Version).
    pub version: Option<u64>,
}

impl Decided {
    /// Returns whether the write was committed.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self, Decided::Done(_))
    }
}

impl ConditionalPut {
    pub(crate) fn new(put: Put) -> ConditionalPut {
        ConditionalPut(put)
    }

    /// Sets the value's time to live; see [`Put::ttl`]. Once the value expires, the key counts as absent.
    pub fn ttl(self, ttl: Duration) -> ConditionalPut {
        ConditionalPut(self.0.ttl(ttl))
    }

    /// See [`Put::repeating`].
    #[doc(hidden)]
    pub fn repeating(self, operation: crate::OperationId) -> ConditionalPut {
        ConditionalPut(self.0.repeating(operation))
    }

    /// Sets the time limit, including retries; see [`Put::deadline`].
    pub fn deadline(self, deadline: Duration) -> ConditionalPut {
        ConditionalPut(self.0.deadline(deadline))
    }

    /// Sets the maximum number of attempts; see [`Put::attempts`].
    pub fn attempts(self, max: u32) -> ConditionalPut {
        ConditionalPut(self.0.attempts(max))
    }

    /// Sets how long to wait for unavailable replicas; see [`Put::wait_for_owners`].
    pub fn wait_for_owners(self, at_most: Duration) -> ConditionalPut {
        ConditionalPut(self.0.wait_for_owners(at_most))
    }

    /// Runs the write and returns the result as a protocol response, for proxies and gateways; see
    /// [`Put::answer`].
    pub async fn answer(self) -> Written {
        self.0.answer().await
    }

    async fn run(self) -> Result<Decided, WriteError> {
        self.0.decide().await
    }
}

impl IntoFuture for ConditionalPut {
    type Output = Result<Decided, WriteError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl From<ReadAnswer> for Found {
    fn from(answer: ReadAnswer) -> Found {
        Found {
            version: answer.values.last().map(|newest| newest.dot.at.0),
            values: answer.values.into_iter().filter_map(|sibling| sibling.value).collect(),
        }
    }
}
