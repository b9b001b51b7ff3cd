//! The stored format of Redis values. Backups contain it, so it must stay readable.
//!
//! A string is stored unchanged, unless it could be mistaken for something else. Those strings, and all
//! collections, are wrapped in an envelope:
//!
//! ```text
//! MAGIC  1  's'  string                 0x00
//! MAGIC  1  'h'  (field, value)...      0x00      a hash
//! MAGIC  2  'l'  element...             0x00      a list
//! MAGIC  2  'u'  member...              0x00      a set, in byte order
//! MAGIC  2  'z'  (member, score)...     0x00      a sorted set, in rank order; scores are 64-bit floats
//! ```
//!
//! Each item of a collection is preceded by its length in 32 bits. Numbers are big-endian. The byte after the
//! magic is the version of the format that introduced the type, so older gateways can read the older types.
//!
//! Native leases are recognised by how their value ends, and backups and `FLUSHDB` skip them. The final zero
//! byte ensures that an envelope never ends like a lease.

use std::collections::{BTreeSet, VecDeque};

use bytes::{Buf, BufMut, Bytes};
use indexmap::IndexMap;
use starling_client::AtomicEntry;
use starling_client::held_lease::before_nonce;

use crate::error::{Error, Result};
use crate::limits::VALUE_BYTES_MAX;

/// Not valid UTF-8, so no text starts with it.
const MAGIC: &[u8] = b"\xff\xc0starling-redis";

const UNREADABLE: Error = Error::fixed(
    "ERR the stored value is corrupt, or was written by a newer gateway; SET or DEL replaces it",
);

/// Fields stay in insertion order, as they do in a small Redis hash.
pub(crate) type Hash = IndexMap<Bytes, Bytes>;

pub(crate) type List = VecDeque<Bytes>;
pub(crate) type Set = BTreeSet<Bytes>;
/// Members and their scores. Members are read in rank order, and may be written in any order.
pub(crate) type SortedSet = IndexMap<Bytes, f64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    String,
    Hash,
    List,
    Set,
    SortedSet,
}

impl Type {
    pub(crate) const ALL: [Type; 5] = [Type::String, Type::Hash, Type::List, Type::Set, Type::SortedSet];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Type::String => "string",
            Type::Hash => "hash",
            Type::List => "list",
            Type::Set => "set",
            Type::SortedSet => "zset",
        }
    }

    /// The version and the letter in the envelope.
    fn tag(self) -> &'static [u8] {
        match self {
            Type::String => b"\x01s",
            Type::Hash => b"\x01h",
            Type::List => b"\x02l",
            Type::Set => b"\x02u",
            Type::SortedSet => b"\x02z",
        }
    }
}

/// The value's type, and its contents without the envelope.
fn decode(entry: &AtomicEntry) -> Result<Option<(Type, Bytes)>> {
    let Some(stored) = entry.value() else { return Ok(None) };
    let Some(rest) = stored.strip_prefix(MAGIC) else { return Ok(Some((Type::String, stored.clone()))) };
    let open =
        |kind: Type| Some((kind, stored.slice_ref(rest.strip_prefix(kind.tag())?.strip_suffix(&[0])?)));
    Type::ALL.into_iter().find_map(open).ok_or(UNREADABLE).map(Some)
}

pub(crate) fn type_of(entry: &AtomicEntry) -> Result<Option<Type>> {
    Ok(decode(entry)?.map(|(kind, _)| kind))
}

pub(crate) fn type_name(entry: &AtomicEntry) -> Result<&'static str> {
    Ok(type_of(entry)?.map_or("none", Type::name))
}

fn read(entry: &AtomicEntry, wanted: Type) -> Result<Option<Bytes>> {
    let contents = |(kind, contents)| if kind == wanted { Ok(contents) } else { Err(Error::WRONG_TYPE) };
    decode(entry)?.map(contents).transpose()
}

pub(crate) fn read_string(entry: &AtomicEntry) -> Result<Option<Bytes>> {
    read(entry, Type::String)
}

/// An absent key reads as an empty collection.
pub(crate) fn read_items(entry: &AtomicEntry, wanted: Type) -> Result<Vec<Bytes>> {
    let (mut rest, mut items) = (read(entry, wanted)?.unwrap_or_default(), Vec::new());
    while !rest.is_empty() {
        let length = rest.try_get_u32().ok().filter(|length| *length as usize <= rest.len());
        items.push(rest.split_to(length.ok_or(UNREADABLE)? as usize));
    }
    Ok(items)
}

fn read_pairs(entry: &AtomicEntry, wanted: Type) -> Result<impl Iterator<Item = (Bytes, Bytes)>> {
    let mut items = read_items(entry, wanted)?.into_iter();
    if items.len() % 2 == 1 {
        return Err(UNREADABLE);
    }
    Ok((0..items.len() / 2)
        .map(move |_| (items.next().unwrap_or_default(), items.next().unwrap_or_default())))
}

pub(crate) fn read_hash(entry: &AtomicEntry) -> Result<Hash> {
    read_pairs(entry, Type::Hash).map(Hash::from_iter)
}

pub(crate) fn read_list(entry: &AtomicEntry) -> Result<List> {
    read_items(entry, Type::List).map(List::from)
}

pub(crate) fn read_set(entry: &AtomicEntry) -> Result<Set> {
    read_items(entry, Type::Set).map(Set::from_iter)
}

pub(crate) fn read_sorted_set(entry: &AtomicEntry) -> Result<SortedSet> {
    let score = |bytes: &[u8]| bytes.try_into().ok().map(f64::from_be_bytes).filter(|score| !score.is_nan());
    let pairs = read_pairs(entry, Type::SortedSet)?;
    pairs.map(|(member, bytes)| Ok((member, score(&bytes).ok_or(UNREADABLE)?))).collect()
}

pub(crate) fn encode_string(string: Bytes) -> Result<Bytes> {
    let is_ambiguous = string.starts_with(MAGIC) || before_nonce(&string).is_some();
    check_size(if is_ambiguous { envelope(Type::String, &string) } else { string })
}

/// Replaces the value and keeps the expiry, as all writes here do.
pub(crate) fn write_string(entry: &mut AtomicEntry, string: impl Into<Bytes>) -> Result<()> {
    entry.set(encode_string(string.into())?);
    Ok(())
}

pub(crate) fn write_hash(entry: &mut AtomicEntry, hash: &Hash) -> Result<()> {
    write_items(entry, Type::Hash, hash.iter().flat_map(|(field, value)| [&field[..], value]))
}

pub(crate) fn write_list(entry: &mut AtomicEntry, list: &List) -> Result<()> {
    write_items(entry, Type::List, list.iter().map(|element| &element[..]))
}

pub(crate) fn write_set(entry: &mut AtomicEntry, set: &Set) -> Result<()> {
    write_items(entry, Type::Set, set.iter().map(|member| &member[..]))
}

pub(crate) fn write_sorted_set(entry: &mut AtomicEntry, set: &SortedSet) -> Result<()> {
    // Adding zero turns -0 into 0, so that the two sort as equal.
    let mut ranked = Vec::from_iter(set.iter().map(|(member, score)| (score + 0.0, member)));
    ranked.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(b.1)));
    let ranked = Vec::from_iter(ranked.into_iter().map(|(score, member)| (member, score.to_be_bytes())));
    write_items(entry, Type::SortedSet, ranked.iter().flat_map(|(member, score)| [&member[..], score]))
}

/// An empty collection deletes the key.
fn write_items<'a>(entry: &mut AtomicEntry, kind: Type, items: impl Iterator<Item = &'a [u8]>) -> Result<()> {
    let mut contents = Vec::new();
    for item in items {
        contents.put_u32(item.len() as u32);
        contents.put_slice(item);
    }
    if contents.is_empty() {
        entry.delete();
    } else {
        entry.set(check_size(envelope(kind, &contents))?);
    }
    Ok(())
}

/// Whether a native client may hold this key as a lease. Never true of a value that the gateway encoded.
pub(crate) fn may_be_held_lease(entry: &AtomicEntry) -> bool {
    entry.expires().is_some() && entry.value().is_some_and(|value| before_nonce(value).is_some())
}

fn envelope(kind: Type, contents: &[u8]) -> Bytes {
    [MAGIC, kind.tag(), contents, &[0]].concat().into()
}

fn check_size(stored: Bytes) -> Result<Bytes> {
    if stored.len() > VALUE_BYTES_MAX { Err(Error::VALUE_TOO_LARGE) } else { Ok(stored) }
}

#[cfg(test)]
mod tests {
    use starling_client::WallTime;

    use super::*;

    const STORED_HASH: &[u8] = b"\xff\xc0starling-redis\x01h\0\0\0\x01z\0\0\0\x02hi\0\0\0\x01a\0\0\0\0\0";
    const LEASE: &[u8] = b"n1 (starling-lease) 0123456789abcdef";

    fn entry(stored: &[u8]) -> AtomicEntry {
        AtomicEntry::new(Some(Bytes::copy_from_slice(stored)), Some(WallTime(2)), WallTime(1))
    }

    #[test]
    fn hash_format_is_pinned() {
        let hash = Hash::from([("z".into(), "hi".into()), ("a".into(), "".into())]);
        let mut entry = entry(b"");
        write_hash(&mut entry, &hash).unwrap();
        assert_eq!(entry.value().unwrap(), STORED_HASH);
        assert_eq!(read_hash(&entry), Ok(hash));
    }

    #[test]
    fn formats_of_version_2_are_pinned() {
        let stored = |rest: &[u8]| entry(&[MAGIC, rest].concat());
        let mut written = entry(b"");

        let (list, sample) = (List::from(["b".into(), "".into()]), stored(b"\x02l\0\0\0\x01b\0\0\0\0\0"));
        write_list(&mut written, &list).unwrap();
        assert_eq!((written.value(), read_list(&sample)), (sample.value(), Ok(list)));

        let (set, sample) = (Set::from(["b".into(), "a".into()]), stored(b"\x02u\0\0\0\x01a\0\0\0\x01b\0"));
        write_set(&mut written, &set).unwrap();
        assert_eq!((written.value(), read_set(&sample)), (sample.value(), Ok(set)));

        let sorted = SortedSet::from([("a".into(), 1.5), ("b".into(), -2.0)]);
        let sample = stored(
            b"\x02z\0\0\0\x01b\0\0\0\x08\xc0\0\0\0\0\0\0\0\0\0\0\x01a\0\0\0\x08\x3f\xf8\0\0\0\0\0\0\0",
        );
        write_sorted_set(&mut written, &sorted).unwrap();
        assert_eq!((written.value(), read_sorted_set(&sample)), (sample.value(), Ok(sorted)));
    }

    #[test]
    fn strings_are_stored_unchanged_unless_they_look_like_a_hash_or_a_lease() {
        for string in [&b""[..], b"text", b"\xff\xc0starling"] {
            assert_eq!(encode_string(string.into()).unwrap(), string);
        }
        for string in [STORED_HASH, MAGIC, LEASE, b"alice 0123456789abcdef"] {
            let stored = encode_string(string.into()).unwrap();
            assert_eq!(stored, [b"\xff\xc0starling-redis\x01s", string, b"\0"].concat());
            assert_eq!(read_string(&entry(&stored)), Ok(Some(string.into())));
            assert!(!may_be_held_lease(&entry(&stored)));
        }
    }

    #[test]
    fn last_field_cannot_make_a_hash_look_like_a_lease() {
        let mut entry = entry(LEASE);
        assert!(may_be_held_lease(&entry));
        write_hash(&mut entry, &Hash::from([("field".into(), LEASE.into())])).unwrap();
        assert!(!may_be_held_lease(&entry));
    }

    #[test]
    fn corrupt_and_newer_envelopes_are_errors() {
        for rest in [&b""[..], b"\x02h\0", b"\x01x\0", b"\x01h\xff\xff\xff\xff\0", b"\x01h\0\0\0\x01a\0"] {
            assert_eq!(read_hash(&entry(&[MAGIC, rest].concat())), Err(UNREADABLE));
        }
    }
}
