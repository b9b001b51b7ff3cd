//! The store, implemented on sled 0.34. This is the only module that uses sled.
//!
//! It works around these defects, all of which we have observed:
//! * sled's writes are not durable on Linux, and it ignores some failed syncs. See [`durability`].
//! * A kill during a snapshot leaves an empty `snap.*.generating`. sled would treat it as the newest snapshot
//!   and fail on every start, so it is deleted before opening.
//! * Corrupt files make sled panic, even while opening. Every call runs under `catch_unwind`.
//! * After an error `flush` may hang forever, and dropping the database flushes. So after an error we never
//!   call sled again, and we leak the database; the process is about to exit anyway.
//! * Concurrent `flush_async` calls deadlock, and batches cost more than inserts. Neither is used.
//! * A truncated file opens without an error but is missing keys. Only verifying the contents detects that;
//!   see [`sums_of`](starling_protocol::storage::store::sums_of).

mod durability;
mod key_index;
mod lost_blocks;
mod tree;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Bound;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use bytes::Bytes;
use sled::{Config, Db};
use starling_core::causality::KeyState;
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use starling_protocol::storage::store::{Replacement, Store, StoreError};

use self::durability::DatabaseSync;
use self::key_index::{INDEX_PREFIX, INDEXED_LSN_KEY, index_key};
use self::lost_blocks::LostBlocks;
use self::tree::BlockTree;
use super::block_file::{self, BlockFile};
use super::blocks::{self, BlockMap, Change, DamagedBlock, Write};
use super::log::sync_folder;
use super::{OpenError, large_records};

/// sled's segment size, which cannot change for an existing database. sled writes anything larger than a
/// quarter of it to a separate file.
pub(super) const SEGMENT_BYTES: usize = 8 << 20;

/// How often sled writes out buffered data. It can reuse old segments only after such a write.
const FLUSH_MILLIS: u64 = 500;

/// Part of sled's error message when the database is locked.
const LOCK_ERROR_TEXT: &str = "could not acquire lock";

/// How long to wait for sled's lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between attempts to get sled's lock.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The key that stores the *applied LSN*, the log position up to which the store has all entries. It sorts
/// after all records, because slot numbers are far below 0xffff.
pub(super) const APPLIED_LSN_KEY: &[u8] = b"\xff\xffthrough";

/// A block of records is split when it exceeds this size.
const RECORD_BLOCK_BYTES: u16 = 4 << 10;

/// A handle to a sled database with a single tree. Records are keyed by `slot (big-endian) ++ key`, so each
/// slot is one range. The key index follows them, mapping `0xfffe ++ key` to a one-byte [`KeyState`]. Records
/// and index entries are both packed into [blocks], which are stored in the [block file](block_file).
///
/// All handles share the database and its failure state. Only one thread may write.
#[derive(Debug)]
pub(super) struct SledStore {
    /// `None` only while the handle is being dropped.
    db: Option<Db>,
    folder: PathBuf,
    /// The directory of [large records](large_records), shared by all stores in a data directory.
    large_folder: PathBuf,
    /// Whether the key index has every key.
    is_indexed: Arc<AtomicBool>,
    /// The data directory's format, which determines whether blocks hold several entries and where they are
    /// stored.
    format: Arc<AtomicU32>,
    database_sync: Arc<DatabaseSync>,
    block_file: Arc<BlockFile>,
    lost_blocks: Arc<LostBlocks>,
    /// See [`BlockTree::sequence`].
    sequence: Arc<AtomicU64>,
    /// The first failure, after which sled must not be called, and whether corrupt data caused it.
    failure: Arc<OnceLock<(StoreError, bool)>>,
}

impl SledStore {
    /// Sorts after all records and key index entries, and before the keys that store LSNs.
    pub(super) const KEYS_END: &[u8] = b"\xff\xff";

    /// Opens or creates the database in `folder`. `format` is the data directory's format.
    pub(super) fn open(folder: &Path, cache_bytes: u64, format: u32) -> Result<SledStore, OpenError> {
        let refused = |source| OpenError::io("open the store in", folder, source);
        fs::create_dir_all(folder).map_err(refused)?;
        for name in files_in(folder).map_err(refused)? {
            if name.extension().is_some_and(|extension| extension == "generating") {
                fs::remove_file(name).map_err(refused)?;
            }
        }
        let database_sync = DatabaseSync::open(folder).map_err(refused)?;
        let block_file = Arc::new(BlockFile::open(folder).map_err(refused)?);
        let config = Config::new()
            .path(folder)
            .cache_capacity(cache_bytes)
            .flush_every_ms(Some(FLUSH_MILLIS))
            .segment_size(SEGMENT_BYTES);
        let started = Instant::now();
        loop {
            match catch_unwind(AssertUnwindSafe(|| config.open())) {
                Ok(Ok(db)) => {
                    let store = SledStore {
                        db: Some(db),
                        folder: folder.to_owned(),
                        large_folder: folder.with_file_name(large_records::FOLDER),
                        is_indexed: Arc::default(),
                        format: Arc::new(format.into()),
                        database_sync,
                        block_file,
                        lost_blocks: Arc::default(),
                        sequence: Arc::default(),
                        failure: Arc::default(),
                    };
                    store.sync_folder().map_err(refused)?;
                    let is_indexed = store.position(INDEXED_LSN_KEY)? >= store.through()?;
                    store.is_indexed.store(is_indexed, Ordering::Relaxed);
                    store.find_blocks()?;
                    return Ok(store);
                }
                // We hold the data directory's lock, so no other node is using this store, and sled's own
                // lock will be released soon. It is held either by the threads of a database that was just
                // closed, or by a child process between fork and exec.
                Ok(Err(error))
                    if error.to_string().contains(LOCK_ERROR_TEXT) && started.elapsed() < LOCK_TIMEOUT =>
                {
                    thread::sleep(LOCK_RETRY_INTERVAL);
                }
                // An OS error does not mean that the data is corrupt.
                Ok(Err(sled::Error::Io(source))) => return Err(refused(source)),
                Ok(Err(error)) => return Err(failed(error).into()),
                Err(panic) => return Err(StoreError(panic_message(panic.as_ref())).into()),
            }
        }
    }

    /// Tells the block file which blocks are in use. Fails if the file is missing or truncated.
    fn find_blocks(&self) -> Result<(), OpenError> {
        if self.format.load(Ordering::Relaxed) < block_file::FORMAT && !self.block_file.exists() {
            return Ok(());
        }
        tracing::info!(folder = ?self.folder, "scanning the store for blocks in use");
        let unreadable = |source| OpenError::io("read the store in", &self.folder, source);
        let damaged = |DamagedBlock| StoreError("its block file is corrupt".to_owned());
        let mut used = self.call(|db| self.tree(db).addresses()).map_err(|error| {
            if self.is_damaged() { error.into() } else { unreadable(io::Error::other(error.0)) }
        })?;
        self.block_file.set_used(&mut used).map_err(damaged)?;
        if !self.block_file.is_long_enough().map_err(unreadable)? {
            return Err(StoreError("its block file is missing or truncated".to_owned()).into());
        }
        Ok(())
    }

    /// Opens another database that shares this one's failure state: once either fails, neither is called
    /// again.
    pub(super) fn open_sharing_failure(
        &self,
        folder: &Path,
        cache_bytes: u64,
    ) -> Result<SledStore, StoreError> {
        let mut other = SledStore::open(folder, cache_bytes, self.format.load(Ordering::Relaxed))
            .map_err(|error| self.record_failure(failed(error), false))?;
        other.failure = Arc::clone(&self.failure);
        other.format = Arc::clone(&self.format);
        Ok(other)
    }

    /// Another handle to the same database.
    pub(super) fn handle(&self) -> SledStore {
        SledStore {
            db: self.db.clone(),
            folder: self.folder.clone(),
            large_folder: self.large_folder.clone(),
            is_indexed: Arc::clone(&self.is_indexed),
            format: Arc::clone(&self.format),
            database_sync: Arc::clone(&self.database_sync),
            block_file: Arc::clone(&self.block_file),
            lost_blocks: Arc::clone(&self.lost_blocks),
            sequence: Arc::clone(&self.sequence),
            failure: Arc::clone(&self.failure),
        }
    }

    /// Enables the features of this data directory format, both in this store and in any copy that a
    /// compaction makes of it.
    pub(super) fn set_format(&self, format: u32) {
        self.format.store(format, Ordering::Relaxed);
    }

    /// Prevents all further calls to sled, including the flush on drop. For use when something else has
    /// failed and the process is about to stop.
    pub(super) fn abandon(&self, reason: &str) {
        self.record_failure(StoreError(reason.to_owned()), false);
    }

    /// Whether sled failed because of corrupt files rather than an OS error.
    pub(super) fn is_damaged(&self) -> bool {
        self.failure.get().is_some_and(|(_, is_damaged_data)| *is_damaged_data)
    }

    /// Drops this handle. If it is the last one, this flushes the database and stops sled's threads.
    pub(super) fn close(mut self) -> Result<(), StoreError> {
        let db = self.db.take();
        match catch_unwind(AssertUnwindSafe(|| drop(db))) {
            Ok(()) => Ok(()),
            Err(panic) => Err(self.record_failure(StoreError(panic_message(panic.as_ref())), true)),
        }
    }

    /// Size of the database's files on disk, in bytes.
    pub(super) fn bytes_on_disk(&self) -> io::Result<u64> {
        disk_usage(&self.folder)
    }

    /// See [`BlockFile::release_free_space`]. A failure only wastes space.
    pub(super) fn release_free_space(&self) {
        if let Err(error) = self.block_file.release_free_space() {
            tracing::warn!(%error, "cannot return the space of deleted records to the file system until the next compaction");
        }
    }

    /// The key of a record in the database.
    pub(super) fn store_key(slot: Slot, key: &[u8]) -> Vec<u8> {
        store_key(slot, key)
    }

    /// Like [`replace`](Store::replace), but calls `report` for each record with its previous value in sled.
    pub(super) fn replace_reporting(
        &mut self,
        batch: &[Replacement],
        through: Lsn,
        mut report: impl FnMut(&Replacement, Option<&[u8]>),
    ) -> Result<(), StoreError> {
        self.write_index(batch.iter().filter(|new| new.value.is_none()).map(|new| (&new.key[..], None)))?;
        let records = BTreeMap::from_iter(batch.iter().map(|new| (store_key(new.slot, &new.key), new)));
        let changes = records
            .iter()
            .map(|(key, new)| (&key[..], new.value.as_ref().map(|value| &value.as_bytes()[..])));
        let mut unreported = records.iter();
        self.apply(RECORD_BLOCK_BYTES, changes, |old| {
            if let Some((_, new)) = unreported.next() {
                report(new, old);
            }
        })?;
        self.call(|db| {
            if self.is_indexed.load(Ordering::Relaxed) && !self.has_lost_blocks() {
                db.insert(INDEXED_LSN_KEY, &through.0.to_be_bytes())?;
            }
            db.insert(APPLIED_LSN_KEY, &through.0.to_be_bytes())?;
            Ok(())
        })
    }

    /// Adopts blocks from a corrupt database unchanged, skipping any that are unreadable or hold no records.
    /// Returns the number of records adopted. The key index is rebuilt when the slots are verified.
    pub(super) fn adopt_blocks(&self, found: Vec<(Vec<u8>, Vec<u8>)>) -> Result<usize, StoreError> {
        self.is_indexed.store(false, Ordering::Relaxed);
        let (mut writes, mut records) = (Vec::<Write>::new(), 0);
        for (last_key, block) in found {
            let entries = blocks::decode(&last_key, &block).unwrap_or_default();
            let count = entries.iter().filter_map(|(key, _)| slot_and_key(key)).count();
            if count > 0 {
                records += count;
                writes.push((last_key.into(), Some(block.into())));
            }
        }
        self.call(|db| self.tree(db).write(&writes))?;
        Ok(records)
    }

    fn tree<'a>(&'a self, db: &'a Db) -> BlockTree<'a> {
        let writes_to_file = self.format.load(Ordering::Relaxed) >= block_file::FORMAT;
        BlockTree {
            db,
            file: &self.block_file,
            lost: &self.lost_blocks,
            writes_to_file,
            sequence: &self.sequence,
            is_writing: false,
        }
    }

    /// See [`blocks::apply`].
    fn apply<'a>(
        &self,
        block_bytes: u16,
        changes: impl Iterator<Item = Change<'a>>,
        report: impl FnMut(Option<&[u8]>),
    ) -> Result<(), StoreError> {
        let block_bytes = if self.format.load(Ordering::Relaxed) >= blocks::FORMAT { block_bytes } else { 0 };
        self.call(|db| {
            blocks::apply(
                &BlockTree { is_writing: true, ..self.tree(db) },
                &Vec::from_iter(changes),
                block_bytes,
                report,
            )
        })?;
        if self.block_file.is_reclaim_due() { self.flush() } else { Ok(()) }
    }

    /// See [`blocks::scan`].
    fn entries(
        &self,
        from: Bound<&[u8]>,
        visit: impl FnMut(&[u8], Bytes) -> sled::Result<bool>,
    ) -> Result<(), StoreError> {
        self.call(|db| blocks::scan(&self.tree(db), from, visit))
    }

    /// Calls `visit` for each record from the store key `from` to the end of slot `last`, until it returns
    /// false.
    fn records(
        &self,
        from: Bound<&[u8]>,
        last: Slot,
        mut visit: impl FnMut(Slot, &[u8], &StoredValue) -> bool,
    ) -> Result<(), StoreError> {
        self.entries(from, |store_key, value| match slot_and_key(store_key) {
            Some((slot, key)) if slot <= last => Ok(visit(slot, key, &self.resolve(slot, value)?)),
            _ => Ok(false),
        })
    }

    fn resolve(&self, slot: Slot, value: Bytes) -> sled::Result<StoredValue> {
        Ok(large_records::resolve(&self.large_folder, slot, value)?)
    }

    /// Makes all changes so far durable, which frees the space of replaced blocks.
    fn flush(&self) -> Result<(), StoreError> {
        self.call(|db| {
            db.flush()?;
            self.database_sync.sync().map_err(io::Error::from)?;
            self.sequence.fetch_add(1, Ordering::SeqCst);
            self.block_file.reclaim();
            Ok(())
        })
    }

    /// The LSN stored under `key`; zero if there is none.
    fn position(&self, key: &[u8]) -> Result<Lsn, StoreError> {
        let Some(found) = self.call(|db| db.get(key))? else { return Ok(Lsn(0)) };
        match <[u8; 8]>::try_from(found.as_ref()) {
            Ok(bytes) => Ok(Lsn(u64::from_be_bytes(bytes))),
            Err(_) => Err(StoreError("its applied log position is corrupt".to_owned())),
        }
    }

    /// Copies the records and key index entries after the store key `after`, in order, until `bytes_max` is
    /// reached. Returns the number of bytes copied and the last store key copied. The key is `None` if
    /// nothing is left to copy.
    pub(super) fn copy_to(
        &self,
        copy: &SledStore,
        after: Option<&[u8]>,
        bytes_max: u64,
    ) -> Result<(u64, Option<Vec<u8>>), StoreError> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        self.entries(after.map_or(Bound::Unbounded, Bound::Excluded), |store_key, value| {
            bytes += (store_key.len() + value.len()) as u64;
            entries.push((store_key.to_vec(), value));
            Ok(bytes < bytes_max)
        })?;
        copy.apply(
            RECORD_BLOCK_BYTES,
            entries.iter().map(|(key, value)| (&key[..], Some(&value[..]))),
            |_| {},
        )?;
        Ok((bytes, entries.pop().filter(|_| bytes >= bytes_max).map(|(key, _)| key)))
    }

    /// Records the error unless there already is one. Returns the first error.
    fn record_failure(&self, error: StoreError, is_damaged_data: bool) -> StoreError {
        self.failure.get_or_init(|| (error, is_damaged_data)).0.clone()
    }

    /// Fails if a call to sled has failed, or if a sync has failed on one of sled's own threads.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        if let Err(errno) = self.database_sync.check() {
            let reason = format!("cannot sync {}: {}", self.folder.display(), io::Error::from(errno));
            self.record_failure(StoreError(reason), false);
        }
        self.failure.get().map_or(Ok(()), |(error, _)| Err(error.clone()))
    }

    /// Calls sled, unless the store has failed.
    fn call<T>(&self, call: impl FnOnce(&Db) -> sled::Result<T>) -> Result<T, StoreError> {
        self.check()?;
        let Some(db) = self.db.as_ref() else { return Err(failed("it is closed")) };
        match catch_unwind(AssertUnwindSafe(|| call(db))) {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(error)) => {
                let is_damaged_data = !matches!(error, sled::Error::Io(_));
                Err(self.record_failure(failed(error), is_damaged_data))
            }
            Err(panic) => Err(self.record_failure(StoreError(panic_message(panic.as_ref())), true)),
        }
    }

    /// Syncs the directory, along with the configuration and snapshot files, which sled writes only while
    /// opening.
    fn sync_folder(&self) -> io::Result<()> {
        files_in(&self.folder)?.iter().try_for_each(|path| File::open(path)?.sync_all())?;
        sync_folder(&self.folder)
    }
}

impl Store for SledStore {
    fn get(&self, slot: Slot, key: &[u8]) -> Result<Option<StoredValue>, StoreError> {
        let store_key = store_key(slot, key);
        self.call(|db| match blocks::get(&self.tree(db), &store_key)? {
            Some(value) => self.resolve(slot, value).map(Some),
            // An empty value fails its checksum, so the key reads as corrupt.
            None => Ok(self.lost_blocks.covers(&store_key).then(|| Bytes::new().into())),
        })
    }

    fn replace(&mut self, batch: &[Replacement], through: Lsn) -> Result<(), StoreError> {
        self.replace_reporting(batch, through, |_, _| {})
    }

    fn index(&mut self, states: &[(Bytes, KeyState)]) -> Result<(), StoreError> {
        self.write_index(states.iter().map(|(key, state)| (&key[..], Some(*state))))
    }

    fn through(&self) -> Result<Lsn, StoreError> {
        self.position(APPLIED_LSN_KEY)
    }

    fn scan(
        &self,
        first: Slot,
        last: Slot,
        visit: &mut dyn FnMut(Slot, &[u8], &StoredValue),
    ) -> Result<(), StoreError> {
        self.records(Bound::Included(&store_key(first, &[])), last, |slot, key, value| {
            visit(slot, key, value);
            true
        })
    }

    fn page(
        &self,
        slot: Slot,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &StoredValue) -> bool,
    ) -> Result<(), StoreError> {
        let begin = store_key(slot, after.unwrap_or_default());
        let from = if after.is_some() { Bound::Excluded(&begin[..]) } else { Bound::Included(&begin[..]) };
        self.records(from, slot, |_, key, value| visit(key, value))
    }

    fn keys(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], KeyState) -> bool) -> Result<(), StoreError> {
        self.entries(Bound::Included(&index_key(from)), |index_key, state| {
            let state = state.first().map_or(KeyState::Mixed, |byte| KeyState::from(*byte));
            Ok(visit(&index_key[INDEX_PREFIX.len()..], state))
        })
    }

    fn checkpoint(&mut self) -> Result<(), StoreError> {
        self.flush()
    }
}

impl Drop for SledStore {
    /// After a failure the database is leaked: dropping its last handle would flush, which may hang.
    fn drop(&mut self) {
        if self.check().is_err() {
            mem::forget(self.db.take());
        }
    }
}

fn store_key(slot: Slot, key: &[u8]) -> Vec<u8> {
    let mut store_key = Vec::with_capacity(2 + key.len());
    store_key.extend_from_slice(&slot.get().to_be_bytes());
    store_key.extend_from_slice(key);
    store_key
}

/// The inverse of [`store_key`]; `None` if the key is not a record's.
fn slot_and_key(store_key: &[u8]) -> Option<(Slot, &[u8])> {
    let (slot, key) = store_key.split_first_chunk()?;
    Some((Slot::new(u16::from_be_bytes(*slot)).ok()?, key))
}

/// The disk usage of a directory and its subdirectories, in bytes. Skips the large-record directory, which
/// may hold millions of files and whose size the store thread already tracks.
pub(super) fn disk_usage(folder: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        bytes += match entry.metadata() {
            Ok(_) if entry.file_name() == large_records::FOLDER => 0,
            Ok(file) if file.is_dir() => disk_usage(&entry.path())?,
            Ok(file) => file.blocks() * 512,
            // sled's threads may delete snapshots and blob files at any time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
    }
    Ok(bytes)
}

pub(super) fn files_in(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            paths.push(entry.path());
        }
    }
    Ok(paths)
}

fn failed(error: impl std::fmt::Display) -> StoreError {
    StoreError(error.to_string())
}

/// Extracts the message from a panic payload.
pub(super) fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "sled panicked".to_owned())
}

#[cfg(test)]
mod tests;
