//! The bytes of a block.
//!
//! ```text
//! one entry   its value, as in a store without blocks
//! several     0xfe, then for each in the order of keys: key length (2 bytes) · value length (2), little-endian · key · value
//! ```
//!
//! No value begins with 0xfe, or with the 0xfd of a block's address: records begin with their version, stubs with 0xff, and key
//! states are small numbers. The checksum of a block is in its address, or is that of its page of sled.

const TAG: u8 = 0xfe;

/// The first byte of an [address](super::super::block_file::Address), which sled may have in place of a block.
pub(in super::super) const ADDRESS_TAG: u8 = 0xfd;

/// What a map returns in place of a block whose checksum is wrong. It has no entries, and is never stored.
pub(in super::super) const LOST: &[u8] = &[ADDRESS_TAG];

const LENGTHS_BYTES: usize = 4;

/// A key and its value.
pub(in super::super) type Entry<'a> = (&'a [u8], &'a [u8]);

/// The bytes are no block, or not that of their key.
#[derive(Debug, PartialEq, Eq)]
pub(in super::super) struct DamagedBlock;

/// The entries of the block that is stored under `last_key`; at least one, unless it is [`LOST`].
pub(in super::super) fn decode<'a>(
    last_key: &'a [u8],
    block: &'a [u8],
) -> Result<Vec<Entry<'a>>, DamagedBlock> {
    if block == LOST {
        return Ok(Vec::new());
    }
    let Some(mut rest) = block.strip_prefix(&[TAG]) else { return Ok(vec![(last_key, block)]) };
    let mut entries: Vec<Entry<'a>> = Vec::with_capacity(32);
    while !rest.is_empty() {
        entries.push(take_entry(&mut rest).ok_or(DamagedBlock)?);
    }
    let is_whole =
        entries.is_sorted_by(|a, b| a.0 < b.0) && entries.last().is_some_and(|(key, _)| *key == last_key);
    if is_whole { Ok(entries) } else { Err(DamagedBlock) }
}

fn take_entry<'a>(rest: &mut &'a [u8]) -> Option<Entry<'a>> {
    let mut length = || Some(usize::from(u16::from_le_bytes(rest.split_off(..2)?.try_into().ok()?)));
    let (key_len, value_len) = (length()?, length()?);
    Some((rest.split_off(..key_len)?, rest.split_off(..value_len)?))
}

/// The block of entries that [`partition`] has put together, or of some of them.
pub(super) fn encode(entries: &[Entry<'_>]) -> Vec<u8> {
    if let [(_, value)] = entries {
        assert!(!matches!(value, [TAG | ADDRESS_TAG, ..]), "the value would be taken for something else");
        return value.to_vec();
    }
    let mut block = Vec::with_capacity(1 + entries.iter().map(encoded_len).sum::<usize>());
    block.push(TAG);
    for (key, value) in entries {
        // Both are shorter than a block, whose size has 16 bits.
        block.extend_from_slice(&(key.len() as u16).to_le_bytes());
        block.extend_from_slice(&(value.len() as u16).to_le_bytes());
        block.extend_from_slice(key);
        block.extend_from_slice(value);
    }
    block
}

/// Divides entries into blocks of similar size, each with a single entry or with `block_bytes` at most.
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
