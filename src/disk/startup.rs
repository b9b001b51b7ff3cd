//! Disk startup: reads the log, opens the store and starts the threads.

pub(crate) mod migration;
pub(crate) mod opening;
pub(crate) mod salvage;
pub(crate) mod warm_up;

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Instant;

use bytes::Bytes;
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_storage::engine::Engine;
use starling_storage::log::Untrusted;
use starling_storage::op::MetaKey;
use starling_storage::store::StoreError;
use starling_storage::suspect_slots::SuspectSlots;

use self::migration::OldLayout;
use self::opening::{OpenedStore, Opening, exists};
use super::directory::Directory;
use super::directory::space::FreeSpace;
use super::directory::stores::Stores;
use super::error::OpenError;
use super::handle::state::{Disk, Event};
use super::loader::Loader;
use super::log::sync_timer::SyncTimer;
use super::log::{FoundLog, writer};
use super::options::DiskOptions;
use super::records::key_index::{self, KeyIndex};
use super::records::usage::{StoreSize, Usage};
use super::records::{SLED_SEGMENT_BYTES, SledStore};
use super::store_thread;
use super::store_thread::checkpoint_schedule::{CheckpointSchedule, QUIET_SPAN};
use super::store_thread::compaction::database::DatabaseCompactor;
use super::store_thread::compaction::schedule::CompactionSchedule;
use super::store_thread::scrub::Scrub;
use super::worker::Reporter;

/// Sends the threads' reports to the disk, and wakes the task that polls it.
struct Mailbox {
    sender: Sender<Event>,
    wake: Arc<dyn Fn() + Send + Sync>,
}

impl Mailbox {
    fn reporter<R: 'static>(&self, event: fn(R) -> Event) -> Reporter<R> {
        let (sender, wake) = (self.sender.clone(), self.wake.clone());
        Arc::new(move |report| {
            // This fails only after the disk was dropped.
            let _ = sender.send(report.map_or_else(Event::Failed, event));
            wake();
        })
    }
}

/// Reads a node's metadata from its log, without opening the store or changing anything. It is empty if the
/// directory is new or does not exist.
pub fn read_meta(path: &Path) -> Result<BTreeMap<MetaKey, Bytes>, OpenError> {
    if !path.join("format").exists() {
        return Ok(BTreeMap::new());
    }
    let directory = Directory::open(path)?;
    Ok(FoundLog::read(&directory.log_folder(), directory.log, 0)?.1.meta)
}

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

    /// Like [`open`](Disk::open), but once `is_interrupted` returns true, it cuts the warm-up short, or
    /// stops a migration with [`OpenError::Interrupted`].
    pub fn open_with_interrupt(
        path: &Path,
        options: DiskOptions,
        wake: impl Fn() + Send + Sync + 'static,
        is_interrupted: impl Fn() -> bool,
    ) -> Result<Disk, OpenError> {
        #[cfg(target_os = "linux")]
        if !crate::sled::durability::is_override_in_effect() {
            return Err(OpenError::NotDurable);
        }
        let mut directory = Directory::open(path)?;
        let (found, replay) = FoundLog::read(&directory.log_folder(), directory.log, options.history_bytes)?;
        let (scan, low_water) = (&replay.scan, replay.scan.checkpoint.low_water);
        let entries = scan.end.0.saturating_sub(low_water.0);
        tracing::info!(entries, end = scan.end.0, tail = ?scan.tail, "read the log of {}", path.display());
        let stores = Stores::new(path, directory.log);
        let mut opening = Opening {
            directory: &mut directory,
            stores: &stores,
            options: &options,
            low_water,
            end: scan.end,
            is_interrupted: &is_interrupted,
            progress_logged_at: Instant::now(),
        };
        let opened = opening.open()?;
        let must_replay = scan.start < scan.end;
        // If a migration's copy fails, the old store is still intact, so this must not count as data loss.
        let of_new_store = |error| match error {
            OpenError::Store(error) if opened.is_migrated => OpenError::MigrationFailed(error.0),
            error => error,
        };
        let mut engine =
            Engine::recover(opened.store.clone(), replay).map_err(|error| of_new_store(error.into()))?;
        let mut suspect_slots = SuspectSlots::default();
        if opened.is_salvaged || opened.is_migrated {
            for (slot, why) in opening.switch_to(&opened, &mut engine).map_err(of_new_store)? {
                suspect_slots.mark(slot, why);
            }
        }
        engine.set_memory(options.record_memory_bytes(engine.sums().records()));
        directory.clear_failure();
        stores.remove_others(opened.number);
        let log = found.resume(options.segment_bytes).map_err(OpenError::io("write to the log of", path))?;
        let (sender, events) = channel();
        let mailbox = Mailbox { sender, wake: Arc::new(wake) };
        let no_thread = OpenError::io("start a thread for", path);
        let sync_timer = SyncTimer::default();
        let writer =
            writer::start(log, sync_timer.clone(), mailbox.reporter(Event::Log)).map_err(no_thread)?;
        let now = Instant::now();
        let entry = if must_replay { Lsn(0) } else { engine.last() };
        // If the log is empty, the store has never had a record, so there is nothing to verify, count or index.
        let scrub = Scrub::new(!must_replay, options.scrub_bytes_per_second, now);
        let mut usage = Usage::default();
        usage.counted_through = Slot::all().next_back().filter(|_| !must_replay);
        if !must_replay {
            opened.store.index.mark_complete();
            engine.mark_verified(Slot::all());
            // Loading one slot marks all slots as empty, which saves the first requests a read.
            opened.store.load_slot(Slot::default())?;
        }
        let idle = options.checkpoint_interval.min(QUIET_SPAN);
        let compactor = DatabaseCompactor::new(stores, opened.number, options.clone());
        let loader = Loader::new(mailbox.reporter(Event::Loaded));
        let store_thread =
            store_thread::start(opened.store, usage, compactor, idle, mailbox.reporter(Event::Store))
                .map_err(no_thread)?;
        let mut disk = Disk {
            writer,
            sync_timer,
            store_thread,
            loader,
            cache_hits: 0,
            engine,
            events,
            directory,
            options,
            writer_busy_since: None,
            store_busy_since: None,
            store_sleeps_until: None,
            store_rests_until: now,
            checkpoints: CheckpointSchedule::new(now, entry, must_replay),
            scrub,
            compaction: CompactionSchedule::default(),
            compaction_considered_at: now,
            prefers_maintenance: false,
            suspect_slots,
            pending_drops: VecDeque::new(),
            store_size: StoreSize::default(),
            space: FreeSpace::new(now),
            progress_logged_at: now,
            end_markers_synced: 0,
            is_closing: false,
            poisoned: None,
        };
        disk.check_space();
        disk.warm_up(is_interrupted);
        disk.engine.end_warm_up();
        disk.dispatch_jobs();
        Ok(disk)
    }
}

impl Opening<'_> {
    /// Opens the current store. If it is corrupt or has an earlier format, builds a replacement. On a read
    /// error this fails without changing any data, since the files may be readable at the next start.
    fn open(&mut self) -> Result<OpenedStore, OpenError> {
        let (number, low_water) = (self.stores.current()?, self.low_water);
        let folder = self.stores.folder(number);
        let is_new = !exists(&folder.join("db"))?;
        if is_new && low_water > Lsn(0) {
            // Opening would create an empty store, which the next start would mistake for the real one.
            return Err(Untrusted::StoreBehindCheckpoint { flushed: Lsn(0), low_water }.into());
        }
        if !is_new && let Some(layout) = OldLayout::of(&folder)? {
            return self.migrate(number, layout);
        }
        self.directory.raise_format()?;
        if self.directory.last_failure().is_some() {
            // The index may have caused the failure, or have writes that never reached the disk.
            KeyIndex::delete(&folder.with_file_name(key_index::FOLDER))?;
        }
        if is_new || self.is_intact(&folder, SLED_SEGMENT_BYTES)? {
            match SledStore::open(&folder, self.options) {
                // The inspection missed something.
                Err(OpenError::Store(StoreError(reason))) => tracing::error!(reason, "cannot open the store"),
                store => {
                    return Ok(OpenedStore { number, store: store?, is_salvaged: false, is_migrated: false });
                }
            }
        }
        self.salvage(number)
    }
}
