//! The store thread. It flushes the memtable in batches, makes checkpoints, verifies the store against the
//! slot checksums in the log, and compacts it. No other thread writes to the store while it has a job.

pub(crate) mod checkpoint_schedule;
pub(crate) mod compaction;
pub(crate) mod scrub;

use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use starling_core::causality::RecordHash;
use starling_core::id::Lsn;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_storage::engine::{Depth, FlushBatch};
use starling_storage::store::{Store, StoreError};
use starling_storage::sums::Sums;

use self::compaction::database::DatabaseCompactor;
use self::compaction::values::ValueCompaction;
use self::compaction::{Progress, Target};
use super::records::SledStore;
use super::records::usage::{StoreSize, Usage};
use super::worker::{Reporter, Worker};

pub(super) enum StoreJob {
    /// Write a flush batch to the store.
    FlushBatch(FlushBatch),
    /// Sync the store, which has all entries up to this LSN.
    Checkpoint(Lsn),
    /// Verify these slots against `expected`, their checksums according to the log.
    Verify { first: Slot, last: Slot, depth: Depth, expected: Sums },
    /// Run the next step of a compaction, or start one. It may use `room` bytes of disk space.
    Compact { target: Target, room: u64 },
    /// Report [`StoreReport::Idle`] after this time, unless another job arrives first.
    Sleep(Duration),
}

pub(super) enum StoreReport {
    /// A job is finished, after which the store has this size.
    Done(JobResult, StoreSize),
    /// The thread has been idle for a while, so a checkpoint or maintenance may be due.
    Idle,
}

/// The result of a [`StoreJob`].
pub(super) enum JobResult {
    Flushed(FlushBatch),
    /// The store is durable up to this LSN.
    Checkpointed(Lsn),
    Verified(Comparison),
    /// Includes the store to use from now on, because a compaction may replace it.
    Compacted(Progress, Box<SledStore>),
}

/// The result of verifying a range of slots.
#[derive(Debug)]
pub(super) struct Comparison {
    first: Slot,
    pub(super) last: Slot,
    /// The size of the keys and records whose values were read.
    pub(super) bytes: u64,
    /// Slots with unexpected contents, and the number of corrupt records in each.
    pub(super) differing: Vec<(Slot, u64)>,
}

impl Comparison {
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        (self.first.get()..=self.last.get()).flat_map(Slot::new)
    }
}

struct StoreThread {
    store: SledStore,
    usage: Usage,
    value_compaction: Option<ValueCompaction>,
    database_compactor: DatabaseCompactor,
}

/// Starts the thread. It reports [`StoreReport::Idle`] when it has had no job for the time `idle`, or for the time
/// given by [`StoreJob::Sleep`].
pub(super) fn start(
    store: SledStore,
    usage: Usage,
    database_compactor: DatabaseCompactor,
    idle: Duration,
    report: Reporter<StoreReport>,
) -> io::Result<Worker<StoreJob>> {
    Worker::spawn("starling-store", report, move |jobs, report| {
        let mut store_thread = StoreThread { store, usage, value_compaction: None, database_compactor };
        let outcome = store_thread.run(jobs, idle, report);
        if let Err(StoreError(reason)) = &outcome {
            store_thread.store.database.abandon(reason);
        }
        outcome.map_err(|error| error.to_string())
    })
}

impl StoreThread {
    fn run(
        &mut self,
        jobs: &Receiver<StoreJob>,
        idle: Duration,
        report: &Reporter<StoreReport>,
    ) -> Result<(), StoreError> {
        let mut timeout = idle;
        loop {
            let job = match jobs.recv_timeout(std::mem::replace(&mut timeout, idle)) {
                Ok(job) => job,
                Err(RecvTimeoutError::Timeout) => {
                    report(Ok(StoreReport::Idle));
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };
            let result = match job {
                StoreJob::FlushBatch(batch) => {
                    self.store.index(&batch.states)?;
                    self.store.write(&batch.records, &mut self.usage)?;
                    self.store.replace(&[], batch.through)?;
                    JobResult::Flushed(batch)
                }
                StoreJob::Checkpoint(through) => {
                    self.store.replace(&[], through)?;
                    self.store.checkpoint()?;
                    JobResult::Checkpointed(through)
                }
                StoreJob::Verify { first, last, depth, expected } => {
                    JobResult::Verified(self.verify(first, last, depth, &expected)?)
                }
                StoreJob::Compact { target, room } => {
                    let progress = match target {
                        Target::ValueLog => self.compact_values(room)?,
                        Target::Database => {
                            let size = self.usage.size(&self.store.values.lengths());
                            let progress =
                                self.database_compactor.step(&mut self.store, size.headers(), room)?;
                            // The index holds the same removed keys.
                            if matches!(progress, Progress::Finished | Progress::OutOfSpace) {
                                self.store.index.compact()?;
                            }
                            progress
                        }
                    };
                    JobResult::Compacted(progress, self.store.clone().into())
                }
                StoreJob::Sleep(duration) => {
                    timeout = duration;
                    continue;
                }
            };
            report(Ok(StoreReport::Done(result, self.usage.size(&self.store.values.lengths()))));
        }
    }

    /// The first verification of each slot also counts its records, and indexes them if necessary.
    fn verify(
        &mut self,
        first: Slot,
        last: Slot,
        depth: Depth,
        expected: &Sums,
    ) -> Result<Comparison, StoreError> {
        let is_first_visit = Some(last) > self.usage.counted_through;
        if is_first_visit {
            self.usage.counted_through = Some(last);
        }
        let rebuilds_index = is_first_visit && !self.store.index.is_complete();
        let (mut found, mut corrupt, mut bytes) = (Sums::default(), BTreeMap::new(), 0);
        self.store.scan_headers(first, last, |slot, key, header| {
            if is_first_visit {
                self.usage.replace(slot, key, None, Some(header));
            }
            if rebuilds_index {
                self.store.index.write(key, Some(header.summary.state))?;
            }
            let is_intact = match depth {
                Depth::Hashes => header.hash != RecordHash::ABSENT,
                Depth::Values => {
                    bytes += key.len() as u64 + header.record_bytes();
                    self.store.record(header)?.check(key).is_ok()
                }
            };
            if is_intact {
                found.change(slot, RecordHash::ABSENT, header.hash);
            } else {
                *corrupt.entry(slot).or_default() += 1;
            }
            Ok(())
        })?;
        if rebuilds_index && last.get() + 1 == SLOTS {
            self.store.index.mark_complete();
            self.store.checkpoint()?;
        }
        let differing = expected.differing(&found);
        if depth == Depth::Hashes && !differing.is_empty() {
            // A record that was dropped for its corrupt value keeps its header until the next flush.
            return self.verify(first, last, Depth::Values, expected);
        }
        let differing =
            differing.into_iter().map(|slot| (slot, corrupt.remove(&slot).unwrap_or_default())).collect();
        Ok(Comparison { first, last, bytes, differing })
    }

    fn compact_values(&mut self, room: u64) -> Result<Progress, StoreError> {
        let compaction = self
            .value_compaction
            .get_or_insert_with(|| ValueCompaction::start(&self.store, &self.usage, room));
        let progress = compaction.step(&self.store, &mut self.usage, room)?;
        self.value_compaction.take_if(|_| matches!(progress, Progress::Finished | Progress::OutOfSpace));
        Ok(progress)
    }
}
