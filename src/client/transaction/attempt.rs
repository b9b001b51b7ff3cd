//! One attempt of a transaction: Two-Phase Commit (*Patterns of Distributed Systems*), with the client as its coordinator.
//!
//! 1. Lock the *contended* keys, which have caused conflicts in earlier attempts, one by one in key order. Only these
//!    locks wait for others, so there is no deadlock.
//! 2. Peek at the other keys, and run the functions.
//! 3. Lock the written keys, provided that they have not changed. The first lock of all is the *primary*.
//! 4. Once all locks are held, check that the keys which were only read have not changed either.
//! 5. Commit on the primary.
//!
//! At the start of step 4, every key has the state that the functions saw. The transaction takes effect at that instant.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_lite::future;
use starling_core::causality::{Basis, Refusal, Staged};
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Problem};

use super::entries::Entries;
use super::locks::{Committed, Locked, Locks};
use super::request::{Ending, Run, TransactionCall, VALUE_BYTES_MAX, too_large};
use crate::atomic::call::Access;
use crate::atomic::entry::AtomicEntry;
use crate::atomic::updater::Snapshot;
use crate::batch;
use crate::cluster::Cluster;
use crate::error::{ReadError, WriteError};
use crate::options::CommonOptions;
use crate::read::consistent::{Pass, changed, pass};
use crate::results::decided::Found;

/// Why an attempt has not committed.
pub(super) enum Failure {
    /// These keys were locked, or have changed.
    Conflict(Vec<Bytes>),
    /// A node has lost patience, or one of the callers has stopped waiting.
    Aborted,
    Error(WriteError),
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Failure {
        Failure::Error(error)
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Failure {
        Failure::Error(WriteError::NotApplied { problem: error.problem().clone() })
    }
}

/// The result of each call of a committed attempt, or `None` for one that has to run again.
pub(super) type Results = Vec<Option<Result<Ending, WriteError>>>;

pub(super) struct Attempt<'a> {
    pub(super) cluster: &'a Arc<Cluster>,
    pub(super) keys: &'a BTreeMap<Bytes, Access>,
    pub(super) locks: Locks<'a>,
    pub(super) options: CommonOptions,
    pub(super) deadline: Moment,
}

impl Attempt<'_> {
    pub(super) async fn run(
        &mut self,
        calls: &mut [TransactionCall],
        contended: &BTreeSet<Bytes>,
    ) -> Result<Results, Failure> {
        let mut read = self.lock_contended(contended).await?;
        let unlocked =
            self.keys.iter().filter(|(key, access)| **access == Access::Update && !contended.contains(*key));
        let is_tentative = calls.iter().all(|call| call.function.gives_up_at.is_some());
        let peek = self.peek(unlocked.map(|(key, _)| key.clone()).collect());
        let (peeked, refused) = future::zip(peek, self.lock_primary_early(is_tentative)).await;
        let mut peeked = peeked?;
        conflict_on(changed(&peeked, &peeked).into_iter().chain(refused?).collect())?;
        read.extend(peeked.clone());

        let mut entries = self.entries(&read)?;
        let mut results = Vec::from_iter(calls.iter_mut().map(|call| run_function(call, &mut entries)));
        let writes = self.writes(entries)?;

        starling_core::planted!(ReadsValidatedBeforeLocking => conflict_on(changed(&peeked.clone(), &self.peek(std::mem::take(&mut peeked).into_keys().collect()).await?))?);
        self.lock_written(&writes, &read).await?;
        peeked.retain(|key, _| !self.locks.has(key));
        let reread = self.peek(peeked.keys().cloned().collect()).await?;
        conflict_on(changed(&peeked, &reread))?;

        let keyed_operation = calls.first().and_then(|call| call.function.operation);
        // Only a write can make a caller's outcome unknown.
        let only_reads = writes.is_empty();
        if !only_reads
            && !calls.iter().zip(&results).all(|(call, result)| result.is_none() || call.join_batch())
        {
            return Err(Failure::Aborted);
        }
        starling_core::planted!(ReadersSkipTheCommit if only_reads && keyed_operation.is_none() => return Ok(results));
        // Even without a write, only a commit shows that no node has taken the locks away.
        match self.locks.commit(writes, keyed_operation, self.options()).await {
            Ok(Committed::Yes) => {}
            Ok(Committed::Earlier) => results.fill(Some(Ok(Ending::Repeated))),
            Ok(Committed::No) => return Err(Failure::Aborted),
            Err(WriteError::Unknown(unknown)) if only_reads && keyed_operation.is_none() => {
                return Err(WriteError::NotApplied { problem: unknown.problem }.into());
            }
            // The functions must never run again.
            Err(unknown @ WriteError::Unknown(_)) => {
                results.iter_mut().flatten().for_each(|result| *result = Err(unknown.clone()));
            }
            Err(error) => return Err(error.into()),
        }
        Ok(results)
    }

    async fn lock_contended(&self, contended: &BTreeSet<Bytes>) -> Result<Pass, Failure> {
        let mut read = Pass::new();
        let keys = Vec::from_iter(self.keys.iter().filter(|(key, _)| contended.contains(*key)));
        starling_core::planted!(LocksAwaitedInAnyOrder => let keys = keys.into_iter().rev().collect());
        for (key, access) in keys {
            let basis = if *access == Access::Update { Basis::Current } else { Basis::Unread };
            match self.locks.take(key, (basis, None), true, self.options()).await? {
                Locked::Yes(found) => read.extend(found.map(|found| (key.clone(), *found))),
                Locked::No => return Err(Failure::Aborted),
            }
        }
        Ok(read)
    }

    /// The overwrites of a pipeline do not depend on its reads, so it saves a round trip by locking one of them meanwhile.
    /// Returns that key if the lock is refused.
    async fn lock_primary_early(&self, is_tentative: bool) -> Result<Option<Bytes>, WriteError> {
        let mut overwritten =
            self.keys.iter().filter(|(_, access)| is_tentative && **access == Access::Overwrite);
        let Some((key, _)) = overwritten.next() else { return Ok(None) };
        let locked = self.locks.take(key, (Basis::Unread, None), false, self.options()).await?;
        Ok(matches!(locked, Locked::No).then(|| key.clone()))
    }

    /// The primary's write goes with the commit, and the others with their locks.
    async fn lock_written(&self, writes: &BTreeMap<Bytes, Staged>, read: &Pass) -> Result<(), Failure> {
        let has_failed = &AtomicBool::new(false);
        let lock = |key: &Bytes, staged: Option<&Staged>| {
            let revision = read.get(key).and_then(|reading| reading.revision);
            let basis = revision.map_or(Basis::Unread, |revision| Basis::Revision(revision.in_any_epoch()));
            let (key, staged) = (key.clone(), staged.cloned());
            async move {
                let locked = self.locks.take(&key, (basis, staged), false, self.options()).await;
                has_failed.fetch_or(locked.is_err(), Ordering::Relaxed);
                locked.map(|locked| matches!(locked, Locked::No).then_some(key))
            }
        };
        if let Some(first) = writes.keys().next().filter(|_| self.locks.primary().is_none()) {
            conflict_on(Vec::from_iter(lock(first, None).await?))?;
        }
        let primary = self.locks.primary();
        let mut secondaries = writes.iter().filter(|(key, _)| Some(*key) != primary.as_ref());
        let requests = std::iter::from_fn(|| {
            let (key, staged) = secondaries.next().filter(|_| !has_failed.load(Ordering::Relaxed))?;
            Some(lock(key, Some(staged)))
        });
        let refused: Result<Vec<_>, _> = batch::run(self.cluster, requests).await.into_iter().collect();
        conflict_on(refused?.into_iter().flatten().collect())
    }

    async fn peek(&self, keys: Vec<Bytes>) -> Result<Pass, ReadError> {
        pass(self.cluster, keys, self.options()).await
    }

    /// A key that is only overwritten has not been read, and seems absent.
    fn entries(&self, read: &Pass) -> Result<Entries, WriteError> {
        let now = self.locks.time.at(self.cluster.now());
        let mut entries =
            Entries::from_iter(self.keys.keys().map(|key| (key.clone(), AtomicEntry::new(None, None, now))));
        for (key, reading) in read {
            if reading.is_map() {
                let mut problem = Problem::from(Refusal::IsAMap);
                problem.message = format!("\"{}\": {problem}", key.escape_ascii());
                return Err(WriteError::NotApplied { problem });
            }
            entries.by_key.insert(key.clone(), AtomicEntry::of(&Snapshot::of_reading(reading), now));
            entries.stored.insert(key.clone(), Found::of(reading));
        }
        Ok(entries)
    }

    fn writes(&self, entries: Entries) -> Result<BTreeMap<Bytes, Staged>, WriteError> {
        let changed = entries.by_key.into_iter().filter(|(_, entry)| entry.is_changed);
        let writes = BTreeMap::from_iter(changed.map(|(key, entry)| {
            let is_overwrite = self.keys.get(&key) == Some(&Access::Overwrite);
            (key, Staged { value: entry.value().cloned(), expires: entry.expires(), is_overwrite })
        }));
        match writes.values().flat_map(|write| &write.value).map(Bytes::len).sum() {
            ..=VALUE_BYTES_MAX => Ok(writes),
            bytes => Err(too_large(Code::ValueTooLarge, bytes, "bytes of values", VALUE_BYTES_MAX)),
        }
    }

    fn options(&self) -> CommonOptions {
        CommonOptions { deadline: self.deadline.since(self.cluster.now()), ..self.options }
    }
}

fn conflict_on(keys: Vec<Bytes>) -> Result<(), Failure> {
    if keys.is_empty() { Ok(()) } else { Err(Failure::Conflict(keys)) }
}

/// Runs a call's function on a draft, and keeps its changes if it succeeds.
fn run_function(call: &mut TransactionCall, entries: &mut Entries) -> Option<Result<Ending, WriteError>> {
    let request = &mut call.function;
    let mut draft = entries.draft(request.keys.keys());
    match (request.function)(&mut draft) {
        Run::Deferred => None,
        Run::Failed => Some(Ok(Ending::Ran)),
        Run::Succeeded => {
            Some(entries.adopt(draft, |key| request.keys.contains_key(key)).map(|()| Ending::Ran))
        }
    }
}
