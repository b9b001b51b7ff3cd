//! Buffers the writes of a batch, so that the map can sync all their blocks at once.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::{BlockMap, Write};

/// A view of a map with pending writes applied.
pub(super) struct Staged<'a, M> {
    map: &'a M,
    writes: Vec<Write>,
    /// The latest pending write of each key.
    newest: BTreeMap<Bytes, Option<Bytes>>,
}

impl<'a, M: BlockMap> Staged<'a, M> {
    pub(super) fn new(map: &'a M) -> Staged<'a, M> {
        Staged { map, writes: Vec::new(), newest: BTreeMap::new() }
    }

    /// The first block at or after `from`, with its key.
    pub(super) fn first(&self, from: Bound<&[u8]>) -> Result<Option<(Bytes, Bytes)>, M::Error> {
        let mut stored = self.map.blocks(from);
        let unchanged = stored.find(|found| !matches!(found, Ok((key, _)) if self.newest.contains_key(key)));
        let mut newest = self.newest.range::<[u8], _>((from, Bound::Unbounded));
        let written = newest.find_map(|(key, block)| Some((key.clone(), block.clone()?)));
        Ok(unchanged.transpose()?.into_iter().chain(written).min_by(|a, b| a.0.cmp(&b.0)))
    }

    /// Stages a write, or a removal if `block` is `None`.
    pub(super) fn write(&mut self, last_key: &[u8], block: Option<Bytes>) {
        let last_key = Bytes::copy_from_slice(last_key);
        self.newest.insert(last_key.clone(), block.clone());
        self.writes.push((last_key, block));
    }

    pub(super) fn commit(self) -> Result<(), M::Error> {
        self.map.write(&self.writes)
    }
}
