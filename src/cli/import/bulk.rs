//! Workers that write new keys in [bulk](crate::protocol::wire::insert), and pass all other records on to [those](super::load)
//! that read and write them one by one.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use async_std::channel::{Receiver, Sender};

use super::load::{Doubt, Event, Job, Loaded};
use super::queue::JobQueue;
use crate::cli::lease::values::is_marked;
use crate::client::Client;
use crate::protocol::wire::client::Level;
use crate::protocol::wire::insert::{INSERT_ENTRIES_MAX, Insertion};

/// So many batches are under way, so that the nodes work on some while others are synced.
const BATCHES: usize = 4;

/// A larger record gains little in a batch, and would be sent twice if its key is not new.
const RECORD_BYTES_MAX: u64 = 4 << 10;

/// A batch takes no further record from this size on, since requests of other clients wait while a node handles it.
const BATCH_BYTES_MAX: u64 = 256 << 10;

/// For each record of a batch of which nothing was written, this many records are not tried in bulk.
const SKIPS_PER_RECORD: usize = 15;

/// Suspends bulk inserts when they are in vain: the keys exist, or a node is missing. It counts records, since a batch
/// has whatever was ready, which may be a single key.
#[derive(Default)]
pub(super) struct Backoff {
    records_to_skip: AtomicUsize,
}

impl Backoff {
    fn record_futile_batch(&self, records: usize) {
        self.records_to_skip.fetch_max(records * SKIPS_PER_RECORD, Ordering::Relaxed);
    }

    /// A batch with more records than are left to skip is tried.
    fn skips_batch(&self, records: usize) -> bool {
        let take = |left: usize| left.checked_sub(records);
        self.records_to_skip.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }
}

/// Loads the records of the queue in batches.
#[derive(Clone)]
pub(super) struct BulkWorker {
    pub(super) client: Client,
    pub(super) queue: Arc<Mutex<JobQueue>>,
    pub(super) w: Level,
    pub(super) stopped: Arc<AtomicBool>,
    pub(super) events: Sender<Event>,
    /// To the workers that load records one by one.
    pub(super) singles: Sender<Job>,
    pub(super) backoff: Arc<Backoff>,
}

impl BulkWorker {
    /// Starts workers that have `in_flight` records under way at most.
    pub(super) fn start(self, ready: &Receiver<Job>, in_flight: usize) {
        for _ in 0..BATCHES.min(in_flight) {
            let records_max = (in_flight / BATCHES).clamp(1, INSERT_ENTRIES_MAX);
            async_std::task::spawn(self.clone().run(ready.clone(), records_max));
        }
    }

    async fn run(self, ready: Receiver<Job>, records_max: usize) {
        while let Ok(first) = ready.recv().await {
            let (mut batch, mut bytes) = (Vec::with_capacity(records_max), 0);
            let others = std::iter::from_fn(|| ready.try_recv().ok());
            for job in std::iter::once(first).chain(others).take(records_max) {
                if job.bytes() > RECORD_BYTES_MAX || job.pair.expires.is_some() || is_marked(&job.pair.value)
                {
                    self.pass_on(job);
                    continue;
                }
                bytes += job.bytes();
                batch.push(job);
                if bytes >= BATCH_BYTES_MAX {
                    break;
                }
            }
            if batch.is_empty()
                || self.stopped.load(Ordering::Relaxed)
                || self.backoff.skips_batch(batch.len())
            {
                batch.into_iter().for_each(|job| self.pass_on(job));
            } else {
                self.insert(batch).await;
            }
        }
    }

    async fn insert(&self, batch: Vec<Job>) {
        let begun = Instant::now();
        let entries = Vec::from_iter(batch.iter().map(|job| (job.pair.key.clone(), job.pair.value.clone())));
        let (outcomes, operation) = self.client.insert(&entries, self.w).await;
        if !outcomes.iter().any(|outcome| matches!(outcome, Insertion::Committed(_))) {
            self.backoff.record_futile_batch(batch.len());
        }
        let (at, mut finished) = (Instant::now(), Vec::with_capacity(batch.len()));
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        for (job, outcome) in batch.into_iter().zip(outcomes) {
            if let Insertion::Committed(_) = outcome {
                queue.finish(&job).into_iter().for_each(|next| self.pass_on(next));
                finished.push(job.finished(begun, at, Ok(Loaded::Written)));
            } else {
                let doubt = (outcome == Insertion::Unknown).then_some(Doubt::Insert(operation));
                self.pass_on(Job { doubt, ..job });
            }
        }
        drop(queue);
        // An error means that the import is just ending.
        let _ = self.events.try_send(Event::Finished(finished));
    }

    fn pass_on(&self, job: Job) {
        // The import notices by the end of their events if the workers are gone.
        let _ = self.singles.try_send(job);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_is_proportional_to_the_futile_batch() {
        let backoff = Backoff::default();
        backoff.record_futile_batch(1);
        assert!(!backoff.skips_batch(512), "one key that exists says little about the file");
        backoff.record_futile_batch(512);
        backoff.record_futile_batch(1);
        assert_eq!((0..100).filter(|_| backoff.skips_batch(512)).count(), 15);
    }
}
