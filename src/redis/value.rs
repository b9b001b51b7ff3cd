//! The stored format of Redis values. Backups contain it, so it must stay readable.
//!
//! A string is stored unchanged, unless it could be mistaken for something else. Those strings, and all
//! hashes, are wrapped in an envelope:
//!
//! ```text
//! MAGIC  VERSION  's'  string                               0x00
//! MAGIC  VERSION  'h'  (length, field, length, value)...    0x00      lengths are 32 bits, big-endian
//! ```
//!
//! Native leases are recognised by how their value ends, and backups and `FLUSHDB` skip them. The final zero
//! byte ensures that an envelope never ends like a lease.

use bytes::{Buf, BufMut, Bytes};
use indexmap::IndexMap;
use starling_client::AtomicEntry;
use starling_client::held_lease::before_nonce;

use crate::error::{Error, Result};
use crate::limits::VALUE_BYTES_MAX;

/// Not valid UTF-8, so no text starts with it.
const MAGIC: &[u8] = b"\xff\xc0starling-redis";
const VERSION: u8 = 1;
const STRING: u8 = b's';
const HASH: u8 = b'h';

const UNREADABLE: Error = Error::fixed(
    "ERR the stored value is corrupt, or was written by a newer gateway; SET or DEL replaces it",
);

/// Fields stay in insertion order, as they do in a small Redis hash.
pub(crate) type Hash = IndexMap<Bytes, Bytes>;

enum Value {
    String(Bytes),
    /// The fields, still encoded.
    Hash(Bytes),
}

fn decode(entry: &AtomicEntry) -> Result<Option<Value>> {
    let Some(stored) = entry.value() else { return Ok(None) };
    Ok(Some(match stored.strip_prefix(MAGIC) {
        None => Value::String(stored.clone()),
        Some([VERSION, STRING, string @ .., 0]) => Value::String(stored.slice_ref(string)),
        Some([VERSION, HASH, fields @ .., 0]) => Value::Hash(stored.slice_ref(fields)),
        Some(_) => return Err(UNREADABLE),
    }))
}

pub(crate) fn type_name(entry: &AtomicEntry) -> Result<&'static str> {
    Ok(match decode(entry)? {
        None => "none",
        Some(Value::String(_)) => "string",
        Some(Value::Hash(_)) => "hash",
    })
}

pub(crate) fn read_string(entry: &AtomicEntry) -> Result<Option<Bytes>> {
    match decode(entry)? {
        None => Ok(None),
        Some(Value::String(string)) => Ok(Some(string)),
        Some(Value::Hash(_)) => Err(Error::WRONG_TYPE),
    }
}

/// An absent key reads as an empty hash.
pub(crate) fn read_hash(entry: &AtomicEntry) -> Result<Hash> {
    let mut fields = match decode(entry)? {
        None => Bytes::new(),
        Some(Value::Hash(fields)) => fields,
        Some(Value::String(_)) => return Err(Error::WRONG_TYPE),
    };
    let mut hash = Hash::new();
    while !fields.is_empty() {
        hash.insert(take_item(&mut fields)?, take_item(&mut fields)?);
    }
    Ok(hash)
}

fn take_item(fields: &mut Bytes) -> Result<Bytes> {
    match fields.try_get_u32() {
        Ok(length) if length as usize <= fields.len() => Ok(fields.split_to(length as usize)),
        _ => Err(UNREADABLE),
    }
}

pub(crate) fn encode_string(string: Bytes) -> Result<Bytes> {
    let is_ambiguous = string.starts_with(MAGIC) || before_nonce(&string).is_some();
    check_size(if is_ambiguous { envelope(STRING, &string) } else { string })
}

/// Replaces the value and keeps the expiry.
pub(crate) fn write_string(entry: &mut AtomicEntry, string: impl Into<Bytes>) -> Result<()> {
    entry.set(encode_string(string.into())?);
    Ok(())
}

/// Replaces the value and keeps the expiry. An empty hash deletes the key.
pub(crate) fn write_hash(entry: &mut AtomicEntry, hash: &Hash) -> Result<()> {
    if hash.is_empty() {
        entry.delete();
        return Ok(());
    }
    let mut fields = Vec::new();
    for item in hash.iter().flat_map(|(field, value)| [field, value]) {
        fields.put_u32(item.len() as u32);
        fields.put_slice(item);
    }
    entry.set(check_size(envelope(HASH, &fields))?);
    Ok(())
}

/// Whether a native client may hold this key as a lease. Never true of a value that the gateway encoded.
pub(crate) fn may_be_held_lease(entry: &AtomicEntry) -> bool {
    entry.expires().is_some() && entry.value().is_some_and(|value| before_nonce(value).is_some())
}

fn envelope(kind: u8, contents: &[u8]) -> Bytes {
    [MAGIC, &[VERSION, kind], contents, &[0]].concat().into()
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
