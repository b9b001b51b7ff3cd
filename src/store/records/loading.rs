//! Reads records ahead of the requests that need them; see [`crate::loader`].

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use starling_core::wire::frame::LARGE_BYTES;

use super::SledStore;
use super::block::Entry;
use crate::directory::os;

/// One call reads no more records once they add up to this size.
const LOADED_BYTES_MAX: u64 = 1 << 20;

/// After this many reads that have not waited, the next one probably will not either.
const FAST_READS_MIN: u32 = 256;

/// The part of a record that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wanted {
    /// The hash, which is in the header.
    Hash,
    Record,
}

/// The result of loading one key.
#[derive(Clone, Debug)]
pub(crate) enum Loaded {
    Absent,
    Hash(RecordHash),
    Record(StoredValue),
}

/// The results of loads, by key.
pub(crate) type LoadedRecords = BTreeMap<Bytes, Loaded>;

/// Tracks whether sled's files seem to be in the page cache. sled has no read that fails instead of waiting.
#[derive(Debug, Default)]
pub(crate) struct RecentReads {
    /// How many reads in a row have not waited.
    streak: AtomicU32,
}

impl RecentReads {
    pub(crate) fn were_fast(&self) -> bool {
        self.streak.load(Ordering::Relaxed) >= FAST_READS_MIN
    }

    /// Counts context switches rather than time, because a busy CPU makes every read slow.
    pub(crate) fn observe<T>(&self, read: impl FnOnce() -> T) -> T {
        let (before, result) = (os::thread_waits(), read());
        if before.is_none() || os::thread_waits() != before {
            self.streak.store(0, Ordering::Relaxed);
        } else if !self.were_fast() {
            self.streak.fetch_add(1, Ordering::Relaxed);
        }
        result
    }
}

impl SledStore {
    /// Lets `get` and `hash` use the result of a load.
    pub(crate) fn keep_loaded(&mut self, key: Bytes, loaded: Loaded) {
        if !matches!(self.loaded.get(&key), Some(Loaded::Record(_))) {
            self.loaded.insert(key, loaded);
        }
    }

    /// Reads one key, unless the wanted body is large or not in the page cache. The header should be in memory.
    pub(crate) fn load_if_cached(&self, slot: Slot, key: &[u8], wanted: Wanted) -> Option<Loaded> {
        let entry = self.headers.get(slot, key).ok()?;
        match (entry.as_ref().map(Entry::header), wanted) {
            (None, _) => Some(Loaded::Absent),
            (Some(header), Wanted::Hash) => Some(Loaded::Hash(header.hash)),
            (Some(header), Wanted::Record) if header.body.length as usize > LARGE_BYTES => None,
            (Some(header), Wanted::Record) => header
                .join(|body| Ok(self.values.read_if_cached(header.body, body)))
                .ok()?
                .map(Loaded::Record),
        }
    }

    /// Reads at least the first of the keys, and returns one result for each key read.
    ///
    /// A result is `None` if sled has failed, which the database reports itself. It is also `None` if the body is
    /// missing, because a compaction may have moved it since its header was read. The request then reads the key
    /// itself, and notices any corruption.
    pub(crate) fn load<'a>(
        &self,
        keys: impl Iterator<Item = &'a Bytes>,
        wanted: Wanted,
    ) -> io::Result<Vec<Option<Loaded>>> {
        let (mut headers, mut bytes) = (Vec::new(), 0);
        for key in keys {
            let header = self.recent_reads.observe(|| self.headers.get(Slot::of_key(key), key));
            if let (Ok(Some(entry)), Wanted::Record) = (&header, wanted) {
                let header = entry.header();
                // The disk fetches the other bodies while this thread waits for the first.
                if bytes > 0 {
                    self.values.prefetch(header.body);
                }
                bytes += header.record_bytes();
            }
            headers.push(header);
            if bytes >= LOADED_BYTES_MAX {
                break;
            }
        }
        let read = |header: Result<Option<Entry>, _>| match (header, wanted) {
            (Err(_), _) => Ok(None),
            (Ok(None), _) => Ok(Some(Loaded::Absent)),
            (Ok(Some(entry)), Wanted::Hash) => Ok(Some(Loaded::Hash(entry.header().hash))),
            (Ok(Some(entry)), Wanted::Record) => {
                Ok(self.record_unless_missing(entry.header())?.map(Loaded::Record))
            }
        };
        headers.into_iter().map(read).collect()
    }
}
