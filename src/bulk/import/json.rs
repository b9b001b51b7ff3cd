//! Reads JSON objects: one per line, concatenated, or in an array.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::Result as IoResult;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use starling_core::causality::{Item, LOADED_ENTRIES_MAX};
use starling_core::config::Limits;
use starling_core::time::WallTime;
use starling_text::map::FieldJson;
use starling_text::{parse_bytes, parse_context, unix_millis};

use super::expiry::{self, is_expiry, suggests_expiry};
use super::options::Options;
use super::other_tools;
use super::record::{Fault, KeyValue, excerpt};
use super::records::{BYTE_ORDER_MARK, Parser, Warn, too_long};
use super::window::{RECORD_BYTES_MAX, Window};

const FIELDS: &str = "each record must be an object like {\"key\":\"K\",\"value\":\"V\"}. To split one large object \
    into records, use jq -c 'to_entries[]' FILE; to rename fields, use jq -c '{key: .id, value: .price}' FILE";

const NULLS: &str = "to leave out such records, use jq -c 'select(.value != null)' FILE";

const MAP: &str = r#"write a map as {"key":"K","fields":[{"name":"N","value":"V"}]}, with strings"#;

const LIST: &str = "to store a list as one value, name its field `value`";

pub(super) struct JsonParser {
    pub(super) window: Window,
    pub(super) is_in_array: bool,
}

impl Parser for JsonParser {
    fn window(&mut self) -> &mut Window {
        &mut self.window
    }

    fn split(&mut self) -> IoResult<Option<Result<usize, Fault>>> {
        let window = &mut self.window;
        loop {
            match window.text().first().copied() {
                Some(b'[') if !self.is_in_array => self.is_in_array = true,
                Some(b']') if self.is_in_array => self.is_in_array = false,
                Some(b',' | b' ' | b'\t' | b'\r' | b'\n') => {}
                // Each of several concatenated files may begin with a byte-order mark.
                Some(byte) if BYTE_ORDER_MARK.contains(&byte) => {}
                Some(_) => break,
                None if window.more()? => continue,
                None => {
                    let fault = Fault::new("end of file inside the array; the file may be truncated");
                    return Ok(self.is_in_array.then(|| Err(fault.fatal_if(true))));
                }
            }
            window.consume(1);
        }
        let fault = loop {
            let (text, length) = (window.text(), window.text().len());
            if text[0] != b'{' {
                break Fault::new("expected an object").at(0).advise(FIELDS);
            }
            let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
            let Some(Err(error)) = values.next() else { return Ok(Some(Ok(values.byte_offset()))) };
            let mut fault = syntax_fault(&error, text, 0);
            if fault.why == "key must be a string" && fault.offset.is_some_and(|at| text[at] == b'}') {
                fault.why = "trailing comma".to_owned();
            }
            // A number that the buffer cuts off is reported as invalid, not as incomplete.
            if !error.is_eof() && fault.offset < Some(length - 1) {
                break fault;
            }
            // Parse again once the text has doubled, or ends with a line, after which a pipe may pause.
            while window.more()? && window.text().len() < 2 * length && !window.text().ends_with(b"\n") {}
            if window.text().len() == length {
                break if length > RECORD_BYTES_MAX { too_long() } else { fault };
            }
        };
        // The next record can be found only if each has its own line. A truncated line fails within the next two.
        let reach = window.locate(fault.offset.unwrap_or(usize::MAX)).0 - window.locate(0).0;
        if self.is_in_array || reach > 2 {
            return Ok(Some(Err(fault.fatal_if(true))));
        }
        let length = window.line_length()?;
        let line = window.text()[..length].trim_ascii_end();
        Ok(Some(Err(match fault.offset {
            _ if line == b"{" => fault.fatal_if(true),
            Some(at) if at >= line.len() => Fault::new("unexpected end of record"),
            _ => fault,
        })))
    }

    fn parse(&mut self, length: usize, options: &Options, _: Warn) -> Result<Option<KeyValue>, Fault> {
        let text = &self.window.text()[..length];
        let mut reader = serde_json::Deserializer::from_slice(text);
        let object = reader.deserialize_map(Object { text, fields: Vec::new() });
        object.map_err(|error| syntax_fault(&error, text, 0))?.into_record(options).map(Some)
    }
}

/// Converts serde_json's error for `piece`, which starts at offset `start` of its record.
fn syntax_fault(error: &serde_json::Error, piece: &[u8], start: usize) -> Fault {
    let message = error.to_string().replace("EOF while", "unexpected end of record while");
    let why = message.rsplit_once(" at line ").map_or(&*message, |(why, _)| why);
    let line = memchr::memchr_iter(b'\n', piece).take(error.line().saturating_sub(1)).last();
    let offset = line.map_or(0, |at| at + 1) + error.column();
    // The message may quote a value of any length.
    Fault::new(&why[..why.floor_char_boundary(200)]).at(start + offset.saturating_sub(1))
}

/// Binary data in a record. Any other object is stored as JSON text.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Binary {
    base64: String,
}

impl Binary {
    fn of(raw: &RawValue) -> Option<Binary> {
        // serde would also read the struct from a list of one string.
        raw.get().starts_with('{').then(|| serde_json::from_str(raw.get()).ok())?
    }
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

/// The text of a record, and those of its fields that have not been used yet.
struct Object<'a> {
    text: &'a [u8],
    fields: Vec<(Name<'a>, &'a RawValue)>,
}

impl<'a> Visitor<'a> for Object<'a> {
    type Value = Object<'a>;

    fn expecting(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(mut self, mut map: M) -> Result<Object<'a>, M::Error> {
        while let Some(field) = map.next_entry()? {
            self.fields.push(field);
        }
        Ok(self)
    }
}

impl<'a> Object<'a> {
    fn into_record(mut self, options: &Options) -> Result<KeyValue, Fault> {
        let key = self.take("key").ok_or_else(|| self.missing("key"))?;
        if key.get().starts_with(['{', '[', 'n']) && Binary::of(key).is_none() {
            return Err(Fault::new("the key must be a string").at(self.offset(key)));
        }
        let mut record = KeyValue { key: self.bytes(key)?, ..KeyValue::default() };
        let (value, expiry) = (self.take("value"), self.take("expires_at_ms"));
        match value {
            Some(value) => (record.value, record.expires) = (self.bytes(value)?, self.expiry(expiry)?),
            None => record.items = self.items(expiry)?,
        }
        if let [Item { field: None, value, expires }] = &record.items[..] {
            record.value = value.clone();
            record.expires = expires.map(|at| SystemTime::UNIX_EPOCH + Duration::from_millis(at.0));
            record.items.clear();
        }
        let written = value.map_or("", RawValue::get);
        let of_field = |(name, _): &(Name, _)| other_tools::of_field(&name.0, written);
        let other_tool = other_tools::of_value(written.as_bytes()).or(self.fields.iter().find_map(of_field));
        if let Some(why) = other_tool.filter(|_| !options.verbatim) {
            return Err(Fault::foreign(why));
        }
        let extra = self.fields.iter().filter(|(_, raw)| !options.ignore_extra && raw.get() != "null");
        let mut names = extra.map(|(name, _)| name.0.as_bytes());
        let (name, advice) = match (names.clone().find(|name| suggests_expiry(name)), names.next()) {
            (Some(name), _) => (name, expiry::CONVERT),
            (None, Some(name)) => (name, "to leave out extra fields, pass --ignore-extra"),
            (None, None) => return Ok(record),
        };
        Err(Fault::new(format!("the field {} would be lost", excerpt(name))).advise(advice).general())
    }

    /// Reads the `fields` of a map, or the `values` of a key with siblings.
    fn items(&mut self, expiry: Option<&'a RawValue>) -> Result<Vec<Item>, Fault> {
        let wall_time = |expires: Option<_>| expires.and_then(unix_millis).map(WallTime);
        let mut items = Vec::new();
        let has_context = self.take_context();
        if let Some(raw) = self.take("fields") {
            // `export --siblings` repeats a map's values in `values`.
            self.fields.retain(|(name, _)| !has_context || name.0 != "values");
            let expires = wall_time(self.expiry(expiry)?);
            for field in self.read::<Vec<&RawValue>>(raw).map_err(|fault| fault.advise(MAP))? {
                if !field.get().starts_with('{') {
                    return Err(Fault::new("expected an object").at(self.offset(field)).advise(MAP));
                }
                let field: FieldJson = self.read(field).map_err(|fault| fault.advise(MAP))?;
                let item = field.into_item().map_err(|why| Fault::new(why).at(self.offset(raw)))?;
                items.push(Item { expires: item.expires.or(expires), ..item });
            }
        } else {
            let values = self.take_values(if has_context { 1 } else { 2 })?;
            let times: Vec<Option<&RawValue>> = match expiry.filter(|raw| raw.get() != "null") {
                Some(raw) if raw.get().starts_with('[') => self.read(raw)?,
                Some(raw) => vec![Some(raw)],
                None => vec![None; values.len()],
            };
            if times.len() != values.len() {
                return Err(Fault::new("`expires_at_ms` must be a list with one entry for each of `values`"));
            }
            for (value, time) in values.into_iter().zip(times) {
                let expires = wall_time(self.expiry(time)?);
                items.push(Item { field: None, value: self.bytes(value)?, expires });
            }
            if BTreeSet::from_iter(items.iter().map(|item| &item.value)).len() < items.len() {
                return Err(
                    Fault::new("`values` repeats a value, but a key's siblings are distinct").advise(LIST)
                );
            }
        }
        // A large record takes several writes, so the nodes would refuse it only after the first had been applied.
        let max = Limits::default().record_bytes_max as usize;
        if !(1..=LOADED_ENTRIES_MAX).contains(&items.len()) || max < items.iter().map(Item::size).sum() {
            let why = format!("a key must have 1 to {LOADED_ENTRIES_MAX} values, and at most {max} bytes");
            return Err(Fault::new(why));
        }
        Ok(items)
    }

    /// Removes `values`, provided that it is exactly as an export writes it. Any other list is not meant as siblings.
    fn take_values(&mut self, count_min: usize) -> Result<Vec<&'a RawValue>, Fault> {
        let is_exact = self.fields.iter().any(|(name, _)| name.0 == "values");
        let raw = self.take("values").ok_or_else(|| self.missing("value"))?;
        let is_bytes = |raw: &&RawValue| raw.get().starts_with('"') || Binary::of(raw).is_some();
        match self.read::<Vec<&RawValue>>(raw) {
            Ok(values) if is_exact && values.len() >= count_min && values.iter().all(is_bytes) => Ok(values),
            _ => {
                let why = "`values`, in lower case, holds the siblings of an exported key, and must list two or more \
                           strings or base64 objects";
                Err(Fault::new(why).at(self.offset(raw)).advise(LIST))
            }
        }
    }

    /// Removes the causal context that `export --siblings` writes, and returns whether there was one.
    fn take_context(&mut self) -> bool {
        let is_context = |text: String| parse_context(&text).is_ok_and(|context| context.peek().is_some());
        let mut fields = self.fields.iter();
        let at = fields.position(|(name, raw)| name.0 == "context" && self.read(raw).is_ok_and(is_context));
        at.map(|at| self.fields.remove(at)).is_some()
    }

    /// Removes a field, preferring the exact spelling of its name.
    fn take(&mut self, wanted: &str) -> Option<&'a RawValue> {
        let names = || self.fields.iter().map(|(name, _)| &*name.0);
        let is_similar = |name: &str| {
            name.eq_ignore_ascii_case(wanted) || wanted == "expires_at_ms" && is_expiry(name.as_bytes())
        };
        let at = names().position(|name| name == wanted).or_else(|| names().position(is_similar))?;
        Some(self.fields.remove(at).1)
    }

    fn missing(&self, field: &str) -> Fault {
        let advice = self.fields.iter().find_map(|(name, _)| other_tools::of_container(&name.0));
        Fault::new(format!("missing field `{field}`")).advise(advice.unwrap_or(FIELDS))
    }

    fn offset(&self, raw: &RawValue) -> usize {
        raw.get().as_ptr().addr() - self.text.as_ptr().addr()
    }

    fn read<T: Deserialize<'a>>(&self, raw: &'a RawValue) -> Result<T, Fault> {
        let text = raw.get();
        serde_json::from_str(text).map_err(|error| syntax_fault(&error, text.as_bytes(), self.offset(raw)))
    }

    fn bytes(&self, raw: &'a RawValue) -> Result<Bytes, Fault> {
        match raw.get().as_bytes() {
            [b'"', ..] => self.read::<String>(raw).map(Bytes::from),
            _ if let Some(Binary { base64 }) = Binary::of(raw) => {
                parse_bytes(&base64, true).map_err(|why| Fault::new(why).at(self.offset(raw)))
            }
            b"null" => Err(Fault::new("the value is null").at(self.offset(raw)).advise(NULLS)),
            // Anything else is stored exactly as written: 12.50 stays 12.50.
            literal => Ok(Bytes::copy_from_slice(literal)),
        }
    }

    fn expiry(&self, raw: Option<&RawValue>) -> Result<Option<SystemTime>, Fault> {
        let Some(raw) = raw.filter(|raw| raw.get() != "null") else { return Ok(None) };
        expiry::parse(raw.get().trim_matches('"').as_bytes()).map_err(|fault| fault.at(self.offset(raw)))
    }
}
