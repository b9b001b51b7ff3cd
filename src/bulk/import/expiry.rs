//! Parses `expires_at_ms`, and refuses times that are probably in another unit.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use starling_text::unix_millis;

use super::options::Options;
use super::record::{Fault, KeyValue, without_padding};

/// From March 1973 to the end of the year 9999. A duration or a time in seconds lands before it, and a time in
/// microseconds or nanoseconds after it.
const PLAUSIBLE_MS: Range<u64> = 100_000_000_000..253_402_300_800_000;

/// From 2001 to 2200. The error for a number that lands here in another unit does not offer a flag.
const LIKELY_SECONDS: Range<u64> = 1_000_000_000..7_258_118_400;

/// The advice for a column or field that looks like an expiry. Leaving it out would keep the values for ever.
pub(super) const CONVERT: &str = "only expires_at_ms, in milliseconds since 1970, makes a value expire; convert the \
    times to that, or remove them from the file";

/// Whether a name is `expires_at_ms` in any spelling, such as `Expires At Ms` or `expiresAtMs`.
pub(super) fn is_expiry(name: &[u8]) -> bool {
    name.iter().filter(|byte| !b" _-".contains(byte)).map(u8::to_ascii_lowercase).eq(*b"expiresatms")
}

/// Whether the name of a column or field suggests an expiry.
pub(super) fn suggests_expiry(name: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name).to_lowercase();
    let mut words = name.split(|c: char| !c.is_alphabetic());
    name.contains("expir") || words.any(|word| word.starts_with("ttl") || word.ends_with("ttl"))
}

/// Parses a number of milliseconds since 1970. An empty text means never.
pub(super) fn parse(text: &[u8]) -> Result<Option<SystemTime>, Fault> {
    let millis = str::from_utf8(without_padding(text)).unwrap_or("?");
    // pandas writes a column of integers as floats if some of its cells are empty.
    let number = millis.strip_suffix(".0").unwrap_or(millis).parse().ok();
    match number.and_then(|ms| SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms))) {
        None if !millis.is_empty() => {
            Err(Fault::new("`expires_at_ms` must be whole milliseconds since 1970"))
        }
        time => Ok(time),
    }
}

pub(super) fn check(record: &KeyValue, options: &Options) -> Result<(), Fault> {
    let of_items = record.items.iter().filter_map(|item| Some(item.expires?.0));
    let is_refused = |ms: &u64| {
        *ms < PLAUSIBLE_MS.start && !options.allow_early_expiry
            || *ms >= PLAUSIBLE_MS.end && !options.allow_distant_expiry
    };
    let Some(ms) = of_items.chain(record.expires.and_then(unix_millis)).find(is_refused) else {
        return Ok(());
    };
    let is_likely = |per_second: u64| LIKELY_SECONDS.contains(&(ms / per_second));
    let why = match ms {
        _ if is_likely(1) => "looks like a time in seconds; multiply it by 1,000",
        _ if is_likely(1_000_000) => "looks like a time in microseconds; divide it by 1,000",
        _ if is_likely(1_000_000_000) => "looks like a time in nanoseconds; divide it by 1,000,000",
        _ if ms < PLAUSIBLE_MS.start => {
            "is before March 1973. Convert a duration to a time, and leave it empty for never. If the records \
             really have expired, --allow-early-expiry skips them"
        }
        _ => {
            "is after the year 9999. Convert other units, and leave it empty for never. If it really is in \
             milliseconds, --allow-distant-expiry accepts it"
        }
    };
    Err(Fault::new(format!("expires_at_ms counts milliseconds since 1970, but this one {why}")).general())
}
