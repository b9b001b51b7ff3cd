//! The keys as commands see them while they run in the gateway.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_client::{AtomicEntry, Entries, Reading, WallTime, WriteError};

use crate::error::{Error, Result};
use crate::namespace::Database;

/// The entries that one request to the cluster has fetched. Each command changes a *draft* of them, which is then kept
/// or discarded.
///
/// A script may ask for a key that was not fetched. It sees that key as absent, so that it goes on and names its other keys
/// too. The view is then *incomplete*, and the run does not count.
#[derive(Default)]
pub(crate) struct View {
    pub(crate) entries: Entries,
    /// The keys that hold a map, and so have no entry.
    maps: BTreeSet<Bytes>,
    now: WallTime,
    /// The database of the current command.
    pub(crate) database: Database,
    draft: BTreeMap<Bytes, AtomicEntry>,
    /// The keys with siblings, of which a command has seen only the newest. No later command may replace them.
    pub(crate) half_read: BTreeSet<Bytes>,
    /// The keys that commands have asked for.
    pub(crate) touched: BTreeSet<Bytes>,
    pub(crate) is_incomplete: bool,
}

impl View {
    pub(crate) fn new(entries: Entries, now: WallTime) -> View {
        View { entries, now, ..View::default() }
    }

    pub(crate) fn of_map(key: Bytes, now: WallTime) -> View {
        View { maps: [key].into(), now, ..View::default() }
    }

    pub(crate) fn of_readings(readings: &[Reading], now: WallTime) -> View {
        let of_kind = |is_map: bool| readings.iter().filter(move |reading| reading.is_map() == is_map);
        let entry = |reading: &Reading| (reading.key().clone(), AtomicEntry::of_reading(reading, now));
        let maps = of_kind(true).map(|reading| reading.key().clone()).collect();
        View { maps, ..View::new(of_kind(false).map(entry).collect(), now) }
    }

    pub(crate) fn now(&self) -> WallTime {
        self.now
    }

    /// The entry of a key, for a command that depends on its value.
    pub(crate) fn entry(&mut self, name: &Bytes) -> Result<&mut AtomicEntry> {
        self.open(name, || false)
    }

    /// The entry of a key, for a command that replaces it whatever it holds.
    pub(crate) fn target(&mut self, name: &Bytes) -> Result<&mut AtomicEntry> {
        self.open(name, || true)
    }

    pub(crate) fn open(&mut self, name: &Bytes, is_blind: impl FnOnce() -> bool) -> Result<&mut AtomicEntry> {
        let key = self.database.key(name);
        self.touched.insert(key.clone());
        if self.maps.contains(&key) {
            return Err(Error::IS_A_MAP);
        }
        let entry = self.draft.entry(key.clone()).or_insert_with(|| {
            let fetched = self.entries.get(&key).cloned();
            self.is_incomplete |= fetched.is_none();
            fetched.unwrap_or_else(|| AtomicEntry::new(None, None, self.now))
        });
        if entry.has_siblings() && !is_blind() {
            self.half_read.insert(key);
        }
        Ok(entry)
    }

    /// Fails if the draft would drop siblings that nobody has seen, or has a value that the cluster would refuse.
    pub(crate) fn check_draft(&self, value_bytes_max: usize) -> Result<()> {
        for (key, draft) in &self.draft {
            let Some(entry) = self.entries.get(key) else { continue };
            draft.check_siblings()?;
            if entry.has_siblings() && !draft.has_siblings() && self.half_read.contains(key) {
                return Err(WriteError::concurrent_values().into());
            }
            if draft.value().is_some_and(|value| value.len() > value_bytes_max)
                && draft.value() != entry.value()
            {
                return Err(Error::VALUE_TOO_LARGE);
            }
        }
        Ok(())
    }

    pub(crate) fn keep_draft(&mut self) {
        for (key, draft) in std::mem::take(&mut self.draft) {
            if let Some(entry) = self.entries.get_mut(&key) {
                *entry = draft;
            }
        }
    }

    pub(crate) fn discard_draft(&mut self) {
        self.draft.clear();
    }
}
