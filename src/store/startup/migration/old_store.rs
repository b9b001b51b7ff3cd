//! Reads a store of formats 1 to 8. Its sled database has the same keys as today's, but whole records as
//! values.
//!
//! ```text
//! since format 6   a record may be a stub: 0xff · hash (16 bytes) · length (8). The record is then in the file
//!                  DIR/large/SS/SLOT-HASH, where SS is the slot divided by 64 and all numbers are hexadecimal
//! since format 7   entries may be packed into blocks
//! since format 8   a block may be an address in the file STORE/blocks: 0xfd · offset (8) · length (4) · XXH3 (8)
//! ```

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use xxhash_rust::xxh3::xxh3_64;

use crate::OpenError;
use crate::directory::files::{if_exists, read_range};
use crate::directory::stores::LARGE_FOLDER;
use crate::records::APPLIED_LSN_KEY;
use crate::sled::Database;
use crate::sled::blocks;

/// sled's segment size in these formats.
pub(super) const SEGMENT_BYTES: u64 = 8 << 20;

/// The key index is complete if this LSN has reached the applied LSN. Starling 0.1.0 wrote no index.
const INDEXED_LSN_KEY: &[u8] = b"\xff\xffindexed";

const STUB_TAG: u8 = 0xff;
const ADDRESS_TAG: u8 = 0xfd;

/// A key in the database and its value.
pub(super) type Entry = (Bytes, Bytes);

pub(super) struct OldStore<'a> {
    database: &'a Database,
    folder: PathBuf,
    block_file: Option<File>,
    /// Whether the key index is complete, and no block has been found corrupt so far.
    pub(super) is_index_valid: bool,
}

impl OldStore<'_> {
    /// `database` is the store's own, or a salvaged copy of it.
    pub(super) fn new<'a>(database: &'a Database, folder: &Path) -> Result<OldStore<'a>, OpenError> {
        let path = folder.join("blocks");
        let block_file =
            if_exists(File::open(&path)).map_err(|source| OpenError::io("read", &path, source))?;
        let is_index_valid = database.position(INDEXED_LSN_KEY)? >= database.position(APPLIED_LSN_KEY)?;
        Ok(OldStore { database, folder: folder.to_owned(), block_file, is_index_valid })
    }

    /// Returns the next block's entries after `cursor`, and advances the cursor. A corrupt block has no
    /// entries. Returns `None` at the end of the store.
    pub(super) fn next_block(&mut self, cursor: &mut Bytes) -> Result<Option<Vec<Entry>>, OpenError> {
        let Some((last_key, value)) = self.database.block_after(cursor)? else { return Ok(None) };
        let after = std::mem::replace(cursor, last_key);
        let entries = self.block(value)?.and_then(|block| {
            // This also skips shadowed entries.
            let unseen =
                blocks::decode(cursor, &block).ok()?.into_iter().filter(|(key, _)| *key > &after[..]);
            Some(Vec::from_iter(
                unseen.map(|(key, value)| (Bytes::copy_from_slice(key), block.slice_ref(value))),
            ))
        });
        self.is_index_valid &= entries.is_some();
        Ok(Some(entries.unwrap_or_default()))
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
            .map_err(|source| OpenError::io("read the store in", &self.folder, source))?;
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
        let record = if_exists(fs::read(&path)).map_err(|source| OpenError::io("read", &path, source))?;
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
