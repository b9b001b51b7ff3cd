//! A read of many keys.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{Stream, StreamExt};
use starling_core::wire::client::Level;

use crate::client::{Client, bytes_of};
use crate::cluster::Cluster;
use crate::error::ReadError;
use crate::options::ReadOptions;
use crate::read::consistent::ConsistentRead;
use crate::read::many::ManyReads;
use crate::results::reading::Reading;

/// A read of many keys. Set any options, then await it. Created by [`Client::get_many`](crate::Client::get_many).
#[derive(Clone)]
#[must_use = "a get does nothing until it is awaited"]
pub struct GetMany(ManyReads);

impl Client {
    /// Reads many keys with few messages, and returns one result for each key, in the same order.
    ///
    /// Each key has the guarantees of a [get](Client::get), and may fail while others succeed. The results are not a
    /// snapshot, unless the read is [consistent](GetMany::consistent).
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// for reading in client.get_many(["cart:7", "cart:8"]).await {
    ///     println!("{:?}", reading?.values());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn get_many(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> GetMany {
        GetMany::new(Arc::clone(&self.cluster), keys.into_iter().map(bytes_of).collect())
    }
}

impl GetMany {
    pub(crate) fn new(cluster: Arc<Cluster>, keys: Vec<Bytes>) -> GetMany {
        let options = ReadOptions::new(&cluster.options.deadlines);
        GetMany(ManyReads { cluster, keys, options })
    }

    /// Sets the consistency level; see [`Get::r`](crate::Get::r).
    pub fn r(mut self, level: Level) -> GetMany {
        self.0.options.r = level;
        self
    }

    /// Sets the time limit for each key, from when its read starts. Default:
    /// [`Deadlines::request`](crate::Deadlines::request).
    pub fn deadline(mut self, deadline: Duration) -> GetMany {
        self.0.options.common.deadline = deadline;
        self
    }

    /// Sets how long to wait for unavailable replicas; see [`Get::wait_for_owners`](crate::Get::wait_for_owners).
    pub fn wait_for_owners(mut self, at_most: Duration) -> GetMany {
        self.0.options.common.wait_for_owners = at_most;
        self
    }

    /// Returns a state that all of the keys had at one instant during the call, so it shows each
    /// [transaction](Client::transaction) wholly or not at all. It takes no locks, and needs only the right to read.
    ///
    /// The read always asks majorities, and succeeds or fails as a whole. The [deadline](GetMany::deadline) applies to all of it.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// for balance in client.get_many(["alice", "bob"]).consistent().await? {
    ///     println!("{:?}", balance.single()?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn consistent(self) -> Result<Vec<Reading>, ReadError> {
        ConsistentRead::new(&self.0.cluster, self.0.options.common).of_keys(&self.0.keys).await
    }

    /// Returns the results one by one, for values that may not fit in memory together. The stream reads ahead by up to
    /// 512 keys, and by fewer once their values add up to 8 MiB.
    pub fn stream(self) -> impl Stream<Item = Result<Reading, ReadError>> + Send + Unpin {
        self.0.results(true)
    }
}

impl IntoFuture for GetMany {
    type Output = Vec<Result<Reading, ReadError>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.0.results(false).collect())
    }
}
