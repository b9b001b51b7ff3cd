//! The *header* of a record: the part that is stored in sled.
//!
//! ```text
//! version (1 byte) · record hash (16) · segment (4) · offset (4) · length (4) · version vector
//! version vector: actor (8) · timestamp (8), for each actor in order; all numbers are little-endian
//! ```

use std::io;

use starling_core::causality::RecordHash;
use starling_core::codec::DECODED_BYTES_MAX;
use starling_core::stored_value::StoredValue;

use crate::records::value_log::Location;

/// Differs from the first byte of every value that earlier formats stored in sled.
const VERSION: u8 = 9;

/// A record's version vector and hash, and the location of its body. The default header represents a record
/// that is known to be corrupt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Header<'a> {
    pub(crate) hash: RecordHash,
    pub(crate) body: Location,
    /// The store has no other copy of this.
    pub(crate) version_vector: &'a [u8],
}

impl<'a> Header<'a> {
    /// Splits a record, and appends the parts of its body to `bodies`. The caller must set the body's segment
    /// and offset.
    pub(crate) fn split_from(record: &'a StoredValue, bodies: &mut Vec<&'a [u8]>) -> Header<'a> {
        let Ok((version_vector, parts)) = record.split() else { return Header::default() };
        bodies.extend(parts);
        // A record fits in a log entry, so its length fits in 32 bits.
        let body = Location { length: (parts[0].len() + parts[1].len()) as u32, ..Location::default() };
        Header { hash: record.hash(), body, version_vector }
    }

    /// The inverse of [`split_from`](Header::split_from). `read` fills in the body, or returns `false` if it cannot.
    pub(crate) fn join(
        &self,
        read: impl FnOnce(&mut [u8]) -> io::Result<bool>,
    ) -> io::Result<Option<StoredValue>> {
        let mut is_found = false;
        let read = |body: &mut [u8]| read(body).map(|found| is_found = found);
        let record = StoredValue::join(self.hash, self.version_vector, self.body.length as usize, read)?;
        Ok(is_found.then_some(record))
    }

    /// Malformed bytes give the default header.
    pub(crate) fn decode(bytes: &'a [u8]) -> Header<'a> {
        Header::try_decode(bytes).unwrap_or_default()
    }

    fn try_decode(bytes: &'a [u8]) -> Option<Header<'a>> {
        let (hash, mut rest) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let mut number = || Some(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?));
        let body = Location { segment: number()?, offset: number()?, length: number()? };
        let header = Header { hash: RecordHash(u128::from_le_bytes(*hash)), body, version_vector: rest };
        (u64::from(body.length) <= DECODED_BYTES_MAX).then_some(header)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let body = [self.body.segment, self.body.offset, self.body.length].map(u32::to_le_bytes);
        [&[VERSION][..], &self.hash.0.to_le_bytes(), body.as_flattened(), self.version_vector].concat()
    }

    /// The size of the whole record.
    pub(crate) fn record_bytes(&self) -> u64 {
        StoredValue::joined_len(self.version_vector.len(), self.body.length as usize) as u64
    }
}

#[cfg(test)]
mod tests {
    use starling_core::rng::Rng;

    use super::*;

    #[test]
    fn mutated_header_is_rejected_or_round_trips() {
        let body = Location { segment: 1, offset: 2, length: 3 };
        let good = Header { hash: RecordHash(0x0504), body, version_vector: b"actor...time...." }.encode();
        assert_eq!(
            good,
            [&b"\x09\x04\x05"[..], &[0; 14], b"\x01\0\0\0\x02\0\0\0\x03\0\0\0actor...time...."].concat()
        );
        let mut rng = Rng::from_number(3);
        for _ in 0..10_000 {
            let mut bytes = good.clone();
            bytes[rng.index(good.len())] = rng.bits() as u8;
            bytes.truncate(rng.index(2 * good.len()));
            assert!(Header::try_decode(&bytes).is_none_or(|header| header.encode() == bytes));
        }
    }
}
