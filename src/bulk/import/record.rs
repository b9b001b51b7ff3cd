//! A record of the input, and the errors from reading one.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use starling_core::causality::Item;

pub(super) const VERBATIM: &str = "to store such text as it is written, pass --verbatim";

/// The content of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Bytes,
    pub value: Bytes,
    pub expires: Option<SystemTime>,
    /// The values of a map, or of a key with siblings. `value` is then empty.
    pub items: Vec<Item>,
}

/// Why a record is not imported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fault {
    /// The offset of the offending byte in the record, if there is one.
    pub(super) offset: Option<usize>,
    pub(super) why: String,
    /// How to fix the file. It is printed only once.
    pub(super) advice: Option<&'static str>,
    pub(super) kind: FaultKind,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FaultKind {
    #[default]
    Malformed,
    /// Many records probably have this fault, so it is printed only once.
    General,
    RepeatedKey,
    /// The rest of the input could be misread, so the import stops.
    Fatal,
}

impl Fault {
    pub(super) fn new(why: impl Into<String>) -> Fault {
        Fault { why: why.into(), ..Fault::default() }
    }

    pub(super) fn at(self, offset: usize) -> Fault {
        Fault { offset: Some(offset), ..self }
    }

    pub(super) fn advise(self, advice: &'static str) -> Fault {
        Fault { advice: Some(advice), ..self }
    }

    /// Text that probably means something else than it says, and so does the rest of its file.
    pub(super) fn foreign(why: &str) -> Fault {
        Fault::new(why).advise(VERBATIM).fatal_if(true)
    }

    pub(super) fn general(self) -> Fault {
        Fault { kind: FaultKind::General, ..self }
    }

    pub(super) fn fatal_if(self, is_fatal: bool) -> Fault {
        if is_fatal { Fault { kind: FaultKind::Fatal, ..self } } else { self }
    }
}

/// Whether a name is `expires_at_ms` in any spelling, such as `Expires At Ms` or `expiresAtMs`.
pub(super) fn is_expiry(name: &[u8]) -> bool {
    name.iter().filter(|byte| !b" _-".contains(byte)).map(u8::to_ascii_lowercase).eq(*b"expiresatms")
}

/// Parses a number of milliseconds since 1970. An empty text means never.
pub(super) fn expiry_time(text: &[u8]) -> Result<Option<SystemTime>, Fault> {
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

/// Advice for a column or field that is not imported, if its name suggests an expiry.
pub(super) fn expiry_hint(name: &str) -> &'static str {
    let name = name.to_lowercase();
    let is_expiry = name.contains("expir") || name.contains("ttl");
    if is_expiry { "; only expires_at_ms, in milliseconds since 1970, makes a value expire" } else { "" }
}

/// Trims white space, including zero-width spaces, from both ends. Binary data is returned unchanged.
pub(super) fn without_padding(text: &[u8]) -> &[u8] {
    if text.first().is_some_and(u8::is_ascii_graphic) && text.last().is_some_and(u8::is_ascii_graphic) {
        return text;
    }
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '\u{200b}' | '\u{feff}');
    str::from_utf8(text).map_or(text, |text| text.trim_matches(is_padding).as_bytes())
}

/// Quotes the start of a text from the input, for a message.
pub(super) fn excerpt(text: &[u8]) -> String {
    const BYTES_MAX: usize = 100;
    let rest = if text.len() > BYTES_MAX { "..." } else { "" };
    format!("{:?}{rest}", String::from_utf8_lossy(&text[..text.len().min(BYTES_MAX)]))
}
