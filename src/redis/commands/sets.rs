//! Commands on sets. A set is one stored value, so every command reads all of its members.

use bytes::Bytes;
use starling_client::AtomicEntry;

use super::arguments::{optional_count, scan_collection};
use super::random::random_members;
use crate::error::Result;
use crate::resp::Reply;
use crate::value::{Set, read_set, write_set};

pub(super) fn sadd(entry: &mut AtomicEntry, members: &[Bytes]) -> Result<Reply> {
    change(entry, |set| set.extend(members.iter().cloned())).map(Reply::from)
}

pub(super) fn srem(entry: &mut AtomicEntry, members: &[Bytes]) -> Result<Reply> {
    change(entry, |set| members.iter().for_each(|member| _ = set.remove(member))).map(Reply::from)
}

pub(super) fn spop(entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let (count, mut popped) = (optional_count(arguments)?, Vec::new());
    change(entry, |set| {
        popped = fastrand::choose_multiple(set.iter().cloned(), count.unwrap_or(1).min(set.len()));
        popped.iter().for_each(|member| _ = set.remove(member));
    })?;
    Ok(if count.is_some() {
        Reply::Set(popped.into_iter().map(Reply::Bulk).collect())
    } else {
        popped.pop().into()
    })
}

/// Applies a function that either adds or removes members, and returns their number.
fn change(entry: &mut AtomicEntry, function: impl FnOnce(&mut Set)) -> Result<usize> {
    let mut set = read_set(entry)?;
    let before = set.len();
    function(&mut set);
    if set.len() != before {
        write_set(entry, &set)?;
    }
    Ok(set.len().abs_diff(before))
}

pub(super) fn scard(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(read_set(entry)?.len().into())
}

pub(super) fn sismember(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    Ok(read_set(entry)?.contains(&arguments[0]).into())
}

pub(super) fn smismember(entry: &AtomicEntry, members: &[Bytes]) -> Result<Reply> {
    let set = read_set(entry)?;
    Ok(Reply::array(members.iter().map(|member| set.contains(member))))
}

pub(super) fn smembers(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(Reply::Set(read_set(entry)?.into_iter().map(Reply::Bulk).collect()))
}

pub(super) fn sscan(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    scan_collection(arguments, read_set(entry).map(|set| set.into_iter().map(|member| (member, None))))
}

pub(super) fn srandmember(entry: &AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
    let members = read_set(entry).map(|set| set.into_iter().map(|member| (member, ())));
    random_members(arguments, None, members, |()| Reply::Null)
}
