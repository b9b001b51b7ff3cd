//! The output and the counts of an export for one key.

use std::io;

use bytes::Bytes;
use serde::Serialize;
use starling_client::Reading;
use starling_text::map::FieldJson;
use starling_text::{self as text, Text, to_line};

/// How each key is written.
#[derive(Clone, Copy)]
pub enum Format<'a> {
    /// A line of JSON that `import` reads.
    Json,
    /// A line of JSON that always lists the values, and has their context.
    JsonWithContext,
    /// Whatever the function returns for the newest value. `None` skips the key. Such an export cannot be resumed
    /// from its file.
    Custom {
        /// For keys that are written in the order of the calls.
        next: &'a dyn Fn(&Reading) -> Option<Bytes>,
        /// Like `next`, but its result must not rely on those of earlier calls.
        standalone: &'a dyn Fn(&Reading) -> Option<Bytes>,
    },
}

pub(super) struct Entry {
    pub(super) kind: Kind,
    /// The output. For a skipped key, the reason.
    pub(super) text: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Absent,
    Lease,
    /// The format cannot represent the key.
    Skipped,
    Single,
    Siblings,
}

/// A line of the export. For `import`, it has exactly one of `value`, `values` and `fields`.
#[derive(Serialize)]
struct RecordJson {
    key: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Text>,
    /// Oldest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    values: Option<Vec<Text>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<ExpiryJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Vec<FieldJson>>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ExpiryJson {
    One(Option<u64>),
    PerValue(Vec<Option<u64>>),
}

impl Entry {
    /// With `newest`, leaves out all but the newest of the key's siblings.
    pub(super) fn of(reading: &Reading, format: Format<'_>, newest: bool) -> Entry {
        let has_siblings = reading.values().len() > 1 && !reading.is_map();
        let text = match format {
            _ if reading.is_absent() => return Entry { kind: Kind::Absent, text: Bytes::new() },
            _ if reading.is_lease() => return Entry { kind: Kind::Lease, text: Bytes::new() },
            Format::Custom { .. } if has_siblings && !newest => Err(
                "this format cannot hold its concurrent values; merge them, or add --newest to export only the newest",
            ),
            Format::Custom { next, .. } => next(reading).ok_or("this format cannot represent it"),
            Format::Json => Ok(line(reading, false, newest)),
            Format::JsonWithContext => Ok(line(reading, true, newest)),
        };
        match text {
            Ok(text) => Entry { kind: if has_siblings { Kind::Siblings } else { Kind::Single }, text },
            Err(why) => Entry { kind: Kind::Skipped, text: why.into() },
        }
    }

    pub(super) fn output(&self) -> &[u8] {
        if self.kind == Kind::Skipped { &[] } else { &self.text }
    }

    /// The encoding for temporary files.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        [&self.text[..], &[self.kind as u8]].concat()
    }

    pub(super) fn from_bytes(mut bytes: Vec<u8>) -> io::Result<Entry> {
        let (kinds, tag) =
            ([Kind::Absent, Kind::Lease, Kind::Skipped, Kind::Single, Kind::Siblings], bytes.pop());
        let kind =
            kinds.into_iter().find(|kind| Some(*kind as u8) == tag).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Entry { kind, text: bytes.into() })
    }
}

fn line(reading: &Reading, with_context: bool, newest: bool) -> Bytes {
    let (items, text) = (reading.items(), |bytes: &Bytes| Text::of(bytes, false));
    let fields = FieldJson::list(&items, false);
    let items = if newest { &items[items.len() - 1..] } else { &items };
    let is_list = with_context || items.len() > 1 && fields.is_none();
    // In a map, each field has its own expiry time.
    let expires = fields.is_none() && items.iter().any(|item| item.expires.is_some());
    let expiry = || match Vec::from_iter(items.iter().map(|item| item.expires.map(|at| at.0))) {
        times if times.len() == 1 => ExpiryJson::One(times[0]),
        times => ExpiryJson::PerValue(times),
    };
    let line = to_line(&RecordJson {
        key: text(reading.key()),
        value: (!is_list && fields.is_none()).then(|| text(&items[0].value)),
        values: is_list.then(|| reading.values().iter().map(text).collect()),
        context: reading.context().token().filter(|_| with_context).map(text::context_text),
        expires_at_ms: expires.then(expiry),
        fields,
    });
    (line + "\n").into()
}
