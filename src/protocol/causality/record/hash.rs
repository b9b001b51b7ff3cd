//! The hash of a record, by which replicas compare it and the store checks it.

use std::{fmt, io};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use super::Record;
use crate::protocol::codec;

/// 128 bits over a key and the canonical bytes of its record. Sums of them make up the hash tree of a slot.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordHash(pub u128);

impl RecordHash {
    /// Stands for the hash of a key without a record.
    pub const ABSENT: RecordHash = RecordHash(0);
}

impl fmt::Debug for RecordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecordHash({:032x})", self.0)
    }
}

impl Record {
    /// The hash of the canonical bytes together with the key.
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> RecordHash {
        let mut hasher = Xxh3Default::new();
        add_key(&mut hasher, key);
        codec::encode_to(self, HashWriter(&mut hasher));
        RecordHash(hasher.digest128())
    }

    /// The same hash, from the canonical bytes of the record.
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

/// Hashes what is written to it, so that no value is copied.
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
