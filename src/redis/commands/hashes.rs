//! Commands on hashes. A hash is one stored value, so every command reads all of its fields.

use bytes::Bytes;
use indexmap::IndexMap;
use starling_client::AtomicEntry;

use super::arguments::{groups, integer, scan_collection};
use super::long_double::LongDouble;
use super::random::random_members;
use crate::collection::{Collection, Splice};
use crate::error::{Error, Result};
use crate::resp::{Reply, parse_integer};
use crate::value::Type;

fn read_hash(entry: &AtomicEntry) -> Result<Collection> {
    Collection::read(entry, Type::Hash)
}

pub(super) fn hset(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    insert(entry, groups(arguments, 2, "hset")?).map(Reply::from)
}

pub(super) fn hmset(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    insert(entry, groups(arguments, 2, "hmset")?).map(|_| Reply::OK)
}

/// Returns the number of new fields.
fn insert<'a>(entry: &mut AtomicEntry, pairs: impl Iterator<Item = &'a [Bytes]>) -> Result<usize> {
    let hash = read_hash(entry)?;
    let pairs: IndexMap<&Bytes, &Bytes> = pairs.map(|pair| (&pair[0], &pair[1])).collect();
    let found = hash.find_all(pairs.keys().copied());
    hash.write(
        entry,
        pairs.into_iter().zip(&found).map(|((field, value), at)| set_field(&hash, *at, field, value.clone())),
    )?;
    Ok(found.iter().filter(|at| at.is_none()).count())
}

/// Replaces the field at a position, or else appends it.
fn set_field(hash: &Collection, at: Option<usize>, field: &Bytes, value: Bytes) -> Splice {
    Splice(at.map_or(hash.len()..hash.len(), |at| at..at + 1), vec![field.clone(), value])
}

fn get_field(entry: &AtomicEntry, field: &[u8]) -> Result<Option<Bytes>> {
    read_hash(entry).map(|hash| hash.find(field).map(|at| hash.value(at)))
}

/// Replaces a field with a function of its value, which is 0 if the field is absent.
fn update_number<T: ToString>(
    entry: &mut AtomicEntry,
    field: &Bytes,
    function: impl Fn(&[u8]) -> Result<T>,
) -> Result<T> {
    let hash = read_hash(entry)?;
    let at = hash.find(field);
    let new = function(at.map_or(b"0", |at| hash.member(at).1))?;
    hash.write(entry, [set_field(&hash, at, field, new.to_string().into())]).map(|()| new)
}

pub(super) fn hsetnx(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    if get_field(entry, &arguments[0])?.is_some() { Ok(false.into()) } else { hset(entry, arguments) }
}

pub(super) fn hdel(entry: &mut AtomicEntry, fields: &[Bytes]) -> Result<Reply> {
    read_hash(entry)?.remove(entry, fields).map(Reply::from)
}

pub(super) fn hincrby(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let amount = integer(&arguments[1])?;
    let add = |value: &[u8]| {
        let old = parse_integer(value).ok_or(Error::fixed("ERR hash value is not an integer"))?;
        old.checked_add(amount).ok_or(Error::OVERFLOW)
    };
    update_number(entry, &arguments[0], add).map(Reply::Integer)
}

pub(super) fn hincrbyfloat(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let amount = LongDouble::parse(&arguments[1]).ok_or(Error::NOT_A_FLOAT)?;
    if amount.is_infinite() {
        return Err(Error::generic("value is NaN or Infinity"));
    }
    let add = |value: &[u8]| {
        LongDouble::parse(value).ok_or(Error::fixed("ERR hash value is not a float"))?.sum_as_text(amount)
    };
    update_number(entry, &arguments[0], add).map(Reply::text)
}

pub(super) fn hget(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    get_field(entry, &arguments[0]).map(Reply::from)
}

pub(super) fn hmget(entry: &AtomicEntry, fields: &[Bytes]) -> Result<Reply> {
    let hash = read_hash(entry)?;
    Ok(Reply::array(hash.find_all(fields.iter()).into_iter().map(|at| at.map(|at| hash.value(at)))))
}

pub(super) fn hgetall(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(Reply::map(read_hash(entry)?.into_pairs(Collection::value)))
}

pub(super) fn hexists(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    Ok(get_field(entry, &arguments[0])?.is_some().into())
}

pub(super) fn hlen(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(read_hash(entry)?.len().into())
}

pub(super) fn hkeys(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(Reply::array(read_hash(entry)?.names()))
}

pub(super) fn hvals(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    read_hash(entry).map(|hash| Reply::array((0..hash.len()).map(|at| hash.value(at))))
}

pub(super) fn hstrlen(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    Ok(get_field(entry, &arguments[0])?.unwrap_or_default().len().into())
}

pub(super) fn hscan(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    scan_collection(arguments, read_hash(entry).map(|hash| hash.into_pairs(|hash, at| Some(hash.value(at)))))
}

pub(super) fn hrandfield(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let fields = read_hash(entry).map(|hash| hash.into_pairs(Collection::value));
    random_members(arguments, Some("WITHVALUES"), fields, Reply::Bulk)
}
