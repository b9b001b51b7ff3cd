//! Commands on lists. A list is one stored value, so every command reads all of its elements.

use std::ops::Range;

use bytes::Bytes;
use starling_client::AtomicEntry;

use super::arguments::{count, integer, keyword, optional_count, positions, signed_count};
use crate::collection::{Collection, Splice};
use crate::error::{Error, Result};
use crate::resp::Reply;
use crate::value::Type;

fn read_list(entry: &AtomicEntry) -> Result<Collection> {
    Collection::read(entry, Type::List)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Left,
    Right,
}

pub(super) fn push(entry: &mut AtomicEntry, elements: &[Bytes], end: End) -> Result<Reply> {
    let list = read_list(entry)?;
    let splice = match end {
        End::Left => Splice::insert(0, Vec::from_iter(elements.iter().rev().cloned())),
        End::Right => Splice::insert(list.len(), elements),
    };
    list.write(entry, [splice]).map(|()| (list.len() + elements.len()).into())
}

pub(super) fn push_if_present(entry: &mut AtomicEntry, elements: &[Bytes], end: End) -> Result<Reply> {
    if entry.value().is_some() { push(entry, elements, end) } else { Ok(Reply::Integer(0)) }
}

pub(super) fn pop(entry: &mut AtomicEntry, arguments: &[Bytes], end: End) -> Result<Reply> {
    if arguments.len() > 1 {
        return Err(Error::arity(if end == End::Left { "lpop" } else { "rpop" }));
    }
    let count = optional_count(arguments)?;
    let list = read_list(entry)?;
    if list.is_empty() {
        return Ok(if count.is_some() { Reply::NullArray } else { Reply::Null });
    }
    let (length, taken) = (list.len(), count.unwrap_or(1).min(list.len()));
    list.remove_range(entry, if end == End::Left { 0..taken } else { length - taken..length })?;
    let mut popped =
        (0..taken).map(|step| list.name(if end == End::Left { step } else { length - 1 - step }));
    Ok(if count.is_some() { Reply::array(popped) } else { popped.next().into() })
}

pub(super) fn lset(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let list = read_list(entry)?;
    if list.is_empty() {
        return Err(Error::generic("no such key"));
    }
    let position = position(&list, &arguments[0])?.ok_or(Error::fixed("ERR index out of range"))?;
    list.write(entry, [Splice(position..position + 1, vec![arguments[1].clone()])]).map(|()| Reply::OK)
}

pub(super) fn linsert(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let offset = match &*keyword(&arguments[0]) {
        "BEFORE" => 0,
        "AFTER" => 1,
        _ => return Err(Error::SYNTAX),
    };
    let list = read_list(entry)?;
    let Some(pivot) = list.find(&arguments[1]) else {
        return Ok(Reply::Integer(if list.is_empty() { 0 } else { -1 }));
    };
    list.write(entry, [Splice::insert(pivot + offset, &arguments[2..])]).map(|()| (list.len() + 1).into())
}

/// A negative count removes from the right, and 0 removes all matches.
pub(super) fn lrem(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let count = signed_count(&arguments[0])?;
    let list = read_list(entry)?;
    let mut matches = Vec::from_iter((0..list.len()).filter(|at| list.member(*at).0 == arguments[1]));
    if count < 0 {
        matches.reverse();
    }
    if count != 0 {
        matches.truncate(count.unsigned_abs() as usize);
    }
    list.write(entry, matches.iter().copied().map(Splice::remove)).map(|()| matches.len().into())
}

pub(super) fn ltrim(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let (list, kept) = slice(entry, arguments)?;
    list.write(entry, [0..kept.start, kept.end..list.len()].map(|cut| Splice(cut, Vec::new())))
        .map(|()| Reply::OK)
}

pub(super) fn lrange(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    slice(entry, arguments).map(|(list, selected)| Reply::array(selected.map(|at| list.name(at))))
}

fn slice(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<(Collection, Range<usize>)> {
    let (first, last) = (integer(&arguments[0])?, integer(&arguments[1])?);
    let list = read_list(entry)?;
    let selected = positions(first, last, list.len());
    Ok((list, selected))
}

pub(super) fn llen(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(read_list(entry)?.len().into())
}

pub(super) fn lindex(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let list = read_list(entry)?;
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    Ok(position(&list, &arguments[0])?.map(|position| list.name(position)).into())
}

fn position(list: &Collection, index: &[u8]) -> Result<Option<usize>> {
    let index = integer(index)?;
    Ok(positions(index, index, list.len()).next())
}

pub(super) fn lpos(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    const ZERO_RANK: Error = Error::fixed(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to \
         start from the end of the list",
    );
    // For both limits, 0 means none.
    let limit = |text: &[u8], name: &str| match count(text) {
        Ok(limit) => Ok(if limit == 0 { usize::MAX } else { limit }),
        Err(_) => Err(Error::generic(format!("{name} can't be negative"))),
    };
    let (mut rank, mut matches_max, mut compared_max) = (1, None, usize::MAX);
    for option in arguments[1..].chunks(2) {
        match (&*keyword(&option[0]), option.get(1)) {
            ("RANK", Some(text)) => {
                rank = Some(signed_count(text)?).filter(|rank| *rank != 0).ok_or(ZERO_RANK)?
            }
            ("COUNT", Some(text)) => matches_max = Some(limit(text, "COUNT")?),
            ("MAXLEN", Some(text)) => compared_max = limit(text, "MAXLEN")?,
            _ => return Err(Error::SYNTAX),
        }
    }
    let list = read_list(entry)?;
    let compared = (0..list.len()).map(|step| if rank < 0 { list.len() - 1 - step } else { step });
    let matches = compared.take(compared_max).filter(|position| list.member(*position).0 == arguments[0]);
    let mut matches = matches.skip(rank.unsigned_abs() as usize - 1);
    Ok(match matches_max {
        Some(most) => Reply::array(matches.take(most)),
        None => matches.next().map_or(Reply::Null, Reply::from),
    })
}
