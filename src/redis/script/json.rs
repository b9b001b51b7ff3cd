//! `cjson.encode` and `cjson.decode`.

use mlua::{Error, Lua, Result, Table, Value};
use serde_json::Value as Json;

use super::budget::Budget;
use crate::limits::NESTING_MAX;
use crate::resp::split_exponent;

/// Parsed JSON is many times larger than its text, so it costs more than a copy.
const STEPS_PER_BYTE: usize = 2;
const SIGNIFICANT_DIGITS: i32 = 14;
/// A longer array may have gaps in at most half of its positions.
const SPARSE_ARRAY_MAX: i64 = 10;

pub(super) fn decode(lua: &Lua, text: &[u8], budget: &Budget) -> Result<Value> {
    budget.charge(text.len() * STEPS_PER_BYTE)?;
    let json =
        serde_json::from_slice(text).map_err(|error| Error::runtime(format!("invalid JSON: {error}")))?;
    to_lua(lua, json, budget)
}

fn to_lua(lua: &Lua, json: Json, budget: &Budget) -> Result<Value> {
    budget.charge(1)?;
    Ok(match json {
        Json::Null => Value::NULL,
        Json::Bool(flag) => Value::Boolean(flag),
        Json::Number(number) => Value::Number(number.as_f64().unwrap_or(f64::NAN)),
        Json::String(text) => Value::String(lua.create_string(text)?),
        Json::Array(items) => {
            let table = lua.create_table()?;
            items.into_iter().try_for_each(|item| table.raw_push(to_lua(lua, item, budget)?))?;
            Value::Table(table)
        }
        Json::Object(fields) => {
            let table = lua.create_table()?;
            fields
                .into_iter()
                .try_for_each(|(name, item)| table.raw_set(name, to_lua(lua, item, budget)?))?;
            Value::Table(table)
        }
    })
}

/// Produces the same bytes as `cjson`, because scripts compare and hash the result. `serde_json` formats numbers
/// and slashes differently, and accepts only UTF-8.
pub(super) fn encode(value: &Value, budget: &Budget) -> Result<Vec<u8>> {
    let mut encoder = Encoder { text: Vec::new(), budget };
    encoder.value(value, 0)?;
    Ok(encoder.text)
}

struct Encoder<'a> {
    text: Vec<u8>,
    budget: &'a Budget,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.budget.charge(size_of::<Json>() + value.as_string().map_or(0, |text| text.as_bytes().len()))?;
        match value {
            Value::Nil | Value::LightUserData(_) => self.text.extend(b"null"),
            Value::Boolean(flag) => self.text.extend(flag.to_string().bytes()),
            Value::Integer(number) => self.text.extend(format_number(*number as f64)?.bytes()),
            Value::Number(number) => self.text.extend(format_number(*number)?.bytes()),
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Table(table) if depth < NESTING_MAX => self.table(table, depth + 1)?,
            Value::Table(_) => return Err(Error::runtime("cannot encode JSON that is nested so deeply")),
            other => return Err(Error::runtime(format!("cannot encode this {} as JSON", other.type_name()))),
        }
        Ok(())
    }

    fn string(&mut self, text: &[u8]) {
        self.text.push(b'"');
        for &byte in text {
            match byte {
                b'"' | b'\\' | b'/' => self.text.extend([b'\\', byte]),
                8..=10 | 12 | 13 => self.text.extend([b'\\', b"btn-fr"[usize::from(byte - 8)]]),
                0..32 | 127 => self.text.extend(format!("\\u{byte:04x}").bytes()),
                _ => self.text.push(byte),
            }
        }
        self.text.push(b'"');
    }

    /// A table is an array if it has keys and all of them are positive integers.
    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let shape = table.pairs::<Value, Value>().try_fold((0, 0), |(length, count), pair| match pair {
            Ok((Value::Integer(index @ 1..), _)) => Some((index.max(length), count + 1)),
            _ => None,
        });
        if let Some((length @ 1.., count)) = shape {
            if length > SPARSE_ARRAY_MAX.max(2 * count) {
                return Err(Error::runtime("Cannot serialise table: excessively sparse array"));
            }
            for index in 1..=length {
                self.text.push(if index == 1 { b'[' } else { b',' });
                self.value(&table.raw_get(index)?, depth)?;
            }
            self.text.push(b']');
            return Ok(());
        }
        self.text.push(b'{');
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (name, value) = pair?;
            self.text.extend((index > 0).then_some(b','));
            match name {
                Value::String(_) => self.value(&name, depth)?,
                Value::Integer(number) => self.string(format_number(number as f64)?.as_bytes()),
                Value::Number(number) => self.string(format_number(number)?.as_bytes()),
                _ => return Err(Error::runtime("Cannot serialise table key: must be a number or string")),
            }
            self.text.push(b':');
            self.value(&value, depth)?;
        }
        self.text.push(b'}');
        Ok(())
    }
}

/// C's `%.14g`.
fn format_number(number: f64) -> Result<String> {
    let scientific = format!("{number:.*e}", SIGNIFICANT_DIGITS as usize - 1);
    let (mantissa, exponent) = split_exponent(&scientific)
        .ok_or_else(|| Error::runtime("Cannot serialise number: must not be NaN or Inf"))?;
    // Rust prints no trailing zeros, and never adds digits to a number this short.
    let shortest = |text: &str| text.parse::<f64>().unwrap_or(number);
    Ok(if (-4..SIGNIFICANT_DIGITS).contains(&exponent) {
        shortest(&scientific).to_string()
    } else {
        format!("{}e{exponent:+03}", shortest(mantissa))
    })
}
