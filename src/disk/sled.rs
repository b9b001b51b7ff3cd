//! A sled 0.34 database that holds compressed [blocks](crate::records::block), and some metadata.
//! This is the only module that uses sled.
//!
//! It works around these defects, all of which we have observed:
//! * sled's writes are not durable on Linux, and it ignores some failed syncs. See [`durability`].
//! * sled's background thread can keep rewriting an idle database forever. See [`cleaning`].
//! * A kill during a snapshot leaves an empty `snap.*.generating`. sled would treat it as the newest snapshot
//!   and fail on every start, so it is deleted before opening.
//! * Corrupt files make sled panic, even while opening. Every call runs under `catch_unwind`.
//! * After an error `flush` may hang forever, and dropping the database flushes. So after an error we never
//!   call sled again, and we leak the database.
//! * Concurrent `flush_async` calls deadlock, and batches cost more than inserts. Neither is used.
//! * A truncated file opens without an error but is missing keys. Only verifying the contents detects that;
//!   see the [scrub](crate::store_thread::scrub).

mod cleaning;
mod compression;
pub(crate) mod durability;
pub(crate) mod files;

use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use bytes::Bytes;
use sled::{Config, Db};
use starling_core::id::Lsn;
use starling_storage::store::StoreError;

use self::compression::{compress, decompress};
use self::durability::DatabaseSync;
use crate::error::{CorruptBlock, OpenError};
use crate::files::{disk_usage, files_in, if_exists, private, sync_folder};
use crate::panics::panic_message;
use crate::worker::note_progress;

/// The usual limit of a block's size before compression. A page holds up to 16 blocks, and a flipped bit in it costs all
/// of their slots, whereas one in the value log costs a single record.
pub(crate) const BLOCK_BYTES: usize = 2_560;

/// sled evicts pages from each of its 256 cache shards only on every 64th access to that shard, so thousands
/// of pages of any size can stay cached beyond the cache limit. To make sled evict large pages sooner, we
/// follow each use of a large block with dummy lookups of its key, one for every this many bytes.
const BYTES_PER_ACCESS: usize = 512;
const ACCESSES_MAX: usize = 64;

/// Blocks sort before this key. The keys after it hold the store's metadata.
const BLOCKS_END: &[u8] = b"\xff\xff";

/// Part of sled's error message when the database is locked.
const LOCK_ERROR_TEXT: &str = "could not acquire lock";

/// How long to wait for sled's lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Decides whether a key and a decompressed value are a valid block.
pub(crate) type IsBlock = fn(&[u8], Bytes) -> bool;

impl From<CorruptBlock> for sled::Error {
    fn from(error: CorruptBlock) -> sled::Error {
        sled::Error::Unsupported(error.to_string())
    }
}

/// An open database. Any thread may read it, but only one may write.
#[derive(Debug)]
pub(super) struct Database {
    /// `None` only while the database is being dropped.
    db: Option<Db>,
    folder: PathBuf,
    database_sync: Arc<DatabaseSync>,
    version: AtomicU64,
    /// The first failure, after which sled must not be called, and whether corrupt data caused it.
    failure: OnceLock<(StoreError, bool)>,
}

impl Database {
    /// Opens or creates the database in `folder`. `segment_bytes` cannot change for an existing database.
    pub(super) fn open(folder: &Path, segment_bytes: u64, cache_bytes: u64) -> Result<Database, OpenError> {
        let refused = OpenError::io("open the store in", folder);
        private::create_dir(folder).map_err(refused)?;
        for name in files_in(folder).map_err(refused)? {
            if name.extension().is_some_and(|extension| extension == "generating") {
                fs::remove_file(name).map_err(refused)?;
            }
        }
        let database_sync = DatabaseSync::open(folder).map_err(refused)?;
        let config = Config::new()
            .path(folder)
            .cache_capacity(cache_bytes)
            .flush_every_ms(None)
            .segment_size(segment_bytes as usize);
        let started = Instant::now();
        loop {
            match catch_unwind(AssertUnwindSafe(|| config.open())) {
                Ok(Ok(db)) => {
                    let database = Database {
                        db: Some(db),
                        folder: folder.to_owned(),
                        database_sync,
                        version: AtomicU64::new(0),
                        failure: OnceLock::new(),
                    };
                    database.sync_folder().map_err(refused)?;
                    return Ok(database);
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

    pub(super) fn block(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.call(|db| {
            let Some(stored) = db.get(key)? else { return Ok(None) };
            hasten_eviction(db, key, &stored)?;
            Ok(Some(decompress(&stored)?))
        })
    }

    /// Calls `visit` for each block starting at the key `from`, in order, until it returns false.
    pub(super) fn scan(
        &self,
        from: &[u8],
        mut visit: impl FnMut(&[u8], Bytes) -> Result<bool, CorruptBlock>,
    ) -> Result<(), StoreError> {
        self.call(|db| {
            for (index, found) in db.range(from..BLOCKS_END).enumerate() {
                let (key, stored) = found?;
                // Once for each page is enough, and a page that has split has at least eight blocks.
                if index % 8 == 0 {
                    note_progress();
                    hasten_eviction(db, &key, &stored)?;
                }
                if !visit(&key, decompress(&stored)?)? {
                    break;
                }
            }
            Ok(())
        })
    }

    /// Writes or removes a block. A crash may lose the most recent writes, but if one survives, so do all earlier ones.
    pub(super) fn set_block(&self, key: &[u8], block: Option<&[u8]>) -> Result<(), StoreError> {
        self.version.fetch_add(1, Ordering::SeqCst);
        self.call(|db| {
            cleaning::advance(db)?;
            let Some(stored) = block.map(compress) else { return db.remove(key).map(drop) };
            db.insert(key, &*stored)?;
            hasten_eviction(db, key, &stored)
        })
    }

    /// Adds blocks, in order, to a database that is not in use yet.
    ///
    /// sled rewrites a page each time that it splits, which would leave as much garbage as data. So the keys go in first,
    /// without their blocks.
    pub(super) fn append_blocks(&self, blocks: &[(Vec<u8>, Vec<u8>)]) -> Result<(), StoreError> {
        blocks.iter().try_for_each(|(key, _)| self.call(|db| db.insert(key, &[]).map(drop)))?;
        blocks.iter().try_for_each(|(key, block)| self.call(|db| db.insert(key, &*compress(block)).map(drop)))
    }

    /// The number of blocks that have been written or removed.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    /// The size of sled's files; zero if it is unknown.
    pub(super) fn disk_bytes(&self) -> u64 {
        database_bytes(&self.folder).unwrap_or_default()
    }

    /// The key of the last block.
    pub(super) fn last_key(&self) -> Result<Option<Bytes>, StoreError> {
        self.call(|db| Ok(db.get_lt(BLOCKS_END)?.map(|(key, _)| Bytes::from_owner(key))))
    }

    /// Stores a value from the files of another database, unless it is not a valid block.
    pub(super) fn adopt_block(&self, key: &[u8], stored: &[u8], is_block: IsBlock) -> Result<(), StoreError> {
        if key < BLOCKS_END && decompress(stored).is_ok_and(|block| is_block(key, block)) {
            self.call(|db| db.insert(key, stored))?;
        }
        Ok(())
    }

    pub(super) fn metadata(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.call(|db| Ok(db.get(key)?.map(Bytes::from_owner)))
    }

    /// Writes or removes a metadata key.
    pub(super) fn set_metadata(&self, key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
        self.call(|db| value.map_or_else(|| db.remove(key), |value| db.insert(key, value)).map(drop))
    }

    /// The LSN stored under a metadata key; zero if there is none.
    pub(super) fn position(&self, key: &[u8]) -> Result<Lsn, StoreError> {
        let Some(found) = self.metadata(key)? else { return Ok(Lsn(0)) };
        parse_position(&found).ok_or_else(|| failed("its applied log position is corrupt"))
    }

    pub(super) fn set_position(&self, key: &[u8], position: Lsn) -> Result<(), StoreError> {
        self.set_metadata(key, Some(&position.0.to_be_bytes()))
    }

    /// Makes all changes so far durable.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        self.call(|db| {
            db.flush()?;
            Ok(self.database_sync.sync().map_err(io::Error::from)?)
        })
    }

    /// Prevents all further calls to sled, including the flush on drop. For use when something else has
    /// failed and the process is about to stop.
    pub(super) fn abandon(&self, reason: &str) {
        self.record_failure(StoreError(reason.to_owned()), false);
    }

    /// Whether sled failed because of corrupt files rather than an OS error.
    pub(super) fn is_corrupt(&self) -> bool {
        self.failure.get().is_some_and(|(_, is_corrupt_data)| *is_corrupt_data)
    }

    /// Reports that a block is missing or malformed, so that the next start salvages the database.
    pub(super) fn fail_as_corrupt(&self) -> StoreError {
        self.record_failure(failed(CorruptBlock), true)
    }

    /// Records the error unless there already is one. Returns the first error.
    fn record_failure(&self, error: StoreError, is_corrupt_data: bool) -> StoreError {
        self.failure.get_or_init(|| (error, is_corrupt_data)).0.clone()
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
        note_progress();
        self.check()?;
        let Some(db) = self.db.as_ref() else { return Err(failed("it is closed")) };
        match catch_unwind(AssertUnwindSafe(|| call(db))) {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(error)) => {
                let is_corrupt_data = !matches!(error, sled::Error::Io(_));
                Err(self.record_failure(failed(error), is_corrupt_data))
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

impl Drop for Database {
    /// After a failure the database is leaked: dropping it would flush, which may hang.
    fn drop(&mut self) {
        if self.check().is_err() {
            mem::forget(self.db.take());
        }
    }
}

/// See [`BYTES_PER_ACCESS`].
fn hasten_eviction(db: &Db, key: &[u8], block: &[u8]) -> sled::Result<()> {
    let accesses = ((key.len() + block.len()) / BYTES_PER_ACCESS).min(ACCESSES_MAX);
    (0..accesses).try_for_each(|_| db.contains_key(key).map(drop))
}

/// The size of sled's main file and its blobs.
pub(crate) fn database_bytes(folder: &Path) -> Result<u64, OpenError> {
    let failed = OpenError::io("get the size of", folder);
    let blobs = if_exists(disk_usage(&folder.join("blobs"))).map_err(failed)?.unwrap_or_default();
    Ok(folder.join("db").metadata().map_err(failed)?.len() + blobs)
}

/// Decodes the value that [`Database::set_position`] writes.
pub(super) fn parse_position(value: &[u8]) -> Option<Lsn> {
    Some(Lsn(u64::from_be_bytes(value.try_into().ok()?)))
}

fn failed(error: impl std::fmt::Display) -> StoreError {
    StoreError(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sled_is_not_called_after_a_failure() {
        let folder = tempfile::tempdir().unwrap();
        let database = Database::open(folder.path(), 1 << 20, 1 << 20).unwrap();
        let error = database.call::<()>(|_| panic!("a planted panic")).unwrap_err();
        assert_eq!(error, StoreError("a planted panic".to_owned()));
        assert_eq!(database.block(b"k"), Err(error));
        assert!(database.sync().is_err());
    }

    /// Mostly overwrites a few hot keys, so that every segment keeps some live pages.
    #[test]
    #[ignore = "runs in .ci/full"]
    fn file_stays_bounded_under_skewed_overwrites() {
        const KEYS: u64 = 4_000;
        let folder = tempfile::tempdir().unwrap();
        let database = Database::open(folder.path(), 1 << 17, 64 << 20).unwrap();
        let mut rng = starling_core::rng::Rng::from_number(5);
        for write in 0..30 * KEYS {
            let keys = if rng.below(10) == 0 { KEYS } else { KEYS / 20 };
            let key = if write < KEYS { write } else { rng.below(keys) }.to_be_bytes();
            let value = Vec::from_iter((0..450).map(|_| rng.below(128) as u8));
            database.set_block(&key, Some(&value)).unwrap();
            if write % 500 == 0 {
                database.sync().unwrap();
            }
        }
        assert!(database.disk_bytes() < 7 * KEYS * 450, "{} bytes", database.disk_bytes());
    }

    #[test]
    fn unreadable_block_is_not_adopted_and_counts_as_corruption() {
        let folder = tempfile::tempdir().unwrap();
        let database = Database::open(folder.path(), 1 << 20, 1 << 20).unwrap();
        database.adopt_block(b"z", b"\xfc\x09", |_, _| true).unwrap();
        database.adopt_block(b"z", b"malformed", |_, _| false).unwrap();
        assert_eq!(database.block(b"z"), Ok(None));
        database.call(|db| db.insert(b"z", b"\xfc\x09")).unwrap();
        assert!(database.block(b"z").is_err() && database.is_corrupt());
    }
}
