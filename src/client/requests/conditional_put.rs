//! Conditional writes (compare-and-set).

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use starling_core::wire::client::Written;

use super::put::Put;
use crate::client::{Client, bytes_of};
use crate::error::WriteError;
use crate::results::decided::Decided;
use starling_core::causality::{Condition, OperationId};
use starling_core::wire::client::Mutation;

/// A put or delete guarded by a [`Condition`](crate::Condition). Set any options, then await it.
///
/// Created by [`Client::put_if`](crate::Client::put_if) and [`Client::delete_if`](crate::Client::delete_if).
#[derive(Clone)]
#[must_use = "a write does nothing until it is awaited"]
pub struct ConditionalPut(Put);

impl Client {
    /// Writes a value only if `condition` holds (compare-and-set, CAS).
    ///
    /// Conditional writes to a key are linearizable. During a partition, they succeed only on the side that
    /// has a majority of the key's replicas.
    ///
    /// ```no_run
    /// # use starling::client::{Client, Condition, Decided, WriteError};
    /// # async fn example(client: &Client) -> Result<(), WriteError> {
    /// match client.put_if("leader", Condition::Absent, "n1").await? {
    ///     Decided::Done(_) => println!("n1 leads"),
    ///     Decided::NotDone(found) => println!("{:?} leads", found.values),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The first successful conditional write turns the key into a *register*, as an
    /// [atomic update](Client::atomic) does. A register never has siblings, and every write to it needs a
    /// majority. Majority reads of it are linearizable, and [`put_with`](Client::put_with) succeeds only if
    /// the key has not changed since the read. About a minute after a register is deleted or expires, it
    /// becomes a plain key again.
    ///
    /// If the condition fails on a plain key, the key stays plain. Conditional writes are refused for a
    /// counter, a map or a key with siblings.
    pub fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        condition: Condition,
        value: impl Into<Bytes>,
    ) -> ConditionalPut {
        let mutation = Mutation::PutIf { condition, value: value.into(), expires: None, is_lease: false };
        ConditionalPut(self.write(bytes_of(key), mutation))
    }

    /// Like [`put_if`](Client::put_if), for a value that is a lease.
    pub(crate) fn put_lease_if(&self, key: &Bytes, condition: Condition, value: &Bytes) -> ConditionalPut {
        let mutation = Mutation::PutIf { condition, value: value.clone(), expires: None, is_lease: true };
        ConditionalPut(self.write(key.clone(), mutation))
    }

    /// Deletes a key only if `condition` holds. See [`put_if`](Client::put_if).
    pub fn delete_if(&self, key: impl AsRef<[u8]>, condition: Condition) -> ConditionalPut {
        ConditionalPut(self.write(bytes_of(key), Mutation::DeleteIf { condition }))
    }
}

impl ConditionalPut {
    /// Sets the value's time to live; see [`Put::ttl`]. Once the value expires, the key counts as absent.
    pub fn ttl(self, ttl: Duration) -> ConditionalPut {
        ConditionalPut(self.0.ttl(ttl))
    }

    /// See [`Put::idempotency_key`].
    #[doc(hidden)]
    pub fn idempotency_key(self, operation: OperationId) -> ConditionalPut {
        ConditionalPut(self.0.idempotency_key(operation))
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
}

impl IntoFuture for ConditionalPut {
    type Output = Result<Decided, WriteError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.0.decide())
    }
}
