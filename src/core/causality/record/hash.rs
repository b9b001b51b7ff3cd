//! Record hashes, used to compare replicas and to detect corruption in the store.

use std::{fmt, io};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use super::Record;
use crate::codec;

/// A 128-bit hash of a key and its record's canonical encoding. Anti-entropy builds its hash tree from sums
/// of these.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordHash(pub u128);

impl RecordHash {
    /// The hash used for a key that has no record.
    pub const ABSENT: RecordHash = RecordHash(0);
}

impl fmt::Debug for RecordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecordHash({:032x})", self.0)
    }
}

impl Record {
    /// Hashes the key together with the record's canonical encoding.
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> RecordHash {
        let mut hasher = Xxh3Default::new();
        add_key(&mut hasher, key);
        codec::encode_to(self, HashWriter(&mut hasher));
        RecordHash(hasher.digest128())
    }

    /// Computes the same hash from an already encoded record.
    #[must_use]
    pub fn hash_of(key: &[u8], canonical: &[u8]) -> RecordHash {
        let mut hasher = Xxh3Default::new();
        add_key(&mut hasher, key);
        hasher.update(canonical);
        RecordHash(hasher.digest128())
    }
}

fn add_key(hasher: &mut Xxh3Default, key: &[u8]) {
    hasher.update(&(key.len() as u64).to_le_bytes());
    hasher.update(key);
}

/// Feeds the encoder's output straight into the hasher, to avoid copying values.
struct HashWriter<'a>(&'a mut Xxh3Default);

impl io::Write for HashWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
