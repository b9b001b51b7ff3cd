//! Parses human-readable durations, sizes and percentages for prompts, flags, scenarios and configuration
//! files.
//!
//! ```text
//! span    250ms   0.5s   1m30s   2h   "50 ms"
//! size    200KiB  1.5MiB 10MB    512B "1 MiB"
//! share   5%      0.5%   "5 %"
//! ```
//!
//! Units are case-insensitive. Numbers are parsed as exact decimals, so the result is the same on every
//! machine.

use std::ops::RangeInclusive;
use std::time::Duration;

/// How to interpret a duration that has no unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bare {
    /// Reject it: a unit is required.
    Refused,
    /// Milliseconds.
    Millis,
    /// Seconds.
    Seconds,
}

/// The kind of a quantity, which determines the valid units.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A duration; the base unit is a nanosecond.
    Span,
    /// A size; the base unit is a byte.
    Size,
    /// A percentage; the base unit is one percent.
    Share,
}

/// The longest accepted duration: a little over a year.
const SPAN_MAX: Duration = Duration::from_secs(370 * 24 * 3_600);

/// The maximum number of digits on either side of the decimal point. Ensures that the multiplications in this
/// module fit in 128 bits.
const DIGITS_MAX: usize = 12;

impl Kind {
    /// The value of a unit in base units.
    fn factor(self, unit: &str) -> Option<u64> {
        Some(match (self, unit.to_lowercase().as_str()) {
            (Kind::Span, "us" | "µs" | "μs") => 1_000,
            (Kind::Span, "ms" | "msec" | "msecs" | "millisecond" | "milliseconds") => 1_000_000,
            (Kind::Span, "s" | "sec" | "secs" | "second" | "seconds") => 1_000_000_000,
            (Kind::Span, "m" | "min" | "mins" | "minute" | "minutes") => 60_000_000_000,
            (Kind::Span, "h" | "hour" | "hours") => 3_600_000_000_000,
            (Kind::Span, "d" | "day" | "days") => 86_400_000_000_000,
            (Kind::Size, "b" | "byte" | "bytes") => 1,
            (Kind::Size, "kb") => 1_000,
            (Kind::Size, "mb") => 1_000_000,
            (Kind::Size, "gb") => 1_000_000_000,
            (Kind::Size, "kib") => 1 << 10,
            (Kind::Size, "mib") => 1 << 20,
            (Kind::Size, "gib") => 1 << 30,
            (Kind::Share, "%" | "percent") => 1,
            _ => return None,
        })
    }
}

/// A decimal number: `digits / 10^places`.
#[derive(Clone, Copy)]
struct Decimal {
    digits: u128,
    places: u32,
}

impl Decimal {
    /// Parses `12`, `1.5`, `.5` or `5.`. Digits after the first [`DIGITS_MAX`] decimal places are dropped.
    fn of(text: &str) -> Option<Decimal> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let is_number = whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
        let whole = whole.trim_start_matches('0');
        if !is_number || !text.bytes().any(|byte| byte.is_ascii_digit()) || whole.len() > DIGITS_MAX {
            return None;
        }
        let fraction = &fraction[..fraction.len().min(DIGITS_MAX)];
        let digits = format!("0{whole}{fraction}").parse().ok()?;
        Some(Decimal { digits, places: u32::try_from(fraction.len()).ok()? })
    }

    /// The product with `factor`, rounded to the nearest integer.
    fn times(self, factor: u64) -> u128 {
        let scale = 10_u128.pow(self.places);
        (self.digits * u128::from(factor) + scale / 2) / scale
    }
}

/// Splits `text` into its leading number, that number's unit, and the rest.
fn first_part(text: &str) -> (&str, &str, &str) {
    let is_digit = |c: char| c.is_ascii_digit() || c == '.';
    let (number, rest) = text.split_at(text.find(|c| !is_digit(c)).unwrap_or(text.len()));
    let rest = rest.trim_start();
    let (unit, rest) =
        rest.split_at(rest.find(|c: char| is_digit(c) || c.is_whitespace()).unwrap_or(rest.len()));
    (number, unit, rest.trim_start())
}

/// Whether `text` is a number without a unit.
fn is_bare(text: &str) -> bool {
    Decimal::of(text.trim()).is_some()
}

/// Parses a duration. Several parts add up: `1m30s`.
///
/// # Errors
/// A message that says what is wrong and what to write instead.
pub fn span(text: &str, bare: Bare) -> Result<Duration, String> {
    let wrong =
        || format!("{text:?} is not a valid duration: expected a value such as 250ms, 0.5s, 2m or 1h");
    let text = text.trim();
    let unit = match bare {
        Bare::Refused if is_bare(text) => {
            return Err(format!(
                "{text:?} is not a valid duration without a unit: write {text}s or {text}ms"
            ));
        }
        Bare::Refused | Bare::Millis => "ms",
        Bare::Seconds => "s",
    };
    let text = if is_bare(text) { format!("{text}{unit}") } else { text.to_owned() };
    let (mut nanos, mut rest) = (0_u128, text.as_str());
    loop {
        let (number, unit, remainder) = first_part(rest);
        let factor = Kind::Span.factor(unit).ok_or_else(wrong)?;
        nanos += Decimal::of(number).ok_or_else(wrong)?.times(factor);
        if nanos > SPAN_MAX.as_nanos() {
            return Err(format!("{text:?} is not a valid duration: the maximum is 370 days"));
        }
        rest = remainder;
        if rest.is_empty() {
            break;
        }
    }
    Ok(Duration::from_nanos(u64::try_from(nanos).map_err(|_| wrong())?))
}

/// Returns a note telling the user which unit was assumed, or `None` if the duration had one.
#[must_use]
pub fn assumed(text: &str, bare: Bare) -> Option<String> {
    let text = text.trim();
    let unit = match bare {
        Bare::Refused => return None,
        Bare::Millis => "ms",
        Bare::Seconds => "s",
    };
    is_bare(text).then(|| format!("{text} has no unit; assuming {text} {unit}"))
}

/// Parses a size. A number without a unit is in bytes.
///
/// # Errors
/// A message that says what is wrong and what to write instead.
pub fn size(text: &str) -> Result<u64, String> {
    let wrong = || format!("{text:?} is not a valid size: expected a value such as 200KiB or 1.5MiB");
    let (number, unit, remainder) = first_part(text.trim());
    let unit = if unit.is_empty() { "b" } else { unit };
    let factor = Kind::Size.factor(unit).filter(|_| remainder.is_empty()).ok_or_else(wrong)?;
    u64::try_from(Decimal::of(number).ok_or_else(wrong)?.times(factor)).map_err(|_| wrong())
}

/// Parses a percentage and returns it in parts per thousand. The `%` is optional.
///
/// # Errors
/// A message that says what is wrong and what to write instead.
pub fn per_mille(text: &str) -> Result<u16, String> {
    let wrong =
        || format!("{text:?} is not a valid percentage: expected a value such as 5% or 0.5%, up to 100%");
    let (number, unit, remainder) = first_part(text.trim());
    let unit = if unit.is_empty() { "%" } else { unit };
    Kind::Share.factor(unit).filter(|_| remainder.is_empty()).ok_or_else(wrong)?;
    let number = Decimal::of(number).ok_or_else(wrong)?;
    match number.times(10) {
        0 if number.digits > 0 => {
            Err(format!("{text:?} is not a valid percentage: the smallest non-zero value is 0.1%"))
        }
        share @ 0..=1_000 => u16::try_from(share).map_err(|_| wrong()),
        _ => Err(wrong()),
    }
}

/// Returns a parser for a whole number of seconds within `bounds`. A number without a unit is in seconds.
pub fn seconds_within(bounds: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let span = span(text, Bare::Seconds)?;
        let seconds =
            Some(span.as_secs()).filter(|seconds| span.subsec_nanos() == 0 && bounds.contains(seconds));
        seconds.ok_or_else(|| {
            format!("expected a whole number of seconds from {} to {}", bounds.start(), bounds.end())
        })
    }
}

/// Returns a parser for a size within `bounds`.
pub fn size_within(bounds: RangeInclusive<u32>) -> impl Fn(&str) -> Result<u32, String> + Clone {
    move |text| {
        let size = u32::try_from(size(text)?).ok().filter(|size| bounds.contains(size));
        size.ok_or_else(|| format!("expected a size from {} to {} bytes", bounds.start(), bounds.end()))
    }
}

/// Takes the quantity at the start of `words`, written as one word (`50ms`) or two (`50 ms`), and returns it
/// with the remaining words. Returns `None` if `words` is empty.
#[must_use]
pub fn take(kind: Kind, words: &[String]) -> Option<(String, &[String])> {
    match words {
        [number, unit, rest @ ..] if is_bare(number) && kind.factor(unit).is_some() => {
            Some((format!("{number}{unit}"), rest))
        }
        [first, rest @ ..] => Some((first.clone(), rest)),
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_accept_every_spelling_of_units() {
        for (text, millis) in [
            ("250ms", 250),
            ("0.5s", 500),
            (".5s", 500),
            ("50 ms", 50),
            ("2S", 2_000),
            ("1m", 60_000),
            ("1.5 min", 90_000),
            ("1m30s", 90_000),
            ("1h 30m", 5_400_000),
            ("0s", 0),
            ("0m5s", 5_000),
            ("0.1s", 100),
            ("366d", 31_622_400_000),
        ] {
            assert_eq!(span(text, Bare::Refused), Ok(Duration::from_millis(millis)), "{text}");
        }
        assert_eq!(span("1500us", Bare::Refused), Ok(Duration::from_micros(1_500)));
    }

    #[test]
    fn number_without_unit_gets_the_default_unit() {
        assert_eq!(span("30", Bare::Millis), Ok(Duration::from_millis(30)));
        assert_eq!(span("1.5", Bare::Seconds), Ok(Duration::from_millis(1_500)));
        assert!(span("30", Bare::Refused).unwrap_err().contains("write 30s or 30ms"));
        assert_eq!(assumed("30", Bare::Seconds).unwrap(), "30 has no unit; assuming 30 s");
        assert_eq!(assumed("30s", Bare::Millis), None);
    }

    #[test]
    fn invalid_durations_are_refused() {
        for text in [
            "",
            "s",
            ".",
            "ms5",
            "-1s",
            "1e99s",
            "1.2.3s",
            "0,5s",
            "5 parsecs",
            "1m30",
            "999999999999999m",
            "400d",
        ] {
            let error = span(text, Bare::Millis).unwrap_err();
            assert!(error.contains("not a valid duration"), "{text}: {error}");
        }
    }

    #[test]
    fn sizes_have_binary_and_decimal_units() {
        for (text, bytes) in [
            ("512", 512),
            ("2KiB", 2_048),
            ("1.5 MiB", 1_572_864),
            ("1mib", 1 << 20),
            ("1MB", 1_000_000),
            ("3 b", 3),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in ["", "KiB", "1M", "1KiB 2", "-1KiB", "999999999999999GiB"] {
            assert!(size(text).unwrap_err().contains("not a valid size"), "{text}");
        }
    }

    #[test]
    fn fractions_are_parsed_as_percentages() {
        for (text, share) in [("5%", 50), ("0.5%", 5), ("5 %", 50), ("5", 50), ("100%", 1_000), ("0%", 0)] {
            assert_eq!(per_mille(text), Ok(share), "{text}");
        }
        for text in ["", "%", "101%", "x", "-1%", "5%%", "0.01%"] {
            assert!(per_mille(text).unwrap_err().contains("not a valid percentage"), "{text}");
        }
    }

    #[test]
    fn out_of_range_values_are_rejected() {
        let seconds = seconds_within(1..=100);
        assert_eq!((seconds("90"), seconds("1.5m")), (Ok(90), Ok(90)));
        assert!(seconds("0").is_err() && seconds("2m").is_err() && seconds("1.5").is_err());
        let size = size_within(0..=1_024);
        assert_eq!((size("1KiB"), size("7")), (Ok(1_024), Ok(7)));
        assert!(size("2KiB").is_err() && size("99999999999").is_err());
    }

    #[test]
    fn unit_may_be_a_separate_word() {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let taken = |kind, text: &str| {
            let words = words(text);
            take(kind, &words).map(|(quantity, rest)| (quantity, rest.join(" ")))
        };
        assert_eq!(taken(Kind::Span, "50 ms n1"), Some(("50ms".into(), "n1".into())));
        assert_eq!(taken(Kind::Span, "50ms 10 n1"), Some(("50ms".into(), "10 n1".into())));
        assert_eq!(taken(Kind::Span, "50 10 n1"), Some(("50".into(), "10 n1".into())));
        assert_eq!(taken(Kind::Share, "5 % n1"), Some(("5%".into(), "n1".into())));
    }
}
