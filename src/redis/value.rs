//! The stored format of Redis values. Backups contain it, so it must stay readable.
//!
//! A string is stored unchanged, unless it starts like an envelope. Those strings, and all
//! collections, are wrapped in an envelope:
//!
//! ```text
//! MAGIC  1  's'  string                 0x00
//! MAGIC  1  'h'  (field, value)...      0x00      a hash, in insertion order
//! MAGIC  2  'l'  element...             0x00      a list
//! MAGIC  2  'u'  member...              0x00      a set, in byte order
//! MAGIC  2  'z'  (member, score)...     0x00      a sorted set, in rank order; scores are 64-bit floats
//! ```
//!
//! Each item of a collection is preceded by its length in 32 bits. Numbers are big-endian. The byte after the
//! magic is the version of the format that introduced the type, so older gateways can read the older types.

use bytes::Bytes;
use starling_client::{AtomicEntry, WriteError};

use crate::error::{Error, Result};
use crate::limits::VALUE_BYTES_MAX;

/// Not valid UTF-8, so no text starts with it.
const MAGIC: &[u8] = b"\xff\xc0starling-redis";

pub(crate) const UNREADABLE: Error = Error::fixed(
    "ERR the stored value is corrupt, or was written by a newer gateway; SET or DEL replaces it",
);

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

/// The contents without the envelope.
pub(crate) fn read(entry: &AtomicEntry, wanted: Type) -> Result<Option<Bytes>> {
    let contents = |(kind, contents)| if kind == wanted { Ok(contents) } else { Err(Error::WRONG_TYPE) };
    decode(entry)?.map(contents).transpose()
}

pub(crate) fn read_string(entry: &AtomicEntry) -> Result<Option<Bytes>> {
    read(entry, Type::String)
}

pub(crate) fn encode_string(string: Bytes) -> Result<Bytes> {
    check_size(if string.starts_with(MAGIC) {
        envelope(Type::String, string.len(), |output| output.extend_from_slice(&string))
    } else {
        string
    })
}

/// Replaces the value and keeps the expiry, as all writes here do.
pub(crate) fn write_string(entry: &mut AtomicEntry, string: impl Into<Bytes>) -> Result<()> {
    entry.set(encode_string(string.into())?);
    Ok(())
}

/// `fill` appends the contents, which have this length. An empty collection deletes the key.
pub(crate) fn write_collection(
    entry: &mut AtomicEntry,
    kind: Type,
    length: usize,
    fill: impl FnOnce(&mut Vec<u8>),
) -> Result<()> {
    if entry.has_siblings() {
        return Err(WriteError::concurrent_values().into());
    }
    if length == 0 {
        entry.delete();
    } else {
        entry.set(check_size(envelope(kind, length, fill))?);
    }
    Ok(())
}

fn envelope(kind: Type, length: usize, fill: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut stored = Vec::with_capacity(MAGIC.len() + kind.tag().len() + length + 1);
    stored.extend_from_slice(MAGIC);
    stored.extend_from_slice(kind.tag());
    fill(&mut stored);
    stored.push(0);
    stored.into()
}

fn check_size(stored: Bytes) -> Result<Bytes> {
    if stored.len() > VALUE_BYTES_MAX { Err(Error::VALUE_TOO_LARGE) } else { Ok(stored) }
}

#[cfg(test)]
mod tests {
    use starling_client::WallTime;

    use super::*;
    use crate::collection::Collection;
    use crate::commands::add_members;

    const STORED_HASH: &[u8] = b"\xff\xc0starling-redis\x01h\0\0\0\x01z\0\0\0\x02hi\0\0\0\x01a\0\0\0\0\0";
    const LEASE: &[u8] = b"n1 (starling-lease) 0123456789abcdef";

    fn entry(stored: &[u8]) -> AtomicEntry {
        AtomicEntry::new(Some(Bytes::copy_from_slice(stored)), Some(WallTime(2)), WallTime(1))
    }

    fn written(kind: Type, arguments: impl IntoIterator<Item = impl Into<Bytes>>) -> Bytes {
        let mut entry = AtomicEntry::new(None, None, WallTime(1));
        add_members(&mut entry, kind, &Vec::from_iter(arguments.into_iter().map(Into::into))).unwrap();
        entry.value().unwrap().clone()
    }

    #[test]
    fn formats_of_collections_are_pinned() {
        let sorted =
            b"\x02z\0\0\0\x01b\0\0\0\x08\xc0\0\0\0\0\0\0\0\0\0\0\x01a\0\0\0\x08\x3f\xf8\0\0\0\0\0\0\0";
        for (kind, arguments, stored, names) in [
            (Type::Hash, "z,hi,a,", &STORED_HASH[MAGIC.len()..], ["z", "a"]),
            (Type::List, "b,", b"\x02l\0\0\0\x01b\0\0\0\0\0", ["b", ""]),
            (Type::Set, "b,a", b"\x02u\0\0\0\x01a\0\0\0\x01b\0", ["a", "b"]),
            (Type::SortedSet, "1.5,a,-2,b", sorted, ["b", "a"]),
        ] {
            let stored = [MAGIC, stored].concat();
            assert_eq!(written(kind, arguments.split(',')), stored);
            assert!(Collection::read(&entry(&stored), kind).unwrap().names().eq(names));
        }
    }

    #[test]
    fn strings_are_stored_unchanged_unless_they_look_like_an_envelope() {
        let wrapped = |string: &[u8]| [&b"\xff\xc0starling-redis\x01s"[..], string, b"\0"].concat();
        for string in [&b""[..], b"text", b"\xff\xc0starling", LEASE, b"alice 0123456789abcdef"] {
            assert_eq!(encode_string(string.into()).unwrap(), string);
            // Earlier releases wrapped a string that ends like a lease.
            assert_eq!(read_string(&entry(&wrapped(string))), Ok(Some(string.into())));
        }
        for string in [STORED_HASH, MAGIC] {
            assert_eq!(encode_string(string.into()).unwrap(), wrapped(string));
            assert_eq!(read_string(&entry(&wrapped(string))), Ok(Some(string.into())));
        }
    }

    #[test]
    fn corrupt_and_newer_envelopes_are_errors() {
        for rest in [&b""[..], b"\x02h\0", b"\x01x\0", b"\x01h\xff\xff\xff\xff\0", b"\x01h\0\0\0\x01a\0"] {
            assert_eq!(Collection::read(&entry(&[MAGIC, rest].concat()), Type::Hash).err(), Some(UNREADABLE));
        }
    }
}
