//! `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`, which differ only in the value that a member has.

use bytes::Bytes;

use super::arguments::{keyword, signed_count};
use crate::error::{Error, Result};
use crate::resp::Reply;
use crate::step::ReplyBudget;

/// A positive count selects distinct members, and a negative one allows repetitions. `with_values` is the
/// option that adds each member's value.
pub(super) fn random_members<V: Clone>(
    arguments: &[Bytes],
    with_values: Option<&str>,
    members: Result<impl IntoIterator<Item = (Bytes, V)>>,
    reply_for: fn(V) -> Reply,
) -> Result<Reply> {
    let Some((count, options)) = arguments.split_first() else {
        let members = Vec::from_iter(members?);
        return Ok(fastrand::choice(members).map(|(name, _)| name).into());
    };
    if with_values.is_none() && !options.is_empty() {
        return Err(Error::SYNTAX);
    }
    let count = signed_count(count)?;
    let has_values = match options {
        [] => false,
        [option] if Some(&*keyword(option)) == with_values => true,
        _ => return Err(Error::SYNTAX),
    };
    let mut members = Vec::from_iter(members?);
    fastrand::shuffle(&mut members);
    let picks = (0..count.unsigned_abs() as usize)
        .map_while(|index| if count < 0 { fastrand::choice(&members) } else { members.get(index) });
    let (mut items, mut budget) = (Vec::new(), ReplyBudget::default());
    for (name, value) in picks.cloned() {
        items.push(budget.admit(Ok(name.into()))?);
        if has_values {
            items.push(budget.admit(Ok(reply_for(value)))?);
        }
    }
    Ok(if has_values { Reply::Pairs(items) } else { Reply::Array(items) })
}
