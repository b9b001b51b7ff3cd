//! How a record's version vector is stored in sled. The store splits each record in two. The *header* has the version
//! vector, and is stored in sled with the key, in a [block](super::block). The *body* has the siblings and everything
//! else, and is appended to the [value log](super::value_log). A read joins the two again.
//!
//! ```text
//! version (1 byte) · record hash (16) · segment (4) · offset (4) · length (4) · summary · version vector
//! segment, offset, length: the location of the body
//! summary: index state (8) · due time plus one, or zero (8) · newest mark (8)
//! version vector: actor (8) · timestamp (8), for each actor in order; all numbers are little-endian
//! ```

use std::io;

use bytes::Buf;
use starling_core::causality::{IndexState, RecordHash, RecordSummary};
use starling_core::codec::DECODED_BYTES_MAX;
use starling_core::stored_value::StoredValue;
use starling_core::time::WallTime;

use crate::records::value_log::Location;

const VERSION: u8 = 13;

/// The headers of formats 10 and 11, which only a migration reads.
const VERSION_WITHOUT_SUMMARY: u8 = 9;

/// A record's version vector, hash and summary, and the location of its body. The default header represents a record
/// that is known to be corrupt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Header<'a> {
    pub(crate) hash: RecordHash,
    pub(crate) body: Location,
    pub(crate) summary: RecordSummary,
    /// The context of the siblings. The body does not repeat it.
    pub(crate) version_vector: &'a [u8],
}

impl<'a> Header<'a> {
    /// Splits a record, and appends the parts of its body to `bodies`. The caller must set the body's segment
    /// and offset.
    pub(crate) fn split_from(record: &'a StoredValue, bodies: &mut Vec<&'a [u8]>) -> Header<'a> {
        let Ok((version_vector, parts)) = record.split() else { return Header::default() };
        bodies.extend(parts);
        // A record fits in an entry of the write-ahead log, so its length fits in 32 bits.
        let body = Location { length: (parts[0].len() + parts[1].len()) as u32, ..Location::default() };
        Header { hash: record.hash(), body, summary: record.summary(), version_vector }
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
        let (version, mut rest) = bytes.split_first()?;
        let hash = RecordHash(rest.try_get_u128_le().ok()?);
        let mut number = || rest.try_get_u32_le().ok();
        let body = Location { segment: number()?, offset: number()?, length: number()? };
        let mut number = || rest.try_get_u64_le().ok();
        let summary = match *version {
            VERSION => RecordSummary {
                state: IndexState(number()?),
                due_time: number()?.checked_sub(1).map(WallTime),
                newest_mark: WallTime(number()?),
            },
            VERSION_WITHOUT_SUMMARY => RecordSummary::default(),
            _ => return None,
        };
        (u64::from(body.length) <= DECODED_BYTES_MAX).then_some(Header {
            hash,
            body,
            summary,
            version_vector: rest,
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let RecordSummary { state, due_time, newest_mark } = self.summary;
        let summary = [state.0, due_time.map_or(0, |time| time.0.saturating_add(1)), newest_mark.0];
        let body = [self.body.segment, self.body.offset, self.body.length].map(u32::to_le_bytes);
        let (hash, summary) = (self.hash.0.to_le_bytes(), summary.map(u64::to_le_bytes));
        [&[VERSION][..], &hash, body.as_flattened(), summary.as_flattened(), self.version_vector].concat()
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
        let summary =
            RecordSummary { state: IndexState(6), due_time: Some(WallTime(7)), newest_mark: WallTime(9) };
        let good =
            Header { hash: RecordHash(0x0504), body, summary, version_vector: b"actor...time...." }.encode();
        let (body, summary) = (b"\x01\0\0\0\x02\0\0\0\x03\0\0\0", [6, 8, 9].map(u64::to_le_bytes).concat());
        assert_eq!(good, [&b"\x0d\x04\x05"[..], &[0; 14], body, &summary, b"actor...time...."].concat());
        let mut rng = Rng::from_number(3);
        for _ in 0..10_000 {
            let mut bytes = good.clone();
            bytes[rng.index(good.len())] = rng.bits() as u8;
            bytes.truncate(rng.index(2 * good.len()));
            assert!(
                Header::try_decode(&bytes).is_none_or(|header| bytes[0] == 9 || header.encode() == bytes)
            );
        }
    }
}
