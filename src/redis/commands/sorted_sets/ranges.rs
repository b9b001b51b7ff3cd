//! Commands on a range of a sorted set. Every kind of range is first turned into a range of ranks.

use std::ops::Range;

use bytes::Bytes;
use starling_client::AtomicEntry;

use super::{Order, read_sorted_set, with_scores};
use crate::collection::Collection;
use crate::commands::arguments::{integer, keyword, positions};
use crate::error::{Error, Result};
use crate::resp::{Reply, parse_float};

/// The kind of bounds that a range has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) enum By {
    Rank,
    Score,
    /// The members' bytes. As in Redis, this is meaningful only if all scores are equal.
    Lex,
}

/// One end of a range by score or by member.
enum Bound<'a> {
    Score { score: f64, is_exclusive: bool },
    Member { member: &'a [u8], is_exclusive: bool },
    First,
    Last,
}

impl Bound<'_> {
    fn parse(text: &[u8], by: By) -> Result<Bound<'_>> {
        let score = |text, is_exclusive| match parse_float(text) {
            Some(score) => Ok(Bound::Score { score, is_exclusive }),
            None => Err(Error::generic("min or max is not a float")),
        };
        match (by, text) {
            (By::Lex, b"-") => Ok(Bound::First),
            (By::Lex, b"+") => Ok(Bound::Last),
            (By::Lex, [mark @ (b'(' | b'['), member @ ..]) => {
                Ok(Bound::Member { member, is_exclusive: *mark == b'(' })
            }
            (By::Lex, _) => Err(Error::generic("min or max not valid string range item")),
            (_, [b'(', rest @ ..]) => score(rest, true),
            _ => score(text, false),
        }
    }

    /// The rank at which the range starts, or before which it ends. Members that equal the bound come before
    /// an inclusive end, and before an exclusive start.
    fn rank(&self, set: &Collection, is_end: bool) -> usize {
        set.partition_point(|at| match *self {
            Bound::Score { score, is_exclusive } => {
                set.score(at) < score || (set.score(at) == score && is_end != is_exclusive)
            }
            Bound::Member { member, is_exclusive } => {
                set.member(at).0 < member || (set.member(at).0 == member && is_end != is_exclusive)
            }
            Bound::First => false,
            Bound::Last => true,
        })
    }
}

/// Returns the sorted set, and the ascending ranks that the first two arguments select.
fn select(entry: &AtomicEntry, bounds: &[Bytes], by: By, order: Order) -> Result<(Collection, Range<usize>)> {
    if by == By::Rank {
        let (first, last) = (integer(&bounds[0])?, integer(&bounds[1])?);
        let set = read_sorted_set(entry)?;
        let (length, Range { start, end }) = (set.len(), positions(first, last, set.len()));
        return Ok((set, if order == Order::Ascending { start..end } else { length - end..length - start }));
    }
    let (from, to) = (Bound::parse(&bounds[0], by)?, Bound::parse(&bounds[1], by)?);
    let (min, max) = if order == Order::Ascending { (from, to) } else { (to, from) };
    let set = read_sorted_set(entry)?;
    let (start, end) = (min.rank(&set, false), max.rank(&set, true));
    Ok((set, start..end.max(start)))
}

pub(in crate::commands) fn count_range(entry: &AtomicEntry, bounds: &[Bytes], by: By) -> Result<Reply> {
    Ok(select(entry, bounds, by, Order::Ascending)?.1.len().into())
}

pub(in crate::commands) fn remove_range(entry: &mut AtomicEntry, bounds: &[Bytes], by: By) -> Result<Reply> {
    let (set, ranks) = select(entry, bounds, by, Order::Ascending)?;
    set.remove_range(entry, ranks.clone()).map(|()| ranks.len().into())
}

pub(in crate::commands) fn zrange(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    read_range(entry, arguments, None, None)
}

/// The older commands, whose names state what `ZRANGE` takes as options.
pub(in crate::commands) fn range(
    entry: &AtomicEntry,
    arguments: &[Bytes],
    by: By,
    order: Order,
) -> Result<Reply> {
    read_range(entry, arguments, Some(by), Some(order))
}

fn read_range(
    entry: &AtomicEntry,
    arguments: &[Bytes],
    mut by: Option<By>,
    mut order: Option<Order>,
) -> Result<Reply> {
    let (mut has_scores, mut offset, mut count) = (false, 0, -1);
    let mut options = arguments[2..].iter();
    while let Some(option) = options.next() {
        match &*keyword(option) {
            "WITHSCORES" => has_scores = true,
            "LIMIT" if let (Some(first), Some(second)) = (options.next(), options.next()) => {
                (offset, count) = (integer(first)?, integer(second)?);
            }
            "REV" if order.is_none() => order = Some(Order::Descending),
            "BYSCORE" if by.is_none() => by = Some(By::Score),
            "BYLEX" if by.is_none() => by = Some(By::Lex),
            _ => return Err(Error::SYNTAX),
        }
    }
    let (by, order) = (by.unwrap_or(By::Rank), order.unwrap_or(Order::Ascending));
    if by == By::Rank && count != -1 {
        return Err(Error::generic(
            "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if by == By::Lex && has_scores {
        return Err(Error::generic("syntax error, WITHSCORES not supported in combination with BYLEX"));
    }
    let (set, ranks) = select(entry, arguments, by, order)?;
    // A negative offset selects nothing, and a negative count everything.
    let [offset, count] =
        [if by == By::Rank { 0 } else { offset }, count].map(|n| usize::try_from(n).unwrap_or(usize::MAX));
    let ranks = order.traverse(ranks).skip(offset).take(count);
    Ok(if has_scores {
        Reply::Pairs(with_scores(&set, ranks))
    } else {
        Reply::array(ranks.map(|at| set.name(at)))
    })
}
