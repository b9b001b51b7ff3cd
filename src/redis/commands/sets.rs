//! Commands on sets. A set is one stored value, so every command reads all of its members.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_client::AtomicEntry;

use super::arguments::{optional_count, scan_collection};
use super::random::random_members;
use crate::collection::{Collection, Splice};
use crate::error::Result;
use crate::resp::Reply;
use crate::value::Type;
use crate::view::View;

fn read_set(entry: &AtomicEntry) -> Result<Collection> {
    Collection::read(entry, Type::Set)
}

pub(super) fn sadd(entry: &mut AtomicEntry, members: &[Bytes]) -> Result<Reply> {
    let set = read_set(entry)?;
    let new =
        BTreeSet::from_iter(members.iter().filter_map(|member| Some((search(&set, member).err()?, member))));
    set.write(entry, new.iter().map(|&(at, member)| Splice::insert(at, [member.clone()])))
        .map(|()| new.len().into())
}

pub(super) fn srem(entry: &mut AtomicEntry, members: &[Bytes]) -> Result<Reply> {
    read_set(entry)?.remove(entry, members).map(Reply::from)
}

pub(super) fn spop(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let (count, set) = (optional_count(arguments)?, read_set(entry)?);
    let chosen = fastrand::choose_multiple(0..set.len(), count.unwrap_or(1).min(set.len()));
    set.write(entry, chosen.iter().copied().map(Splice::remove))?;
    let mut popped = chosen.into_iter().map(|at| set.name(at));
    Ok(if count.is_some() { Reply::Set(popped.map(Reply::Bulk).collect()) } else { popped.next().into() })
}

/// The member's position, or else the position at which it belongs.
fn search(set: &Collection, member: &[u8]) -> std::result::Result<usize, usize> {
    let at = set.partition_point(|at| set.member(at).0 < member);
    if at < set.len() && set.member(at).0 == member { Ok(at) } else { Err(at) }
}

pub(super) fn scard(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(read_set(entry)?.len().into())
}

pub(super) fn sismember(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    Ok(search(&read_set(entry)?, &arguments[0]).is_ok().into())
}

pub(super) fn smismember(entry: &AtomicEntry, members: &[Bytes]) -> Result<Reply> {
    let set = read_set(entry)?;
    Ok(Reply::array(members.iter().map(|member| search(&set, member).is_ok())))
}

pub(super) fn smembers(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(Reply::Set(read_set(entry)?.names().map(Reply::Bulk).collect()))
}

#[derive(Clone, Copy)]
pub(super) enum Operator {
    Union,
    Intersection,
    Difference,
}

/// The first set, combined with each of the others.
fn combined(view: &mut View, names: &[Bytes], operator: Operator) -> Result<BTreeSet<Bytes>> {
    let mut members = BTreeSet::from_iter(read_set(view.entry(&names[0])?)?.names());
    for name in BTreeSet::from_iter(&names[1..]) {
        let other = read_set(view.entry(name)?)?;
        match operator {
            Operator::Union => members.extend(other.names()),
            Operator::Intersection => members.retain(|member| search(&other, member).is_ok()),
            Operator::Difference => other.names().for_each(|member| _ = members.remove(&member)),
        }
    }
    Ok(members)
}

pub(super) fn combine(view: &mut View, names: &[Bytes], operator: Operator) -> Result<Reply> {
    Ok(Reply::Set(combined(view, names, operator)?.into_iter().map(Reply::Bulk).collect()))
}

pub(super) fn store(view: &mut View, names: &[Bytes], operator: Operator) -> Result<Reply> {
    let members = Vec::from_iter(combined(view, &names[1..], operator)?);
    let target = view.target(&names[0])?;
    let mut result = target.clone();
    result.delete();
    sadd(&mut result, &members).inspect(|_| *target = result)
}

pub(super) fn sscan(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    scan_collection(arguments, read_set(entry).map(|set| set.into_pairs(|_, _| None)))
}

pub(super) fn srandmember(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let members = read_set(entry).map(|set| set.into_pairs(|_, _| ()));
    random_members(arguments, None, members, |()| Reply::Null)
}
