//! Commands on sorted sets. A sorted set is one stored value, so every command reads all of its members.

mod ranges;

use std::collections::HashSet;

use bytes::Bytes;
use starling_client::AtomicEntry;

pub(super) use self::ranges::{By, count_range, range, remove_range, zrange};
use super::arguments::{float, keyword, optional_count, scan_collection};
use super::random::random_members;
use crate::error::{Error, Result};
use crate::resp::{Reply, format_float};
use crate::value::{read_sorted_set, write_sorted_set};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    Descending,
}

#[derive(Default)]
struct AddOptions {
    if_absent: bool,
    if_present: bool,
    if_greater: bool,
    if_less: bool,
    counts_changes: bool,
    increments: bool,
}

impl AddOptions {
    /// Adds the leading options to these, and returns them with the pairs of a score and a member that follow.
    fn parse(mut self, mut arguments: &[Bytes]) -> Result<(AddOptions, Vec<(f64, &Bytes)>)> {
        while let [option, rest @ ..] = arguments {
            match &*keyword(option) {
                "NX" => self.if_absent = true,
                "XX" => self.if_present = true,
                "GT" => self.if_greater = true,
                "LT" => self.if_less = true,
                "CH" => self.counts_changes = true,
                "INCR" => self.increments = true,
                _ => break,
            }
            arguments = rest;
        }
        let (pairs @ [_, ..], []) = arguments.as_chunks() else { return Err(Error::SYNTAX) };
        if self.if_absent && self.if_present {
            return Err(Error::generic("XX and NX options at the same time are not compatible"));
        }
        if [self.if_absent, self.if_greater, self.if_less].into_iter().filter(|is_set| *is_set).count() > 1 {
            return Err(Error::generic("GT, LT, and/or NX options at the same time are not compatible"));
        }
        if self.increments && pairs.len() > 1 {
            return Err(Error::generic("INCR option supports a single increment-element pair"));
        }
        Ok((self, pairs.iter().map(|[score, member]| Ok((float(score)?, member))).collect::<Result<_>>()?))
    }

    /// A member's new score, or `None` if a condition does not hold.
    fn new_score(&self, old: Option<f64>, given: f64) -> Result<Option<f64>> {
        let Some(old) = old else { return Ok((!self.if_present).then_some(given)) };
        let new = if self.increments { old + given } else { given };
        if new.is_nan() && !self.if_absent {
            return Err(Error::generic("resulting score is not a number (NaN)"));
        }
        let is_skipped = self.if_absent || (self.if_greater && new <= old) || (self.if_less && new >= old);
        Ok((!is_skipped).then_some(new))
    }
}

pub(super) fn zadd(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    add(entry, arguments, AddOptions::default())
}

pub(super) fn zincrby(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    add(entry, arguments, AddOptions { increments: true, ..AddOptions::default() })
}

fn add(entry: &mut AtomicEntry, arguments: &[Bytes], options: AddOptions) -> Result<Reply> {
    let (options, pairs) = options.parse(arguments)?;
    let mut set = read_sorted_set(entry)?;
    let (before, mut changes, mut score) = (set.len(), 0_usize, None);
    for (given, member) in pairs {
        score = options.new_score(set.get(member).copied(), given)?;
        changes += usize::from(score.is_some_and(|score| set.insert(member.clone(), score) != Some(score)));
    }
    if changes > 0 {
        write_sorted_set(entry, &set)?;
    }
    Ok(match options {
        AddOptions { increments: true, .. } => score.map_or(Reply::Null, Reply::double),
        AddOptions { counts_changes: true, .. } => changes.into(),
        _ => (set.len() - before).into(),
    })
}

pub(super) fn zrem(entry: &mut AtomicEntry, members: &[Bytes]) -> Result<Reply> {
    let mut set = read_sorted_set(entry)?;
    let removed: HashSet<&Bytes> = members.iter().filter(|member| set.contains_key(*member)).collect();
    if !removed.is_empty() {
        set.retain(|member, _| !removed.contains(member));
        write_sorted_set(entry, &set)?;
    }
    Ok(removed.len().into())
}

pub(super) fn pop(entry: &mut AtomicEntry, arguments: &[Bytes], order: Order) -> Result<Reply> {
    let count = optional_count(arguments)?;
    let mut set = read_sorted_set(entry)?;
    let taken = count.unwrap_or(1).min(set.len());
    let popped = match order {
        Order::Ascending => with_scores(set.drain(..taken)),
        Order::Descending => with_scores(set.drain(set.len() - taken..).rev()),
    };
    if taken > 0 {
        write_sorted_set(entry, &set)?;
    }
    Ok(if count.is_some() { Reply::Pairs(popped) } else { Reply::Array(popped) })
}

fn with_scores(members: impl Iterator<Item = (Bytes, f64)>) -> Vec<Reply> {
    members.flat_map(|(member, score)| [member.into(), Reply::double(score)]).collect()
}

pub(super) fn zcard(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(read_sorted_set(entry)?.len().into())
}

pub(super) fn zscore(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    Ok(read_sorted_set(entry)?.get(&arguments[0]).copied().map_or(Reply::Null, Reply::double))
}

pub(super) fn zmscore(entry: &AtomicEntry, members: &[Bytes]) -> Result<Reply> {
    let set = read_sorted_set(entry)?;
    Ok(Reply::array(members.iter().map(|member| set.get(member).copied().map_or(Reply::Null, Reply::double))))
}

pub(super) fn rank(entry: &AtomicEntry, arguments: &[Bytes], order: Order) -> Result<Reply> {
    let has_score = match &arguments[1..] {
        [] => false,
        [option] if keyword(option) == "WITHSCORE" => true,
        [_] => return Err(Error::SYNTAX),
        _ => return Err(Error::arity(if order == Order::Ascending { "zrank" } else { "zrevrank" })),
    };
    let set = read_sorted_set(entry)?;
    let Some((index, _, score)) = set.get_full(&arguments[0]) else {
        return Ok(if has_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = Reply::from(if order == Order::Ascending { index } else { set.len() - 1 - index });
    Ok(if has_score { Reply::array([rank, Reply::double(*score)]) } else { rank })
}

pub(super) fn zscan(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let with_text = |(member, score)| (member, Some(format_float(score).into()));
    scan_collection(arguments, read_sorted_set(entry).map(|set| set.into_iter().map(with_text)))
}

pub(super) fn zrandmember(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    random_members(arguments, Some("WITHSCORES"), read_sorted_set(entry), Reply::double)
}
