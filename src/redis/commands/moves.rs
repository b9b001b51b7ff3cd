//! Commands that copy or move a value, an element or a member to another key.

use bytes::Bytes;
use starling_client::{AtomicEntry, WriteError};

use super::arguments::{integer, keyword};
use super::lists::{self, End};
use super::sets;
use crate::error::{Error, Result};
use crate::namespace::DATABASES;
use crate::resp::Reply;
use crate::view::View;

/// A copy of the entry from which a command takes something. It is checked first, so that the command cannot fail
/// after it has changed its target.
fn source(view: &mut View, name: &Bytes) -> Result<AtomicEntry> {
    let entry = view.entry(name)?;
    if entry.has_siblings() { Err(WriteError::concurrent_values().into()) } else { Ok(entry.clone()) }
}

pub(super) fn rename(view: &mut View, names: &[Bytes]) -> Result<Reply> {
    move_value(view, &names[0], &names[1], true).map(|_| Reply::OK)
}

pub(super) fn renamenx(view: &mut View, names: &[Bytes]) -> Result<Reply> {
    move_value(view, &names[0], &names[1], false).map(Reply::from)
}

fn move_value(view: &mut View, from: &Bytes, to: &Bytes, replaces: bool) -> Result<bool> {
    let value = view.entry(from)?.value().cloned().ok_or(Error::fixed("ERR no such key"))?;
    if from == to || (!replaces && view.entry(to)?.value().is_some()) {
        return Ok(false);
    }
    let expires = source(view, from)?.expires();
    view.target(to)?.overwrite(value, expires);
    view.entry(from)?.delete();
    Ok(true)
}

pub(super) fn copy(view: &mut View, arguments: &[Bytes]) -> Result<Reply> {
    let (own, mut options) = (view.database.number, arguments[2..].iter());
    let (mut database, mut replaces) = (own, false);
    while let Some(option) = options.next() {
        match &*keyword(option) {
            "REPLACE" => replaces = true,
            "DB" => {
                let number = u8::try_from(integer(options.next().ok_or(Error::SYNTAX)?)?).ok();
                database = number
                    .filter(|number| *number < DATABASES)
                    .ok_or(Error::fixed("ERR DB index is out of range"))?;
            }
            _ => return Err(Error::SYNTAX),
        }
    }
    if database == own && arguments[0] == arguments[1] {
        return Err(Error::fixed("ERR source and destination objects are the same"));
    }
    let original = view.entry(&arguments[0])?.clone();
    let Some(value) = original.value() else { return Ok(false.into()) };
    view.database.number = database;
    let copied = view.open(&arguments[1], || replaces).map(|target| {
        let is_free = replaces || target.value().is_none();
        if is_free {
            target.overwrite(value.clone(), original.expires());
        }
        is_free
    });
    view.database.number = own;
    copied.map(Reply::from)
}

pub(super) fn lmove(view: &mut View, arguments: &[Bytes]) -> Result<Reply> {
    let end = |word: &Bytes| match &*keyword(word) {
        "LEFT" => Ok(End::Left),
        "RIGHT" => Ok(End::Right),
        _ => Err(Error::SYNTAX),
    };
    move_element(view, arguments, end(&arguments[2])?, end(&arguments[3])?)
}

/// Pushes before it pops, so that a list that is its own target never becomes empty and loses its TTL.
pub(super) fn move_element(view: &mut View, names: &[Bytes], from: End, to: End) -> Result<Reply> {
    let Reply::Bulk(element) = lists::pop(&mut source(view, &names[0])?, &[], from)? else {
        return Ok(Reply::Null);
    };
    lists::push(view.entry(&names[1])?, &[element], to)?;
    lists::pop(view.entry(&names[0])?, &[], from)
}

pub(super) fn smove(view: &mut View, arguments: &[Bytes]) -> Result<Reply> {
    let (from, to, member) = (&arguments[0], &arguments[1], &arguments[2..]);
    let original = source(view, from)?;
    if original.value().is_none() {
        return Ok(false.into());
    }
    let is_member = sets::sismember(&original, member)?;
    // Fails if the target has another type.
    sets::scard(view.entry(to)?, &[])?;
    if from != to && is_member == true.into() {
        sets::sadd(view.entry(to)?, member)?;
        sets::srem(view.entry(from)?, member)?;
    }
    Ok(is_member)
}
