//! A record of the input, and the errors from reading one.

use std::time::SystemTime;

use bytes::Bytes;
use starling_core::causality::Item;

pub(super) const VERBATIM: &str = "if such text is meant exactly as it is written, pass --verbatim";

/// The content of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Bytes,
    pub value: Bytes,
    pub expires: Option<SystemTime>,
    /// The values of a map, or of a key with siblings. `value` is then empty.
    pub items: Vec<Item>,
}

impl KeyValue {
    /// Whether several of the values have not expired, and the key is not a map.
    pub(super) fn has_siblings(&self) -> bool {
        self.items.iter().all(|item| item.field.is_none()) && self.live_items().nth(1).is_some()
    }

    pub(super) fn live_items(&self) -> impl Iterator<Item = &Item> {
        let now = || starling_text::unix_millis(SystemTime::now());
        self.items.iter().filter(move |item| item.expires.is_none_or(|at| Some(at.0) > now()))
    }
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

    /// Text that probably means something else than it says, and so does the rest of its file. The error does not
    /// offer `--verbatim`, which would store the text undecoded.
    pub(super) fn foreign(why: &str) -> Fault {
        Fault::new(why).fatal_if(true)
    }

    pub(super) fn general(self) -> Fault {
        Fault { kind: FaultKind::General, ..self }
    }

    pub(super) fn fatal_if(self, is_fatal: bool) -> Fault {
        if is_fatal { Fault { kind: FaultKind::Fatal, ..self } } else { self }
    }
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
