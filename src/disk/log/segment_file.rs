//! A log segment's file, written with direct I/O if the file system supports it.
//!
//! The log is only read at startup, so going through the page cache would just cost CPU on every sync and
//! evict the store's pages. Direct writes must be whole blocks from aligned memory. If an append ends partway
//! through a block, the next append therefore rewrites that block, as the page cache would.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

use crate::os;

/// The alignment of the offset, length and memory address of every write.
const BLOCK_BYTES: usize = 4 << 10;

/// Zeros are written in steps of this size.
pub(crate) const FILL_BYTES: u64 = 1 << 20;

/// One step of zeros, plus slack for alignment.
static ZEROS: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; FILL_BYTES as usize + BLOCK_BYTES]);

/// A file that is written sequentially from the start, overwriting any previous contents.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    file: File,
    is_direct: bool,
    /// The offset at which the next bytes are written.
    position: u64,
    /// The file holds zeros or old data up to this offset, so writes before it allocate nothing.
    filled: u64,
    capacity: u64,
    /// The bytes already written to the block that contains `position`.
    tail: Vec<u8>,
    /// Scratch memory. An aligned slice of it is passed to each write.
    buffer: Vec<u8>,
}

impl SegmentFile {
    pub(crate) fn new(file: File, capacity: u64) -> io::Result<SegmentFile> {
        let length = file.metadata()?.len();
        let filled = length - length % BLOCK_BYTES as u64;
        let is_direct = os::set_direct(&file, true).is_ok();
        // A recycled file may be longer than needed. The segment then uses the whole file, which saves
        // writing zeros.
        let capacity = capacity.next_multiple_of(BLOCK_BYTES as u64).max(filled);
        Ok(SegmentFile {
            file,
            is_direct,
            position: 0,
            filled,
            capacity,
            tail: Vec::new(),
            buffer: Vec::new(),
        })
    }

    /// The underlying file, for syncing.
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// The number of bytes appended so far.
    pub(crate) fn len(&self) -> u64 {
        self.position
    }

    /// Bytes that can still be appended.
    pub(crate) fn room(&self) -> u64 {
        self.capacity - self.position
    }

    /// Appends `count` bytes without syncing. `fill` must overwrite its argument with them, and there must be
    /// [room](SegmentFile::room) for them.
    pub(crate) fn append(&mut self, count: usize, fill: impl FnOnce(&mut [u8])) -> io::Result<()> {
        while self.fill_ahead(count as u64, FILL_BYTES)? {}
        let (tail, length) = (self.tail.len(), self.tail.len() + count);
        let blocks = aligned(&mut self.buffer, length.next_multiple_of(BLOCK_BYTES));
        blocks[..tail].copy_from_slice(&self.tail);
        fill(&mut blocks[tail..length]);
        blocks[length..].fill(0);
        write(&self.file, &mut self.is_direct, blocks, self.position - tail as u64)?;
        blocks[length - length % BLOCK_BYTES..length].clone_into(&mut self.tail);
        self.position += count as u64;
        Ok(())
    }

    /// Zeroes the first block that holds no appended bytes, if it is allocated.
    pub(crate) fn zero_next_block(&mut self) -> io::Result<()> {
        let offset = self.position.next_multiple_of(BLOCK_BYTES as u64);
        let zeros = &ZEROS[before_first_block(&ZEROS)..][..BLOCK_BYTES];
        if offset < self.filled { write(&self.file, &mut self.is_direct, zeros, offset) } else { Ok(()) }
    }

    /// Writes one step of zeros, unless the next `bytes` are already allocated. Returns whether it wrote
    /// anything. `step` must be a whole number of blocks and at most [`FILL_BYTES`].
    pub(crate) fn fill_ahead(&mut self, bytes: u64, step: u64) -> io::Result<bool> {
        if self.filled >= self.capacity.min(self.position + bytes) {
            return Ok(false);
        }
        let step = step.min(self.capacity - self.filled);
        let zeros = &ZEROS[before_first_block(&ZEROS)..][..step as usize];
        write(&self.file, &mut self.is_direct, zeros, self.filled)?;
        self.filled += step;
        Ok(true)
    }
}

/// Returns a block-aligned slice of `length` bytes from the buffer, growing it if necessary.
fn aligned(buffer: &mut Vec<u8>, length: usize) -> &mut [u8] {
    if buffer.len() < length + BLOCK_BYTES {
        *buffer = vec![0; length.next_power_of_two() + BLOCK_BYTES];
    }
    let skipped = before_first_block(buffer);
    &mut buffer[skipped..skipped + length]
}

/// The offset of the first block-aligned address in `memory`.
fn before_first_block(memory: &[u8]) -> usize {
    memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES
}

fn write(file: &File, is_direct: &mut bool, blocks: &[u8], offset: u64) -> io::Result<()> {
    match file.write_all_at(blocks, offset) {
        // EINVAL means that the device has larger blocks. Fall back to the page cache, which accepts any
        // alignment.
        Err(error) if *is_direct && error.kind() == io::ErrorKind::InvalidInput => {
            *is_direct = false;
            os::set_direct(file, false)?;
            file.write_all_at(blocks, offset)
        }
        written => written,
    }
}

#[cfg(test)]
mod tests {
    use starling_core::rng::Rng;

    use super::*;

    #[test]
    fn appends_of_any_length_are_contiguous_in_a_recycled_file() {
        let (recycled, mut rng) = (tempfile::NamedTempFile::new().unwrap(), Rng::from_number(1));
        std::fs::write(&recycled, [0xff; 10_001]).unwrap();
        let mut file = SegmentFile::new(recycled.reopen().unwrap(), 300_001).unwrap();
        let mut expected = Vec::new();
        while file.room() > 0 {
            let length = *rng.pick(&[1, 8, 4_095, 4_096, 9_000]).unwrap();
            let piece: Vec<u8> = (0..file.room().min(length)).map(|_| rng.bits() as u8).collect();
            file.append(piece.len(), |bytes| bytes.copy_from_slice(&piece)).unwrap();
            file.zero_next_block().unwrap();
            expected.extend(piece);
            assert!(std::fs::read(&recycled).unwrap().starts_with(&expected));
        }
    }

    #[test]
    fn write_rejected_as_misaligned_falls_back_to_the_page_cache() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let mut file = SegmentFile::new(named.reopen().unwrap(), 1).unwrap();
        write(&file.file, &mut file.is_direct, b"odd", 1).unwrap();
        assert_eq!(std::fs::read(&named).unwrap(), b"\0odd");
    }
}
