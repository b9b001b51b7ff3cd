//! The encoding of a *block*: a few entries of a [slot log](super::slot_log), stored as one value in sled. Each of sled's
//! values costs about a hundred bytes of memory, and an operation takes about as long for a block as for one entry.
//!
//! ```text
//! 0xfb, then for each entry: key length (4 bytes) · header length (4), little-endian · key · header
//! ```
//!
//! A block is protected by the checksum of sled's page.

use bytes::{Buf, BufMut, Bytes};

use super::header::Header;
use crate::error::CorruptBlock;
use crate::sled::BLOCK_BYTES;

/// Larger blocks save memory, but every cache miss reads one of sled's pages, which holds up to 16 blocks.
pub(super) const ENTRIES_MAX: usize = 16;

const TAG: u8 = 0xfb;

const LENGTHS_BYTES: usize = 8;

/// A key and its encoded header. An empty header removes the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) key: Bytes,
    pub(crate) header: Bytes,
}

impl Entry {
    pub(super) fn is_removal(&self) -> bool {
        self.header.is_empty()
    }

    pub(crate) fn header(&self) -> Header<'_> {
        Header::decode(&self.header)
    }

    fn encoded_len(&self) -> usize {
        LENGTHS_BYTES + self.key.len() + self.header.len()
    }
}

/// How many of the first entries fit in one block. A single entry always does.
pub(super) fn fitting(entries: &[Entry]) -> usize {
    let mut bytes = 0;
    let fits = |(index, entry): &(usize, &Entry)| {
        bytes += entry.encoded_len();
        *index == 0 || bytes < BLOCK_BYTES
    };
    entries.iter().take(ENTRIES_MAX).enumerate().take_while(fits).count()
}

/// Divides entries into blocks.
pub(super) fn split(mut rest: &[Entry]) -> impl Iterator<Item = &[Entry]> {
    std::iter::from_fn(move || rest.split_off(..fitting(rest)).filter(|entries| !entries.is_empty()))
}

pub(super) fn encode(entries: &[Entry]) -> Vec<u8> {
    let mut block = Vec::with_capacity(1 + entries.iter().map(Entry::encoded_len).sum::<usize>());
    block.put_u8(TAG);
    for Entry { key, header } in entries {
        // Both fit in a log entry, so their lengths fit in 32 bits.
        block.put_u32_le(key.len() as u32);
        block.put_u32_le(header.len() as u32);
        block.put_slice(key);
        block.put_slice(header);
    }
    block
}

pub(crate) fn decode(mut block: Bytes) -> Result<Vec<Entry>, CorruptBlock> {
    if block.try_get_u8() != Ok(TAG) {
        return Err(CorruptBlock);
    }
    let mut entries = Vec::with_capacity(ENTRIES_MAX);
    while !block.is_empty() && entries.len() < ENTRIES_MAX {
        entries.push(take_entry(&mut block).ok_or(CorruptBlock)?);
    }
    if block.is_empty() { Ok(entries) } else { Err(CorruptBlock) }
}

/// Decodes only the entry at `position`.
pub(super) fn decode_entry(mut block: Bytes, position: usize) -> Option<Entry> {
    block.try_get_u8().ok().filter(|tag| *tag == TAG)?;
    for _ in 0..position {
        let length = u64::from(block.try_get_u32_le().ok()?) + u64::from(block.try_get_u32_le().ok()?);
        block.advance(usize::try_from(length).ok().filter(|length| *length <= block.len())?);
    }
    take_entry(&mut block)
}

fn take_entry(block: &mut Bytes) -> Option<Entry> {
    let (key_len, header_len) = (block.try_get_u32_le().ok()?, block.try_get_u32_le().ok()?);
    let mut take = |length: u32| (length as usize <= block.len()).then(|| block.split_to(length as usize));
    Some(Entry { key: take(key_len)?, header: take(header_len)? })
}

#[cfg(test)]
mod tests {
    use starling_core::rng::Rng;

    use super::*;

    #[test]
    fn mutated_block_is_rejected_or_round_trips() {
        let entry =
            |key: &'static str, header: &'static str| Entry { key: key.into(), header: header.into() };
        let good = encode(&[entry("a", "xy"), entry("bc", "")]);
        assert_eq!(good, b"\xfb\x01\0\0\0\x02\0\0\0axy\x02\0\0\0\0\0\0\0bc");
        let mut rng = Rng::from_number(3);
        for _ in 0..10_000 {
            let mut bytes = good.clone();
            bytes[rng.index(good.len())] = rng.bits() as u8 >> rng.below(8);
            bytes.truncate(rng.index(2 * good.len()));
            let singly =
                Vec::from_iter((0..3).filter_map(|position| decode_entry(bytes.clone().into(), position)));
            if let Ok(entries) = decode(bytes.clone().into()) {
                assert_eq!((encode(&entries), &entries), (bytes, &singly));
            }
        }
    }
}
