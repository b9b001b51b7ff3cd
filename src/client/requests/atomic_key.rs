//! Linearizable operations on one key.

use std::panic::{self, AssertUnwindSafe};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Refusal, Revision};
use starling_core::time::WallTime;
use starling_core::wire::client::{Level, Problem};

use crate::atomic::call::{Access, CallOptions, CallResult, Function};
use crate::atomic::entry::AtomicEntry;
use crate::atomic::queue;
use crate::client::{Client, bytes_of};
use crate::error::{ReadError, WriteError};
use crate::lock::lock;

/// Linearizable operations on one key. Created by [`Client::atomic`].
///
/// Every operation needs a majority of the key's replicas. The first write turns the key into a register, as
/// a [conditional write](Client::put_if) does.
#[derive(Clone, Debug)]
#[must_use = "an `AtomicKey` does nothing until one of its operations is awaited"]
pub struct AtomicKey {
    pub(super) client: Client,
    pub(super) key: Bytes,
    pub(super) deadline: Duration,
    pub(super) wait_for_owners: Duration,
}

impl Client {
    /// Returns a handle for atomic read-modify-write operations on a key.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    ///
    /// // A rate limit of 10 requests a minute.
    /// let count = client.atomic("rate:alice").increment(1, Some(Duration::from_secs(60))).await?;
    /// let is_admitted = count <= 10;
    ///
    /// // A code that can be redeemed only once.
    /// let redeem = |entry: &mut starling::client::AtomicEntry| {
    ///     let prize = entry.value().cloned();
    ///     entry.delete();
    ///     prize
    /// };
    /// let prize = client.atomic("code:7").update(redeem).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn atomic(&self, key: impl AsRef<[u8]>) -> AtomicKey {
        let deadline = self.cluster.options.deadlines.request;
        AtomicKey { client: self.clone(), key: bytes_of(key), deadline, wait_for_owners: Duration::MAX }
    }

    /// Chooses the executor for the functions of later [atomic updates](AtomicKey::update), through this
    /// client and its clones. By default they run on async-std's global executor, where a slow one delays
    /// other tasks.
    ///
    /// `spawn` must start its task in the background and let it run to completion. If a task is dropped, all
    /// further atomic operations on its key time out.
    pub fn spawn_updates_with(
        &self,
        spawn: impl Fn(Pin<Box<dyn Future<Output = ()> + Send>>) + Send + Sync + 'static,
    ) {
        self.atomic_queues.set_spawner(Box::new(spawn));
    }

    /// Returns the client's estimate of node time, the clock by which values expire. Sends no request.
    #[must_use]
    pub fn node_time(&self) -> WallTime {
        self.cluster.time().at(self.cluster.now())
    }
}

impl AtomicKey {
    /// Sets the time limit of each operation, including queueing and retries. Default:
    /// [`Deadlines::request`](crate::Deadlines::request).
    pub fn deadline(self, deadline: Duration) -> AtomicKey {
        AtomicKey { deadline, ..self }
    }

    /// Sets how long to wait for unavailable replicas; see [`Put::wait_for_owners`](crate::Put::wait_for_owners).
    pub fn wait_for_owners(self, at_most: Duration) -> AtomicKey {
        AtomicKey { wait_for_owners: at_most, ..self }
    }

    /// Applies `function` to the key's value and expiry time, and returns its result. The change takes effect
    /// exactly once, even if nodes fail and the client retries.
    ///
    /// If another client has changed the key, `function` may first see an earlier state. It then runs again on the
    /// new one, and only its last run counts. It must therefore have **no side effects**. It runs on a background
    /// thread, and should be quick. If it panics, its changes are discarded and the panic resumes in the caller.
    ///
    /// Concurrent calls for one key, through this client or its clones, are applied in order and share one
    /// Paxos round. If none of them changes the entry, nothing is written.
    ///
    /// If the key has concurrent values, `function` sees the newest. A change that would drop the others is refused,
    /// unless it [deletes](AtomicEntry::delete) or [overwrites](AtomicEntry::overwrite) the key. If the key is a
    /// [counter](Client::increment), `function` sees the total, and increments that arrive late are added to its result.
    /// A [map](Client::map) is refused.
    ///
    /// # Errors
    ///
    /// After [`WriteError::Unknown`], the change may or may not have been applied. The same is true if you
    /// drop the future.
    pub async fn update<T: Send + 'static>(
        &self,
        mut function: impl FnMut(&mut AtomicEntry) -> T + Send + 'static,
    ) -> Result<T, WriteError> {
        let last_result = Arc::new(Mutex::new(None));
        let result = Arc::clone(&last_result);
        let run = move |entry: &mut AtomicEntry| {
            let mut draft = entry.clone();
            let outcome = panic::catch_unwind(AssertUnwindSafe(|| function(&mut draft)));
            *lock(&result) = Some(outcome.map(|output| entry.adopt(draft).map(|()| output)));
        };
        self.call(Access::Update, Box::new(run)).await?;
        let outcome = lock(&last_result).take().expect("a call succeeds only after its function has run");
        outcome.unwrap_or_else(|payload| panic::resume_unwind(payload))
    }

    /// Reads the value and its expiry time.
    pub async fn get(&self) -> Result<AtomicEntry, ReadError> {
        // A separate read would have to wait for a pause between this client's own Paxos rounds.
        if self.client.atomic_queues.is_busy(&self.key) {
            let entry = Box::pin(self.update(|entry| entry.clone())).await;
            return entry.map_err(|error| match error {
                WriteError::NotApplied { problem } => ReadError::of(problem),
                // The outcome is that of another call's write in the same batch, so the read can be repeated.
                WriteError::Unknown(unknown) => ReadError::Unavailable(unknown.problem),
            });
        }
        let get = self.client.get(&self.key).atomic();
        let reading = get.deadline(self.deadline).wait_for_owners(self.wait_for_owners).await?;
        if reading.is_map() {
            return Err(ReadError::Refused(Problem::from(Refusal::IsAMap)));
        }
        Ok(AtomicEntry::of_reading(&reading, self.client.node_time()))
    }

    /// Replaces the value and its TTL. This is faster than an [update](AtomicKey::update), because it does
    /// not read the key first. Unlike [`Client::set`], it never creates a sibling. It also replaces a counter or a map.
    pub async fn set(&self, value: impl Into<Bytes>, ttl: Option<Duration>) -> Result<(), WriteError> {
        let value = value.into();
        let overwrite = move |entry: &mut AtomicEntry| {
            entry.overwrite(value.clone(), ttl.map(|ttl| entry.now().plus(ttl)))
        };
        self.call(Access::Overwrite, Box::new(overwrite)).await.map(drop)
    }

    /// Adds `amount` to a decimal integer, and returns the new value. An absent key counts as 0.
    ///
    /// `ttl` applies only if the key has no TTL yet, so later increments do not extend a rate limit's window.
    ///
    /// # Errors
    ///
    /// If the value is not a 64-bit integer, or the sum would overflow, the error is
    /// [`WriteError::NotApplied`] with [`Code::BadRequest`](crate::Code::BadRequest).
    pub async fn increment(&self, amount: i64, ttl: Option<Duration>) -> Result<i64, WriteError> {
        self.update(move |entry| entry.add(amount, ttl)).await?
    }

    /// Sets the TTL of the current value, or removes it if `ttl` is `None`. Returns `false` if the key has no
    /// value: a deleted or expired key is never revived.
    pub async fn set_ttl(&self, ttl: Option<Duration>) -> Result<bool, WriteError> {
        self.update(move |entry| {
            let exists = entry.value().is_some();
            entry.set_ttl(ttl);
            exists
        })
        .await
    }

    /// Returns the key's revision, so that a later update can check that the key
    /// [has not changed](AtomicEntry::is_unchanged_since).
    ///
    /// If the key has never been written, this writes a tombstone. Without one, a key that was created,
    /// deleted and garbage-collected in between would look untouched.
    pub async fn revision(&self) -> Result<Revision, WriteError> {
        self.call(Access::Update, Box::new(|entry| entry.is_changed |= entry.revision.is_none()))
            .await
            .map(|finished| finished.revision)
    }

    async fn call(&self, access: Access, function: Function) -> CallResult {
        let Client { cluster, atomic_queues, .. } = &self.client;
        let options = CallOptions {
            access,
            w: Level::Majority,
            deadline: cluster.now() + self.deadline,
            wait_for_owners: self.wait_for_owners,
        };
        queue::call(cluster, atomic_queues, &self.key, function, options).await
    }
}
