//! A list that stores its first few items inline. A record contains three such lists and is decoded for every
//! request, so avoiding allocations matters.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

/// The maximum number of items to preallocate when decoding, because the length prefix cannot be trusted.
const RESERVED_MAX: usize = 128;

/// Stores up to `N` items inline. Has the same encoding as a `Vec`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ShortList<T, const N: usize>(SmallVec<[T; N]>);

impl<T, const N: usize> Default for ShortList<T, N> {
    fn default() -> Self {
        ShortList(SmallVec::new())
    }
}

impl<T, const N: usize> Deref for ShortList<T, N> {
    type Target = SmallVec<[T; N]>;

    fn deref(&self) -> &SmallVec<[T; N]> {
        &self.0
    }
}

impl<T, const N: usize> DerefMut for ShortList<T, N> {
    fn deref_mut(&mut self) -> &mut SmallVec<[T; N]> {
        &mut self.0
    }
}

impl<T, const N: usize> FromIterator<T> for ShortList<T, N> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        ShortList(items.into_iter().collect())
    }
}

impl<T: Serialize, const N: usize> Serialize for ShortList<T, N> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_slice().serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>, const N: usize> Deserialize<'de> for ShortList<T, N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(ListVisitor(PhantomData))
    }
}

struct ListVisitor<T, const N: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const N: usize> Visitor<'de> for ListVisitor<T, N> {
    type Value = ShortList<T, N>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<ShortList<T, N>, A::Error> {
        let mut list = SmallVec::with_capacity(items.size_hint().unwrap_or(0).min(RESERVED_MAX));
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(ShortList(list))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn encodes_like_a_vec_and_does_not_trust_the_length_prefix() {
        for length in [0, 2, 3, 300] {
            let list: ShortList<u64, 2> = (0..length).collect();
            let bytes = codec::encode(&Vec::from_iter(0..length));
            assert_eq!((codec::encode(&list), codec::decode(&bytes)), (bytes.clone(), Ok(list)));
        }
        assert!(codec::decode::<ShortList<u64, 2>>(&(1_u64 << 60).to_le_bytes()).is_err());
    }
}
