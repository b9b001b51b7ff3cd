//! Text forms of keys, values and requests, shared by the command line, scenarios and the HTTP API. Bytes are
//! written as UTF-8 where possible, and as base64 otherwise.
//!
//! [`words`] splits a line into words, and [`request`] parses them.

pub mod help;
pub mod map;
pub mod request;
pub mod transaction;
pub mod value_file;
pub mod verbs;
pub mod words;

use std::time::{Duration, SystemTime};

use base64::engine::general_purpose::{
    GeneralPurpose, STANDARD, STANDARD_PAD_INDIFFERENT, URL_SAFE_NO_PAD, URL_SAFE_PAD_INDIFFERENT,
};
use base64::{DecodeError, Engine};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::causality::ContextToken;
use starling_core::units::{self, Bare};
use starling_core::wire::client::Level;

/// Bytes in JSON: a string if they are UTF-8, `{"base64":"..."}` otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub enum Text {
    Plain(String),
    /// Arbitrary bytes.
    Encoded {
        /// RFC 4648, section 4, with padding.
        base64: String,
    },
}

impl Text {
    /// Encodes bytes for output. `always_base64` is the `--base64` flag.
    pub fn of(bytes: &[u8], always_base64: bool) -> Text {
        match std::str::from_utf8(bytes) {
            Ok(text) if !always_base64 => Text::Plain(text.to_owned()),
            _ => Text::Encoded { base64: STANDARD.encode(bytes) },
        }
    }

    pub fn into_bytes(self) -> Result<Bytes, String> {
        match self {
            Text::Plain(text) => Ok(text.into()),
            Text::Encoded { base64 } => decode_base64(&base64),
        }
    }
}

/// Converts an argument to bytes: verbatim, or decoded from base64 if `--base64` is set.
pub fn parse_bytes(word: &str, base64: bool) -> Result<Bytes, String> {
    if base64 { decode_base64(word) } else { Ok(Bytes::copy_from_slice(word.as_bytes())) }
}

fn decode_base64(text: &str) -> Result<Bytes, String> {
    decode(text, &STANDARD_PAD_INDIFFERENT).map(Bytes::from).map_err(|error| {
        let begin: String = text.chars().take(40).collect();
        let rest = if begin.len() < text.len() { "..." } else { "" };
        format!("{begin:?}{rest} is not base64: {error}")
    })
}

/// Ignores white space, because `base64` and terminals wrap lines.
fn decode(text: &str, engine: &GeneralPurpose) -> Result<Vec<u8>, DecodeError> {
    engine.decode(String::from_iter(text.split_ascii_whitespace()))
}

/// Formats bytes for one line of terminal output: as text with control characters escaped, or as
/// `base64:...`. Text is quoted only when necessary.
pub fn shown(bytes: &[u8], base64: bool) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !base64 => {
            let simple = |c: char| c.is_ascii_graphic() && !matches!(c, '"' | '\'' | '\\' | ',' | '|');
            if !text.is_empty() && text.chars().all(simple) { text.to_owned() } else { format!("{text:?}") }
        }
        _ => format!("base64:{}", STANDARD.encode(bytes)),
    }
}

/// Formats bytes as a shell word that a command would parse back to the same bytes. Returns `None` if
/// `base64` is false and the bytes are not UTF-8 or contain control characters.
pub fn word(bytes: &[u8], base64: bool) -> Option<String> {
    if base64 {
        return Some(STANDARD.encode(bytes));
    }
    let text = std::str::from_utf8(bytes).ok().filter(|text| !text.chars().any(char::is_control))?;
    Some(shell_words::quote(text).into_owned())
}

/// Encodes a context as unpadded URL-safe base64 (RFC 4648, section 5).
pub fn context_text(context: &ContextToken) -> String {
    URL_SAFE_NO_PAD.encode(context.as_bytes())
}

/// Parses the output of [`context_text`]. Only the nodes can verify that a context is authentic.
pub fn parse_context(text: &str) -> Result<ContextToken, String> {
    match decode(text, &URL_SAFE_PAD_INDIFFERENT) {
        Ok(bytes) => Ok(ContextToken::from(Bytes::from(bytes))),
        Err(error) => Err(format!("invalid context ({error}): pass it exactly as the get returned it")),
    }
}

/// A time as milliseconds since 1970, the form of `expires_at_ms`.
pub fn unix_millis(time: SystemTime) -> Option<u64> {
    u64::try_from(time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis()).ok()
}

/// Parses a consistency level: `one`, `majority`, `all`, or a replica count from 1 to 255.
pub fn parse_level(text: &str) -> Result<Level, String> {
    match text.to_lowercase().as_str() {
        "one" => Ok(Level::One),
        "majority" => Ok(Level::Majority),
        "all" => Ok(Level::All),
        "quorum" => Err(format!("{text:?} is not a consistency level: write majority")),
        _ => match text.parse() {
            Ok(0) | Err(_) => Err(format!(
                "{text:?} is not a consistency level: use one, majority, all, or a number from 1 to 255"
            )),
            Ok(count) => Ok(Level::Count(count)),
        },
    }
}

/// A number with its noun: `1 node`, `2 nodes`.
pub fn counted(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// A duration in the largest unit that gives a whole number, as a user would write it.
#[must_use]
pub fn span_text(span: Duration) -> String {
    let units =
        [("d", 86_400_000_000), ("h", 3_600_000_000), ("m", 60_000_000), ("s", 1_000_000), ("ms", 1_000)];
    let micros = span.as_micros();
    let (unit, size) =
        units.into_iter().find(|(_, size)| micros > 0 && micros.is_multiple_of(*size)).unwrap_or(("us", 1));
    format!("{}{unit}", micros / size)
}

/// Truncates a value for display in a table. Values can be a mebibyte long.
#[must_use]
pub fn abridged(value: &[u8]) -> Vec<u8> {
    const BYTES_MAX: usize = 48;
    match std::str::from_utf8(value) {
        Ok(text) if text.chars().count() > BYTES_MAX => {
            text.chars().take(BYTES_MAX).chain("...".chars()).collect::<String>().into_bytes()
        }
        _ => value[..value.len().min(4 * BYTES_MAX)].to_vec(),
    }
}

/// Parses the amount of an increment.
pub fn parse_number(text: &str) -> Result<i64, String> {
    text.trim().parse().map_err(|_| format!("{text:?} is not an integer from -2^63 to 2^63 - 1"))
}

/// Parses a TTL. The unit is required, because users of other stores would expect a bare number to mean
/// seconds.
pub fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = units::span(text, Bare::Refused)?;
    if ttl.is_zero() {
        Err("the TTL must be greater than zero; to remove the value now, delete the key".to_owned())
    } else {
        Ok(ttl)
    }
}

/// Parses a TTL, or `never` for none.
pub fn parse_ttl_or_never(text: &str) -> Result<Option<Duration>, String> {
    if text.trim().eq_ignore_ascii_case("never") { Ok(None) } else { parse_ttl(text).map(Some) }
}

/// Serialises an object as a single line of JSON.
pub fn to_line(object: &impl Serialize) -> String {
    // Serialisation fails only for maps with non-string keys, and we have none.
    serde_json::to_string(object).unwrap_or_else(|error| format!("{{\"error\":\"{error}\"}}"))
}

/// Parses the version of a value.
pub fn parse_version(text: &str) -> Result<u64, String> {
    text.trim()
        .parse()
        .map_err(|_| format!("invalid version {text:?}: use the \"version\" field from a get with --json"))
}

/// Parses a duration: `250ms`, `0.5s`, `1m30s`. A number without a unit is in milliseconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    units::span(text, Bare::Millis)
}

/// Parses a waiting time. As for a TTL, the unit is required.
pub fn parse_wait(text: &str) -> Result<Duration, String> {
    units::span(text, Bare::Refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_invalid_utf8_is_base64_encoded() {
        let json = |bytes: &[u8], force| serde_json::to_string(&Text::of(bytes, force)).unwrap();
        assert_eq!(json("ä\n".as_bytes(), false), r#""ä\n""#);
        assert_eq!(json(&[0xff, 0], false), r#"{"base64":"/wA="}"#);
        assert_eq!(json(b"k", true), r#"{"base64":"aw=="}"#);
    }

    #[test]
    fn bytes_round_trip_through_json() {
        for bytes in [&b""[..], b"plain", &[0xff, 0xfe], "\u{0}é".as_bytes()] {
            for force in [false, true] {
                let text = serde_json::to_string(&Text::of(bytes, force)).unwrap();
                let back: Text = serde_json::from_str(&text).unwrap();
                assert_eq!(back.into_bytes().unwrap(), bytes);
            }
        }
    }

    #[test]
    fn invalid_base64_is_refused() {
        assert!(parse_bytes("not base64!", true).unwrap_err().contains("not base64"));
        assert!(parse_bytes(&"!".repeat(1 << 20), true).unwrap_err().len() < 200);
        assert!(serde_json::from_str::<Text>(r#"{"base64":"aw==","x":1}"#).is_err());
        assert!(parse_context("***").unwrap_err().contains("invalid context"));
    }

    #[test]
    fn base64_may_be_wrapped_or_unpadded() {
        let bytes = [0xfb; 60];
        let lines = STANDARD.encode(bytes).as_bytes().chunks(76).map(<[u8]>::to_vec).collect::<Vec<_>>();
        let wrapped = String::from_utf8(lines.join(&b"\r\n"[..])).unwrap() + "\n";
        assert_eq!(parse_bytes(&wrapped, true).unwrap(), bytes[..]);
        for spelled in ["+/8=", "+/8", " + /8\t"] {
            assert_eq!(parse_bytes(spelled, true).unwrap(), [0xfb, 0xff][..], "{spelled:?}");
        }
        assert!(parse_bytes("-_8=", true).is_err() && parse_context("+/8B").is_err());
        assert_eq!(parse_context("-_8\n  B"), parse_context("-_8B"));
        assert_eq!(parse_bytes(" \n", true).unwrap(), b""[..]);
    }

    #[test]
    fn displayed_text_is_one_line() {
        assert_eq!(shown(b"v1", false), "v1");
        assert_eq!(shown(b"", false), r#""""#);
        assert_eq!(shown(b"a b\n", false), r#""a b\n""#);
        assert_eq!(shown(&[0xff], false), "base64:/w==");
    }

    #[test]
    fn quoted_words_round_trip() {
        assert_eq!(word(b"user 1's", false).as_deref(), Some(r#"'user 1'\''s'"#));
        assert_eq!((word(b"a\nb", false), word(&[0xff], false)), (None, None));
        assert_eq!(parse_bytes(&word(&[0xff], true).unwrap(), true).unwrap(), [0xff][..]);
    }

    #[test]
    fn contexts_round_trip_through_text() {
        let token = ContextToken::from(Bytes::from_static(&[0xfb, 0xff, 1]));
        assert_eq!(context_text(&token), "-_8B");
        assert_eq!(parse_context("-_8B"), Ok(token));
    }
}
