//! Commands and options that set or report a key's expiry. All times are node time.

use bytes::Bytes;
use starling_client::{AtomicEntry, WallTime};

use super::arguments::{integer, keyword};
use crate::error::{Error, Result, excerpt};
use crate::resp::Reply;

/// The four ways to write an expiry: relative or absolute, in seconds or milliseconds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeFormat {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

impl TimeFormat {
    /// The format's zero point and its unit, in milliseconds.
    fn origin_and_unit(self, now: WallTime) -> (i64, i64) {
        match self {
            TimeFormat::Seconds => (now.0 as i64, 1_000),
            TimeFormat::Millis => (now.0 as i64, 1),
            TimeFormat::UnixSeconds => (0, 1_000),
            TimeFormat::UnixMillis => (0, 1),
        }
    }

    /// Returns `None` on overflow.
    fn resolve(self, number: i64, now: WallTime) -> Option<WallTime> {
        let (origin, unit) = self.origin_and_unit(now);
        Some(WallTime(number.checked_mul(unit)?.checked_add(origin)?.max(0) as u64))
    }

    /// Parses the time of `SET` or `GETEX`, which must be positive.
    pub(super) fn parse(self, argument: &[u8], now: WallTime, command: &str) -> Result<WallTime> {
        let number = integer(argument)?;
        self.resolve(number, now).filter(|_| number > 0).ok_or_else(|| invalid_time(command))
    }

    fn expire_command(self) -> &'static str {
        match self {
            TimeFormat::Seconds => "expire",
            TimeFormat::Millis => "pexpire",
            TimeFormat::UnixSeconds => "expireat",
            TimeFormat::UnixMillis => "pexpireat",
        }
    }
}

/// The `EX`, `PX`, `EXAT` or `PXAT` option of `SET` and `GETEX`.
#[derive(Default)]
pub(super) struct ExpiryOption<'a>(Option<(TimeFormat, &'a Bytes)>);

impl<'a> ExpiryOption<'a> {
    /// Records an option. It may be repeated, but not combined with one of the other three.
    pub(super) fn accept(&mut self, option: &str, time: Option<&'a Bytes>) -> Result<()> {
        let format = match option {
            "EX" => TimeFormat::Seconds,
            "PX" => TimeFormat::Millis,
            "EXAT" => TimeFormat::UnixSeconds,
            "PXAT" => TimeFormat::UnixMillis,
            _ => return Err(Error::SYNTAX),
        };
        match self.0.replace((format, time.ok_or(Error::SYNTAX)?)) {
            Some((earlier, _)) if earlier != format => Err(Error::SYNTAX),
            _ => Ok(()),
        }
    }

    pub(super) fn is_given(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn resolve(&self, now: WallTime, command: &str) -> Result<Option<WallTime>> {
        self.0.map(|(format, time)| format.parse(time, now, command)).transpose()
    }
}

fn invalid_time(command: &str) -> Error {
    Error::generic(format!("invalid expire time in '{command}' command"))
}

pub(super) fn expire(entry: &mut AtomicEntry, arguments: &[Bytes], format: TimeFormat) -> Result<Reply> {
    let [mut if_none, mut if_some, mut if_later, mut if_sooner] = [false; 4];
    for option in &arguments[1..] {
        match &*keyword(option) {
            "NX" => if_none = true,
            "XX" => if_some = true,
            "GT" => if_later = true,
            "LT" => if_sooner = true,
            _ => return Err(Error::generic(format!("Unsupported option {}", excerpt(option)))),
        }
    }
    if if_none && (if_some || if_later || if_sooner) {
        return Err(Error::generic("NX and XX, GT or LT options at the same time are not compatible"));
    }
    if if_later && if_sooner {
        return Err(Error::generic("GT and LT options at the same time are not compatible"));
    }
    let new = format.resolve(integer(&arguments[0])?, entry.now());
    let new = new.ok_or_else(|| invalid_time(format.expire_command()))?;
    let is_skipped = match entry.expires() {
        None => entry.value().is_none() || if_some || if_later,
        Some(old) => if_none || (if_later && new <= old) || (if_sooner && new >= old),
    };
    if !is_skipped {
        entry.set_expires(Some(new));
    }
    Ok((!is_skipped).into())
}

pub(super) fn ttl(entry: &AtomicEntry, format: TimeFormat) -> Result<Reply> {
    Ok(Reply::Integer(match (entry.value(), entry.expires()) {
        (None, _) => -2,
        (Some(_), None) => -1,
        (Some(_), Some(expires)) => {
            let (origin, unit) = format.origin_and_unit(entry.now());
            let millis = i64::try_from(expires.0).unwrap_or(i64::MAX) - origin;
            millis.max(0).saturating_add(unit / 2) / unit
        }
    }))
}

pub(super) fn persist(entry: &mut AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    let had_expiry = entry.expires().is_some();
    if had_expiry {
        entry.set_expires(None);
    }
    Ok(had_expiry.into())
}

#[cfg(test)]
mod tests {
    use super::TimeFormat::{Millis, Seconds, UnixMillis, UnixSeconds};
    use super::*;

    /// The differential test cannot compare relative times exactly.
    #[test]
    fn relative_times_count_from_node_time_and_round_to_the_nearest_second() {
        let mut entry = AtomicEntry::new(Some("v".into()), None, WallTime(10_000));
        for (time, format, expected) in [
            ("2", Seconds, [2, 2_000, 12, 12_000]),
            ("1499", Millis, [1, 1_499, 11, 11_499]),
            ("1500", Millis, [2, 1_500, 12, 11_500]),
            ("0", Millis, [-2; 4]),
        ] {
            assert_eq!(expire(&mut entry, &[time.into()], format), Ok(Reply::Integer(1)));
            let reported =
                [Seconds, Millis, UnixSeconds, UnixMillis].map(|format| ttl(&entry, format).unwrap());
            assert_eq!(reported, expected.map(Reply::Integer));
        }
    }
}
