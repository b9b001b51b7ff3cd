//! Makes sled's writes durable.
//!
//! On Linux, sled 0.34 calls `sync_file_range` after each write and then treats the data as stable. That call
//! syncs neither the file's length nor the drive's cache. After moving the live pages out of a segment, sled
//! overwrites that segment with new data. If the power fails, the overwrite may have reached the disk while
//! the moved pages have not, which destroys data that was checkpointed long ago.
//!
//! sled has no option for this, so this module defines its own `sync_file_range` that does a real sync. The
//! linker prefers it to the C library's, but only in an executable. In a shared library the C library's comes
//! first, so the data directory refuses to open there.
//!
//! The sync uses its own file descriptor, opened before sled's, so that it sees every error. Linux reports a
//! write-back error once to each descriptor that was open when it happened. If we shared sled's descriptor,
//! that one report could go to a sync of sled's own, whose result we never see.
//!
//! On macOS, sled does a real sync after each write, so this module replaces no function. Blob files, in
//! which sled stores oversized pages, are then synced only by our own calls to [`DatabaseSync::sync`]. Only
//! keys of several KiB make pages that large.

use std::collections::BTreeSet;
#[cfg(target_os = "linux")]
use std::ffi::{c_int, c_uint};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use nix::errno::Errno;
use nix::libc::{dev_t, ino_t};
use nix::sys::stat::fstat;

use crate::files::{files_in, if_exists, private, sync_folder};
use crate::panics::lock;

/// Flags that the kernel rejects, and for which our `sync_file_range` succeeds without doing anything.
#[cfg(target_os = "linux")]
const PROBE_FLAGS: c_uint = c_uint::MAX;

/// The databases that this process has open.
static OPEN_DATABASES: Mutex<Vec<Weak<DatabaseSync>>> = Mutex::new(Vec::new());

/// Syncs the files of one sled database, and remembers the first failure.
#[derive(Debug)]
pub(super) struct DatabaseSync {
    /// sled's main file, `db`.
    file: File,
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only `sync_file_range` reads it"))]
    file_id: (dev_t, ino_t),
    /// sled writes a page that exceeds a quarter of a segment to a *blob* file in this directory, and never
    /// syncs that file.
    blob_folder: PathBuf,
    /// The path and length of each blob at the last sync. The lock also serialises syncs, so that one sync
    /// cannot report success while another has failed but not yet recorded its failure.
    synced_blobs: Mutex<BTreeSet<(PathBuf, u64)>>,
    failure: OnceLock<Errno>,
}

impl DatabaseSync {
    /// Must be called before sled opens the database in `folder`. Syncs any data that a killed process left
    /// in the page cache, because sled treats everything that it can read as durable.
    pub(super) fn open(folder: &Path) -> io::Result<Arc<DatabaseSync>> {
        let file = private::file().create(true).open(folder.join("db"))?;
        let database = Arc::new(DatabaseSync {
            file_id: file_id(file.as_fd())?,
            file,
            blob_folder: folder.join("blobs"),
            synced_blobs: Mutex::default(),
            failure: OnceLock::new(),
        });
        database.sync()?;
        let mut open = lock(&OPEN_DATABASES);
        open.retain(|database| database.strong_count() > 0);
        open.push(Arc::downgrade(&database));
        Ok(database)
    }

    /// Makes everything that sled has written durable. A failure is permanent: Linux marks the affected pages
    /// as clean, so a retry would succeed without writing them.
    pub(super) fn sync(&self) -> Result<(), Errno> {
        let mut synced_blobs = lock(&self.synced_blobs);
        self.check()?;
        let synced = self.sync_new_blobs(&mut synced_blobs).and_then(|()| self.file.sync_data());
        synced.map_err(|error| *self.failure.get_or_init(|| error.try_into().unwrap_or(Errno::EIO)))
    }

    /// Fails if any sync has failed, on any thread.
    pub(super) fn check(&self) -> Result<(), Errno> {
        self.failure.get().map_or(Ok(()), |errno| Err(*errno))
    }

    fn sync_new_blobs(&self, synced: &mut BTreeSet<(PathBuf, u64)>) -> io::Result<()> {
        // sled creates its blob directory lazily, and its threads may delete a blob at any time.
        let mut blobs = BTreeSet::new();
        for path in if_exists(files_in(&self.blob_folder))?.unwrap_or_default() {
            // The length is part of the entry because another thread may still be writing the blob.
            blobs.extend(if_exists(path.metadata())?.map(|metadata| (path, metadata.len())));
        }
        if !blobs.is_subset(synced) {
            for (path, _) in blobs.difference(synced) {
                if_exists(File::open(path).and_then(|blob| blob.sync_all()))?;
            }
            sync_folder(&self.blob_folder)?;
        }
        *synced = blobs;
        Ok(())
    }
}

fn file_id(file: BorrowedFd<'_>) -> Result<(dev_t, ino_t), Errno> {
    fstat(file).map(|stat| (stat.st_dev, stat.st_ino))
}

/// Whether the symbol `sync_file_range`, which sled calls, resolves to the function below.
#[cfg(target_os = "linux")]
pub(crate) fn is_override_in_effect() -> bool {
    // The dynamic linker supplies the address. Without `black_box`, the compiler would inline our function.
    let resolved: for<'a> extern "C" fn(BorrowedFd<'a>, i64, i64, c_uint) -> c_int = sync_file_range;
    std::hint::black_box(resolved)(io::stdin().as_fd(), 0, 0, PROBE_FLAGS) == 0
}

/// Replaces the C library's function in the whole executable. For a file that is not one of our databases it
/// calls `fdatasync`, which guarantees everything that the original does.
// SAFETY: the signature is that of the C function (`BorrowedFd` has the layout of an `int`), and no memory is
// passed.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "exports a symbol; there is no unsafe block")]
#[unsafe(no_mangle)]
extern "C" fn sync_file_range(file: BorrowedFd<'_>, _offset: i64, _length: i64, flags: c_uint) -> c_int {
    if flags == PROBE_FLAGS {
        return 0;
    }
    let synced = file_id(file).and_then(|id| {
        let open = lock(&OPEN_DATABASES);
        let database = open.iter().rev().filter_map(Weak::upgrade).find(|database| database.file_id == id);
        drop(open);
        database.map_or_else(|| nix::unistd::fdatasync(file), |database| database.sync())
    });
    synced.map_or_else(
        |errno| {
            errno.set();
            -1
        },
        |()| 0,
    )
}
