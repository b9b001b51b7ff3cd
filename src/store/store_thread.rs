//! The store thread. It flushes the memtable in batches, makes checkpoints, verifies the store against the
//! slot checksums in the log, and compacts it. No other thread writes to the store while it has a job.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{io, mem};

use starling_core::causality::RecordHash;
use starling_core::id::Lsn;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_core::ring::slot_set::SlotSet;
use starling_protocol::storage::engine::FlushBatch;
use starling_protocol::storage::store::{Replacement, Store, StoreError};
use starling_protocol::storage::sums::Sums;

use super::checkpoint_schedule::QUIET_SPAN;
use super::compaction::{CompactionEvent, CompactionTask};
use super::large_records::{LargeRecords, Stub, record_length};
use super::options::DiskOptions;
use super::sled::SledStore;
use super::stores::{StoreNumber, Stores};
use super::worker::{Event, Reporter, Worker};

/// A compaction's copy is synced after this many bytes, so that little is left to sync before the switch.
const COPY_SYNC_BYTES: u64 = 32 << 20;

/// A job for the store thread.
pub(super) enum StoreJob {
    /// Write a flush batch to the store.
    FlushBatch(FlushBatch),
    /// Sync the store, which has all entries up to `through`. If the disk is full, also return free space to
    /// the file system.
    Checkpoint { through: Lsn, is_disk_full: bool },
    /// Verify these slots against `expected`, their checksums according to the log.
    Verify { which: WhichStore, first: Slot, last: Slot, expected: Sums },
    /// The warm-up found these slots intact, with the given sizes, so skip them in the first verification
    /// pass. Sent before the first flush; has no reply.
    SkipInVerification(Vec<(Slot, u64)>),
    /// Run a compaction step.
    Compact(CompactionTask),
    /// Report [`Event::Idle`] after this time, unless another job arrives first.
    Sleep(Duration),
}

/// One of the two stores during a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WhichStore {
    /// The store in use.
    Current,
    /// The copy being built.
    Copy,
}

/// The result of verifying a range of slots.
#[derive(Debug)]
pub(super) struct Comparison {
    pub(super) which: WhichStore,
    pub(super) last: Slot,
    /// Bytes of keys and values that were read.
    pub(super) bytes: u64,
    /// Slots with unexpected contents, and the number of corrupt records in each.
    pub(super) differing: Vec<(Slot, u64)>,
}

/// Sizes of the store in bytes, shared with the driver's thread.
#[derive(Debug, Default)]
pub(super) struct StoreSize {
    /// Size of sled's files, as of the last checkpoint.
    pub(super) disk_bytes: AtomicU64,
    /// Size of the large-record files.
    pub(super) large_bytes: AtomicU64,
    /// Size of all keys and values. An underestimate until the first verification completes.
    pub(super) live_bytes: AtomicU64,
}

/// The size of each slot's keys and values. Recounted by each verification and adjusted by each flush.
#[derive(Debug)]
struct SlotSizes {
    slots: Vec<u64>,
    total: u64,
}

impl SlotSizes {
    fn set(&mut self, slot: Slot, bytes: u64) {
        let slot_size = &mut self.slots[slot.index()];
        self.total = self.total - *slot_size + bytes;
        *slot_size = bytes;
    }

    fn change(&mut self, slot: Slot, old: u64, new: u64) {
        // If the slot has not been verified yet, more may be removed from it than was ever counted.
        let slot_size = (self.slots[slot.index()] + new).saturating_sub(old);
        self.set(slot, slot_size);
    }
}

struct StoreThread {
    stores: Stores,
    /// The number of the store in use, which determines its directory.
    number: StoreNumber,
    store: SledStore,
    /// The copy being built by a running compaction.
    copy: Option<StoreCopy>,
    /// The previous store after a switch, until it is closed.
    retired: Option<(StoreNumber, SledStore)>,
    large_records: LargeRecords,
    slot_sizes: SlotSizes,
    /// Slots that the warm-up found intact and that verification has not reached yet.
    intact_at_start: SlotSet,
    store_size: Arc<StoreSize>,
    page_cache_bytes: u64,
}

/// The copy that a compaction fills.
struct StoreCopy {
    number: StoreNumber,
    store: SledStore,
    /// The store key of the last record that was copied.
    copied_through: Option<Vec<u8>>,
    unsynced_bytes: u64,
}

/// Starts the thread. It reports [`Event::Idle`] when it has been idle for long enough that a checkpoint may
/// be due, or for the time given by [`StoreJob::Sleep`].
pub(super) fn start(
    stores: Stores,
    number: StoreNumber,
    store: SledStore,
    large_records: LargeRecords,
    options: &DiskOptions,
    store_size: Arc<StoreSize>,
    reporter: Reporter,
) -> io::Result<Worker<StoreJob>> {
    let (page_cache_bytes, idle) = (options.page_cache_bytes(), options.checkpoint_interval.min(QUIET_SPAN));
    Worker::spawn("starling-store", reporter, move |jobs, reporter| {
        let slot_sizes = SlotSizes { slots: vec![0; usize::from(SLOTS)], total: 0 };
        let mut store_thread = StoreThread {
            stores,
            number,
            store,
            copy: None,
            retired: None,
            large_records,
            slot_sizes,
            intact_at_start: SlotSet::new(),
            store_size,
            page_cache_bytes,
        };
        store_thread.publish_size();
        let outcome = store_thread.run(jobs, idle, reporter).map_err(|error| error.to_string());
        if outcome.is_err() {
            // All handles share the failure state, so this keeps any of them from flushing on drop.
            store_thread.store.abandon("the store thread has exited");
        }
        outcome
    })
}

impl StoreThread {
    fn run(
        &mut self,
        jobs: &Receiver<StoreJob>,
        idle: Duration,
        reporter: &Reporter,
    ) -> Result<(), StoreError> {
        let mut timeout = idle;
        loop {
            let job = match jobs.recv_timeout(timeout) {
                Ok(job) => job,
                Err(RecvTimeoutError::Timeout) => {
                    timeout = idle;
                    reporter.report(Event::Idle);
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };
            timeout = idle;
            let event = match job {
                StoreJob::FlushBatch(flush_batch) => {
                    self.flush_batch(&flush_batch)?;
                    Event::Flushed(flush_batch)
                }
                StoreJob::Checkpoint { through, is_disk_full } => {
                    self.store.replace(&[], through)?;
                    self.store.checkpoint()?;
                    if is_disk_full {
                        self.store.release_free_space();
                    }
                    self.publish_size();
                    Event::Checkpointed(through)
                }
                StoreJob::Verify { which, first, last, expected } => {
                    Event::Verified(self.verify(which, first, last, &expected)?)
                }
                StoreJob::SkipInVerification(sizes) => {
                    self.skip_in_verification(&sizes);
                    continue;
                }
                StoreJob::Compact(task) => Event::Compacted(self.compact(task)?),
                StoreJob::Sleep(duration) => {
                    timeout = duration;
                    continue;
                }
            };
            reporter.report(event);
        }
    }

    fn flush_batch(&mut self, flush_batch: &FlushBatch) -> Result<(), StoreError> {
        let mut batch = flush_batch.records.clone();
        self.store.index(&flush_batch.states)?;
        self.large_records.write(&mut batch).map_err(large_record_failed)?;
        let mut replaced_stubs = Vec::new();
        self.store.replace_reporting(
            &batch,
            flush_batch.through,
            |Replacement { slot, key, value, .. }, old| {
                let new = value.as_ref().map(|value| &value.as_bytes()[..]);
                let size =
                    |bytes: Option<&[u8]>| bytes.map_or(0, |bytes| key.len() as u64 + record_length(bytes));
                self.slot_sizes.change(*slot, size(old), size(new));
                // Log replay may write the same stub again, in which case its file must be kept.
                replaced_stubs
                    .extend(old.and_then(Stub::parse).filter(|_| old != new).map(|stub| (*slot, stub)));
            },
        )?;
        for (slot, stub) in replaced_stubs {
            self.large_records.remove(slot, stub).map_err(large_record_failed)?;
        }
        self.publish_live_size();
        if let Some(copy) = &mut self.copy {
            // Keys that have not been copied yet will be copied later with their new contents, so skip their
            // updates. Removals are always applied to the copy, because it may already have the key's index
            // entry even if it does not have the record.
            batch.retain(|new| new.value.is_none() || copy.includes(new));
            copy.store.index(&flush_batch.states)?;
            copy.store.replace(&batch, flush_batch.through)?;
        }
        Ok(())
    }

    fn skip_in_verification(&mut self, sizes: &[(Slot, u64)]) {
        // Skip no slots if the node has ever had large records. A crash may leave a file without its stub,
        // and only verification removes such files. It may also leave a stub without its file, and the
        // warm-up does not know that record's size.
        if self.large_records.has_had_files() {
            return;
        }
        for &(slot, bytes) in sizes {
            self.slot_sizes.set(slot, bytes);
            self.intact_at_start.insert(slot);
        }
        self.publish_live_size();
    }

    fn verify(
        &mut self,
        which: WhichStore,
        first: Slot,
        last: Slot,
        expected: &Sums,
    ) -> Result<Comparison, StoreError> {
        let slots = Slot::all().take(last.index() + 1).skip(first.index());
        let compared: SlotSet = slots.filter(|slot| !self.intact_at_start.remove(*slot)).collect();
        let store = match (which, &self.copy) {
            (WhichStore::Copy, Some(copy)) => &copy.store,
            _ => &self.store,
        };
        let place = |slot: Slot| slot.index() - first.index();
        let (mut found, mut damaged, mut slot_sizes) =
            (Sums::default(), vec![0; place(last) + 1], vec![0; place(last) + 1]);
        let (mut records, has_files) = (Vec::new(), self.large_records.disk_bytes() > 0);
        for (begin, end) in compared.ranges() {
            store.scan(begin, end, &mut |slot, key, value| {
                if has_files {
                    records.push((slot, value.hash()));
                }
                slot_sizes[place(slot)] += (key.len() + value.as_bytes().len()) as u64;
                match value.check(key) {
                    Ok(hash) => found.change(slot, RecordHash(0), hash),
                    Err(_) => damaged[place(slot)] += 1,
                }
            })?;
        }
        let mut differing = expected.differing(&found);
        differing.retain(|slot| compared.contains(*slot));
        if which == WhichStore::Current && has_files {
            records.sort_unstable();
            // Keep the files of the slots that this verification skipped: such a slot may have received the
            // node's first large record since startup.
            let is_needed = |slot, hash| {
                !compared.contains(slot)
                    || differing.contains(&slot)
                    || records.binary_search(&(slot, hash)).is_ok()
            };
            self.large_records.retain(first, last, is_needed).map_err(large_record_failed)?;
        }
        if which == WhichStore::Current {
            self.store.index_slots(first, last)?;
            compared.iter().for_each(|slot| self.slot_sizes.set(slot, slot_sizes[place(slot)]));
            self.publish_live_size();
        }
        let differing = differing.into_iter().map(|slot| (slot, damaged[place(slot)])).collect();
        Ok(Comparison { which, last, bytes: slot_sizes.iter().sum(), differing })
    }

    fn compact(&mut self, task: CompactionTask) -> Result<CompactionEvent, StoreError> {
        match task {
            CompactionTask::CreateCopy => {
                // This also cleans up after an aborted compaction.
                let Some(number) = self.stores.next_free(self.number) else {
                    tracing::warn!("skipping compaction: no directory is available for the new store");
                    return Ok(CompactionEvent::Removed);
                };
                let folder = self.stores.folder(number);
                let store = self.store.open_sharing_failure(&folder, self.page_cache_bytes)?;
                self.copy = Some(StoreCopy { number, store, copied_through: None, unsynced_bytes: 0 });
                crash_point("begun");
                Ok(CompactionEvent::CopyCreated)
            }
            CompactionTask::Copy(bytes_max) => {
                let Some(copy) = &mut self.copy else { return Err(failed("there is no copy")) };
                let (bytes, is_all) = copy.copy_next(&self.store, bytes_max)?;
                crash_point("copied");
                Ok(CompactionEvent::Copied { bytes, is_all })
            }
            CompactionTask::Switch(through) => {
                let Some(mut copy) = self.copy.take() else { return Err(failed("there is no copy")) };
                copy.store.replace(&[], through)?;
                copy.store.checkpoint()?;
                crash_point("synced");
                self.stores.set_current(copy.number).map_err(failed)?;
                crash_point("chosen");
                let old =
                    (mem::replace(&mut self.number, copy.number), mem::replace(&mut self.store, copy.store));
                self.retired = Some(old);
                self.publish_size();
                Ok(CompactionEvent::Switched(self.store.handle()))
            }
            CompactionTask::RemoveOld => {
                if let Some((number, store)) = self.retired.take() {
                    self.close_and_remove(number, store)?;
                }
                Ok(CompactionEvent::Removed)
            }
            CompactionTask::Abort => {
                if let Some(StoreCopy { number, store, .. }) = self.copy.take() {
                    self.close_and_remove(number, store)?;
                }
                Ok(CompactionEvent::Removed)
            }
            #[cfg(test)]
            CompactionTask::CorruptCopy => {
                let Some(copy) = &mut self.copy else { return Err(failed("there is no copy")) };
                let mut last = None;
                let (first, end) = (Slot::new(0).map_err(failed)?, Slot::new(SLOTS - 1).map_err(failed)?);
                copy.store.scan(first, end, &mut |slot, key, _| last = Some((slot, key.to_vec().into())))?;
                let Some((slot, key)) = last else { return Err(failed("the copy is empty")) };
                copy.store.replace(&[Replacement::new(slot, key, None)], Lsn(0))?;
                Ok(CompactionEvent::CopyCorrupted)
            }
        }
    }

    /// Closes an unused store and deletes its files.
    fn close_and_remove(&self, number: StoreNumber, store: SledStore) -> Result<(), StoreError> {
        store.close()?;
        crash_point("closed");
        self.stores.remove(number);
        crash_point("removed");
        Ok(())
    }

    fn publish_live_size(&self) {
        self.store_size.live_bytes.store(self.slot_sizes.total, Ordering::Relaxed);
        self.store_size.large_bytes.store(self.large_records.disk_bytes(), Ordering::Relaxed);
    }

    fn publish_size(&self) {
        self.publish_live_size();
        match self.store.bytes_on_disk() {
            Ok(bytes) => self.store_size.disk_bytes.store(bytes, Ordering::Relaxed),
            Err(error) => tracing::warn!(%error, "cannot get the size of the store"),
        }
    }
}

impl StoreCopy {
    /// Copies about `bytes_max` more bytes of records, in store key order. Returns the number of bytes copied
    /// and whether the copy is complete.
    fn copy_next(&mut self, from: &SledStore, bytes_max: u64) -> Result<(u64, bool), StoreError> {
        let (bytes, copied_through) = from.copy_to(&self.store, self.copied_through.as_deref(), bytes_max)?;
        let is_all = copied_through.is_none();
        if let Some(copied_through) = copied_through {
            self.copied_through = Some(copied_through);
        } else {
            self.copied_through = Some(SledStore::KEYS_END.to_vec());
        }
        self.unsynced_bytes += bytes;
        if self.unsynced_bytes >= COPY_SYNC_BYTES {
            self.unsynced_bytes = 0;
            self.store.checkpoint()?;
        }
        Ok((bytes, is_all))
    }

    /// Whether copying has already passed the key of `new`, so that the copy needs this update too.
    fn includes(&self, new: &Replacement) -> bool {
        self.copied_through
            .as_ref()
            .is_some_and(|copied_through| SledStore::store_key(new.slot, &new.key) <= *copied_through)
    }
}

/// A point at which a test can crash the process; see
/// `tests::crash_at_any_point_of_compaction_leaves_one_complete_store`.
fn crash_point(_name: &str) {
    #[cfg(test)]
    if std::env::var("STARLING_DISK_TEST_DIE_AT").is_ok_and(|wanted| wanted == _name) {
        std::process::abort();
    }
}

/// Builds the error for a compaction that cannot continue.
fn failed(error: impl std::fmt::Display) -> StoreError {
    StoreError(format!("compaction failed: {error}"))
}

fn large_record_failed(error: io::Error) -> StoreError {
    StoreError(format!("cannot write or remove a large record's file: {error}"))
}
