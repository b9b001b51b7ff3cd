//! Read, then replace.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use starling_core::wire::client::{Code, Level, Problem};

use crate::client::Client;
use crate::client::bytes_of;
use crate::error::WriteError;
use crate::results::decided::Decided;
use crate::results::receipt::Receipt;

/// A write that replaces a key's current values. Set any options, then await it. Created by [`Client::set`].
#[derive(Clone)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Set {
    client: Client,
    key: Bytes,
    value: Bytes,
    w: Level,
    sloppy: bool,
    ttl: Option<Duration>,
    deadline: Duration,
    wait_for_owners: Duration,
}

impl Client {
    /// Sets the value of a key: reads the key, and writes `value` in place of whatever the read returned,
    /// including all siblings, a counter or a lease. If `value` is a number, later increments add to it. If the new
    /// value depends on the old one, use [`update`](Client::update) instead.
    ///
    /// A value that another client writes between the read and the write is kept as a sibling, and
    /// [`Receipt::siblings`] is then more than 1. A key that has had a conditional write cannot have
    /// siblings. On such a key, a concurrent write makes `set` start over, and it keeps trying until its
    /// deadline.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.set("greeting", "hello").await?;
    /// client.set("greeting", "good morning").await?;
    /// assert_eq!(client.get("greeting").await?.values(), ["good morning"]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If the read fails, the error is [`WriteError::NotApplied`].
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Set {
        Set {
            client: self.clone(),
            key: bytes_of(key),
            value: value.into(),
            w: Level::Majority,
            sloppy: false,
            ttl: None,
            deadline: self.cluster.options.deadlines.request,
            wait_for_owners: Duration::MAX,
        }
    }
}

impl Set {
    /// Sets the consistency level of both the read and the write. Default: a majority. With fewer replicas, the
    /// read can miss a value, which then remains as a sibling.
    pub fn w(self, w: Level) -> Set {
        Set { w, ..self }
    }

    /// Uses a sloppy quorum for the write; see [`Put::sloppy`](crate::Put::sloppy). The read then needs only one replica.
    pub fn sloppy(self) -> Set {
        Set { sloppy: true, ..self }
    }

    /// Sets the value's time to live; see [`Put::ttl`](crate::Put::ttl). By default the new value never expires, even if the
    /// value that it replaces had a TTL.
    pub fn ttl(self, ttl: Duration) -> Set {
        Set { ttl: Some(ttl), ..self }
    }

    /// Sets the time limit for the read and the write together. Default:
    /// [`Deadlines::request`](crate::Deadlines::request).
    pub fn deadline(self, deadline: Duration) -> Set {
        Set { deadline, ..self }
    }

    /// Sets how long to wait for unavailable replicas; see [`Put::wait_for_owners`](crate::Put::wait_for_owners).
    pub fn wait_for_owners(self, at_most: Duration) -> Set {
        Set { wait_for_owners: at_most, ..self }
    }

    async fn run(self) -> Result<Receipt, WriteError> {
        let started = self.client.cluster.now();
        let time_left = || self.deadline.saturating_sub(self.client.cluster.now().since(started));
        // The read must not need more replicas than the write.
        let mut r = if self.sloppy { Level::One } else { self.w };
        loop {
            let get = self.client.get(&self.key).r(r).deadline(time_left());
            let reading = get
                .wait_for_owners(self.wait_for_owners)
                .await
                .map_err(|error| WriteError::NotApplied { problem: error.problem().clone() })?;
            let put =
                self.client.put_with(reading.context(), self.value.clone()).replacing_current().w(self.w);
            let put = if self.sloppy { put.sloppy() } else { put };
            let put = if let Some(ttl) = self.ttl { put.ttl(ttl) } else { put };
            match put.deadline(time_left()).wait_for_owners(self.wait_for_owners).decide().await? {
                Decided::Done(receipt) => return Ok(receipt),
                Decided::NotDone(_) if time_left().is_zero() => {
                    let message = "other clients kept changing the key until the deadline";
                    return Err(WriteError::NotApplied { problem: Problem::new(Code::Timeout, message) });
                }
                // The key is a CAS register, and the read was stale. Only a majority read is sure to return
                // the register's current value.
                Decided::NotDone(_) => r = Level::Majority,
            }
        }
    }
}

impl IntoFuture for Set {
    type Output = Result<Receipt, WriteError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
