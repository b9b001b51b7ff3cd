//! Parses the text of one record into a key and a value.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use starling_core::causality::{Item, LOADED_ENTRIES_MAX};
use starling_core::config::Limits;
use starling_core::time::WallTime;
use starling_text::map::FieldJson;
use starling_text::{Text, parse_bytes};

use super::other_tools;
use super::rows::Cells;
use super::table::Table;

/// The name of the column or field that holds the expiry time.
pub(super) const EXPIRY: &str = "expires_at_ms";

/// Whether a name is [`EXPIRY`] in any spelling, such as `Expires At Ms` or `expiresAtMs`.
pub(super) fn is_expiry(name: &str) -> bool {
    name.replace([' ', '_', '-'], "").eq_ignore_ascii_case("expiresatms")
}

/// The key and the value of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyValue {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) expires: Option<SystemTime>,
    /// The record's values if it is a map. `value` is then empty.
    pub(super) fields: Vec<Item>,
}

impl KeyValue {
    /// Removes the padding around the key and the value.
    pub(super) fn trimmed(self) -> Result<KeyValue, ParseError> {
        let trim = |text: &Bytes| text.slice_ref(without_padding(text));
        Ok(KeyValue {
            expires: self.expires,
            fields: self.fields,
            ..checked(trim(&self.key), trim(&self.value))?
        })
    }
}

/// Trims white space, including zero-width spaces, from both ends. Binary data is returned unchanged.
pub(super) fn without_padding(text: &[u8]) -> &[u8] {
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '\u{200b}' | '\u{feff}');
    str::from_utf8(text).map_or(text, |text| text.trim_matches(is_padding).as_bytes())
}

/// Why a record could not be parsed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ParseError {
    /// The offset of the offending byte, if the error has one.
    pub(super) offset: Option<usize>,
    /// The error message.
    pub(super) why: String,
    /// How to fix the file. Set only for advice that applies to all records, and printed only once.
    pub(super) advice: Option<&'static str>,
    /// Whether the error concerns the whole file, so that it is printed only once.
    pub(super) is_general: bool,
}

impl ParseError {
    pub(super) fn new(why: impl Into<String>) -> ParseError {
        ParseError { why: why.into(), ..ParseError::default() }
    }

    pub(super) fn at(self, offset: usize) -> ParseError {
        ParseError { offset: Some(offset), ..self }
    }

    pub(super) fn advise(self, advice: &'static str) -> ParseError {
        ParseError { advice: Some(advice), ..self }
    }

    /// Converts an error that serde_json reported for `piece`, a part of the record that starts at offset
    /// `start`. The line and column in serde_json's message are relative to `piece`, so they are replaced by
    /// an offset into the record.
    fn of_json(error: &serde_json::Error, piece: &str, start: usize) -> ParseError {
        let message = error.to_string();
        let place = format!(" at line {} column {}", error.line(), error.column());
        let why = message.strip_suffix(&place).unwrap_or(&message);
        let why = why.replace("EOF while parsing", "unexpected end of record while parsing");
        let line: usize =
            piece.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
        ParseError::new(why).at(start + line + error.column().saturating_sub(1))
    }
}

/// Parses `KEY<TAB>VALUE`.
pub(super) fn pair(line: &[u8], base64: bool) -> Result<KeyValue, ParseError> {
    let Some(tab) = memchr::memchr(b'\t', line) else {
        return Err(ParseError::new("no tab between key and value"));
    };
    of_bytes(&line[..tab], &line[tab + 1..], base64)
}

/// Extracts a record from the cells of a row.
pub(super) fn row(cells: &Cells, table: &Table, base64: bool) -> Result<KeyValue, ParseError> {
    let (needed, used) = (table.key.max(table.value) + 1, cells.used());
    if cells.len() < needed || used > table.width {
        let (delimiter, width) = (char::from(table.delimiter), table.width);
        return Err(ParseError::new(if used > width {
            let quotes =
                if table.quoted { "; a cell that contains the delimiter must be quoted" } else { "" };
            format!("{used} columns instead of {width}, separated by {delimiter:?}{quotes}")
        } else {
            format!("only {} of {width} columns, separated by {delimiter:?}", cells.len())
        }));
    }
    let expiry =
        table.expiry.map(|column| without_padding(cells.get(column))).filter(|cell| !cell.is_empty());
    let expires = expiry.map(|cell| expiry_time(&String::from_utf8_lossy(cell))).transpose()?;
    Ok(KeyValue { expires, ..of_bytes(cells.get(table.key), cells.get(table.value), base64)? })
}

fn expiry_time(millis: &str) -> Result<SystemTime, ParseError> {
    // pandas writes a column of integers as floats if some of its cells are empty.
    let millis = millis.strip_suffix(".0").unwrap_or(millis);
    let time =
        millis.parse().ok().and_then(|ms| SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms)));
    time.ok_or_else(|| {
        ParseError::new(format!("`{EXPIRY}` must be a whole number of milliseconds since 1970"))
    })
}

fn of_bytes(key: &[u8], value: &[u8], base64: bool) -> Result<KeyValue, ParseError> {
    let bytes = |bytes: &[u8]| {
        if base64 {
            parse_bytes(&String::from_utf8_lossy(bytes), true).map_err(ParseError::new)
        } else {
            Ok(Bytes::copy_from_slice(bytes))
        }
    };
    checked(bytes(key)?, bytes(value)?)
}

fn checked(key: Bytes, value: Bytes) -> Result<KeyValue, ParseError> {
    if key.is_empty() {
        Err(ParseError::new("the key is empty"))
    } else {
        Ok(KeyValue { key, value, expires: None, fields: Vec::new() })
    }
}

/// A JSON record with lower-case field names.
#[derive(Deserialize)]
#[serde(expecting = "an object with the fields \"key\" and \"value\"")]
struct Object<'a> {
    #[serde(borrow, default, deserialize_with = "present")]
    key: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    /// The expiry time, which `starling export` writes for values that expire.
    #[serde(borrow)]
    expires_at_ms: Option<&'a RawValue>,
}

/// Deserialises a field that is present, so that null is distinct from a missing field.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(field).map(Some)
}

/// Advice for objects that are missing `key` or `value`.
const FIELDS: &str = "each record must be an object like {\"key\":\"K\",\"value\":\"V\"}. To split one \
                      large object into records, use jq -c 'to_entries[]' FILE; to rename fields, use jq -c \
                      '{key: .id, value: .price}' FILE";

/// Advice for values that are null.
const NULLS: &str = "to leave out such records, use jq -c 'select(.value != null)' FILE";

/// Binary data in a record. Any other object is stored as JSON text.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Binary {
    base64: String,
}

/// Parses the fields of a map, which start at offset `start` of their record. `expires` is their default.
fn map_fields(raw: &str, start: usize, expires: Option<SystemTime>) -> Result<Vec<Item>, ParseError> {
    const ADVICE: &str = r#"write a map as {"key":"K","fields":[{"name":"N","value":"V"}]}, with strings"#;
    let fields: Vec<FieldJson> =
        serde_json::from_str(raw).map_err(|error| ParseError::of_json(&error, raw, start).advise(ADVICE))?;
    let expires = expires.and_then(starling_text::unix_millis).map(WallTime);
    let item =
        |field: FieldJson| field.into_item().map(|item| Item { expires: item.expires.or(expires), ..item });
    let invalid = |why| ParseError::new(why).at(start);
    let items: Vec<Item> = fields.into_iter().map(item).collect::<Result<_, _>>().map_err(invalid)?;
    // A large map takes several writes, so the nodes would refuse it only after the first had been applied.
    let (bytes, bytes_max) =
        (items.iter().map(Item::size).sum::<usize>(), Limits::default().record_bytes_max);
    if !(1..=LOADED_ENTRIES_MAX).contains(&items.len()) || bytes as u64 > bytes_max {
        return Err(invalid(format!(
            "a map must have 1 to {LOADED_ENTRIES_MAX} values, and at most {bytes_max} bytes"
        )));
    }
    Ok(items)
}

/// Parses `{"key":K,"value":V}` or `{"key":K,"fields":[...]}`, and calls `ignore` with the name of each field
/// that it does not use, and with the record's value.
pub(super) fn object(text: &[u8], mut ignore: impl FnMut(&str, &[u8])) -> Result<KeyValue, ParseError> {
    let text = std::str::from_utf8(text)
        .map_err(|error| ParseError::new("invalid UTF-8").at(error.valid_up_to()))?;
    let wrong = |error: serde_json::Error| ParseError::of_json(&error, text, 0);
    let Object { mut key, mut value, mut expires_at_ms } = serde_json::from_str(text).map_err(wrong)?;
    // This fails for a record written as an array, which has no extra fields anyway.
    let mut others: BTreeMap<String, &RawValue> = serde_json::from_str(text).unwrap_or_default();
    for (wanted, field) in [("key", &mut key), ("value", &mut value), (EXPIRY, &mut expires_at_ms)] {
        let is_wanted = |name: &str| name.eq_ignore_ascii_case(wanted) || wanted == EXPIRY && is_expiry(name);
        if others.remove(wanted).is_none() && field.is_none() {
            *field = others.extract_if(.., |name, _| is_wanted(name)).next().map(|(_, raw)| raw);
        }
    }
    let advice = others.keys().find_map(|name| other_tools::of_container(name)).unwrap_or(FIELDS);
    let missing = |field: &str| {
        let end = text.trim_end().len().saturating_sub(1);
        ParseError::new(format!("missing field `{field}`")).at(end).advise(advice)
    };
    let key = key.ok_or_else(|| missing("key"))?;
    let bytes = |field: &str, raw: &RawValue| {
        let raw = raw.get();
        let start = raw.as_ptr() as usize - text.as_ptr() as usize;
        let wrong =
            |what: &str| ParseError::new(format!("the {field} is {what}, but must be a string")).at(start);
        match raw.as_bytes() {
            [b'"', ..] => match serde_json::from_str::<String>(raw) {
                Ok(string) => Ok(Bytes::from(string)),
                Err(error) => Err(ParseError::of_json(&error, raw, start)),
            },
            [b'{', ..] if let Ok(Binary { base64 }) = serde_json::from_str(raw) => {
                Text::Encoded { base64 }.into_bytes().map_err(|why| ParseError::new(why).at(start))
            }
            [b'{', ..] if field == "key" => Err(wrong("an object")),
            [b'[', ..] if field == "key" => Err(wrong("an array")),
            b"null" if field == "key" => Err(wrong("null")),
            b"null" => Err(ParseError::new("the value is null").at(start).advise(NULLS)),
            // Anything else is stored exactly as written: 12.50 stays 12.50.
            literal => Ok(Bytes::copy_from_slice(literal)),
        }
    };
    let expires = |raw: &RawValue| {
        let start = raw.get().as_ptr() as usize - text.as_ptr() as usize;
        expiry_time(raw.get().trim_matches('"')).map_err(|error| error.at(start))
    };
    let expires = expires_at_ms.filter(|raw| raw.get() != "null").map(expires).transpose()?;
    let record = match value {
        Some(value) => KeyValue { expires, ..checked(bytes("key", key)?, bytes("value", value)?)? },
        None => {
            let raw = others.remove("fields").ok_or_else(|| missing("value"))?.get();
            let fields = map_fields(raw, raw.as_ptr() as usize - text.as_ptr() as usize, expires)?;
            KeyValue { fields, ..checked(bytes("key", key)?, Bytes::new())? }
        }
    };
    others.keys().for_each(|name| ignore(name, &record.value));
    Ok(record)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two(key: &'static str, value: &'static str) -> Result<KeyValue, ParseError> {
        Ok(KeyValue { key: key.into(), value: value.into(), expires: None, fields: Vec::new() })
    }

    #[test]
    fn first_tab_ends_the_key() {
        assert_eq!(pair(b"k\tv\tw", false), two("k", "v\tw"));
        assert_eq!(pair(b"k\t", false), two("k", ""));
        assert_eq!(pair(b"k\t\"v\"", false), two("k", "\"v\""));
        assert!(pair(b"no tab", false).unwrap_err().why.contains("no tab"));
        assert!(pair(b"\tv", false).unwrap_err().why.contains("empty"));
        assert_eq!(pair(b"aw==\tdg==", true), two("k", "v"));
    }

    #[test]
    fn row_must_have_the_columns_of_its_table() {
        let table = Table { delimiter: b',', quoted: true, key: 2, value: 0, width: 3, expiry: None };
        let read = |text: &str| {
            let mut cells = Cells::new(b',', true);
            cells.split(text.as_bytes());
            row(&cells, &table, false)
        };
        assert_eq!(read("12.50,x,price"), two("price", "12.50"));
        assert_eq!(read("12.50,x,price,,"), two("price", "12.50"));
        assert!(read("12.50,x").unwrap_err().why.contains("only 2 of 3 columns"));
        assert!(read("12.50,x,price,y").unwrap_err().why.contains("4 columns instead of 3"));
    }

    #[test]
    fn object_must_have_a_key_and_a_value() {
        let json = |text: &str| object(text.as_bytes(), |_, _| {});
        assert_eq!(json(r#"{"key":"k","value":"v","size":3}"#), two("k", "v"));
        assert_eq!(json(r#"{"KEY":1,"key":"k","value":"v","Value":7,"VALUE":8}"#), two("k", "v"));
        assert_eq!(json(r#"{"Key":"k","VALUE":"v"}"#), two("k", "v"));
        assert_eq!(json(r#"{"key":{"base64":"aw=="},"value":"a\nb"}"#), two("k", "a\nb"));
        assert_eq!(json(r#"{"Key":7,"Value":12.50}"#), two("7", "12.50"));
        assert_eq!(json(r#"{"key":"k","value":true}"#), two("k", "true"));
        assert_eq!(json(r#"{"key":"k","value":{"a": [1.50]}}"#), two("k", r#"{"a": [1.50]}"#));
        assert_eq!(json(r#"{"key":"k","value":["aw=="]}"#), two("k", r#"["aw=="]"#));
        assert_eq!(
            json(r#"{"key":"k","value":{"base64":"aw==","n":1}}"#),
            two("k", r#"{"base64":"aw==","n":1}"#)
        );
        let expires = |text| json(text).unwrap().expires;
        let minute = SystemTime::UNIX_EPOCH + Duration::from_secs(60);
        assert_eq!(expires(r#"{"key":"k","value":"v","expires_at_ms":60000}"#), Some(minute));
        assert_eq!(expires(r#"{"key":"k","value":"v","expires_at_ms":null}"#), None);
        for (text, offset, why) in [
            (r#"{"key":"b","value":"2",}"#, 23, "trailing comma"),
            (r#"{"key":"k"}"#, 10, "missing field `value`"),
            (r#"{"key":"k","value":null}"#, 19, "the value is null"),
            (r#"{"key":{"a":1},"value":"v"}"#, 7, "the key is an object, but must be a string"),
            (r#"{"key":"k","value":"\ud800"}"#, 26, "hex escape"),
            ("{\"key\":\"k\",\n \"value\":x}", 21, "expected value"),
            (r#"{"key":"k","#, 10, "unexpected end of record while parsing a value"),
            (r#"{"key":"k","value":"v","expires_at_ms":"soon"}"#, 39, "whole number of milliseconds"),
            ("7", 0, "an object with the fields"),
        ] {
            let fault = json(text).unwrap_err();
            assert!(fault.why.contains(why), "{text}: {fault:?}");
            assert_eq!(fault.offset, Some(offset), "{text}: {fault:?}");
            assert!(!fault.why.contains("line 1") && !fault.why.contains("untagged"), "{fault:?}");
        }
        assert!(json(r#"{"key":"","value":"v"}"#).unwrap_err().why.contains("empty"));
    }
}
