//! Commands on lists. A list is one stored value, so every command reads all of its elements.

use bytes::Bytes;
use starling_client::AtomicEntry;

use super::arguments::{count, integer, keyword, optional_count, positions, signed_count};
use crate::error::{Error, Result};
use crate::resp::Reply;
use crate::value::{List, read_list, write_list};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Left,
    Right,
}

pub(super) fn push(entry: &mut AtomicEntry, elements: &[Bytes], end: End) -> Result<Reply> {
    let mut list = read_list(entry)?;
    let push = if end == End::Left { List::push_front } else { List::push_back };
    elements.iter().for_each(|element| push(&mut list, element.clone()));
    write_list(entry, &list)?;
    Ok(list.len().into())
}

pub(super) fn push_if_present(entry: &mut AtomicEntry, elements: &[Bytes], end: End) -> Result<Reply> {
    if entry.value().is_some() { push(entry, elements, end) } else { Ok(Reply::Integer(0)) }
}

pub(super) fn pop(entry: &mut AtomicEntry, arguments: &[Bytes], end: End) -> Result<Reply> {
    if arguments.len() > 1 {
        return Err(Error::arity(if end == End::Left { "lpop" } else { "rpop" }));
    }
    let count = optional_count(arguments)?;
    let mut list = read_list(entry)?;
    if list.is_empty() {
        return Ok(if count.is_some() { Reply::NullArray } else { Reply::Null });
    }
    let pop = if end == End::Left { List::pop_front } else { List::pop_back };
    let mut popped = Vec::from_iter((0..count.unwrap_or(1)).map_while(|_| pop(&mut list)));
    if !popped.is_empty() {
        write_list(entry, &list)?;
    }
    Ok(if count.is_some() { Reply::array(popped) } else { popped.pop().into() })
}

pub(super) fn lset(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let mut list = read_list(entry)?;
    if list.is_empty() {
        return Err(Error::generic("no such key"));
    }
    let position = position(&list, &arguments[0])?.ok_or(Error::fixed("ERR index out of range"))?;
    list[position] = arguments[1].clone();
    write_list(entry, &list).map(|()| Reply::OK)
}

pub(super) fn linsert(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let offset = match &*keyword(&arguments[0]) {
        "BEFORE" => 0,
        "AFTER" => 1,
        _ => return Err(Error::SYNTAX),
    };
    let mut list = read_list(entry)?;
    let Some(pivot) = list.iter().position(|element| *element == arguments[1]) else {
        return Ok(Reply::Integer(if list.is_empty() { 0 } else { -1 }));
    };
    list.insert(pivot + offset, arguments[2].clone());
    write_list(entry, &list)?;
    Ok(list.len().into())
}

/// A negative count removes from the right, and 0 removes all matches.
pub(super) fn lrem(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let count = signed_count(&arguments[0])?;
    let mut list = read_list(entry)?;
    let matches = list.iter().filter(|element| **element == arguments[1]).count();
    let removed = if count == 0 { matches } else { matches.min(count.unsigned_abs() as usize) };
    if removed > 0 {
        let (doomed, mut numbers) = (if count < 0 { matches - removed..matches } else { 0..removed }, 0..);
        list.retain(|element| {
            *element != arguments[1] || numbers.next().is_none_or(|n| !doomed.contains(&n))
        });
        write_list(entry, &list)?;
    }
    Ok(removed.into())
}

pub(super) fn ltrim(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let kept = slice(entry, arguments)?;
    write_list(entry, &kept).map(|()| Reply::OK)
}

pub(super) fn lrange(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    slice(entry, arguments).map(Reply::array)
}

fn slice(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<List> {
    let (first, last) = (integer(&arguments[0])?, integer(&arguments[1])?);
    let mut list = read_list(entry)?;
    Ok(list.drain(positions(first, last, list.len())).collect())
}

pub(super) fn llen(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(read_list(entry)?.len().into())
}

pub(super) fn lindex(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let list = read_list(entry)?;
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    Ok(position(&list, &arguments[0])?.map(|position| list[position].clone()).into())
}

fn position(list: &List, index: &[u8]) -> Result<Option<usize>> {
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
    let matches = compared.take(compared_max).filter(|position| list[*position] == arguments[0]);
    let mut matches = matches.skip(rank.unsigned_abs() as usize - 1);
    Ok(match matches_max {
        Some(most) => Reply::array(matches.take(most)),
        None => matches.next().map_or(Reply::Null, Reply::from),
    })
}
