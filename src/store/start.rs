//! Disk startup: reads the log, opens the store and starts the threads.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Instant;

use starling_core::id::Lsn;
use starling_protocol::storage::engine::Engine;
use starling_protocol::storage::suspect_slots::SuspectSlots;

use super::checkpoint_schedule::CheckpointSchedule;
use super::compaction::Compaction;
use super::directory::{Directory, OpenError};
use super::large_records::LargeRecords;
use super::log::FoundLog;
use super::opening::{self, Expected, OpenedStore};
use super::scrub::Scrub;
use super::space::FreeSpace;
use super::store_thread::{self, StoreSize};
use super::stores::Stores;
use super::worker::{self, Reporter};
use super::{Disk, DiskOptions};

impl Disk {
    /// Opens or creates the data directory and recovers its contents.
    ///
    /// `wake` is called from other threads whenever [`poll`](Disk::poll) has something to do.
    pub fn open(
        path: &Path,
        options: DiskOptions,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> Result<Disk, OpenError> {
        Disk::open_with_interrupt(path, options, wake, || false)
    }

    /// Like [`open`](Disk::open), but cuts the warm-up short once `is_interrupted` returns true.
    pub fn open_with_interrupt(
        path: &Path,
        options: DiskOptions,
        wake: impl Fn() + Send + Sync + 'static,
        is_interrupted: impl Fn() -> bool,
    ) -> Result<Disk, OpenError> {
        let directory = Directory::open(path)?;
        let (found, scan) = FoundLog::read(&directory.log_folder(), directory.log, options.history_bytes)?;
        tracing::info!(
            entries = scan.entries.len(), end = scan.end.0, tail = ?scan.tail, "read the log of {}", path.display()
        );
        let stores = Stores::new(path, directory.log);
        let low_water = scan.checkpoint().1.low_water;
        let expected = Expected {
            low_water,
            end: scan.end,
            last_failure: directory.last_failure(),
            format: directory.format,
        };
        let OpenedStore { number, store, is_salvaged } =
            opening::open(&stores, &expected, options.page_cache_bytes())?;
        let must_replay = !scan.entries.is_empty();
        let mut engine = Engine::recover(store.handle(), scan)?;
        let mut suspect_slots = SuspectSlots::default();
        if is_salvaged {
            let emptied = opening::replace_damaged(&stores, number, &mut engine, low_water)?;
            tracing::warn!(
                slots = emptied.len(),
                "emptied the corrupt slots; they will be rebuilt from other replicas"
            );
            for (slot, why) in emptied {
                suspect_slots.mark(slot, why);
            }
        }
        engine.set_memory(options.record_memory_bytes());
        directory.clear_failure();
        stores.remove_others(number);
        let log = found
            .resume(options.segment_bytes)
            .map_err(|source| OpenError::io("write to the log of", path, source))?;
        let (sender, events) = channel();
        let reporter = Reporter { events: sender, wake: Arc::new(wake) };
        let no_thread = |source| OpenError::io("start a thread for", path, source);
        let writer = worker::writer(log, reporter.clone()).map_err(no_thread)?;
        let store_size = Arc::new(StoreSize::default());
        let large = LargeRecords::open(path, options.large_record_bytes)
            .map_err(|source| OpenError::io("list the large records of", path, source))?;
        let store_thread =
            store_thread::start(stores, number, store, large, &options, Arc::clone(&store_size), reporter);
        let store_thread = store_thread.map_err(no_thread)?;
        let now = Instant::now();
        let entry = if must_replay { Lsn(0) } else { engine.last() };
        // If the log is empty, the store has never had a record, so there is nothing to verify.
        let scrub = Scrub::new(!must_replay, options.scrub_bytes_per_second, now);
        let mut disk = Disk {
            writer,
            store_thread,
            engine,
            events,
            directory,
            options,
            writer_busy_since: None,
            store_busy_since: None,
            store_sleeps_until: None,
            checkpoints: CheckpointSchedule::new(now, entry, must_replay),
            scrub,
            compaction: Compaction::new(now),
            prefers_maintenance: false,
            suspect_slots,
            pending_drops: VecDeque::new(),
            store_size,
            space: FreeSpace::new(now),
            progress_logged_at: now,
            end_markers_synced: 0,
            is_closing: false,
            poisoned: None,
        };
        disk.check_space();
        disk.warm_up(is_interrupted);
        disk.dispatch_jobs();
        Ok(disk)
    }
}
