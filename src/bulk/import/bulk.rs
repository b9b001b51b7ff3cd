//! Workers that insert new keys in [bulk](starling_core::wire::insert). All other records are passed on to
//! the [single-record workers](super::load).

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use async_std::channel::{Receiver, Sender};
use starling_client::Client;
use starling_core::wire::client::Level;
use starling_core::wire::insert::{INSERT_ENTRIES_MAX, Insertion};

use super::load::{Doubt, Event, Job, Loaded};
use super::queue::JobQueue;
use crate::inserts::{INSERT_BYTES_MAX, INSERTS_IN_FLIGHT, is_insertable};

/// After a batch that inserted nothing, the next records bypass the bulk path. Their number is the number of
/// records in that batch times this factor.
const SKIPS_PER_RECORD: usize = 15;

/// Suspends bulk inserts while they insert nothing, which happens if the keys already exist or a node is
/// down. The pause is measured in records instead of batches, because a batch holds whichever records were
/// ready, and that may be a single one.
#[derive(Default)]
pub(super) struct Backoff {
    records_to_skip: AtomicUsize,
}

impl Backoff {
    fn record_futile_batch(&self, records: usize) {
        self.records_to_skip.fetch_max(records * SKIPS_PER_RECORD, Ordering::Relaxed);
    }

    /// Whether this batch bypasses the bulk path. If so, its size is deducted from `records_to_skip`. A batch
    /// that is larger than the remaining count is not skipped.
    fn skips_batch(&self, records: usize) -> bool {
        let take = |left: usize| left.checked_sub(records);
        self.records_to_skip.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }
}

/// Loads records from the queue in batches.
#[derive(Clone)]
pub(super) struct BulkWorker {
    pub(super) client: Client,
    pub(super) queue: Arc<Mutex<JobQueue>>,
    pub(super) w: Level,
    pub(super) stopped: Arc<AtomicBool>,
    pub(super) events: Sender<Event>,
    /// The channel to the single-record workers.
    pub(super) singles: Sender<Job>,
    pub(super) backoff: Arc<Backoff>,
}

impl BulkWorker {
    /// Starts workers that together have at most `in_flight` records in flight.
    pub(super) fn start(self, ready: &Receiver<Job>, in_flight: usize) {
        for _ in 0..INSERTS_IN_FLIGHT.min(in_flight) {
            let records_max = (in_flight / INSERTS_IN_FLIGHT).clamp(1, INSERT_ENTRIES_MAX);
            async_std::task::spawn(self.clone().run(ready.clone(), records_max));
        }
    }

    async fn run(self, ready: Receiver<Job>, records_max: usize) {
        while let Ok(first) = ready.recv().await {
            let (mut batch, mut bytes) = (Vec::with_capacity(records_max), 0);
            let others = std::iter::from_fn(|| ready.try_recv().ok());
            for job in std::iter::once(first).chain(others).take(records_max) {
                if job.pair.expires.is_some()
                    || !job.pair.items.is_empty()
                    || !is_insertable(&job.pair.key, &job.pair.value)
                {
                    self.pass_on(job);
                    continue;
                }
                bytes += job.bytes();
                batch.push(job);
                if bytes >= INSERT_BYTES_MAX as u64 {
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
        let started = Instant::now();
        let entries = Vec::from_iter(batch.iter().map(|job| (job.pair.key.clone(), job.pair.value.clone())));
        let (outcomes, operation) = self.client.insert(&entries, self.w).await;
        if !outcomes.iter().any(|outcome| matches!(outcome, Insertion::Committed(_))) {
            self.backoff.record_futile_batch(batch.len());
        }
        let (at, mut finished) = (Instant::now(), Vec::with_capacity(batch.len()));
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        for (job, outcome) in batch.into_iter().zip(outcomes) {
            if let Insertion::Committed(_) = outcome {
                if let Some(next) = queue.finish(&job) {
                    self.pass_on(next);
                }
                finished.push(job.finished(started, at, Ok(Loaded::Written)));
            } else {
                let doubt = (outcome == Insertion::Unknown).then_some(Doubt::Insert(operation));
                self.pass_on(Job { doubt, ..job });
            }
        }
        drop(queue);
        // Sending fails only if the import is shutting down.
        let _ = self.events.try_send(Event::Finished(finished));
    }

    fn pass_on(&self, job: Job) {
        // If the workers have exited, the import notices when their event channel closes.
        let _ = self.singles.try_send(job);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_is_proportional_to_the_size_of_the_wasted_batch() {
        let backoff = Backoff::default();
        backoff.record_futile_batch(1);
        assert!(!backoff.skips_batch(512), "one existing key must not disable bulk inserts");
        backoff.record_futile_batch(512);
        backoff.record_futile_batch(1);
        assert_eq!((0..100).filter(|_| backoff.skips_batch(512)).count(), 15);
    }
}
