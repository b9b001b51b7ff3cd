//! An `lsm-tree` with a thread that compacts it. This is the only module that uses that library.
//!
//! The library has no log: a write is durable once its memtable has been flushed. It syncs a new table and its directory,
//! then the new list of tables, and then renames the file `current`, which points to that list. Every block of a table has
//! a checksum. So has the list, but the library never verifies that one, and this module does.

use std::panic::catch_unwind;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{Builder, JoinHandle};
use std::{fmt, fs, io};

use bytes::Buf;
use lsm_tree::compaction::filter::Context;
use lsm_tree::compaction::{CompactionFilter, Factory, ItemAccessor, Leveled, Verdict};
use lsm_tree::config::FilterPolicy;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Config, DescriptorTable, Guard, SeqNo, SequenceNumberCounter, Slice,
};
use xxhash_rust::xxh3::xxh3_128;

use crate::directory::files::{files_in, if_exists, sync_folder};
use crate::directory::os;
use crate::records::lock;
use crate::sled::panic_message;

const MEMTABLE_BYTES_MAX: u64 = 16 << 20;
const CACHE_BYTES: u64 = 4 << 20;
const OPEN_FILES_MAX: usize = 64;

/// With these sizes, an ordinary compaction needs about 128 MiB of free space.
const TABLE_BYTES: u64 = 8 << 20;
const LEVEL_0_TABLES: u8 = 8;

/// At this many runs in level 0, a flush waits for the compaction. The library's format allows 255.
const LEVEL_0_RUNS_MAX: usize = 64;

/// There are no snapshots: reads see the latest entries, and compactions drop all others.
const LATEST: SeqNo = SeqNo::MAX;

pub(super) struct Tree {
    tree: AnyTree,
    sequence: SequenceNumberCounter,
    compaction: Mutex<Option<JoinHandle<io::Result<()>>>>,
    stop: Stop,
}

impl Tree {
    /// Opens or creates a tree.
    pub(super) fn open(folder: &Path) -> io::Result<Tree> {
        verify_list_of_tables(folder)?;
        let (sequence, stop) = (SequenceNumberCounter::default(), Stop::default());
        let open = || {
            Config::new(folder, sequence.clone(), SequenceNumberCounter::default())
                .filter_policy(FilterPolicy::disabled())
                .use_cache(Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)))
                .use_descriptor_table(Some(Arc::new(DescriptorTable::new(OPEN_FILES_MAX))))
                .with_compaction_filter_factory(Some(Arc::new(stop.clone())))
                .open()
        };
        let tree = catch_unwind(open).map_err(panicked)?.map_err(to_io)?;
        sequence.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
        // A killed process may have left a temporary file, or a rename that is not durable yet.
        let is_temporary =
            |path: &Path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".tmp"));
        files_in(folder)?.iter().filter(|path| is_temporary(path)).try_for_each(fs::remove_file)?;
        folder.ancestors().take(2).try_for_each(sync_folder)?;
        Ok(Tree { tree, sequence, compaction: Mutex::default(), stop })
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.tree.get(key, LATEST).map_err(to_io)
    }

    pub(super) fn range(&self, from: Vec<u8>) -> impl Iterator<Item = io::Result<(Slice, Slice)>> {
        self.tree.range(from.., LATEST, None).map(|entry| entry.into_inner().map_err(to_io))
    }

    /// Writes or removes an entry.
    pub(super) fn write(&self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        let (_, memtable_bytes) = match value {
            Some(value) => self.tree.insert(key, value, self.sequence.next()),
            None => self.tree.remove(key, self.sequence.next()),
        };
        if memtable_bytes > MEMTABLE_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    /// Makes all writes durable. Also reports the failure of an earlier compaction.
    pub(super) fn flush(&self) -> io::Result<()> {
        self.tree.rotate_memtable();
        self.tree.flush(&self.tree.get_flush_lock(), LATEST).map_err(to_io)?;
        let mut compaction = lock(&self.compaction);
        let must_wait = self.tree.l0_run_count() >= LEVEL_0_RUNS_MAX;
        if let Some(thread) = compaction.take_if(|thread| must_wait || thread.is_finished()) {
            thread.join().map_err(panicked)??;
        }
        if compaction.is_none() {
            let tree = self.tree.clone();
            *compaction =
                Some(Builder::new().name("starling-index".to_owned()).spawn(move || compact(&tree))?);
        }
        Ok(())
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        self.stop.0.store(true, Ordering::Relaxed);
        let _ = lock(&self.compaction).take().map(JoinHandle::join);
    }
}

impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tree").finish_non_exhaustive()
    }
}

/// Compacts until there is nothing left to do.
fn compact(tree: &AnyTree) -> io::Result<()> {
    let levelled =
        Arc::new(Leveled::default().with_l0_threshold(LEVEL_0_TABLES).with_table_target_size(TABLE_BYTES));
    loop {
        let version = tree.current_version().id();
        // Levelled compaction waits for more writes, so it would not free the space after a mass deletion.
        let is_mostly_dead = 3 * tree.tombstone_count() > tree.approximate_len() as u64;
        if is_mostly_dead && os::available(&tree.tree_config().path)?.bytes > 2 * tree.disk_space() {
            tree.major_compact(TABLE_BYTES, LATEST).map_err(to_io)?;
        }
        tree.compact(levelled.clone(), LATEST).map_err(to_io)?;
        if tree.current_version().id() == version {
            return Ok(());
        }
    }
}

/// Aborts a compaction when the tree is closed. The next start deletes its unfinished tables.
#[derive(Clone, Default)]
struct Stop(Arc<AtomicBool>);

impl Factory for Stop {
    fn name(&self) -> &str {
        "stop"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.clone())
    }
}

impl CompactionFilter for Stop {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        let is_closed = self.0.load(Ordering::Relaxed);
        if is_closed { Err(io::Error::other("the index is being closed").into()) } else { Ok(Verdict::Keep) }
    }
}

/// `current` starts with the number of the list (8 bytes) and its XXH3 (16).
fn verify_list_of_tables(folder: &Path) -> io::Result<()> {
    let Some(current) = if_exists(fs::read(folder.join("current")))? else { return Ok(()) };
    let mut current = &current[..];
    let list = fs::read(folder.join(format!("v{}", current.try_get_u64_le()?)))?;
    let is_intact = current.try_get_u128_le()? == xxh3_128(&list);
    if is_intact { Ok(()) } else { Err(io::Error::other("its list of tables is corrupt")) }
}

fn to_io(error: lsm_tree::Error) -> io::Error {
    if let lsm_tree::Error::Io(error) = error { error } else { io::Error::other(error) }
}

fn panicked(panic: Box<dyn std::any::Any + Send>) -> io::Error {
    io::Error::other(panic_message(panic.as_ref()))
}
