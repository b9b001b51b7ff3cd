//! Redis's rules for converting between replies and Lua values.
//!
//! Tables are read without their metamethods, so no script code runs during a conversion.

use bytes::Bytes;
use mlua::{Error as LuaError, IntoLua, Lua, Table, Value};

use super::budget::Budget;
use crate::error::Error;
use crate::limits::NESTING_MAX;
use crate::resp::{Reply, format_float};

/// Longer status and error texts are truncated.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// Converts an argument of `redis.call`. Returns `None` unless it is a string or a number.
pub(super) fn to_argument(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(string) => Some(Bytes::copy_from_slice(&string.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => Some(format_float(*number).into()),
        _ => None,
    }
}

/// Converts the result of `redis.call`. Scripts always see RESP2.
pub(super) fn to_lua(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    match reply {
        Reply::Status(text) => lua.create_table_from([("ok", &*text)]).map(Value::Table),
        Reply::Error(Error(text)) => lua.create_table_from([("err", &*text)]).map(Value::Table),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Bulk(bytes) | Reply::Double(bytes) => lua.create_string(bytes).map(Value::String),
        Reply::Null | Reply::NullArray => false.into_lua(lua),
        Reply::Array(items) | Reply::Map(items) | Reply::Pairs(items) | Reply::Set(items) => {
            let table = lua.create_table()?;
            items.into_iter().try_for_each(|item| table.raw_push(to_lua(lua, item)?))?;
            Ok(Value::Table(table))
        }
    }
}

/// Converts a script's result. Numbers are truncated, and an array ends at its first `nil`.
pub(super) fn to_reply(value: &Value, budget: &Budget, depth: usize) -> mlua::Result<Reply> {
    let reply = match value {
        Value::Boolean(true) => Reply::Integer(1),
        Value::Integer(number) => Reply::Integer(*number),
        Value::Number(number) => Reply::Integer(*number as i64),
        Value::String(_) => to_argument(value).into(),
        Value::Table(table) if let Some(text) = message(table, "err")? => Reply::Error(Error(text.into())),
        Value::Table(table) if let Some(text) = message(table, "ok")? => Reply::Status(text.into()),
        Value::Table(_) if depth == NESTING_MAX => {
            return Err(LuaError::runtime("its result is nested too deeply"));
        }
        Value::Table(table) => {
            budget.charge_bytes(0)?;
            return table_to_reply(table, budget, depth + 1);
        }
        _ => Reply::Null,
    };
    budget.charge_bytes(reply.size())?;
    Ok(reply)
}

/// A table is an array, unless it has a field that names another type. Big numbers and verbatim strings are
/// sent as ordinary strings.
fn table_to_reply(table: &Table, budget: &Budget, depth: usize) -> mlua::Result<Reply> {
    let convert = |value: Value| to_reply(&value, budget, depth);
    let field = |name: &str| table.raw_get::<Value>(name);
    match field("double")? {
        Value::Integer(number) => return Ok(Reply::double(number as f64)),
        Value::Number(number) => return Ok(Reply::double(number)),
        _ => {}
    }
    if let digits @ Value::String(_) = field("big_number")? {
        return convert(digits);
    }
    if let Value::Table(verbatim) = field("verbatim_string")? {
        return convert(verbatim.raw_get("string")?);
    }
    let mut items = Vec::new();
    if let Value::Table(map) = field("map")? {
        for pair in map.pairs() {
            let (key, value) = pair?;
            items.extend([convert(key)?, convert(value)?]);
        }
        return Ok(Reply::Map(items));
    }
    if let Value::Table(set) = field("set")? {
        return set
            .pairs::<Value, Value>()
            .map(|pair| convert(pair?.0))
            .collect::<mlua::Result<_>>()
            .map(Reply::Set);
    }
    table.sequence_values().map(|item| convert(item?)).collect::<mlua::Result<_>>().map(Reply::Array)
}

fn message(table: &Table, field: &str) -> mlua::Result<Option<String>> {
    let Value::String(text) = table.raw_get(field)? else { return Ok(None) };
    let text = text.as_bytes();
    Ok(Some(String::from_utf8_lossy(&text[..text.len().min(MESSAGE_BYTES_MAX)]).into_owned()))
}

/// An error's own message, without the context and the traceback that `mlua` adds.
pub(super) fn root_cause(error: &LuaError) -> String {
    match error {
        LuaError::CallbackError { cause, .. } => root_cause(cause),
        LuaError::RuntimeError(message)
        | LuaError::MemoryError(message)
        | LuaError::SyntaxError { message, .. } => message.lines().next().unwrap_or_default().to_owned(),
        other => other.to_string(),
    }
}
