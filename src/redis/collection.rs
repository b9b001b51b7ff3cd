//! Hashes, lists, sets and sorted sets, in their [stored format](crate::value).
//!
//! A command finds its members in the stored bytes, and splices its changes into a copy of them. It neither decodes
//! nor sorts the other members.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use bytes::{BufMut, Bytes};
use starling_client::AtomicEntry;

use crate::error::Result;
use crate::value::{self, Type, UNREADABLE};

/// The size of the length that precedes each item.
const LENGTH_BYTES: usize = 4;

/// Up to this many names are searched one by one, which is faster than hashing every member.
const LINEAR_SEARCHES_MAX: usize = 8;

/// A sequence of members. Each has a name, and in a hash or sorted set also a value.
pub(crate) struct Collection {
    kind: Type,
    contents: Bytes,
    /// Where each member starts, and where the last one ends.
    offsets: Vec<u32>,
}

/// Replaces the members at some positions with these names and values.
pub(crate) struct Splice(pub(crate) Range<usize>, pub(crate) Vec<Bytes>);

impl Splice {
    pub(crate) fn insert(at: usize, items: impl Into<Vec<Bytes>>) -> Splice {
        Splice(at..at, items.into())
    }

    pub(crate) fn remove(at: usize) -> Splice {
        Splice(at..at + 1, Vec::new())
    }
}

impl Collection {
    /// An absent key reads as an empty collection.
    pub(crate) fn read(entry: &AtomicEntry, kind: Type) -> Result<Collection> {
        let contents = value::read(entry, kind)?.unwrap_or_default();
        let (mut rest, mut offsets) = (&contents[..], vec![0]);
        while !rest.is_empty() {
            let Some(after) = skip_member(rest, kind) else { return Err(UNREADABLE) };
            rest = after;
            offsets.push((contents.len() - rest.len()) as u32);
        }
        Ok(Collection { kind, contents, offsets })
    }

    pub(crate) fn len(&self) -> usize {
        self.offsets.len() - 1
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.contents.is_empty()
    }

    fn stored(&self, positions: Range<usize>) -> &[u8] {
        &self.contents[self.offsets[positions.start] as usize..self.offsets[positions.end] as usize]
    }

    /// A member's name and value.
    pub(crate) fn member(&self, at: usize) -> (&[u8], &[u8]) {
        let (name, rest) = split_item(self.stored(at..at + 1)).expect("`read` has checked the members");
        (name, rest.get(LENGTH_BYTES..).unwrap_or_default())
    }

    pub(crate) fn name(&self, at: usize) -> Bytes {
        self.contents.slice_ref(self.member(at).0)
    }

    pub(crate) fn value(&self, at: usize) -> Bytes {
        self.contents.slice_ref(self.member(at).1)
    }

    pub(crate) fn score(&self, at: usize) -> f64 {
        score_in(self.member(at).1).expect("`read` has checked the scores")
    }

    /// Each member's name, along with what `value` returns for it.
    pub(crate) fn into_pairs<T>(
        self,
        value: fn(&Collection, usize) -> T,
    ) -> impl Iterator<Item = (Bytes, T)> {
        (0..self.len()).map(move |at| (self.name(at), value(&self, at)))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = Bytes> {
        (0..self.len()).map(|at| self.name(at))
    }

    /// The position of the first member with this name.
    pub(crate) fn find(&self, name: &[u8]) -> Option<usize> {
        // Names tend to differ at the end, and comparing one byte saves most calls of `memcmp`.
        let is_match = |found: &[u8]| found.last() == name.last() && found == name;
        (0..self.len()).find(|at| is_match(self.member(*at).0))
    }

    /// The position of each name, in linear time.
    pub(crate) fn find_all<'a>(
        &self,
        names: impl ExactSizeIterator<Item = &'a Bytes> + Clone,
    ) -> Vec<Option<usize>> {
        if names.len() <= LINEAR_SEARCHES_MAX {
            return names.map(|name| self.find(name)).collect();
        }
        let mut found: HashMap<&[u8], Option<usize>> = names.clone().map(|name| (&name[..], None)).collect();
        for at in 0..self.len() {
            if let Some(position) = found.get_mut(self.member(at).0) {
                position.get_or_insert(at);
            }
        }
        names.map(|name| found[&name[..]]).collect()
    }

    /// The first position that is not `is_before`, by binary search.
    pub(crate) fn partition_point(&self, is_before: impl Fn(usize) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if is_before(middle) { (middle + 1, high) } else { (low, middle) };
        }
        low
    }

    /// Writes the collection with these changes, if there are any. They must not overlap. Insertions at one position
    /// keep their order. An empty collection deletes the key.
    pub(crate) fn write(
        &self,
        entry: &mut AtomicEntry,
        splices: impl IntoIterator<Item = Splice>,
    ) -> Result<()> {
        let mut splices = Vec::from_iter(splices);
        if splices.is_empty() {
            return Ok(());
        }
        splices.sort_by_key(|Splice(replaced, _)| (replaced.start, replaced.end));
        let added: usize =
            splices.iter().flat_map(|splice| &splice.1).map(|item| LENGTH_BYTES + item.len()).sum();
        let removed: usize = splices.iter().map(|splice| self.stored(splice.0.clone()).len()).sum();
        value::write_collection(entry, self.kind, self.contents.len() + added - removed, |output| {
            let mut next = 0;
            for Splice(replaced, items) in splices {
                output.put_slice(self.stored(next..replaced.start));
                for item in items {
                    output.put_u32(item.len() as u32);
                    output.put_slice(&item);
                }
                next = replaced.end;
            }
            output.put_slice(self.stored(next..self.len()));
        })
    }

    /// Writes the collection without the members of these names, and returns how many there were.
    pub(crate) fn remove(&self, entry: &mut AtomicEntry, names: &[Bytes]) -> Result<usize> {
        let found = BTreeSet::from_iter(self.find_all(names.iter()).into_iter().flatten());
        self.write(entry, found.iter().copied().map(Splice::remove)).map(|()| found.len())
    }

    pub(crate) fn remove_range(&self, entry: &mut AtomicEntry, positions: Range<usize>) -> Result<()> {
        self.write(entry, (!positions.is_empty()).then_some(Splice(positions, Vec::new())))
    }
}

/// The first item, and the bytes after it.
fn split_item(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
}

/// The bytes after the first member, unless it is corrupt.
fn skip_member(bytes: &[u8], kind: Type) -> Option<&[u8]> {
    let (_, rest) = split_item(bytes)?;
    match kind {
        Type::Hash => split_item(rest).map(|(_, rest)| rest),
        Type::SortedSet => split_item(rest).and_then(|(score, rest)| score_in(score).map(|_| rest)),
        Type::String | Type::List | Type::Set => Some(rest),
    }
}

fn score_in(bytes: &[u8]) -> Option<f64> {
    bytes.try_into().ok().map(f64::from_be_bytes).filter(|score| !score.is_nan())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use starling_client::WallTime;

    use super::*;
    use crate::commands;

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(300))]

        #[test]
        fn sorted_set_stays_in_rank_order(rounds in vec((vec(("[a-f]{0,2}", -3..3_i8), 1..20), vec("[a-f]{0,2}", 0..20)), 1..6)) {
            let (entry, mut model) = (&mut AtomicEntry::new(None, None, WallTime(1)), BTreeMap::new());
            for (added, removed) in rounds {
                let pairs = added.iter().flat_map(|(name, score)| [score.to_string().into(), name.clone().into()]);
                commands::add_members(entry, Type::SortedSet, &Vec::from_iter(pairs)).unwrap();
                model.extend(added);
                let count = removed.iter().filter(|name| model.remove(*name).is_some()).count();
                let names = Vec::from_iter(removed.into_iter().map(Bytes::from));
                prop_assert_eq!(Collection::read(entry, Type::SortedSet).unwrap().remove(entry, &names), Ok(count));
            }
            let mut ranked = Vec::from_iter(model.into_iter().map(|(name, score)| (Bytes::from(name), f64::from(score))));
            ranked.sort_by(|a, b| a.1.total_cmp(&b.1));
            prop_assert_eq!(Vec::from_iter(Collection::read(entry, Type::SortedSet).unwrap().into_pairs(Collection::score)), ranked);
        }

        #[test]
        fn contents_that_can_be_read_are_written_back_unchanged(contents in vec(prop_oneof![9 => Just(0), 1 => 0..5_u8], 1..25)) {
            let entry = &mut AtomicEntry::new(None, None, WallTime(1));
            value::write_collection(entry, Type::Hash, contents.len(), |output| output.put_slice(&contents)).unwrap();
            if let (Ok(hash), before) = (Collection::read(entry, Type::Hash), entry.clone()) {
                hash.write(entry, (0..hash.len()).map(|at| Splice(at..at + 1, vec![hash.name(at), hash.value(at)]))).unwrap();
                prop_assert_eq!(&*entry, &before);
            }
        }
    }
}
