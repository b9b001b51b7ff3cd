//! Decodes the blocks of formats 8 to 11, which hold adjacent entries and are stored under their last key. After a crash
//! during a split, a block may start with *shadowed* entries: stale copies of keys that belong to an earlier block.
//!
//! ```text
//! one entry   just the value
//! several     0xfe, then for each in key order: key length (2 bytes) · value length (2), little-endian · key · value
//! ```
//!
//! No value starts with 0xfe: record headers start with their version, and key index values are small
//! numbers. A block is protected by the checksum of sled's page.

use crate::error::CorruptBlock;

const TAG: u8 = 0xfe;

/// A key and its value.
pub(super) type Entry<'a> = (&'a [u8], &'a [u8]);

/// Decodes the block stored under `last_key`. It has at least one entry.
pub(super) fn decode<'a>(last_key: &'a [u8], block: &'a [u8]) -> Result<Vec<Entry<'a>>, CorruptBlock> {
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
