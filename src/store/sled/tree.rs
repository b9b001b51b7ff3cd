//! Implements the map of [blocks](crate::sled::blocks) on sled's tree.

use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use sled::{Db, Iter};

use super::compression::{compress, decompress};
use super::{BLOCK_BYTES, BLOCKS_END, cleaning};
use crate::sled::blocks::{BlockMap, CorruptBlock};

/// sled evicts pages from each of its 256 cache shards only on every 64th access to that shard, so thousands
/// of pages of any size can stay cached beyond the cache limit. To make sled evict large pages sooner, we
/// follow the read of an oversized block with dummy lookups of its key, one for every this many excess bytes.
const BYTES_PER_ACCESS: usize = 192;
const ACCESSES_MAX: usize = 64;

/// The part of a database whose keys sort before [`BLOCKS_END`].
pub(super) struct BlockTree<'a> {
    pub(super) db: &'a Db,
    /// Works like a seqlock: readers retry if it changes. It is incremented after a block is added and before
    /// one is removed. sled's iterators are not snapshots, so without this a reader could miss the first half
    /// of a split block and see only the second.
    pub(super) sequence: &'a AtomicU64,
}

impl BlockTree<'_> {
    /// Returns the current sequence number and an iterator created after reading it.
    fn seek(&self, from: Bound<&[u8]>) -> (u64, Iter) {
        let sequence = self.sequence.load(Ordering::SeqCst);
        (sequence, self.db.range::<&[u8], _>((from, Bound::Excluded(BLOCKS_END))))
    }

    /// See [`BYTES_PER_ACCESS`].
    fn hasten_eviction(&self, key: &[u8], block: &[u8]) -> sled::Result<()> {
        let excess = (key.len() + block.len()).saturating_sub(BLOCK_BYTES.into());
        (0..(excess / BYTES_PER_ACCESS).min(ACCESSES_MAX))
            .try_for_each(|_| self.db.contains_key(key).map(drop))
    }
}

impl BlockMap for BlockTree<'_> {
    type Error = sled::Error;

    fn blocks(&self, from: Bound<&[u8]>) -> impl Iterator<Item = sled::Result<(Bytes, Bytes)>> {
        let ((mut sequence, mut blocks), mut previous) = (self.seek(from), None::<Bytes>);
        let mut next = move || loop {
            let found = blocks.next().transpose()?;
            if sequence == self.sequence.load(Ordering::SeqCst) {
                let Some((key, block)) = found else { return Ok(None) };
                self.hasten_eviction(&key, &block)?;
                return Ok(Some((previous.insert(Bytes::from_owner(key)).clone(), decompress(&block)?)));
            }
            (sequence, blocks) = self.seek(previous.as_deref().map_or(from, Bound::Excluded));
        };
        std::iter::from_fn(move || next().transpose())
    }

    fn write(&self, last_key: &[u8], block: Option<&[u8]>) -> sled::Result<()> {
        cleaning::advance(self.db)?;
        let Some(block) = block else {
            self.sequence.fetch_add(1, Ordering::SeqCst);
            return self.db.remove(last_key).map(drop);
        };
        if self.db.insert(last_key, &*compress(block))?.is_none() {
            self.sequence.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }
}

impl From<CorruptBlock> for sled::Error {
    fn from(_: CorruptBlock) -> sled::Error {
        sled::Error::Unsupported("a block of records is corrupt".to_owned())
    }
}
