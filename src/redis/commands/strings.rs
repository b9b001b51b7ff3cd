//! Commands on strings, including those that treat a string as a number.

use bytes::Bytes;
use starling_client::AtomicEntry;

use super::arguments::{groups, integer, keyword};
use super::expiry::{self, ExpiryOption};
use super::long_double::LongDouble;
use crate::error::{Error, Result};
use crate::limits::VALUE_BYTES_MAX;
use crate::resp::Reply;
use crate::value::{read_string, write_string};
use crate::view::View;

pub(super) fn get(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(read_string(entry)?.into())
}

pub(super) fn setnx(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let is_absent = entry.value().is_none();
    if is_absent {
        write_string(entry, arguments[0].clone())?;
    }
    Ok(is_absent.into())
}

pub(super) fn msetnx(view: &mut View, arguments: &[Bytes]) -> Result<Reply> {
    let (pairs, mut are_absent) = (groups(arguments, 2, "msetnx")?, true);
    for pair in pairs.clone() {
        are_absent &= view.entry(&pair[0])?.value().is_none();
    }
    for pair in pairs.filter(|_| are_absent) {
        write_string(view.entry(&pair[0])?, pair[1].clone())?;
    }
    Ok(are_absent.into())
}

pub(super) fn getdel(entry: &mut AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    let old = read_string(entry)?;
    entry.delete();
    Ok(old.into())
}

pub(super) fn getex(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let (mut expiry, mut persists) = (ExpiryOption::default(), false);
    let mut options = arguments.iter();
    while let Some(option) = options.next() {
        match &*keyword(option) {
            "PERSIST" => persists = true,
            option => expiry.accept(option, options.next())?,
        }
    }
    if persists && expiry.is_given() {
        return Err(Error::SYNTAX);
    }
    let Some(string) = read_string(entry)? else { return Ok(Reply::Null) };
    if let Some(expires) = expiry.resolve(entry.now(), "getex")? {
        entry.set_expires(Some(expires));
    } else if persists {
        expiry::persist(entry, &[])?;
    }
    Ok(string.into())
}

pub(super) fn strlen(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(read_string(entry)?.unwrap_or_default().len().into())
}

pub(super) fn append(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let string = [&read_string(entry)?.unwrap_or_default()[..], &arguments[0]].concat();
    let length = string.len();
    write_string(entry, string)?;
    Ok(length.into())
}

/// Both indexes are inclusive, and negative ones count from the end.
pub(super) fn getrange(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let (first, last) = (integer(&arguments[0])?, integer(&arguments[1])?);
    let string = read_string(entry)?.unwrap_or_default();
    let length = string.len() as i64;
    let offset = |index: i64| if index < 0 { (length + index).max(0) } else { index };
    let (from, to) = (offset(first), offset(last).min(length - 1));
    let is_empty = from > to || (last < first && first < 0);
    Ok(Reply::Bulk(if is_empty { Bytes::new() } else { string.slice(from as usize..=to as usize) }))
}

pub(super) fn setrange(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let offset =
        usize::try_from(integer(&arguments[0])?).map_err(|_| Error::generic("offset is out of range"))?;
    let patch = &arguments[1];
    let mut string = read_string(entry)?.unwrap_or_default().to_vec();
    if patch.is_empty() {
        return Ok(string.len().into());
    }
    let end = offset.saturating_add(patch.len());
    if end > VALUE_BYTES_MAX {
        return Err(Error::VALUE_TOO_LARGE);
    }
    let length = end.max(string.len());
    string.resize(length, 0);
    string[offset..end].copy_from_slice(patch);
    write_string(entry, string)?;
    Ok(length.into())
}

pub(super) fn add(entry: &mut AtomicEntry, amount: i64) -> Result<Reply> {
    let old = read_string(entry)?.map_or(Ok(0), |string| integer(&string))?;
    let new = old.checked_add(amount).ok_or(Error::OVERFLOW)?;
    write_string(entry, new.to_string())?;
    Ok(Reply::Integer(new))
}

pub(super) fn incrby(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    add(entry, integer(&arguments[0])?)
}

pub(super) fn decrby(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    add(entry, integer(&arguments[0])?.checked_neg().ok_or(Error::fixed("ERR decrement would overflow"))?)
}

pub(super) fn incrbyfloat(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let float = |text: &[u8]| LongDouble::parse(text).ok_or(Error::NOT_A_FLOAT);
    let old = read_string(entry)?.map_or(Ok(LongDouble::default()), |string| float(&string))?;
    let new = Bytes::from(old.sum_as_text(float(&arguments[0])?)?);
    write_string(entry, new.clone())?;
    Ok(new.into())
}

#[cfg(test)]
mod tests {
    use starling_client::WallTime;

    use super::*;

    #[test]
    fn string_cannot_grow_beyond_the_value_limit() {
        let mut entry = AtomicEntry::new(None, None, WallTime(1));
        let mut patch = |offset: usize| setrange(&mut entry, &[offset.to_string().into(), "x".into()]);
        assert_eq!(patch(i64::MAX as usize), Err(Error::VALUE_TOO_LARGE));
        assert_eq!(patch(VALUE_BYTES_MAX - 1), Ok(VALUE_BYTES_MAX.into()));
        assert_eq!(append(&mut entry, &["x".into()]), Err(Error::VALUE_TOO_LARGE));
        assert_eq!(strlen(&entry, &[]), Ok(VALUE_BYTES_MAX.into()));
    }
}
