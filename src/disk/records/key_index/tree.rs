//! An `lsm-tree` with a thread that compacts it. This is the only module that uses that library.
//!
//! The library has no log: a write is durable once its memtable has been flushed. It syncs a new table and its directory,
//! then the new list of tables, and then renames the file `current`, which points to that list. Every block of a table has
//! a checksum. So have the list and each table's table of contents, which this module verifies, because the library
//! allocates memory for the lengths in them unchecked, and would abort the process.

use std::os::unix::fs::FileExt;
use std::panic::catch_unwind;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;
use std::{fmt, fs, io};

use bytes::{Buf, Bytes};
use lsm_tree::compaction::filter::Context;
use lsm_tree::compaction::{CompactionFilter, Factory, ItemAccessor, Leveled, Verdict};
use lsm_tree::config::FilterPolicy;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Config, DescriptorTable, Guard, SeqNo, SequenceNumberCounter, Slice,
};
use starling_core::wire::keys::KeyRange;
use xxhash_rust::xxh3::xxh3_128;

use crate::files::{files_in, if_exists, private, sync_folder};
use crate::os;
use crate::panics::{lock, panic_message};
use crate::worker::note_progress;

const MEMTABLE_BYTES_MAX: u64 = 16 << 20;
const CACHE_BYTES: u64 = 4 << 20;
const OPEN_FILES_MAX: usize = 64;

/// With these sizes, an ordinary compaction needs about 128 MiB of free space.
const TABLE_BYTES: u64 = 8 << 20;
const LEVEL_0_TABLES: u8 = 8;

/// At this many runs in level 0, a flush waits for the compaction. The library's format allows 255.
const LEVEL_0_RUNS_MAX: usize = 64;

/// A scan stops at the end of a table once it may have skipped this many removed keys.
const SKIPPED_KEYS_MAX: u64 = if cfg!(test) { 10 } else { 50_000 };

/// A scan that takes more CPU time than this has mostly skipped removed keys.
const SLOW_SCAN: Duration = Duration::from_millis(5);

/// A table's table of contents has a few dozen bytes for each of its few sections.
const CONTENTS_BYTES_MAX: u64 = 64 << 10;

/// There are no snapshots: reads see the latest entries, and compactions drop all others.
const LATEST: SeqNo = SeqNo::MAX;

pub(super) struct Tree {
    tree: AnyTree,
    sequence: SequenceNumberCounter,
    compaction: Mutex<Option<JoinHandle<io::Result<()>>>>,
    /// The CPU time of the slow scans since the last major compaction, in microseconds.
    wasted_micros: Arc<AtomicU64>,
    stop: Stop,
}

impl Tree {
    /// Opens or creates a tree.
    pub(super) fn open(folder: &Path) -> io::Result<Tree> {
        private::create_dir(folder)?;
        verify_list_of_tables(folder)?;
        remove_unreadable_tables(folder)?;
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
        Ok(Tree { tree, sequence, compaction: Mutex::default(), wasted_micros: Arc::default(), stop })
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.tree.get(key, LATEST).map_err(to_io)
    }

    pub(super) fn range(&self, range: &KeyRange) -> impl Iterator<Item = io::Result<(Slice, Slice)>> {
        range
            .walk(self.tree.range::<&[u8], _>(range.bounds(), LATEST, None))
            .map(|entry| entry.into_inner().map_err(to_io))
    }

    /// The key, of at most `key_bytes_max`, at which a scan should stop. The library skips removed keys without a way to
    /// count or interrupt that, but knows how many each table has.
    pub(super) fn scan_limit(&self, range: &KeyRange, key_bytes_max: usize) -> Option<Bytes> {
        let version = self.tree.current_version();
        let mut ends = Vec::from_iter(version.iter_tables().filter_map(|table| {
            let (keys, removed) = (&table.metadata.key_range, table.tombstone_count());
            let end = if range.reverse { keys.min() } else { keys.max() };
            (removed > 0 && end.len() <= key_bytes_max && range.contains(end)).then_some((end, removed))
        }));
        ends.sort_unstable_by(|one, other| range.compare(one.0, other.0));
        let mut skipped = 0;
        let (end, _) = ends.into_iter().find(|(_, removed)| {
            skipped += removed;
            skipped >= SKIPPED_KEYS_MAX
        })?;
        Some(Bytes::copy_from_slice(end))
    }

    /// Accounts for a scan. Starts a compaction once the slow ones have cost as much as it would.
    pub(super) fn charge_scan(&self, cpu_time: Duration) -> io::Result<()> {
        if cpu_time < SLOW_SCAN {
            return Ok(());
        }
        self.wasted_micros.fetch_add(cpu_time.as_micros() as u64, Ordering::Relaxed);
        if slows_scans(&self.tree, &self.wasted_micros) { self.start_compaction(false) } else { Ok(()) }
    }

    /// Starts a major compaction if there are removed keys, as if they had slowed scans.
    pub(super) fn compact_soon(&self) -> io::Result<()> {
        self.charge_scan(SLOW_SCAN + Duration::from_micros(2 * self.tree.approximate_len() as u64))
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
        note_progress();
        self.tree.rotate_memtable();
        self.tree.flush(&self.tree.get_flush_lock(), LATEST).map_err(to_io)?;
        self.start_compaction(self.tree.l0_run_count() >= LEVEL_0_RUNS_MAX)
    }

    /// If a compaction is in progress, starts no other, unless it `must_wait` for that one.
    fn start_compaction(&self, must_wait: bool) -> io::Result<()> {
        let mut compaction = lock(&self.compaction);
        if let Some(thread) = compaction.take_if(|thread| must_wait || thread.is_finished()) {
            thread.join().map_err(panicked)??;
        }
        if compaction.is_none() {
            let (tree, wasted_micros) = (self.tree.clone(), Arc::clone(&self.wasted_micros));
            *compaction = Some(
                Builder::new()
                    .name("starling-index".to_owned())
                    .spawn(move || compact(&tree, &wasted_micros))?,
            );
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

/// Whether removed keys have cost scans as much as a major compaction, which takes about a microsecond for each entry.
fn slows_scans(tree: &AnyTree, wasted_micros: &AtomicU64) -> bool {
    tree.tombstone_count() > 0 && wasted_micros.load(Ordering::Relaxed) > tree.approximate_len() as u64
}

/// Compacts until there is nothing left to do.
fn compact(tree: &AnyTree, wasted_micros: &AtomicU64) -> io::Result<()> {
    let levelled =
        Arc::new(Leveled::default().with_l0_threshold(LEVEL_0_TABLES).with_table_target_size(TABLE_BYTES));
    loop {
        let version = tree.current_version().id();
        // Levelled compaction waits for more writes, so it would not free the space after a mass deletion.
        let is_mostly_dead = 3 * tree.tombstone_count() > tree.approximate_len() as u64;
        if (is_mostly_dead || slows_scans(tree, wasted_micros))
            && os::available(&tree.tree_config().path)?.bytes > 2 * tree.disk_space()
        {
            tree.major_compact(TABLE_BYTES, LATEST).map_err(to_io)?;
            wasted_micros.store(0, Ordering::Relaxed);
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

/// A crash leaves unfinished tables, which are not on the list. If the library misses one that is, it fails to open.
fn remove_unreadable_tables(folder: &Path) -> io::Result<()> {
    for path in if_exists(files_in(&folder.join("tables")))?.unwrap_or_default() {
        if !has_intact_contents(&fs::File::open(&path)?)? {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// A table ends with its table of contents, 6 fixed bytes, and the XXH3 (16), position (8) and length (8) of the former.
fn has_intact_contents(table: &fs::File) -> io::Result<bool> {
    let length = table.metadata()?.len();
    let start = length.saturating_sub(CONTENTS_BYTES_MAX);
    let mut end = vec![0; (length - start) as usize];
    table.read_exact_at(&mut end, start)?;
    let Some((rest, trailer)) = end.split_last_chunk::<38>() else { return Ok(false) };
    let mut trailer = &trailer[6..];
    let (checksum, position) = (trailer.get_u128_le(), trailer.get_u64_le());
    Ok(position
        .checked_sub(start)
        .and_then(|at| rest.get(at as usize..))
        .is_some_and(|contents| xxh3_128(contents) == checksum))
}

fn to_io(error: lsm_tree::Error) -> io::Error {
    if let lsm_tree::Error::Io(error) = error { error } else { io::Error::other(error) }
}

fn panicked(panic: Box<dyn std::any::Any + Send>) -> io::Error {
    io::Error::other(panic_message(panic.as_ref()))
}
