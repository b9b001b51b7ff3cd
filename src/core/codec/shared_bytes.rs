//! Decodes large byte strings as slices of their input, instead of copying them.
//!
//! serde cannot pass a buffer through derived implementations, so the input is kept in a thread-local variable
//! while it is decoded. That affects only where the bytes are stored, never their value.

use std::cell::RefCell;
use std::fmt;

use bytes::Bytes;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};

use crate::wire::frame::LARGE_BYTES;

thread_local! {
    static INPUT: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// Runs `decode` on `input`. Large values in the result share `input`'s memory, and keep all of it alive.
pub fn sharing<T>(input: &Bytes, decode: impl FnOnce(&[u8]) -> T) -> T {
    if input.len() <= LARGE_BYTES {
        return decode(input);
    }
    let outer = INPUT.replace(input.clone());
    let decoded = decode(input);
    INPUT.set(outer);
    decoded
}

/// Decodes like [`Bytes`], but takes part in [`sharing`].
pub(crate) struct SharedBytes(pub(crate) Bytes);

impl SharedBytes {
    /// For `#[serde(deserialize_with)]`.
    pub(crate) fn required<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        Ok(SharedBytes::deserialize(deserializer)?.0)
    }

    /// For `#[serde(deserialize_with)]`.
    pub(crate) fn optional<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Bytes>, D::Error> {
        Ok(Option::<SharedBytes>::deserialize(deserializer)?.map(|shared| shared.0))
    }
}

impl<'de> Deserialize<'de> for SharedBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SharedBytes, D::Error> {
        deserializer.deserialize_bytes(SharingVisitor)
    }
}

struct SharingVisitor;

impl Visitor<'_> for SharingVisitor {
    type Value = SharedBytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a byte string")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<SharedBytes, E> {
        let slice_of = |input: &Bytes| {
            let (whole, part) = (input.as_ptr_range(), bytes.as_ptr_range());
            (whole.start <= part.start && part.end <= whole.end).then(|| input.slice_ref(bytes))
        };
        let shared = if bytes.len() > LARGE_BYTES { INPUT.with_borrow(slice_of) } else { None };
        Ok(SharedBytes(shared.unwrap_or_else(|| Bytes::copy_from_slice(bytes))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    #[test]
    fn only_large_strings_of_the_input_are_shared() {
        let (small, large) = (Bytes::from(vec![1; LARGE_BYTES]), Bytes::from(vec![2; LARGE_BYTES + 1]));
        let input = Bytes::from(encode(&(&small, &large)));
        let shared_strings = |bytes: &[u8]| {
            let (SharedBytes(first), SharedBytes(second)) = decode(bytes).unwrap();
            assert_eq!((&first, &second), (&small, &large));
            [first, second].map(|string| bytes.as_ptr_range().contains(&string.as_ptr()))
        };
        assert_eq!(sharing(&input, shared_strings), [false, true]);
        let copy = input.to_vec();
        assert_eq!(sharing(&input, |_| shared_strings(&copy)), [false, false]);
        assert_eq!(shared_strings(&input), [false, false]);
        assert!(input.is_unique());
    }
}
