//! Serialisation for the network and the disk. This is the only file that uses bincode and MessagePack.
//!
//! [`encode`] and [`decode`] use bincode with fixed-width little-endian integers and 64-bit lengths. Decoding
//! works only on slices whose length has already been checked. It bounds every length prefix by the bytes
//! actually present, and rejects trailing bytes. [`encode_named_into`] and [`decode_named`] use MessagePack
//! with field names, for stored data and invitations, which may gain fields.
//!
//! Use `serde_bytes` or [`bytes::Bytes`] for byte strings. They are copied as a block, whereas a plain
//! `Vec<u8>` costs ten times as much under serde. Large values are not copied at all when they are decoded
//! within [`sharing`].

mod shared_bytes;

use std::io::{self, Write};

use bincode::Options;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub(crate) use self::shared_bytes::SharedBytes;
pub use self::shared_bytes::sharing;

/// The input is malformed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("decoding failed: {0}")]
pub struct DecodeError(String);

impl DecodeError {
    pub fn new(problem: impl Into<String>) -> DecodeError {
        DecodeError(problem.into())
    }
}

/// The maximum size of a frame, record or log entry. A record can come close to this size, because each
/// replica of its key may have added as much data as the
/// [limits](crate::config::Limits::RECORD_BYTES_MAX_CEILING) allow.
pub const DECODED_BYTES_MAX: u64 = 32 << 20;

fn options() -> impl Options {
    bincode::DefaultOptions::new().with_fixint_encoding().reject_trailing_bytes()
}

/// Appends the encoding of `value` to `out`.
///
/// Panics if the encoding is larger than [`DECODED_BYTES_MAX`]. That means the caller failed to enforce a
/// limit, and the value could never be decoded.
pub fn encode_into<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    let begin = out.len();
    encode_to(value, Appender(out));
    assert!((out.len() - begin) as u64 <= DECODED_BYTES_MAX, "the encoded value exceeds the size limit");
}

/// Appends to a vector. If the vector must grow for a long byte string, it gains room for the fields after that
/// string too. Otherwise the next field would move the whole string again.
struct Appender<'a>(&'a mut Vec<u8>);

impl Write for Appender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        /// Enough for a context and a full window of operation marks.
        const TRAILING_BYTES: usize = 4 << 10;
        if bytes.len() > TRAILING_BYTES && bytes.len() > self.0.capacity() - self.0.len() {
            self.0.reserve(bytes.len() + TRAILING_BYTES);
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Encodes `value` into a growable buffer. The caller guarantees that the value is within the size limits.
pub fn encode_to<T: Serialize + ?Sized>(value: &T, buffer: impl Write) {
    // No size limit is set here: bincode would traverse the value an extra time to count its bytes.
    #[expect(clippy::expect_used, reason = "serialising into memory without a limit cannot fail")]
    options().serialize_into(buffer, value).expect("serialising into memory cannot fail");
}

/// Encodes `value`. Panics under the same conditions as [`encode_into`].
#[must_use]
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(value, &mut out);
    out
}

/// The length of a value's encoding.
pub fn encoded_len<T: Serialize + ?Sized>(value: &T) -> usize {
    #[expect(clippy::expect_used, reason = "counting bytes without a limit cannot fail")]
    let length = options().serialized_size(value).expect("counting bytes cannot fail");
    length as usize
}

/// Decodes a value that takes up all of `bytes`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    options().with_limit(DECODED_BYTES_MAX).deserialize(bytes).map_err(|error| DecodeError(error.to_string()))
}

/// Decodes a fixed-size value at the start of `bytes`, and returns it with the remaining bytes.
pub fn decode_header<T: DeserializeOwned + Copy>(mut bytes: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    let header = options().deserialize_from(&mut bytes).map_err(|error| DecodeError(error.to_string()))?;
    Ok((header, bytes))
}

/// Appends the MessagePack encoding of `value`, including field names.
///
/// Panics if MessagePack cannot represent the type, for example a sequence of unknown length.
pub fn encode_named_into<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    #[expect(clippy::expect_used, reason = "writing into memory cannot fail")]
    rmp_serde::encode::write_named(out, value).expect("the value must be representable in MessagePack");
}

/// Decodes the output of [`encode_named_into`]. Unknown fields are skipped, and missing fields take their
/// `#[serde(default)]`.
pub fn decode_named<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    rmp_serde::from_slice(bytes).map_err(|error| DecodeError(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_fixed_width_and_little_endian() {
        assert_eq!(encode(&(1_u32, "ab")), [1, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, b'a', b'b']);
    }

    #[test]
    fn trailing_bytes_are_refused() {
        assert!(decode::<u8>(&[1]).is_ok());
        assert!(decode::<u8>(&[1, 2]).is_err());
    }

    #[test]
    #[should_panic(expected = "exceeds the size limit")]
    fn oversized_value_is_not_encoded() {
        let _ = encode(&bytes::Bytes::from(vec![0; DECODED_BYTES_MAX as usize]));
    }

    #[test]
    fn a_huge_claimed_length_is_an_error_and_allocates_nothing() {
        let mut bytes = (1_u64 << 40).to_le_bytes().to_vec();
        bytes.push(7);
        assert!(decode::<bytes::Bytes>(&bytes).is_err());
        assert!(decode::<Vec<u64>>(&bytes).is_err());
    }
}
