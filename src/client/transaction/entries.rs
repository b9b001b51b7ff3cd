//! The state that a transaction reads and changes.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use bytes::Bytes;

use crate::atomic::entry::AtomicEntry;
use crate::error::WriteError;
use crate::results::decided::Found;

/// The keys of a [transaction](crate::Transaction), each with its [entry](AtomicEntry).
///
/// `entries["alice"]` panics unless the transaction has named that key.
#[derive(Clone, Debug, Default)]
pub struct Entries {
    pub(super) by_key: BTreeMap<Bytes, AtomicEntry>,
    /// The stored values of the keys that were read, and that no earlier function of the batch has changed.
    pub(crate) stored: BTreeMap<Bytes, Found>,
}

impl Entries {
    /// Returns a key's entry, or `None` if the transaction has not named the key.
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&AtomicEntry> {
        self.by_key.get(key.as_ref())
    }

    /// Like [`get`](Entries::get), to change the entry.
    pub fn get_mut(&mut self, key: impl AsRef<[u8]>) -> Option<&mut AtomicEntry> {
        self.by_key.get_mut(key.as_ref())
    }

    /// Iterates over the keys in byte order.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &AtomicEntry)> {
        self.by_key.iter()
    }

    /// Like [`iter`](Entries::iter), to change the entries.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Bytes, &mut AtomicEntry)> {
        self.by_key.iter_mut()
    }

    /// A copy of the entries of these keys.
    pub(super) fn draft<'a>(&self, keys: impl Iterator<Item = &'a Bytes> + Clone) -> Entries {
        Entries {
            by_key: keys
                .clone()
                .filter_map(|key| Some((key.clone(), self.by_key.get(key)?.clone())))
                .collect(),
            stored: keys.filter_map(|key| Some((key.clone(), self.stored.get(key)?.clone()))).collect(),
        }
    }

    /// Applies all changes of a draft, or none. The function may have replaced its draft with one that has other keys.
    pub(super) fn adopt(
        &mut self,
        mut draft: Entries,
        is_named: impl Fn(&Bytes) -> bool,
    ) -> Result<(), WriteError> {
        draft.by_key.retain(|key, _| is_named(key));
        draft.by_key.values().try_for_each(AtomicEntry::check_siblings)?;
        for (key, changed) in draft.by_key {
            let Some(entry) = self.by_key.get_mut(&key) else { continue };
            entry.adopt(changed)?;
            if entry.is_changed {
                self.stored.remove(&key);
            }
        }
        Ok(())
    }
}

/// Creates entries that belong to no transaction, for example to test a function.
impl<K: Into<Bytes>> FromIterator<(K, AtomicEntry)> for Entries {
    fn from_iter<I: IntoIterator<Item = (K, AtomicEntry)>>(entries: I) -> Entries {
        let by_key = entries.into_iter().map(|(key, entry)| (key.into(), entry)).collect();
        Entries { by_key, stored: BTreeMap::new() }
    }
}

impl<K: AsRef<[u8]>> Index<K> for Entries {
    type Output = AtomicEntry;

    fn index(&self, key: K) -> &AtomicEntry {
        self.get(&key).unwrap_or_else(|| not_named(key.as_ref()))
    }
}

impl<K: AsRef<[u8]>> IndexMut<K> for Entries {
    fn index_mut(&mut self, key: K) -> &mut AtomicEntry {
        self.get_mut(&key).unwrap_or_else(|| not_named(key.as_ref()))
    }
}

fn not_named(key: &[u8]) -> ! {
    panic!("the transaction has not named the key \"{}\"", key.escape_ascii())
}
