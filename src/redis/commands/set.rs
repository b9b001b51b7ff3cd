//! `SET` and its older spellings.

use std::time::Duration;

use bytes::Bytes;
use starling_client::{AtomicEntry, WallTime};

use super::arguments::keyword;
use super::expiry::{ExpiryOption, TimeFormat};
use crate::error::{Error, Result};
use crate::resp::Reply;
use crate::value;

#[derive(Default)]
pub(crate) struct Set {
    /// The new value in its stored format.
    stored: Bytes,
    expires: Option<WallTime>,
    /// Whether `expires` was given as a Unix time, which must be stored exactly.
    is_absolute: bool,
    keeps_expiry: bool,
    if_absent: bool,
    if_present: bool,
    returns_old: bool,
}

impl Set {
    fn new(string: &Bytes) -> Result<Set> {
        Ok(Set { stored: value::encode_string(string.clone())?, ..Set::default() })
    }

    pub(crate) fn is_blind(&self) -> bool {
        !(self.if_absent || self.if_present || self.returns_old || self.keeps_expiry)
    }

    /// The value and its TTL, if the command can overwrite the key without reading it.
    pub(crate) fn into_overwrite(self, now: WallTime) -> Option<(Bytes, Option<Duration>)> {
        if !self.is_blind() || self.is_absolute {
            return None;
        }
        Some((self.stored, self.expires.map(|expires| Duration::from_millis(expires.0 - now.0))))
    }

    pub(super) fn apply(self, entry: &mut AtomicEntry) -> Result<Reply> {
        let is_skipped = if entry.value().is_some() { self.if_absent } else { self.if_present };
        let reply = match (self.returns_old, is_skipped) {
            (true, _) => value::read_string(entry)?.into(),
            (false, true) => Reply::Null,
            (false, false) => Reply::OK,
        };
        if !is_skipped {
            entry.overwrite(self.stored, if self.keeps_expiry { entry.expires() } else { self.expires });
        }
        Ok(reply)
    }
}

pub(super) fn set(arguments: &[Bytes], now: WallTime) -> Result<Set> {
    let mut set = Set::new(&arguments[0])?;
    let mut expiry = ExpiryOption::default();
    let mut options = arguments[1..].iter();
    while let Some(option) = options.next() {
        match &*keyword(option) {
            "NX" => set.if_absent = true,
            "XX" => set.if_present = true,
            "GET" => set.returns_old = true,
            "KEEPTTL" => set.keeps_expiry = true,
            option => {
                expiry.accept(option, options.next())?;
                set.is_absolute = matches!(option, "EXAT" | "PXAT");
            }
        }
    }
    if (set.if_absent && set.if_present) || (set.keeps_expiry && expiry.is_given()) {
        return Err(Error::SYNTAX);
    }
    Ok(Set { expires: expiry.resolve(now, "set")?, ..set })
}

pub(super) fn setex(arguments: &[Bytes], now: WallTime) -> Result<Set> {
    let expires = TimeFormat::Seconds.parse(&arguments[0], now, "setex")?;
    Ok(Set { expires: Some(expires), ..Set::new(&arguments[1])? })
}

pub(super) fn psetex(arguments: &[Bytes], now: WallTime) -> Result<Set> {
    let expires = TimeFormat::Millis.parse(&arguments[0], now, "psetex")?;
    Ok(Set { expires: Some(expires), ..Set::new(&arguments[1])? })
}

pub(super) fn getset(arguments: &[Bytes], _: WallTime) -> Result<Set> {
    Ok(Set { returns_old: true, ..Set::new(&arguments[0])? })
}
