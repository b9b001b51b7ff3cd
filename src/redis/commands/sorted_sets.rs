//! Commands on sorted sets. A sorted set is one stored value, so every command reads all of its members.

mod ranges;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use starling_client::AtomicEntry;

pub(super) use self::ranges::{By, count_range, range, remove_range, zrange};
use super::arguments::{float, keyword, optional_count, scan_collection};
use super::random::random_members;
use crate::collection::{Collection, Splice};
use crate::error::{Error, Result};
use crate::resp::{Reply, format_float};
use crate::value::Type;

fn read_sorted_set(entry: &AtomicEntry) -> Result<Collection> {
    Collection::read(entry, Type::SortedSet)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    Descending,
}

impl Order {
    fn traverse(self, Range { start, end }: Range<usize>) -> impl Iterator<Item = usize> {
        (0..end - start).map(move |step| if self == Order::Ascending { start + step } else { end - 1 - step })
    }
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
    let set = read_sorted_set(entry)?;
    let found = set.find_all(pairs.iter().map(|(_, member)| *member));
    // The new score and the old position of each member that changes.
    let mut changed: BTreeMap<&Bytes, (f64, Option<usize>)> = BTreeMap::new();
    let (mut changes, mut score) = (0_usize, None);
    for ((given, member), at) in pairs.into_iter().zip(found) {
        let old = changed.get(member).map(|(score, _)| *score).or(at.map(|at| set.score(at)));
        score = options.new_score(old, given)?;
        if let Some(new) = score.filter(|_| score != old) {
            // Adding zero turns -0 into 0, so that the two sort as equal.
            changed.insert(member, (new + 0.0, at));
            changes += 1;
        }
    }
    let mut splices = Vec::from_iter(changed.values().filter_map(|(_, at)| at.map(Splice::remove)));
    let added = changed.len() - splices.len();
    let mut ranked = Vec::from_iter(changed.into_iter().map(|(member, (score, _))| (score, member)));
    ranked.sort_by(|a, b| a.0.total_cmp(&b.0));
    splices.extend(ranked.into_iter().map(|(score, member)| {
        let rank = set.partition_point(|at| (set.score(at), set.member(at).0) < (score, &member[..]));
        Splice::insert(rank, [member.clone(), Bytes::copy_from_slice(&score.to_be_bytes())])
    }));
    set.write(entry, splices)?;
    Ok(match options {
        AddOptions { increments: true, .. } => score.map_or(Reply::Null, Reply::double),
        AddOptions { counts_changes: true, .. } => changes.into(),
        _ => added.into(),
    })
}

pub(super) fn zrem(entry: &mut AtomicEntry, members: &[Bytes]) -> Result<Reply> {
    read_sorted_set(entry)?.remove(entry, members).map(Reply::from)
}

pub(super) fn pop(entry: &mut AtomicEntry, arguments: &[Bytes], order: Order) -> Result<Reply> {
    let (count, set) = (optional_count(arguments)?, read_sorted_set(entry)?);
    let taken = count.unwrap_or(1).min(set.len());
    let ranks = if order == Order::Ascending { 0..taken } else { set.len() - taken..set.len() };
    set.remove_range(entry, ranks.clone())?;
    let popped = with_scores(&set, order.traverse(ranks));
    Ok(if count.is_some() { Reply::Pairs(popped) } else { Reply::Array(popped) })
}

fn with_scores(set: &Collection, ranks: impl Iterator<Item = usize>) -> Vec<Reply> {
    ranks.flat_map(|at| [set.name(at).into(), Reply::double(set.score(at))]).collect()
}

fn score_or_null(set: &Collection, at: Option<usize>) -> Reply {
    at.map_or(Reply::Null, |at| Reply::double(set.score(at)))
}

pub(super) fn zcard(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(read_sorted_set(entry)?.len().into())
}

pub(super) fn zscore(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    read_sorted_set(entry).map(|set| score_or_null(&set, set.find(&arguments[0])))
}

pub(super) fn zmscore(entry: &AtomicEntry, members: &[Bytes]) -> Result<Reply> {
    let set = read_sorted_set(entry)?;
    Ok(Reply::array(set.find_all(members.iter()).into_iter().map(|at| score_or_null(&set, at))))
}

pub(super) fn rank(entry: &AtomicEntry, arguments: &[Bytes], order: Order) -> Result<Reply> {
    let has_score = match &arguments[1..] {
        [] => false,
        [option] if keyword(option) == "WITHSCORE" => true,
        [_] => return Err(Error::SYNTAX),
        _ => return Err(Error::arity(if order == Order::Ascending { "zrank" } else { "zrevrank" })),
    };
    let set = read_sorted_set(entry)?;
    let Some(index) = set.find(&arguments[0]) else {
        return Ok(if has_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = Reply::from(if order == Order::Ascending { index } else { set.len() - 1 - index });
    Ok(if has_score { Reply::array([rank, Reply::double(set.score(index))]) } else { rank })
}

pub(super) fn zscan(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let as_text = |set: &Collection, at| Some(format_float(set.score(at)).into());
    scan_collection(arguments, read_sorted_set(entry).map(|set| set.into_pairs(as_text)))
}

pub(super) fn zrandmember(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let members = read_sorted_set(entry).map(|set| set.into_pairs(Collection::score));
    random_members(arguments, Some("WITHSCORES"), members, Reply::double)
}
