//! Finds keys that occur again with another value, using about 15 bytes of memory per key.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::record::KeyValue;

#[derive(Clone, Copy)]
pub(super) struct Fingerprint {
    key: u64,
    /// A hash of the whole record.
    pub(super) content: u64,
}

impl Fingerprint {
    pub(super) fn of(record: &KeyValue) -> Fingerprint {
        let add = |hash, bytes: &[u8], expires: Option<u64>| {
            xxh3_64_with_seed(bytes, hash ^ expires.unwrap_or(u64::MAX))
        };
        let key = xxh3_64(&record.key);
        let mut content = add(key, &record.value, record.expires.and_then(starling_text::unix_millis));
        for item in &record.items {
            content = item.field.as_ref().map_or(content, |name| add(content, name, None));
            content = add(content, &item.value, item.expires.map(|at| at.0));
        }
        Fingerprint { key, content }
    }
}

/// Sorted lists of hashes: 48 bits of a key's, and 32 bits of its content's. The other 16 bits of the key's hash
/// select the list. Among 100 million keys, two collide with a chance of one in 4,000, and a collision only refuses a
/// record. A hash table would need up to three times the memory while it doubles.
pub(super) struct SeenKeys(Vec<Vec<([u8; 6], [u8; 4])>>);

impl SeenKeys {
    pub(super) fn new() -> SeenKeys {
        SeenKeys(vec![Vec::new(); 1 << u16::BITS])
    }

    /// Adds a record, unless its key was seen before. Returns whether that key had other content.
    pub(super) fn contradicts(&mut self, Fingerprint { key, content }: Fingerprint) -> bool {
        let ([key @ .., low, high], content) = (key.to_le_bytes(), (content as u32).to_le_bytes());
        let list = &mut self.0[usize::from(u16::from_le_bytes([low, high]))];
        let number = |[a, b, c, d, e, f]: [u8; 6]| u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
        match list.binary_search_by_key(&number(key), |(key, _)| number(*key)) {
            Ok(at) => list[at].1 != content,
            Err(at) => {
                if list.len() == list.capacity() {
                    list.reserve_exact(8 + list.len() / 16);
                }
                list.insert(at, (key, content));
                false
            }
        }
    }
}
