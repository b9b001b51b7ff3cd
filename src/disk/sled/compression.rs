//! Compresses blocks. Neighbouring entries share their actors and much of their keys and timestamps, so
//! compression lets sled cache more of them and write less.
//!
//! ```text
//! 0xfc · length of the block (2 bytes, little-endian) · the block in LZ4 block format
//! ```
//!
//! A block that does not get smaller is stored as it is. No block starts with 0xfc.

use std::borrow::Cow;

use bytes::Bytes;

use crate::error::CorruptBlock;

const TAG: u8 = 0xfc;

pub(super) fn compress(block: &[u8]) -> Cow<'_, [u8]> {
    let Ok(length) = u16::try_from(block.len()) else { return block.into() };
    let compressed = [&[TAG][..], &length.to_le_bytes(), &lz4_flex::block::compress(block)].concat();
    if compressed.len() < block.len() { compressed.into() } else { block.into() }
}

pub(super) fn decompress(stored: &[u8]) -> Result<Bytes, CorruptBlock> {
    let Some(rest) = stored.strip_prefix(&[TAG]) else { return Ok(Bytes::copy_from_slice(stored)) };
    let (length, compressed) = rest.split_first_chunk().ok_or(CorruptBlock)?;
    let block = lz4_flex::block::decompress(compressed, u16::from_le_bytes(*length).into());
    block.map(Bytes::from).map_err(|_| CorruptBlock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_round_trip_and_never_grow() {
        for (length, stored_max) in [(0, 0), (5, 5), (500, 30), (70_000, 70_000)] {
            let block = vec![1; length];
            let stored = compress(&block);
            assert!(stored.len() <= stored_max && decompress(&stored).unwrap() == block);
            assert!(
                (0..stored.len().min(30)).all(|end| decompress(&stored[..end]) != Ok(block.clone().into()))
            );
        }
    }
}
