//! `cjson.encode` and `cjson.decode`.

use mlua::{Error, Lua, Result, Table, Value};
use serde_json::Value as Json;

use super::budget::Budget;
use crate::limits::NESTING_MAX;

/// Parsed JSON is many times larger than its text, so it costs more than a copy.
const STEPS_PER_BYTE: usize = 2;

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

pub(super) fn encode(value: &Value, budget: &Budget) -> Result<String> {
    Ok(to_json(value, budget, 0)?.to_string())
}

fn to_json(value: &Value, budget: &Budget, depth: usize) -> Result<Json> {
    budget.charge(size_of::<Json>() + value.as_string().map_or(0, |text| text.as_bytes().len()))?;
    Ok(match value {
        Value::Nil | Value::LightUserData(_) => Json::Null,
        Value::Boolean(flag) => Json::from(*flag),
        Value::Integer(number) => Json::from(*number),
        Value::Number(number) if number.is_finite() => Json::from(*number),
        Value::String(text) => Json::from(&*text.to_str()?),
        Value::Table(table) if depth < NESTING_MAX => table_to_json(table, budget, depth + 1)?,
        Value::Table(_) => return Err(Error::runtime("cannot encode JSON that is nested so deeply")),
        other => return Err(Error::runtime(format!("cannot encode this {} as JSON", other.type_name()))),
    })
}

/// A table is an array if it has keys and all of them are positive integers.
fn table_to_json(table: &Table, budget: &Budget, depth: usize) -> Result<Json> {
    let length = table.pairs::<Value, Value>().try_fold(0, |length, pair| match pair {
        Ok((Value::Integer(index @ 1..), _)) => Some(index.max(length)),
        _ => None,
    });
    if let Some(length @ 1..) = length {
        return (1..=length).map(|index| to_json(&table.raw_get(index)?, budget, depth)).collect();
    }
    let fields = table.pairs::<String, Value>().map(|pair| {
        let (name, value) = pair?;
        budget.charge(name.len())?;
        Ok((name, to_json(&value, budget, depth)?))
    });
    fields.collect()
}
