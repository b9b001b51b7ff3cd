//! Deletes every key with a prefix: lists and reads a group of keys, and deletes them in bulk while it reads the next group.
//!
//! Each delete has the context of its key's read, so it removes no later write. Keys that a bulk write does not commit get
//! a delete of their own. Renewing a TTL is a write too, so a register that has changed is deleted if its value has not.

use std::future::{Future, IntoFuture};
use std::iter::repeat;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{StreamExt, future};
use starling_core::causality::{Condition, OperationId, Record, RecordHash};
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Level, Mutation, Problem, Reason};
use starling_core::wire::insert::Insertion;
use thiserror::Error;

use super::get_many::GetMany;
use super::list::{KeyPage, List};
use crate::client::Client;
use crate::client::bytes_of;
use crate::error::WriteError;
use crate::results::context::Context;
use crate::results::decided::Decided;
use crate::results::reading::Reading;

/// Keys per listing request.
const PAGE_KEYS: u64 = 1_000;

/// Keys per bulk write.
const BULK_KEYS: usize = 256;

/// A deletion with an overall time limit starts with this many keys, and doubles that for each further group. A group
/// then takes about as long as all before it, so one that starts in the first half of the time can finish.
const FIRST_GROUP_KEYS: usize = 16;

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

/// The keys that a deletion has yet to read.
struct Unread {
    /// The rest of the last page.
    listed: Vec<Bytes>,
    /// Where the next page starts, if there is one.
    after: Option<Bytes>,
    /// How many more keys the limit lets the deletion list.
    left: u64,
    /// The largest size of the next group.
    group_keys: usize,
}

/// Consecutive keys that are read together, and then deleted together.
#[derive(Default)]
struct Group {
    keys: Vec<Bytes>,
    /// [`PrefixDeletion::next`] once the whole group is deleted.
    next: Option<Bytes>,
    /// The deletes that a bulk write can carry.
    plain: Vec<(Bytes, Mutation)>,
    /// The [`Doomed::value`] of each of those.
    plain_values: Vec<Option<RecordHash>>,
    /// The keys that need a delete of their own.
    rest: Vec<Doomed>,
    /// The keys that store a held lease.
    leases: Vec<Bytes>,
}

/// A key that has been read, and is to be deleted.
struct Doomed {
    context: Context,
    /// See [`hash_of_value`].
    value: Option<RecordHash>,
    /// Set if a bulk write may have deleted the key. Its own delete must then be a retry of that operation.
    repeats: Option<OperationId>,
}

impl Client {
    /// Deletes every key that begins with `prefix`, including counters and compare-and-set keys. A key that
    /// stores a currently held lease is kept, because deleting it would let a second client acquire the
    /// lease.
    ///
    /// The deletion is not atomic. It reads each key first, and a new value that is written after that read survives
    /// it. A value whose TTL alone has changed does not. A counter, or a key with too many siblings, is read a second
    /// time, and deleted as it is then. An empty prefix is refused unless you call [`DeletePrefix::allow_empty_prefix`].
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
        self.client.cluster.now() >= self.last_start
    }

    /// Counts the matching keys, including leases and regardless of the limit. Deletes nothing.
    pub async fn count(&self) -> Result<u64, DeletePrefixError> {
        let (mut count, mut next) = (0, Some(self.after.clone()));
        while let Some(after) = next {
            let page = self.page(self.client.list(&self.prefix).after(after), PAGE_KEYS).await;
            let page = page.map_err(|problem| DeletePrefixError { deleted: 0, unknown: 0, problem })?;
            count += page.keys.len() as u64;
            next = page.next;
        }
        Ok(count)
    }

    async fn page(&self, list: List, keys_max: u64) -> Result<KeyPage, Problem> {
        if self.prefix.is_empty() && !self.allows_empty_prefix {
            return Err(Problem::new(Code::BadRequest, "the prefix is empty, which would delete every key"));
        }
        let list = list.limit(keys_max.min(PAGE_KEYS) as usize);
        let list = list.deadline(self.time_left()).wait_for_owners(self.wait_for_owners);
        list.await.map_err(|error| error.problem().clone())
    }

    async fn run(self) -> Result<PrefixDeletion, DeletePrefixError> {
        let mut done = PrefixDeletion { next: Some(self.after.clone()), ..PrefixDeletion::default() };
        let mut unread = Unread {
            listed: Vec::new(),
            after: Some(self.after.clone()),
            left: self.limit,
            group_keys: if self.ends_at == Moment::NEVER { usize::MAX } else { FIRST_GROUP_KEYS },
        };
        let mut upcoming = self.next_group(&mut unread).await.transpose();
        while let Some(group) = upcoming {
            let group =
                group.map_err(|problem| DeletePrefixError { deleted: done.deleted, unknown: 0, problem })?;
            // The next group is read while this one waits for the replicas' disks. A failure need not wait for it.
            let read = async {
                let read = async { self.next_group(&mut unread).await.transpose() };
                Ok(future::or(read, self.until(self.last_start)).await)
            };
            (upcoming, ()) = future::try_zip(read, self.delete_group(group, &mut done)).await?;
            upcoming.take_if(|_| self.is_late());
        }
        Ok(done)
    }

    /// Returns `None` at the given time.
    async fn until<T>(&self, at: Moment) -> Option<T> {
        match at {
            Moment::NEVER => future::pending().await,
            at => self.client.cluster.platform.sleep_until(at).await,
        }
        None
    }

    /// Reads the next keys, and lists a page first if necessary. Returns `None` at the end or the limit.
    async fn next_group(&self, unread: &mut Unread) -> Result<Option<Group>, Problem> {
        if unread.listed.is_empty() {
            let Some(after) = unread.after.as_ref().filter(|_| unread.left > 0) else { return Ok(None) };
            let list = self.client.list(&self.prefix).after(after).confirming_deletions();
            let page = self.page(list, unread.left).await?;
            unread.left = unread.left.saturating_sub(page.keys.len() as u64);
            (unread.listed, unread.after) = (page.keys, page.next);
        }
        let keys = Vec::from_iter(unread.listed.drain(..unread.listed.len().min(unread.group_keys)));
        unread.group_keys = unread.group_keys.saturating_add(keys.len());
        let next = if unread.listed.is_empty() { unread.after.clone() } else { keys.last().cloned() };

        let mut group = Group { keys, next, ..Group::default() };
        let read = future::or(async { Some(self.read_group(&mut group).await) }, self.until(self.ends_at));
        read.await.unwrap_or_else(|| Err(Problem::new(Code::Timeout, "timed out reading the keys")))?;
        Ok(Some(group))
    }

    /// Sorts the group's keys by what they hold. Keeps no values.
    async fn read_group(&self, group: &mut Group) -> Result<(), Problem> {
        let get = GetMany::new(Arc::clone(&self.client.cluster), group.keys.clone());
        let mut readings = get.deadline(self.time_left()).wait_for_owners(self.wait_for_owners).stream();
        while let Some(reading) = readings.try_next().await.map_err(|error| error.problem().clone())? {
            let value = hash_of_value(&reading);
            match reading.bulk_entry(None) {
                _ if reading.is_absent() => {}
                _ if reading.is_lease() => group.leases.push(reading.context().key().clone()),
                Some(entry) => {
                    group.plain.push(entry);
                    group.plain_values.push(value);
                }
                None => group.rest.push(Doomed { context: reading.context().clone(), value, repeats: None }),
            }
        }
        Ok(())
    }

    /// Deletes the group's keys. Once it is late, some may be left, and `done.next` then comes before them.
    async fn delete_group(&self, group: Group, done: &mut PrefixDeletion) -> Result<(), DeletePrefixError> {
        let Group { keys, next, plain, plain_values, mut rest, leases } = group;
        let w = self.w.at_least_majority();
        starling_core::planted!(PrefixDeletionWaitsForOneReplica => let w = Level::One);
        let writes =
            plain.chunks(BULK_KEYS).map(|entries| self.client.write_in_bulk(entries, w, self.time_left()));
        let written = self.client.batch(Vec::from_iter(writes)).await;
        let outcomes =
            written.into_iter().flat_map(|(outcomes, operation)| outcomes.into_iter().zip(repeat(operation)));
        for (((key, mutation), value), (outcome, operation)) in plain.iter().zip(plain_values).zip(outcomes) {
            let context = || Context::new(key.clone(), mutation.context().cloned());
            match outcome {
                Insertion::Committed(_) => done.deleted += 1,
                Insertion::Unknown => {
                    rest.push(Doomed { context: context(), value, repeats: Some(operation) })
                }
                Insertion::NotApplied => rest.push(Doomed { context: context(), value, repeats: None }),
            }
        }
        // An operation can be retried only for a limited time.
        rest.sort_by_key(|key| (key.repeats.is_none(), key.context.key().clone()));
        let left = self.delete_singly(&rest, w, done).await?;
        done.leases_kept += leases.iter().filter(|key| left.is_none_or(|left| *key < left)).count() as u64;
        done.next = match left {
            Some(left) => keys.iter().take_while(|key| *key != left).last().cloned().or(done.next.take()),
            None => next,
        };
        Ok(())
    }

    /// Returns the first key that was left for later. Single deletes are slower than bulk writes, so the time that
    /// earlier groups took says little about them.
    async fn delete_singly<'a>(
        &self,
        keys: &'a [Doomed],
        w: Level,
        done: &mut PrefixDeletion,
    ) -> Result<Option<&'a Bytes>, DeletePrefixError> {
        // Start no more deletes after a failure, since each could wait out its whole deadline.
        let has_failed = &AtomicBool::new(false);
        let deletes = keys.iter().enumerate().map(|(place, key)| async move {
            let can_be_left = place >= FIRST_GROUP_KEYS && key.repeats.is_none();
            if has_failed.load(Ordering::Relaxed) || (can_be_left && self.is_late()) {
                return None;
            }
            Some(self.delete_key(key, w).await.inspect_err(|_| has_failed.store(true, Ordering::Relaxed)))
        });
        let (mut first_problem, mut unknown, mut left) = (None, 0, None);
        for (key, result) in keys.iter().zip(self.client.batch(Vec::from_iter(deletes)).await) {
            match result {
                Some(Ok(is_deleted)) => done.deleted += u64::from(is_deleted),
                Some(Err(error)) => {
                    unknown += u64::from(key.repeats.is_some() || matches!(error, WriteError::Unknown(_)));
                    first_problem.get_or_insert_with(|| error.problem().clone());
                }
                None if key.repeats.is_some() => unknown += 1,
                None => left = left.or(Some(key.context.key())),
            }
        }
        first_problem
            .map_or(Ok(left), |problem| Err(DeletePrefixError { deleted: done.deleted, unknown, problem }))
    }

    /// Returns false if the key stays, because it is a register that has got a new value since it was read.
    async fn delete_key(&self, key: &Doomed, w: Level) -> Result<bool, WriteError> {
        let delete = self.client.delete_with(&key.context).w(w);
        let delete = match key.repeats {
            Some(operation) => delete.repeating(operation),
            None => delete.replacing_unless_register(),
        };
        match delete.deadline(self.time_left()).wait_for_owners(self.wait_for_owners).decide().await {
            Err(WriteError::NotApplied { problem }) if problem.is(&Reason::KeyIsARegister) => {}
            Ok(Decided::NotDone(_)) => {}
            result => return result.map(|_| true),
        }
        self.delete_if_same_value(key, w).await
    }

    /// The condition is the value instead of its version, so that further renewals cannot make it fail.
    async fn delete_if_same_value(&self, key: &Doomed, w: Level) -> Result<bool, WriteError> {
        let get = self.client.get(key.context.key()).deadline(self.time_left());
        let reading = get.wait_for_owners(self.wait_for_owners).await;
        let reading = reading.map_err(|error| WriteError::NotApplied { problem: error.problem().clone() })?;
        let is_same = !reading.is_lease() && hash_of_value(&reading) == key.value;
        let (true, [value]) = (is_same, reading.values()) else { return Ok(false) };
        let delete = Mutation::DeleteIf { condition: Condition::Value(value.clone()) };
        let delete = self.client.write(reading.key().clone(), delete).w(w).deadline(self.time_left());
        Ok(delete.wait_for_owners(self.wait_for_owners).decide().await?.is_done())
    }
}

/// Identifies the key's value, if it has exactly one.
fn hash_of_value(reading: &Reading) -> Option<RecordHash> {
    reading.single().ok()?.map(|value| Record::hash_of(reading.key(), value))
}

impl IntoFuture for DeletePrefix {
    type Output = Result<PrefixDeletion, DeletePrefixError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
