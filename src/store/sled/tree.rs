//! Implements the map of [blocks](super::blocks) on sled's tree and the [block file](super::block_file).

use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use sled::{Db, IVec, Iter};

use super::SledStore;
use super::block_file::{ALIGNMENT, Address, BlockFile};
use super::blocks::{BlockMap, DamagedBlock, LOST, Write};
use super::key_index::INDEXED_LSN_KEY;
use super::lost_blocks::LostBlocks;

/// sled evicts pages from each of its 256 cache shards only on every 64th access to that shard, so thousands
/// of pages of any size can stay cached beyond the cache limit. To make sled evict sooner, we follow each
/// read with dummy lookups of the same key, one for every this many bytes of the value. A block address is
/// too small to cause any.
const BYTES_PER_ACCESS: usize = 192;
const ACCESSES_MAX: usize = 64;

/// Like `BYTES_PER_ACCESS`, but for the writer. It needs fewer dummy lookups, because it usually reads
/// several blocks of a page and accesses the page again to write them.
const BYTES_PER_ACCESS_OF_WRITER: usize = 768;

/// The part of a database whose keys sort before [`SledStore::KEYS_END`].
pub(super) struct BlockTree<'a> {
    pub(super) db: &'a Db,
    pub(super) file: &'a BlockFile,
    pub(super) lost: &'a LostBlocks,
    /// Whether new blocks go into the file.
    pub(super) writes_to_file: bool,
    /// Works like a seqlock: readers retry if it changes. It is incremented after a block is added, before
    /// one is removed, and before space in the file is reused. sled's iterators are not snapshots, so without
    /// this a reader could miss the first half of a split block and see only the second.
    pub(super) sequence: &'a AtomicU64,
    /// Whether the caller is the writer, which reads blocks because it is about to replace them.
    pub(super) is_writing: bool,
}

impl BlockTree<'_> {
    /// Returns the current sequence number and an iterator created after reading it.
    fn seek(&self, from: Bound<&[u8]>) -> (u64, Iter) {
        let sequence = self.sequence.load(Ordering::SeqCst);
        (sequence, self.db.range::<&[u8], _>((from, Bound::Excluded(SledStore::KEYS_END))))
    }

    /// The addresses of all blocks in the file.
    pub(super) fn addresses(&self) -> sled::Result<Vec<Address>> {
        let mut addresses = Vec::new();
        for found in self.seek(Bound::Unbounded).1 {
            let (key, value) = found?;
            self.hasten_eviction(&key, &value)?;
            addresses.extend(Address::parse(&value)?);
        }
        Ok(addresses)
    }

    /// Returns the block that a sled value holds or points to, or `None` if the block file has no intact
    /// copy.
    fn read(&self, key: &[u8], value: IVec) -> sled::Result<Option<Bytes>> {
        self.hasten_eviction(key, &value)?;
        Ok(match Address::parse(&value)? {
            Some(address) => self.file.read(address)?.map(Bytes::from),
            None => Some(Bytes::from_owner(value)),
        })
    }

    /// Records that the block under this key is corrupt, and returns its placeholder.
    fn record_lost(&self, last_key: &[u8]) -> sled::Result<Bytes> {
        let after = self.db.get_lt(last_key)?.map(|(key, _)| key).unwrap_or_default();
        self.lost.insert(&after, last_key);
        Ok(Bytes::from_static(LOST))
    }

    /// See [`BYTES_PER_ACCESS`].
    fn hasten_eviction(&self, key: &[u8], value: &[u8]) -> sled::Result<()> {
        let bytes_per_access = if self.is_writing { BYTES_PER_ACCESS_OF_WRITER } else { BYTES_PER_ACCESS };
        (0..(value.len() / bytes_per_access).min(ACCESSES_MAX))
            .try_for_each(|_| self.db.contains_key(key).map(drop))
    }

    /// Replaces a sled value and returns the previous one.
    fn replace(&self, key: &[u8], value: Option<&[u8]>) -> sled::Result<Option<IVec>> {
        let Some(value) = value else {
            self.sequence.fetch_add(1, Ordering::SeqCst);
            return self.db.remove(key);
        };
        let old = self.db.insert(key, value)?;
        if old.is_none() {
            self.sequence.fetch_add(1, Ordering::SeqCst);
        }
        Ok(old)
    }
}

impl BlockMap for BlockTree<'_> {
    type Error = sled::Error;

    fn blocks(&self, from: Bound<&[u8]>) -> impl Iterator<Item = sled::Result<(Bytes, Bytes)>> {
        let ((mut sequence, mut values), mut previous) = (self.seek(from), None::<Bytes>);
        let mut next = move || loop {
            let found = values.next().transpose()?;
            let is_current = || sequence == self.sequence.load(Ordering::SeqCst);
            if is_current() {
                let Some((key, value)) = found else { return Ok(None) };
                let block = match self.read(&key, value)? {
                    None if is_current() => Some(self.record_lost(&key)?),
                    block => block,
                };
                if let Some(block) = block {
                    return Ok(Some((previous.insert(Bytes::from_owner(key)).clone(), block)));
                }
            }
            (sequence, values) = self.seek(previous.as_deref().map_or(from, Bound::Excluded));
        };
        std::iter::from_fn(move || next().transpose())
    }

    fn write(&self, writes: &[Write]) -> sled::Result<()> {
        if self.lost.any() {
            // Mark the key index as incomplete now. These writes may overwrite a corrupt block, and after a
            // crash nothing else would show that the index is wrong.
            self.db.remove(INDEXED_LSN_KEY)?;
        }
        let is_for_file = |block: &&[u8]| self.writes_to_file && block.len() >= ALIGNMENT;
        let for_file = writes.iter().filter_map(|(_, block)| block.as_deref().filter(is_for_file));
        let mut addresses = self.file.write(for_file)?.into_iter().map(Address::encode);
        for (last_key, block) in writes {
            let address = block.as_deref().filter(is_for_file).and_then(|_| addresses.next());
            let value = address.as_ref().map(|address| &address[..]).or(block.as_deref());
            if let Some(old) = self.replace(last_key, value)?
                && let Some(address) = Address::parse(&old)?
            {
                self.file.retire(address);
            }
        }
        Ok(())
    }
}

impl From<DamagedBlock> for sled::Error {
    fn from(_: DamagedBlock) -> sled::Error {
        sled::Error::Unsupported("a block of records is corrupt".to_owned())
    }
}
