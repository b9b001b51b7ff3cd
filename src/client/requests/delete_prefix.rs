//! Deletes every key with a prefix: lists a page of keys, deletes them concurrently, and repeats.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Level, Problem};
use thiserror::Error;

use super::list::KeyPage;
use crate::client::Client;
use crate::client::bytes_of;
use crate::error::WriteError;

/// Keys per listing request.
const PAGE_KEYS: u64 = 1_000;

/// A prefix deletion. Set any options, then await it. Created by [`Client::delete_prefix`].
#[derive(Clone, Debug)]
#[must_use = "a deletion does nothing until it is awaited"]
pub struct DeletePrefix {
    client: Client,
    prefix: Bytes,
    allows_empty_prefix: bool,
    after: Bytes,
    limit: u64,
    w: Level,
    deadline: Duration,
    wait_for_owners: Duration,
    /// No request runs beyond this time.
    ends_at: Moment,
    /// After this time, the deletion stops as if it had reached its limit.
    last_start: Moment,
}

/// The result of a prefix deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrefixDeletion {
    /// The number of deleted keys.
    pub deleted: u64,
    /// The number of keys that were skipped because they store a lease that is currently held.
    pub leases_kept: u64,
    /// The key to pass to [`after`](DeletePrefix::after) to continue, if the [limit](DeletePrefix::limit) was
    /// reached; `None` if no keys remain.
    pub next: Option<Bytes>,
}

/// A prefix deletion that stopped early. The keys that it deleted stay deleted, and it is safe to run it again.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("stopped after deleting {deleted} keys: {problem}")]
#[non_exhaustive]
pub struct DeletePrefixError {
    /// The number of keys whose deletion the cluster has confirmed.
    pub deleted: u64,
    /// The number of deletes whose outcome is unknown. They may take effect, now or later.
    pub unknown: u64,
    /// The first failure.
    pub problem: Problem,
}

/// The outcome for one listed key.
enum KeyOutcome {
    Deleted,
    Lease,
    AlreadyAbsent,
}

impl Client {
    /// Deletes every key that begins with `prefix`, including counters and compare-and-set keys. A key that
    /// stores a currently held lease is kept, because deleting it would let a second client acquire the
    /// lease. Leases are recognised by their shape, so any expiring value that ends in a space and 16 hex digits is
    /// kept too; remove such a key with [`delete`](Client::delete).
    ///
    /// The keys are deleted one by one, not atomically. A key that is written during the deletion may survive
    /// it. An empty prefix is refused unless you call [`DeletePrefix::allow_empty_prefix`].
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let deletion = client.delete_prefix("tenant:7/");
    /// println!("deleting {} keys", deletion.count().await?);
    /// println!("deleted {} keys", deletion.await?.deleted);
    /// # Ok(())
    /// # }
    /// ```
    pub fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> DeletePrefix {
        DeletePrefix {
            client: self.clone(),
            prefix: bytes_of(prefix),
            allows_empty_prefix: false,
            after: Bytes::new(),
            limit: u64::MAX,
            w: Level::default(),
            deadline: self.cluster.options.deadlines.request,
            wait_for_owners: Duration::MAX,
            ends_at: Moment::NEVER,
            last_start: Moment::NEVER,
        }
    }
}

impl DeletePrefix {
    /// Lets an empty prefix delete every key in the cluster.
    pub fn allow_empty_prefix(self) -> DeletePrefix {
        DeletePrefix { allows_empty_prefix: true, ..self }
    }

    /// Skips the keys up to and including this one. See [`PrefixDeletion::next`].
    pub fn after(self, last: impl AsRef<[u8]>) -> DeletePrefix {
        DeletePrefix { after: bytes_of(last), ..self }
    }

    /// Stops after this many keys, so that you can report progress, for example. 0 counts as 1. Default: no
    /// limit.
    pub fn limit(self, keys: u64) -> DeletePrefix {
        DeletePrefix { limit: keys.max(1), ..self }
    }

    /// Sets how many replicas must have each delete on disk. Default: a majority, which is also the minimum.
    pub fn w(self, w: Level) -> DeletePrefix {
        DeletePrefix { w, ..self }
    }

    /// Sets the time limit for each request, not for the whole deletion. Default:
    /// [`Deadlines::request`](crate::Deadlines::request).
    pub fn deadline(self, deadline: Duration) -> DeletePrefix {
        DeletePrefix { deadline, ..self }
    }

    /// Sets how long each request waits for unreachable replicas. Default: until its deadline.
    pub fn wait_for_owners(self, at_most: Duration) -> DeletePrefix {
        DeletePrefix { wait_for_owners: at_most, ..self }
    }

    /// Limits the time of the whole deletion or count, from now. After half of it, a deletion finishes the keys that it
    /// has started on, and returns [`PrefixDeletion::next`].
    #[doc(hidden)]
    pub fn within(self, time: Duration) -> DeletePrefix {
        let now = self.client.cluster.now();
        DeletePrefix { ends_at: now + time, last_start: now + time / 2, ..self }
    }

    /// The time limit for a request that starts now.
    fn time_left(&self) -> Duration {
        self.ends_at.since(self.client.cluster.now()).min(self.deadline)
    }

    fn is_late(&self) -> bool {
        self.client.cluster.now() > self.last_start
    }

    /// Counts the matching keys, including leases and regardless of the limit. Deletes nothing.
    pub async fn count(&self) -> Result<u64, DeletePrefixError> {
        let (mut count, mut next) = (0, Some(self.after.clone()));
        while let Some(after) = next {
            let page = self.page(&after, PAGE_KEYS).await;
            let page = page.map_err(|problem| DeletePrefixError { deleted: 0, unknown: 0, problem })?;
            count += page.keys.len() as u64;
            next = page.next;
        }
        Ok(count)
    }

    async fn page(&self, after: &[u8], keys_max: u64) -> Result<KeyPage, Problem> {
        if self.prefix.is_empty() && !self.allows_empty_prefix {
            return Err(Problem::new(Code::BadRequest, "the prefix is empty, which would delete every key"));
        }
        let list = self.client.list(&self.prefix).after(after).limit(keys_max.min(PAGE_KEYS) as usize);
        let list = list.deadline(self.time_left()).wait_for_owners(self.wait_for_owners);
        list.await.map_err(|error| error.problem().clone())
    }

    async fn run(self) -> Result<PrefixDeletion, DeletePrefixError> {
        let mut done = PrefixDeletion { next: Some(self.after.clone()), ..PrefixDeletion::default() };
        let mut left = self.limit;
        while let Some(after) = done.next.as_ref().filter(|_| left > 0) {
            let page = self.page(after, left).await;
            let page =
                page.map_err(|problem| DeletePrefixError { deleted: done.deleted, unknown: 0, problem })?;
            left = left.saturating_sub(page.keys.len() as u64);
            let handled = self.delete_keys(&page.keys, &mut done).await?;
            done.next =
                if handled < page.keys.len() { Some(page.keys[handled - 1].clone()) } else { page.next };
            if self.is_late() {
                break;
            }
        }
        Ok(done)
    }

    /// Returns how many of the first keys it has handled: all, unless time is short.
    async fn delete_keys(
        &self,
        keys: &[Bytes],
        done: &mut PrefixDeletion,
    ) -> Result<usize, DeletePrefixError> {
        // Start no more deletes after a failure, since each could wait out its whole deadline.
        let has_failed = &AtomicBool::new(false);
        let deletes = keys.iter().cloned().enumerate().map(|(place, key)| async move {
            if has_failed.load(Ordering::Relaxed) || (place > 0 && self.is_late()) {
                return None;
            }
            Some(self.delete_key(key).await.inspect_err(|_| has_failed.store(true, Ordering::Relaxed)))
        });
        let (mut first_problem, mut unknown, mut handled) = (None, 0, 0);
        for result in self.client.batch(Vec::from_iter(deletes)).await.into_iter().flatten() {
            handled += 1;
            match result {
                Ok(KeyOutcome::Deleted) => done.deleted += 1,
                Ok(KeyOutcome::Lease) => done.leases_kept += 1,
                Ok(KeyOutcome::AlreadyAbsent) => {}
                Err(error) => {
                    unknown += u64::from(matches!(error, WriteError::Unknown(_)));
                    first_problem.get_or_insert_with(|| error.problem().clone());
                }
            }
        }
        first_problem
            .map_or(Ok(handled), |problem| Err(DeletePrefixError { deleted: done.deleted, unknown, problem }))
    }

    async fn delete_key(&self, key: Bytes) -> Result<KeyOutcome, WriteError> {
        let get = self.client.get(&key).deadline(self.time_left()).wait_for_owners(self.wait_for_owners);
        let reading =
            get.await.map_err(|error| WriteError::NotApplied { problem: error.problem().clone() })?;
        if reading.is_absent() {
            return Ok(KeyOutcome::AlreadyAbsent);
        }
        if reading.may_be_held_lease() {
            return Ok(KeyOutcome::Lease);
        }
        let delete = self.client.delete_with(reading.context()).replacing_current().w(self.w);
        delete.deadline(self.time_left()).wait_for_owners(self.wait_for_owners).await?;
        Ok(KeyOutcome::Deleted)
    }
}

impl IntoFuture for DeletePrefix {
    type Output = Result<PrefixDeletion, DeletePrefixError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
