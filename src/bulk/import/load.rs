//! Workers that load one record at a time, by reading the key and then writing it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use async_std::channel::{Receiver, Sender};
use starling_client::{Client, ReadError, Reading, WriteError};
use starling_core::causality::{Item, OperationId};
use starling_core::ring::slot::key_hash;
use starling_core::time::WallTime;
use starling_core::wire::client::{Code, Level};

use super::queue::JobQueue;
use super::record::KeyValue;
use crate::leases::HELD;
use crate::siblings;

/// A record to be loaded.
pub(super) struct Job {
    pub(super) pair: KeyValue,
    /// The record's line number in the file.
    pub(super) line: u64,
    /// The record's number, which identifies it to the
    /// [`LowWaterMark`](super::low_water_mark::LowWaterMark).
    pub(super) position: u64,
    pub(super) doubt: Option<Doubt>,
}

/// What an earlier attempt to write a record has left uncertain, and the next attempt must resolve.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    /// A bulk insert had an unknown outcome. It is retried under the same operation ID. With a new ID, a copy
    /// of the first attempt could surface later and become a sibling of the key's next value.
    Insert(OperationId),
    /// The retry of an insert has committed. If the nodes deduplicated the retry, they ignored its context
    /// and replaced no other value, so the key may have siblings.
    Siblings,
    /// A put had an unknown outcome, so the value may be on too few replicas.
    Put,
}

impl Job {
    pub(super) fn finished(
        self,
        started: Instant,
        at: Instant,
        result: Result<Loaded, NotLoaded>,
    ) -> Finished {
        let (bytes, has_siblings) = (self.bytes(), self.pair.has_siblings());
        Finished { line: self.line, position: self.position, bytes, has_siblings, started, at, result }
    }

    pub(super) fn bytes(&self) -> u64 {
        (self.pair.key.len() + self.pair.value.len() + self.pair.items.iter().map(Item::size).sum::<usize>())
            as u64
    }

    pub(super) fn key_hash(&self) -> u64 {
        key_hash(&self.pair.key)
    }
}

/// A message from a worker to the import.
pub(super) enum Event {
    /// Records were loaded or abandoned.
    Finished(Vec<Finished>),
    /// The cluster has been rejecting a record since `since`, and the worker is retrying.
    Refused { why: String, since: Instant },
}

/// The result for one record.
pub(super) struct Finished {
    pub(super) line: u64,
    pub(super) position: u64,
    pub(super) bytes: u64,
    pub(super) has_siblings: bool,
    /// When the first attempt began.
    pub(super) started: Instant,
    /// When the last attempt ended. The import may handle the event much later than this, if it is blocked
    /// reading its input.
    pub(super) at: Instant,
    pub(super) result: Result<Loaded, NotLoaded>,
}

/// How a record was loaded.
pub(super) enum Loaded {
    Written,
    Unchanged,
    /// Skipped, because the value has expired.
    Expired,
}

/// Why a record was not loaded, or its write was not confirmed.
pub(super) enum NotLoaded {
    /// The cluster rejected it with a permanent error.
    Refused(String),
    /// The cluster did not accept it within `--patience`.
    Unavailable {
        why: String,
        /// When the outage began.
        since: Instant,
    },
    /// The import was stopped first.
    Stopped,
}

/// Tracks a period in which the cluster rejects records. All workers share it, so `--patience` limits the
/// outage as a whole instead of each record.
#[derive(Debug, Default)]
pub(super) struct SharedOutage(Mutex<Option<Outage>>);

#[derive(Debug)]
struct Outage {
    /// When the outage began.
    first: Instant,
    /// When the last attempt failed.
    last: Instant,
}

/// An outage is over when no attempt has failed for this long, which is twice the request timeout.
const OUTAGE_QUIET: Duration = Duration::from_secs(10);

/// Every record is retried for at least this long, even late in an outage, because a busy cluster rejects
/// some requests and accepts them a moment later. A shorter `--patience` overrides this minimum.
const RETRY_TIME_MIN: Duration = Duration::from_secs(2);

impl SharedOutage {
    /// Records a failure for a record whose first attempt was at `since`. Returns the start of the outage and
    /// the deadline for retrying the record.
    fn record_failure(&self, now: Instant, since: Instant, patience: Duration) -> (Instant, Instant) {
        let mut outage = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let first = match &*outage {
            Some(known) if now.duration_since(known.last) < OUTAGE_QUIET => known.first,
            _ => since,
        };
        *outage = Some(Outage { first, last: now });
        (first, (first + patience).max(since + patience.min(RETRY_TIME_MIN)))
    }
}

/// The import aborts when the cluster has accepted nothing for this long, and `--patience` has run out.
const STALL_MIN: Duration = Duration::from_secs(15);

/// Distinguishes a cluster that accepts no writes at all from one in which only some keys are unavailable.
#[derive(Debug)]
pub(super) struct StallDetector {
    /// When a record was last loaded, or the start of the import if none has been.
    last_loaded: Instant,
    /// Of the records that were abandoned since `last_loaded`, the time at which the first one was first
    /// attempted.
    first_refused: Option<Instant>,
}

impl StallDetector {
    pub(super) fn new(now: Instant) -> StallDetector {
        StallDetector { last_loaded: now, first_refused: None }
    }

    /// Handles the result for a record. If the import should abort, returns how long the cluster has been
    /// stalled. Time in which the import had no records to load does not count as a stall.
    pub(super) fn record_result(&mut self, finished: &Finished) -> Option<Duration> {
        match finished.result {
            Ok(_) => {
                self.last_loaded = self.last_loaded.max(finished.at);
                self.first_refused = None;
                None
            }
            // If other records were loaded while this one was being retried, the cluster is not stalled.
            Err(NotLoaded::Unavailable { since, .. }) if finished.started >= self.last_loaded => {
                let first_refused = *self.first_refused.get_or_insert(finished.started);
                let stall = finished.at.duration_since(first_refused.max(since));
                (stall >= STALL_MIN).then_some(stall)
            }
            Err(_) => None,
        }
    }
}

/// Loads records one at a time.
pub(super) struct Worker {
    pub(super) client: Client,
    pub(super) queue: Arc<Mutex<JobQueue>>,
    pub(super) w: Level,
    pub(super) patience: Duration,
    pub(super) outage: Arc<SharedOutage>,
    pub(super) stopped: Arc<AtomicBool>,
}

impl Worker {
    pub(super) async fn run(self, ready: Receiver<Job>, events: Sender<Event>) {
        let mut next = ready.recv().await.ok();
        while let Some(mut job) = next {
            let started = Instant::now();
            let result = self.load(&mut job, started, &events).await;
            // Do this before sending the event, which prompts the reader to check for room in the queue.
            next = self.queue.lock().unwrap_or_else(PoisonError::into_inner).finish(&job);
            // `finished` consumes the job, so that an idle worker does not keep its value in memory.
            let finished = job.finished(started, Instant::now(), result);
            if events.send(Event::Finished(vec![finished])).await.is_err() {
                return;
            }
            if next.is_none() {
                next = ready.recv().await.ok();
            }
        }
    }

    /// Retries until the record is loaded, the error is permanent, or `--patience` runs out. A write with an
    /// unknown outcome is retried like a failed one, because the retry replaces any value that the earlier
    /// attempt stored.
    async fn load(
        &self,
        job: &mut Job,
        started: Instant,
        events: &Sender<Event>,
    ) -> Result<Loaded, NotLoaded> {
        let mut pause = Duration::from_millis(20);
        loop {
            if self.stopped.load(Ordering::Relaxed) {
                return Err(NotLoaded::Stopped);
            }
            let why = match self.try_load(job).await {
                Ok(Some(loaded)) => return Ok(loaded),
                Ok(None) => continue,
                Err((code, message)) if is_final(code) => return Err(NotLoaded::Refused(message)),
                Err((_, message)) => message,
            };
            let now = Instant::now();
            let (since, deadline) = self.outage.record_failure(now, started, self.patience);
            if now + pause > deadline {
                return Err(NotLoaded::Unavailable { why, since });
            }
            // Sending fails only if the import is shutting down.
            let _ = events.send(Event::Refused { why, since: started }).await;
            async_std::task::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_secs(2));
        }
    }

    /// Makes one attempt to write a map or siblings, or to replace a map.
    async fn load_items(
        &self,
        record: &KeyValue,
        doubt: &mut Option<Doubt>,
        reading: &Reading,
    ) -> Result<Loaded, (Code, String)> {
        let mut items = record.items.clone();
        if items.is_empty() {
            let expires = record.expires.and_then(starling_text::unix_millis).map(WallTime);
            items.push(Item { field: None, value: record.value.clone(), expires });
        }
        items.retain(|item| item.expires.is_none_or(|at| at > self.client.node_time()));
        if items.is_empty() {
            return Ok(Loaded::Expired);
        }
        if doubt.is_none() && siblings::is_stored(reading, &items) {
            return Ok(Loaded::Unchanged);
        }
        if reading.is_lease() {
            return Err((Code::BadRequest, HELD.to_owned()));
        }
        *doubt = Some(Doubt::Put);
        let stored = siblings::store(&self.client, reading, &items, |put| put.w(self.w)).await;
        stored.map(|()| Loaded::Written).map_err(|problem| (problem.code, problem.message))
    }

    /// Makes one attempt. Returns `None` if the key must be read again.
    async fn try_load(&self, Job { pair, doubt, .. }: &mut Job) -> Result<Option<Loaded>, (Code, String)> {
        if pair.expires.is_some_and(|moment| moment <= SystemTime::now()) {
            return Ok(Some(Loaded::Expired));
        }
        let reading = self.client.get(&pair.key).await.map_err(|error| {
            let (ReadError::Unavailable(problem) | ReadError::Refused(problem)) = error;
            (problem.code, problem.message)
        })?;
        if reading.is_map() || !pair.items.is_empty() {
            return self.load_items(pair, doubt, &reading).await.map(Some);
        }
        // If the value has a tombstone as a sibling, write it again: a client that merges the siblings might
        // choose the delete.
        let is_there = [pair.value.clone()] == reading.values()
            && reading.expires() == pair.expires
            && reading.siblings().iter().all(|sibling| sibling.value.is_some());
        if !is_there && reading.is_lease() {
            return Err((Code::BadRequest, HELD.to_owned()));
        }
        let mut put = self.client.put_with(reading.context(), pair.value.clone()).even_a_counter().w(self.w);
        // Free the old values early: they may be much larger than the record, and the queue's byte limit does
        // not account for them.
        drop(reading);
        match *doubt {
            None if is_there => return Ok(Some(Loaded::Unchanged)),
            Some(Doubt::Siblings) if is_there => return Ok(Some(Loaded::Written)),
            Some(Doubt::Insert(operation)) => put = put.repeating(operation),
            _ => {}
        }
        if let Some(moment) = pair.expires {
            put = put.expires_at(moment);
        }
        let is_repetition = matches!(doubt, Some(Doubt::Insert(_)));
        match put.await {
            Ok(_) if is_repetition => {
                *doubt = Some(Doubt::Siblings);
                Ok(None)
            }
            Ok(_) => Ok(Some(Loaded::Written)),
            Err(WriteError::NotApplied { problem }) => Err((problem.code, problem.message)),
            Err(WriteError::Unknown(unknown)) => {
                if !is_repetition || unknown.problem.code == Code::OperationExpired {
                    *doubt = Some(Doubt::Put);
                }
                Err((unknown.problem.code, unknown.problem.message))
            }
        }
    }
}

/// Whether a retry would fail in the same way.
fn is_final(code: Code) -> bool {
    matches!(
        code,
        Code::BadKey
            | Code::ValueTooLarge
            | Code::RecordTooLarge
            | Code::Forbidden
            | Code::BadRequest
            | Code::TooManySiblings
            | Code::ContextTooLong
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_timeout_applies_per_outage_not_per_record() {
        let outage = SharedOutage::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let patience = Duration::from_secs(60);
        assert_eq!(outage.record_failure(at(5), at(0), patience), (at(0), at(60)));
        for second in (10..60).step_by(5) {
            assert_eq!(outage.record_failure(at(second), at(second - 5), patience), (at(0), at(60)));
        }
        assert_eq!(outage.record_failure(at(61), at(59), patience), (at(0), at(61)), "late in an outage");
        assert_eq!(outage.record_failure(at(80), at(79), patience), (at(79), at(139)), "another outage");
        assert_eq!(outage.record_failure(at(81), at(81), Duration::ZERO), (at(79), at(81)));
    }

    #[test]
    fn stall_is_detected_only_while_all_records_are_refused() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let finished = |started, end, result| Finished {
            line: 1,
            position: 0,
            bytes: 0,
            has_siblings: false,
            started: at(started),
            at: at(end),
            result,
        };
        let given_up = |started, end, outage| {
            finished(started, end, Err(NotLoaded::Unavailable { why: String::new(), since: at(outage) }))
        };
        let loaded = |second| finished(second, second, Ok(Loaded::Written));

        let mut slow = StallDetector::new(at(0));
        assert_eq!(slow.record_result(&given_up(20, 25, 20)), None, "nothing was tried before");
        assert_eq!(slow.record_result(&given_up(40, 45, 40)), None, "nothing was tried in between");
        assert_eq!(slow.record_result(&given_up(60, 76, 60)), Some(Duration::from_secs(16)));

        let mut partial = StallDetector::new(at(0));
        partial.record_result(&loaded(50));
        assert_eq!(partial.record_result(&given_up(0, 70, 0)), None, "others were loaded meanwhile");
        assert_eq!(partial.record_result(&given_up(60, 65, 0)), None);
        assert_eq!(
            partial.record_result(&given_up(70, 75, 0)),
            Some(Duration::from_secs(15)),
            "all records are now rejected"
        );
    }
}
