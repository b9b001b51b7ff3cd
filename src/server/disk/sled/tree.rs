//! sled's tree as the map of [blocks](super::blocks).

use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use sled::{Db, Iter};

use super::SledStore;
use super::blocks::{BlockMap, DamagedBlock};

/// sled evicts pages from one of the 256 shards of its cache only at every 64th access to that shard. So thousands of pages
/// stay beyond its limit, however large they are. One more access for each so many bytes of a block bounds their memory.
const BYTES_PER_ACCESS: usize = 192;
const ACCESSES_MAX: usize = 64;

/// The same for the writer, which mostly visits several blocks of a page, and accesses it to write them, too.
const BYTES_PER_ACCESS_OF_WRITER: usize = 768;

/// The part of a database before [`SledStore::KEYS_END`].
pub(super) struct BlockTree<'a> {
    pub(super) db: &'a Db,
    /// Rises after a block is added and before one is removed, and readers then look again, as under a sequence lock. sled's
    /// iterators are no snapshots: one may miss the first half of a split block and find the second.
    pub(super) sequence: &'a AtomicU64,
    /// Whether blocks are read in order to be replaced.
    pub(super) is_writing: bool,
}

impl BlockTree<'_> {
    /// An iterator, and the sequence number before it.
    fn seek(&self, from: Bound<&[u8]>) -> (u64, Iter) {
        let sequence = self.sequence.load(Ordering::SeqCst);
        (sequence, self.db.range::<&[u8], _>((from, Bound::Excluded(SledStore::KEYS_END))))
    }

    /// See [`BYTES_PER_ACCESS`].
    fn hasten_eviction(&self, key: &[u8], block: &[u8]) -> sled::Result<()> {
        let bytes_per_access = if self.is_writing { BYTES_PER_ACCESS_OF_WRITER } else { BYTES_PER_ACCESS };
        (0..(block.len() / bytes_per_access).min(ACCESSES_MAX))
            .try_for_each(|_| self.db.contains_key(key).map(drop))
    }
}

impl BlockMap for BlockTree<'_> {
    type Error = sled::Error;

    fn blocks(&self, from: Bound<&[u8]>) -> impl Iterator<Item = sled::Result<(Bytes, Bytes)>> {
        let ((mut sequence, mut blocks), mut previous) = (self.seek(from), None::<Bytes>);
        std::iter::from_fn(move || {
            let mut next = blocks.next();
            while sequence != self.sequence.load(Ordering::SeqCst) {
                (sequence, blocks) = self.seek(previous.as_deref().map_or(from, Bound::Excluded));
                next = blocks.next();
            }
            Some(next?.and_then(|(key, block)| {
                self.hasten_eviction(&key, &block)?;
                Ok((previous.insert(Bytes::from_owner(key)).clone(), Bytes::from_owner(block)))
            }))
        })
    }

    fn write(&self, last_key: &[u8], block: Option<&[u8]>) -> sled::Result<()> {
        let Some(block) = block else {
            self.sequence.fetch_add(1, Ordering::SeqCst);
            return self.db.remove(last_key).map(drop);
        };
        if self.db.insert(last_key, block)?.is_none() {
            self.sequence.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }
}

impl From<DamagedBlock> for sled::Error {
    fn from(_: DamagedBlock) -> sled::Error {
        sled::Error::Unsupported("a block of records is damaged".to_owned())
    }
}
