//! Commands on hashes. A hash is one stored value, so every command reads all of its fields.

use std::collections::HashSet;

use bytes::Bytes;
use starling_client::AtomicEntry;

use super::arguments::{float, groups, integer, scan_collection};
use super::random::random_members;
use super::strings::decimal_sum;
use crate::error::{Error, Result};
use crate::resp::{Reply, parse_float, parse_integer};
use crate::value::{read_hash, write_hash};

pub(super) fn hset(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    insert(entry, groups(arguments, 2, "hset")?).map(Reply::from)
}

pub(super) fn hmset(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    insert(entry, groups(arguments, 2, "hmset")?).map(|_| Reply::OK)
}

/// Returns the number of new fields.
fn insert<'a>(entry: &mut AtomicEntry, pairs: impl Iterator<Item = &'a [Bytes]>) -> Result<usize> {
    let mut hash = read_hash(entry)?;
    let before = hash.len();
    hash.extend(pairs.map(|pair| (pair[0].clone(), pair[1].clone())));
    write_hash(entry, &hash)?;
    Ok(hash.len() - before)
}

pub(super) fn hsetnx(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    if read_hash(entry)?.contains_key(&arguments[0]) { Ok(false.into()) } else { hset(entry, arguments) }
}

pub(super) fn hdel(entry: &mut AtomicEntry, fields: &[Bytes]) -> Result<Reply> {
    let mut hash = read_hash(entry)?;
    let removed: HashSet<&Bytes> = fields.iter().filter(|field| hash.contains_key(*field)).collect();
    if !removed.is_empty() {
        hash.retain(|field, _| !removed.contains(field));
        write_hash(entry, &hash)?;
    }
    Ok(removed.len().into())
}

pub(super) fn hincrby(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let amount = integer(&arguments[1])?;
    let mut hash = read_hash(entry)?;
    let value = hash.entry(arguments[0].clone()).or_insert("0".into());
    let old = parse_integer(value).ok_or(Error::fixed("ERR hash value is not an integer"))?;
    let new = old.checked_add(amount).ok_or(Error::OVERFLOW)?;
    *value = new.to_string().into();
    write_hash(entry, &hash)?;
    Ok(Reply::Integer(new))
}

pub(super) fn hincrbyfloat(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let amount = float(&arguments[1])?;
    if amount.is_infinite() {
        return Err(Error::generic("value is NaN or Infinity"));
    }
    let mut hash = read_hash(entry)?;
    let value = hash.entry(arguments[0].clone()).or_insert("0".into());
    let new = decimal_sum(parse_float(value).ok_or(Error::fixed("ERR hash value is not a float"))?, amount)?;
    *value = new.to_string().into();
    write_hash(entry, &hash)?;
    Ok(Reply::text(new))
}

pub(super) fn hget(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    Ok(read_hash(entry)?.get(&arguments[0]).cloned().into())
}

pub(super) fn hmget(entry: &AtomicEntry, fields: &[Bytes]) -> Result<Reply> {
    let hash = read_hash(entry)?;
    Ok(Reply::array(fields.iter().map(|field| hash.get(field).cloned())))
}

pub(super) fn hgetall(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(Reply::map(read_hash(entry)?))
}

pub(super) fn hexists(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    Ok(read_hash(entry)?.contains_key(&arguments[0]).into())
}

pub(super) fn hlen(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(read_hash(entry)?.len().into())
}

pub(super) fn hkeys(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(Reply::array(read_hash(entry)?.into_keys()))
}

pub(super) fn hvals(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(Reply::array(read_hash(entry)?.into_values()))
}

pub(super) fn hstrlen(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    Ok(read_hash(entry)?.get(&arguments[0]).map_or(0, Bytes::len).into())
}

pub(super) fn hscan(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let fields = read_hash(entry).map(|hash| hash.into_iter().map(|(field, value)| (field, Some(value))));
    scan_collection(arguments, fields)
}

pub(super) fn hrandfield(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    random_members(arguments, Some("WITHVALUES"), read_hash(entry), Reply::Bulk)
}
