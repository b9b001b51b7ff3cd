//! The key index: all keys in order, each with its [state](IndexState), for listings. It is a log-structured merge tree,
//! because a flush adds keys all over the key space.
//!
//! ```text
//! 0                                    the generation (8 bytes)
//! 1 · key                              state (8 bytes without trailing zeros)
//! 1 · start of a long key · its hash   state (8) · the rest of the key; all numbers are little-endian
//! ```
//!
//! The index is derived from the headers. Each sync of a complete index raises its *generation*, which is then recorded
//! in sled. At startup, an index that is unreadable or behind that generation is deleted, and the verification rebuilds it.

mod tree;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Mutex;

use bytes::Bytes;
use starling_core::causality::IndexState;
use starling_core::wire::keys::KeyRange;
use starling_storage::store::StoreError;
use xxhash_rust::xxh3::xxh3_128;

use self::tree::Tree;
use crate::error::OpenError;
use crate::files::if_exists;
use crate::os;
use crate::panics::lock;

/// The index is next to the stores, and outlives a compaction of sled's file. A recovery moves everything with the prefix
/// `store-` aside, even in earlier releases.
pub(crate) const FOLDER: &str = "store-index";

const GENERATION_KEY: &[u8] = &[0];
const KEY_PREFIX: &[u8] = &[1];

/// The tree's keys must be shorter than 64 KiB, so a longer key is split here.
const START_BYTES_MAX: usize = 65_000;

/// See the [module](self). Any thread may read, but only one may write.
#[derive(Debug)]
pub(crate) struct KeyIndex {
    tree: Tree,
    progress: Mutex<Progress>,
}

#[derive(Debug)]
struct Progress {
    generation: u64,
    is_complete: bool,
    /// Whether the index has changed since its generation was raised.
    is_dirty: bool,
}

impl KeyIndex {
    /// Opens the index if it has reached this generation, and otherwise replaces it with an empty, incomplete one.
    pub(super) fn open(folder: &Path, expected: Option<u64>) -> Result<KeyIndex, OpenError> {
        let new = |tree, generation, is_complete| KeyIndex {
            tree,
            progress: Mutex::new(Progress { generation, is_complete, is_dirty: !is_complete }),
        };
        if let Some(expected) = expected {
            match Tree::open(folder).and_then(|tree| Ok((tree.get(GENERATION_KEY)?, tree))) {
                Ok((Some(found), tree)) if number(&found) >= expected => {
                    return Ok(new(tree, number(&found), true));
                }
                Ok(_) => tracing::warn!("the key index is missing or outdated; rebuilding it"),
                Err(error) => tracing::warn!(%error, "cannot open the key index; rebuilding it"),
            }
        }
        KeyIndex::delete(folder)?;
        let tree = Tree::open(folder).map_err(OpenError::io("create", folder))?;
        Ok(new(tree, expected.unwrap_or_default(), false))
    }

    pub(crate) fn delete(folder: &Path) -> Result<(), OpenError> {
        if_exists(fs::remove_dir_all(folder)).map(drop).map_err(OpenError::io("delete", folder))
    }

    pub(crate) fn is_complete(&self) -> bool {
        lock(&self.progress).is_complete
    }

    /// Call once every key of the store has been written to the index.
    pub(crate) fn mark_complete(&self) {
        lock(&self.progress).is_complete = true;
    }

    /// Writes or removes a key's entry.
    pub(crate) fn write(&self, key: &[u8], state: Option<IndexState>) -> Result<(), StoreError> {
        lock(&self.progress).is_dirty = true;
        let (start, rest) = key.split_at(key.len().min(START_BYTES_MAX));
        let (number, hash) = (state.map_or(0, |state| state.0), xxh3_128(rest).to_le_bytes());
        let (hash, omitted) =
            if rest.is_empty() { (&[][..], number.leading_zeros() / 8) } else { (&hash[..], 0) };
        let value = state.map(|_| [&number.to_le_bytes()[..8 - omitted as usize], rest].concat());
        self.tree.write(&[KEY_PREFIX, start, hash].concat(), value.as_deref()).map_err(failed)
    }

    /// See [`Store::keys`](starling_storage::store::Store::keys).
    pub(super) fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], IndexState) -> bool,
    ) -> Result<Option<Bytes>, StoreError> {
        let started = os::thread_time();
        // Long keys with the same start are stored in the order of their hashes, so a bound includes all of them.
        let stored = |key: &[u8]| [KEY_PREFIX, &key[..key.len().min(START_BYTES_MAX)]].concat();
        let end_of = |key: &[u8]| KeyRange::of_prefix(&stored(key)).to;
        let to = range
            .to
            .as_ref()
            .and_then(|to| if to.len() > START_BYTES_MAX { end_of(to) } else { Some(stored(to).into()) });
        let mut bounds = KeyRange { from: stored(&range.from).into(), to, reverse: range.reverse };
        let stop = self.tree.scan_limit(&bounds, START_BYTES_MAX);
        match &stop {
            Some(stop) if range.reverse => bounds.from = stop.clone(),
            Some(stop) => bounds.to = Some([stop, &b"\0"[..]].concat().into()),
            None => {}
        }
        let (mut entries, mut long_keys, mut goes_on) =
            (self.tree.range(&bounds).peekable(), BTreeMap::new(), true);
        let mut visit = |key: &[u8], state| !range.contains(key) || visit(key, state);
        while goes_on && let Some((stored, value)) = entries.next().transpose().map_err(failed)? {
            let (key, state) = (&stored[KEY_PREFIX.len()..], IndexState(number(&value)));
            goes_on = if key.len() <= START_BYTES_MAX {
                visit(key, state)
            } else {
                let (start, prefix) =
                    (&key[..START_BYTES_MAX], &stored[..KEY_PREFIX.len() + START_BYTES_MAX]);
                long_keys.insert([start, value.get(8..).unwrap_or_default()].concat(), state);
                matches!(entries.peek(), Some(Ok((next, _))) if next.len() > prefix.len() && next.starts_with(prefix))
                    || range
                        .walk(std::mem::take(&mut long_keys).iter())
                        .all(|(key, state)| visit(key, *state))
            };
        }
        self.tree.charge_scan(os::thread_time() - started).map_err(failed)?;
        Ok(stop.filter(|_| goes_on).map(|stop| stop.slice(KEY_PREFIX.len()..)))
    }

    /// Starts freeing the space of removed keys, if the disk has room for a copy of the index.
    pub(crate) fn compact(&self) -> Result<(), StoreError> {
        self.tree.compact_soon().map_err(failed)
    }

    /// Makes a complete index durable, and returns its generation.
    pub(super) fn sync(&self) -> Result<Option<u64>, StoreError> {
        let mut progress = lock(&self.progress);
        if progress.is_complete && std::mem::take(&mut progress.is_dirty) {
            progress.generation += 1;
            self.tree.write(GENERATION_KEY, Some(&progress.generation.to_le_bytes())).map_err(failed)?;
            self.tree.flush().map_err(failed)?;
        }
        Ok(progress.is_complete.then_some(progress.generation))
    }
}

/// Decodes up to eight bytes.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().take(8).rfold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn failed(error: std::io::Error) -> StoreError {
    StoreError(format!("cannot use the key index, which the next start will rebuild: {error}"))
}

#[cfg(test)]
mod tests;
