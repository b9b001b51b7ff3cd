//! The builder of a set.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use starling_core::wire::client::Level;

use super::put::Put;
use crate::client::Client;
use crate::error::WriteError;
use crate::results::receipt::Receipt;

/// A write that replaces a key's current values. Set any options, then await it. Created by [`Client::set`].
#[derive(Clone)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Set(Put);

impl Client {
    /// Sets the value of a key: reads the key, and writes `value` in place of whatever the read returned,
    /// including all siblings, a counter or a lease. If `value` is a number, later increments add to it. If the new
    /// value depends on the old one, use [`update`](Client::update) instead.
    ///
    /// A value that another client writes between the read and the write is kept as a sibling, and
    /// [`Receipt::siblings`] is then more than 1. A [register](Client::put_if) cannot have siblings, so `set`
    /// overwrites it atomically, which needs a majority. A [map](Client::map) is refused.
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
        Set(self.put_blind(key, value).replacing_current())
    }
}

impl Set {
    /// Sets the consistency level of both the read and the write. Default: a majority. With fewer replicas, the
    /// read can miss a value, which then remains as a sibling.
    pub fn w(self, w: Level) -> Set {
        Set(self.0.w(w))
    }

    /// Uses a sloppy quorum for the write; see [`Put::sloppy`](crate::Put::sloppy). The read then needs only one replica.
    pub fn sloppy(self) -> Set {
        Set(self.0.sloppy())
    }

    /// Sets the value's time to live; see [`Put::ttl`](crate::Put::ttl). By default the new value never expires, even if the
    /// value that it replaces had a TTL.
    pub fn ttl(self, ttl: Duration) -> Set {
        Set(self.0.ttl(ttl))
    }

    /// Sets the time limit for the read and the write together. Default:
    /// [`Deadlines::request`](crate::Deadlines::request).
    pub fn deadline(self, deadline: Duration) -> Set {
        Set(self.0.deadline(deadline))
    }

    /// Sets how long to wait for unavailable replicas; see [`Put::wait_for_owners`](crate::Put::wait_for_owners).
    pub fn wait_for_owners(self, at_most: Duration) -> Set {
        Set(self.0.wait_for_owners(at_most))
    }
}

impl IntoFuture for Set {
    type Output = Result<Receipt, WriteError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        self.0.into_future()
    }
}
