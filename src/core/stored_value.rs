//! The checksummed encoding of a record, used in the log, in the store and in replies about a node's history.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::causality::{Record, RecordHash, RecordSummary};
use crate::codec;

const VERSION: u8 = 1;

/// The size of a value's header: version and hash.
pub const PREFIX: usize = 17;

/// The canonical bytes start with the GC epoch, which is followed by the length of the version vector.
const EPOCH_BYTES: usize = 8;

/// The size of a version vector entry: an actor and a timestamp.
const DOT_BYTES: usize = 16;

/// A record as encoded in the log and in memory: a version byte, the record's hash (16 bytes, little-endian),
/// then its canonical bytes.
///
/// The hash also covers the key, so it verifies both that the bytes are intact and that they belong to this
/// key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredValue(Bytes);

/// A stored value is corrupt. The record is *lost*: it must be neither served nor reported as absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the stored value is corrupt")]
pub struct Corrupt;

impl StoredValue {
    /// Encodes and checksums a record.
    #[must_use]
    pub fn encode(key: &[u8], record: &Record) -> StoredValue {
        let mut bytes = Vec::new();
        encode_into(key, record, &mut bytes);
        StoredValue(bytes.into())
    }

    /// Verifies the checksum against `key` and decodes the record.
    pub fn open(&self, key: &[u8]) -> Result<Record, Corrupt> {
        self.check(key)?;
        codec::sharing(&self.0, |bytes| codec::decode(&bytes[PREFIX..])).map_err(|_| Corrupt)
    }

    /// Verifies the checksum against `key` and returns the record's hash.
    pub fn check(&self, key: &[u8]) -> Result<RecordHash, Corrupt> {
        if self.0.len() < PREFIX || self.0[0] != VERSION {
            return Err(Corrupt);
        }
        let computed = Record::hash_of(key, &self.0[PREFIX..]);
        if computed == self.hash() { Ok(computed) } else { Err(Corrupt) }
    }

    /// The hash in the value's header, unverified; zero if the value is too short. Use it only if the value
    /// was just encoded or verified, or is protected by another checksum.
    #[must_use]
    pub fn hash(&self) -> RecordHash {
        claimed_hash(&self.0)
    }

    /// Decodes a value without verifying its checksum. Use it only if the value has stayed in memory since it
    /// was encoded or verified, or where a wrong record is harmless.
    pub fn open_trusted(bytes: &[u8]) -> (RecordHash, Result<Record, Corrupt>) {
        let record = bytes.get(PREFIX..).and_then(|bytes| codec::decode(bytes).ok());
        (claimed_hash(bytes), record.ok_or(Corrupt))
    }

    /// Summarises the record without verifying its checksum.
    #[must_use]
    pub fn summary(&self) -> RecordSummary {
        let (_, record) = codec::sharing(&self.0, StoredValue::open_trusted);
        record.map(|record| record.summary()).unwrap_or_default()
    }

    /// Separates the entries of the version vector from the rest of the record, its *body*. Returns the
    /// entries, and the parts of the body before and after them. Does not verify the checksum.
    pub fn split(&self) -> Result<(&[u8], [&[u8]; 2]), Corrupt> {
        let canonical = self.0.get(PREFIX..).filter(|_| self.0[0] == VERSION).ok_or(Corrupt)?;
        let (epoch, rest) = canonical.split_at_checked(EPOCH_BYTES).ok_or(Corrupt)?;
        let (actors, rest) = rest.split_first_chunk().ok_or(Corrupt)?;
        let actors = usize::try_from(u64::from_le_bytes(*actors)).map_err(|_| Corrupt)?;
        let (version_vector, rest) =
            rest.split_at_checked(actors.saturating_mul(DOT_BYTES)).ok_or(Corrupt)?;
        Ok((version_vector, [epoch, rest]))
    }

    /// The inverse of [`split`](StoredValue::split). `read_body` must fill its argument with the body, which
    /// is `body_bytes` long. If any part is corrupt, the result fails its checksum.
    pub fn join<E>(
        hash: RecordHash,
        version_vector: &[u8],
        body_bytes: usize,
        read_body: impl FnOnce(&mut [u8]) -> Result<(), E>,
    ) -> Result<StoredValue, E> {
        let mut bytes = vec![0; StoredValue::joined_len(version_vector.len(), body_bytes)];
        // Read the body to the end of the buffer, where all but its epoch belongs.
        let body_start = bytes.len() - body_bytes;
        read_body(&mut bytes[body_start..])?;
        let epoch_bytes = EPOCH_BYTES.min(body_bytes);
        bytes.copy_within(body_start..body_start + epoch_bytes, PREFIX);
        bytes[0] = VERSION;
        bytes[1..PREFIX].copy_from_slice(&hash.0.to_le_bytes());
        let (actors, entries) =
            bytes[PREFIX + epoch_bytes..body_start + epoch_bytes].split_at_mut(size_of::<u64>());
        actors.copy_from_slice(&((version_vector.len() / DOT_BYTES) as u64).to_le_bytes());
        entries.copy_from_slice(version_vector);
        Ok(StoredValue(bytes.into()))
    }

    /// The length of the value that [`join`](StoredValue::join) builds from parts of these lengths.
    #[must_use]
    pub fn joined_len(version_vector_bytes: usize, body_bytes: usize) -> usize {
        PREFIX + size_of::<u64>() + version_vector_bytes + body_bytes
    }

    #[must_use]
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

/// Like [`StoredValue::encode`], but overwrites an existing buffer.
pub fn encode_into(key: &[u8], record: &Record, bytes: &mut Vec<u8>) {
    bytes.clear();
    bytes.reserve_exact(PREFIX + record.encoded_len() as usize);
    bytes.resize(PREFIX, VERSION);
    codec::encode_into(record, bytes);
    let hash = Record::hash_of(key, &bytes[PREFIX..]);
    bytes[1..PREFIX].copy_from_slice(&hash.0.to_le_bytes());
}

/// See [`StoredValue::hash`].
pub fn claimed_hash(value: &[u8]) -> RecordHash {
    let bytes = value.get(1..PREFIX).and_then(|bytes| <[u8; 16]>::try_from(bytes).ok());
    RecordHash(bytes.map_or(0, u128::from_le_bytes))
}

impl From<Bytes> for StoredValue {
    fn from(bytes: Bytes) -> StoredValue {
        StoredValue(bytes)
    }
}

impl fmt::Debug for StoredValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoredValue({:032x}, {} bytes)", self.hash().0, self.0.len())
    }
}
