//! The encoding of a block.
//!
//! ```text
//! one entry   just the value
//! several     0xfe, then for each in key order: key length (2 bytes) · value length (2), little-endian · key · value
//! ```
//!
//! No value starts with 0xfe: record headers start with their version, and key index values are small
//! numbers. A block is protected by the checksum of sled's page.

const TAG: u8 = 0xfe;

const LENGTHS_BYTES: usize = 4;

/// A key and its value.
pub(crate) type Entry<'a> = (&'a [u8], &'a [u8]);

/// The bytes are not a valid block, or do not match the key they are stored under.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CorruptBlock;

/// Decodes the block stored under `last_key`. It has at least one entry.
pub(crate) fn decode<'a>(last_key: &'a [u8], block: &'a [u8]) -> Result<Vec<Entry<'a>>, CorruptBlock> {
    let Some(mut rest) = block.strip_prefix(&[TAG]) else { return Ok(vec![(last_key, block)]) };
    let mut entries: Vec<Entry<'a>> = Vec::with_capacity(32);
    while !rest.is_empty() {
        entries.push(take_entry(&mut rest).ok_or(CorruptBlock)?);
    }
    let is_valid =
        entries.is_sorted_by(|a, b| a.0 < b.0) && entries.last().is_some_and(|(key, _)| *key == last_key);
    if is_valid { Ok(entries) } else { Err(CorruptBlock) }
}

fn take_entry<'a>(rest: &mut &'a [u8]) -> Option<Entry<'a>> {
    let mut length = || Some(usize::from(u16::from_le_bytes(rest.split_off(..2)?.try_into().ok()?)));
    let (key_len, value_len) = (length()?, length()?);
    Some((rest.split_off(..key_len)?, rest.split_off(..value_len)?))
}

/// Encodes a group of entries produced by [`partition`], or a subset of one.
pub(super) fn encode(entries: &[Entry<'_>]) -> Vec<u8> {
    if let [(_, value)] = entries {
        assert!(value.first() != Some(&TAG), "the value would be mistaken for a block");
        return value.to_vec();
    }
    let mut block = Vec::with_capacity(1 + entries.iter().map(encoded_len).sum::<usize>());
    block.push(TAG);
    for (key, value) in entries {
        // Both lengths are below the block size, which fits in 16 bits.
        block.extend_from_slice(&(key.len() as u16).to_le_bytes());
        block.extend_from_slice(&(value.len() as u16).to_le_bytes());
        block.extend_from_slice(key);
        block.extend_from_slice(value);
    }
    block
}

/// Splits entries into blocks of similar size. A block exceeds `block_bytes` only if it has a single entry.
pub(super) fn partition<'a, 'b>(mut rest: &'b [Entry<'a>], block_bytes: u16) -> Vec<&'b [Entry<'a>]> {
    let (bytes_max, total) = (usize::from(block_bytes.max(1)), rest.iter().map(encoded_len).sum::<usize>());
    let bytes_wanted = total.div_ceil(total.div_ceil(bytes_max).max(1));
    let mut blocks = Vec::new();
    while let Some(first) = rest.first() {
        let (mut count, mut bytes) = (1, encoded_len(first));
        while bytes < bytes_wanted
            && let Some(next) = rest.get(count).map(encoded_len).filter(|next| bytes + next <= bytes_max)
        {
            (count, bytes) = (count + 1, bytes + next);
        }
        blocks.extend(rest.split_off(..count));
    }
    blocks
}

fn encoded_len((key, value): &Entry<'_>) -> usize {
    LENGTHS_BYTES + key.len() + value.len()
}
