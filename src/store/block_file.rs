//! The block file, which holds a store's [blocks](super::blocks). sled holds only their *addresses*. Reading
//! a record then costs one read of its block, instead of reading a sled page of up to 16 blocks in up to ten
//! fragments.
//!
//! ```text
//! STORE/blocks   the blocks, unordered, each aligned to 256 bytes
//! address        0xfd · offset (8 bytes) · length (4) · XXH3 of the block (8), little-endian
//! ```
//!
//! The file is copy-on-write. A crash can roll sled back to any state since its last sync. Every block that
//! such a state refers to is still intact, for these reasons:
//! * A block is synced before its address is written to sled.
//! * The space of a replaced block is *retired*, and is freed only after sled's next sync.
//! * Adjacent blocks share sectors. We assume that a write torn by a power failure preserves the bytes it
//!   does not change.
//!
//! The free list is not stored. It is rebuilt on startup from the gaps between the addresses in sled.

mod free_list;

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use xxhash_rust::xxh3::xxh3_64;

use self::free_list::FreeList;
use super::blocks::{ADDRESS_TAG, DamagedBlock};
use super::log::sync_folder;
use super::os;

/// The data directory format that introduced the block file.
pub(super) const FORMAT: u32 = 8;

const NAME: &str = "blocks";

/// Blocks are aligned to this many bytes, to avoid leaving tiny gaps. Smaller blocks stay in sled.
pub(super) const ALIGNMENT: usize = 256;

/// sled is synced once the retired space reaches a threshold: a quarter of the file's size, clamped to these
/// bounds. Retired space cannot be reused before that sync, so updates grow the file in the meantime. The
/// upper bound must therefore fit in the free space that a node reserves.
const RETIRED_BYTES_MIN: u64 = if cfg!(test) { 64 << 10 } else { 16 << 20 };
const RETIRED_BYTES_MAX: u64 = 128 << 20;

/// Adjacent blocks are combined into writes of up to about this size.
const WRITE_BYTES_MAX: usize = 256 << 10;

/// Small enough for sled to store inline, which it does for values of up to 22 bytes.
const ADDRESS_BYTES: usize = 21;

/// A block's location and checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Address {
    offset: u64,
    length: u32,
    checksum: u64,
}

impl Address {
    /// Parses a sled value. Returns `None` if the value is the block itself.
    pub(super) fn parse(bytes: &[u8]) -> Result<Option<Address>, DamagedBlock> {
        let Some(rest) = bytes.strip_prefix(&[ADDRESS_TAG]) else { return Ok(None) };
        let (offset, rest) = rest.split_first_chunk().ok_or(DamagedBlock)?;
        let (length, checksum) = rest.split_first_chunk().ok_or(DamagedBlock)?;
        let address = Address {
            offset: u64::from_le_bytes(*offset),
            length: u32::from_le_bytes(*length),
            checksum: u64::from_le_bytes(checksum.try_into().map_err(|_| DamagedBlock)?),
        };
        // The OS rejects offsets of 2^63 and above.
        if address.offset < 1 << 62 && address.length > 0 { Ok(Some(address)) } else { Err(DamagedBlock) }
    }

    pub(super) fn encode(self) -> [u8; ADDRESS_BYTES] {
        let mut bytes = [ADDRESS_TAG; ADDRESS_BYTES];
        bytes[1..9].copy_from_slice(&self.offset.to_le_bytes());
        bytes[9..13].copy_from_slice(&self.length.to_le_bytes());
        bytes[13..].copy_from_slice(&self.checksum.to_le_bytes());
        bytes
    }

    /// The byte range that the block occupies, including padding.
    fn extent(self) -> Range<u64> {
        self.offset..self.offset + u64::from(self.length).next_multiple_of(ALIGNMENT as u64)
    }
}

/// A store's block file; see the [module documentation](self). Any thread may call `read`, but only one
/// thread may call the other methods.
#[derive(Debug)]
pub(super) struct BlockFile {
    folder: PathBuf,
    /// Created when the first block is written.
    file: OnceLock<File>,
    space: Mutex<Space>,
}

#[derive(Debug, Default)]
struct Space {
    free: FreeList,
    retired: Vec<Range<u64>>,
    retired_bytes: u64,
}

impl BlockFile {
    /// Opens the block file of the store in `folder`, if there is one. In that case, call
    /// [`set_used`](BlockFile::set_used) before writing.
    pub(super) fn open(folder: &Path) -> io::Result<BlockFile> {
        let file = match OpenOptions::new().read(true).write(true).open(folder.join(NAME)) {
            Ok(file) => file.into(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => OnceLock::new(),
            Err(error) => return Err(error),
        };
        Ok(BlockFile { folder: folder.to_owned(), file, space: Mutex::default() })
    }

    pub(super) fn exists(&self) -> bool {
        self.file.get().is_some()
    }

    /// Marks all space as free except for `used`, which must be the addresses in a fully synced sled
    /// database. Sorts `used` by offset, and fails if two blocks overlap.
    pub(super) fn set_used(&self, used: &mut [Address]) -> Result<(), DamagedBlock> {
        used.sort_unstable_by_key(|address| address.offset);
        let free = FreeList::around(used.iter().map(|address| address.extent())).ok_or(DamagedBlock)?;
        *self.space() = Space { free, ..Space::default() };
        Ok(())
    }

    /// Whether the file extends to the end of the last block in use.
    pub(super) fn is_long_enough(&self) -> io::Result<bool> {
        let length = self.file.get().map(File::metadata).transpose()?.map_or(0, |metadata| metadata.len());
        Ok(length >= self.space().free.end())
    }

    /// Reads a block. Returns `None` if it is corrupt, or if the address is stale and its space has been
    /// reused.
    pub(super) fn read(&self, address: Address) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = self.file.get() else { return Ok(None) };
        let mut block = vec![0; address.length as usize];
        match file.read_exact_at(&mut block, address.offset) {
            Ok(()) => Ok((xxh3_64(&block) == address.checksum).then_some(block)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Writes blocks to free space and syncs them. Returns their addresses.
    pub(super) fn write<'a>(&self, blocks: impl Iterator<Item = &'a [u8]>) -> io::Result<Vec<Address>> {
        let mut blocks = blocks.peekable();
        if blocks.peek().is_none() {
            return Ok(Vec::new());
        }
        let (file, mut space) = (self.create()?, self.space());
        let (mut addresses, mut run, mut run_offset) = (Vec::new(), Vec::new(), 0);
        for block in blocks {
            let length = u32::try_from(block.len()).map_err(io::Error::other)?;
            let offset = space.free.allocate(block.len().next_multiple_of(ALIGNMENT) as u64);
            if offset != run_offset + run.len() as u64 || run.len() >= WRITE_BYTES_MAX {
                file.write_all_at(&run, run_offset)?;
                run.clear();
                run_offset = offset;
            }
            run.extend_from_slice(block);
            run.resize(run.len().next_multiple_of(ALIGNMENT), 0);
            addresses.push(Address { offset, length, checksum: xxh3_64(block) });
        }
        file.write_all_at(&run, run_offset)?;
        file.sync_data()?;
        Ok(addresses)
    }

    /// Retires a block that sled no longer refers to, but could refer to again after a crash.
    pub(super) fn retire(&self, address: Address) {
        let (mut space, extent) = (self.space(), address.extent());
        space.retired_bytes += extent.end - extent.start;
        space.retired.push(extent);
    }

    /// Whether enough space is retired to make syncing sled worthwhile.
    pub(super) fn is_reclaim_due(&self) -> bool {
        let space = self.space();
        space.retired_bytes >= (space.free.end() / 4).clamp(RETIRED_BYTES_MIN, RETIRED_BYTES_MAX)
    }

    /// Frees the retired space. sled must have been synced since the last [`retire`](BlockFile::retire).
    pub(super) fn reclaim(&self) {
        let mut space = self.space();
        for extent in std::mem::take(&mut space.retired) {
            space.free.free(extent);
        }
        space.retired_bytes = 0;
    }

    /// Returns free space to the file system by punching holes. This is done only when the disk is full,
    /// because a later write into a hole is slower than overwriting allocated space.
    pub(super) fn release_free_space(&self) -> io::Result<()> {
        let (Some(file), space) = (self.file.get(), self.space()) else { return Ok(()) };
        let metadata = file.metadata()?;
        let unit = metadata.blksize().max(1);
        for gap in space.free.gaps().chain(std::iter::once(space.free.end()..metadata.len())) {
            let (start, end) = (gap.start.next_multiple_of(unit), gap.end / unit * unit);
            if start < end {
                os::punch_hole(file, start..end)?;
            }
        }
        Ok(())
    }

    fn create(&self) -> io::Result<&File> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let file = File::create_new(self.folder.join(NAME))?;
        sync_folder(&self.folder)?;
        Ok(self.file.get_or_init(|| file))
    }

    /// Ignores lock poisoning: after a panic the store counts as failed and is not written again.
    fn space(&self) -> MutexGuard<'_, Space> {
        self.space.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use starling_core::rng::Rng;

    use super::*;

    #[test]
    fn mutated_address_is_rejected_or_round_trips() {
        let address = Address { offset: 0x100, length: 0x203, checksum: 0x0807_0605_0403_0201 };
        let good = address.encode();
        assert_eq!(good, *b"\xfd\0\x01\0\0\0\0\0\0\x03\x02\0\0\x01\x02\x03\x04\x05\x06\x07\x08");
        assert_eq!(Address::parse(&good), Ok(Some(address)));
        assert!((1..good.len()).all(|length| Address::parse(&good[..length]).is_err()));
        assert_eq!(Address::parse(&[&good[..], b"x"].concat()), Err(DamagedBlock));
        let mut rng = Rng::from_number(3);
        for _ in 0..10_000 {
            let mut bytes = good;
            for _ in 0..rng.between(1, 8) {
                bytes[rng.index(good.len())] = rng.bits() as u8;
            }
            if let Ok(Some(address)) = Address::parse(&bytes) {
                assert!(address.encode() == bytes && !address.extent().is_empty());
            }
        }
    }

    #[test]
    fn space_of_a_block_is_reused_only_after_it_was_reclaimed() {
        let folder = tempfile::tempdir().unwrap();
        let file = BlockFile::open(folder.path()).unwrap();
        let write = |byte| file.write([&[byte; 700][..]].into_iter()).unwrap()[0];
        let first = write(1);
        file.retire(first);
        let second = write(2);
        assert_eq!(file.read(first).unwrap(), Some(vec![1; 700]));
        file.reclaim();
        assert_eq!(write(3).offset, first.offset);
        assert_eq!(file.read(first).unwrap(), None);
        assert_eq!(file.read(second).unwrap(), Some(vec![2; 700]));
        assert_eq!(file.set_used(&mut [second, first, second]), Err(DamagedBlock));
    }
}
