//! Reads a store of formats 1 to 11. Its sled database maps `slot (2 bytes, big-endian) · key` to a record. The key index
//! follows the last slot, and is not migrated.
//!
//! ```text
//! since format 6   a record may be a stub: 0xff · hash (16 bytes) · length (8). The record is then in the file
//!                  DIR/large/SS/SLOT-HASH, where SS is the slot divided by 64 and all numbers are hexadecimal
//! since format 8   entries may be packed into blocks, and a block may be an address in
//!                  the file STORE/blocks: 0xfd · offset (8) · length (4) · XXH3 (8)
//! since format 10  a record is replaced by its header, and there are no stubs or addresses
//! ```

use std::fs::{self, File};
use std::path::Path;

use bytes::{Buf, Bytes};
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use xxhash_rust::xxh3::xxh3_64;

use super::old_block;
use crate::error::OpenError;
use crate::files::{if_exists, read_range};
use crate::format::LARGE_FOLDER;
use crate::records::headers::slot_and_key;
use crate::records::{LAYOUT_MARKER, SLED_SEGMENT_BYTES, value_log};
use crate::sled::Database;
use crate::startup::opening::exists;

const STUB_TAG: u8 = 0xff;
const ADDRESS_TAG: u8 = 0xfd;

/// The layout of an old store, named after the values in its sled database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldLayout {
    /// Formats 1 to 8.
    Records,
    /// Formats 10 and 11, which have today's value log.
    Headers,
}

impl OldLayout {
    /// `None` if the store needs no migration. The format number cannot be used for this, because it is raised when the
    /// migration starts.
    pub(crate) fn of(folder: &Path) -> Result<Option<OldLayout>, OpenError> {
        let old =
            if exists(&folder.join(value_log::FOLDER))? { OldLayout::Headers } else { OldLayout::Records };
        Ok((!exists(&folder.join(LAYOUT_MARKER))?).then_some(old))
    }

    /// sled's segment size.
    pub(super) fn segment_bytes(self) -> u64 {
        if self == OldLayout::Records { 8 << 20 } else { SLED_SEGMENT_BYTES }
    }
}

/// A slot, a key, and its record, stub or header.
pub(super) type Entry = (Slot, Bytes, Bytes);

pub(super) struct OldStore<'a> {
    pub(super) database: &'a Database,
    pub(super) folder: &'a Path,
    pub(super) layout: OldLayout,
    block_file: Option<File>,
}

impl<'a> OldStore<'a> {
    /// `database` is the store's own, or a salvaged copy of it.
    pub(super) fn new(
        database: &'a Database,
        folder: &'a Path,
        layout: OldLayout,
    ) -> Result<OldStore<'a>, OpenError> {
        let path = folder.join("blocks");
        let block_file = if_exists(File::open(&path)).map_err(OpenError::io("read", &path))?;
        Ok(OldStore { database, folder, layout, block_file })
    }

    /// Returns the next block's entries after `cursor`, and advances the cursor. A corrupt block has no
    /// entries. Returns `None` after the last slot.
    pub(super) fn next_block(&self, cursor: &mut Vec<u8>) -> Result<Option<Vec<Entry>>, OpenError> {
        let mut next = None;
        if cursor.is_empty() || slot_and_key(cursor).is_some() {
            self.database.scan(&[&cursor[..], &[0]].concat(), |last_key, value| {
                next = Some((last_key.to_vec(), value));
                Ok(false)
            })?;
        }
        let Some((last_key, value)) = next else { return Ok(None) };
        let after = std::mem::replace(cursor, last_key);
        let Some(block) = self.block(value)? else { return Ok(Some(Vec::new())) };
        let entries =
            old_block::decode(cursor, &block).unwrap_or_default().into_iter().filter_map(|(key, value)| {
                // This also skips shadowed entries.
                let (slot, key) = slot_and_key(key).filter(|_| key > &after[..])?;
                Some((slot, Bytes::copy_from_slice(key), block.slice_ref(value)))
            });
        Ok(Some(entries.collect()))
    }

    /// The block that a sled value holds or refers to; `None` if it is missing or corrupt.
    fn block(&self, value: Bytes) -> Result<Option<Bytes>, OpenError> {
        let Some(mut address) = value.strip_prefix(&[ADDRESS_TAG]) else { return Ok(Some(value)) };
        let (Some(file), Ok(offset), Ok(length), Ok(checksum)) =
            (&self.block_file, address.try_get_u64_le(), address.try_get_u32_le(), address.try_get_u64_le())
        else {
            return Ok(None);
        };
        let block = read_range(file, offset, length as usize)
            .map_err(OpenError::io("read the store in", self.folder))?;
        Ok(block.filter(|block| xxh3_64(block) == checksum).map(Bytes::from))
    }

    /// The record that an entry's value holds or refers to. If its file is missing, the record is corrupt.
    pub(super) fn record(&self, slot: Slot, value: Bytes) -> Result<StoredValue, OpenError> {
        let Some((hash, _)) = parse_stub(&value) else { return Ok(value.into()) };
        let path = self.folder.with_file_name(format!(
            "{LARGE_FOLDER}/{:02x}/{:04x}-{hash:032x}",
            slot.get() / 64,
            slot.get()
        ));
        let record = if_exists(fs::read(&path)).map_err(OpenError::io("read", &path))?;
        Ok(Bytes::from(record.unwrap_or_default()).into())
    }
}

/// The length of an entry's value or, if it is a stub, of its record.
pub(super) fn value_bytes(value: &[u8]) -> u64 {
    parse_stub(value).map_or(value.len() as u64, |(_, length)| length)
}

fn parse_stub(value: &[u8]) -> Option<(u128, u64)> {
    let mut stub = value.strip_prefix(&[STUB_TAG])?;
    Some((stub.try_get_u128_le().ok()?, stub.try_get_u64_le().ok()?))
}
