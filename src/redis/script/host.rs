//! The Rust functions that `sandbox.lua` calls, and the state that they share during one run.

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use mlua::{AppDataRef, IntoLua, IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value};
use starling_client::{Role, Scope};

use super::budget::Budget;
use super::cache::sha1_hex;
use super::{Invocation, convert, json, pattern};
use crate::access::{check_role, check_scope};
use crate::commands::{Command, Kind, REDIS_VERSION};
use crate::error::{Error, Result};
use crate::resp::{Reply, Request};
use crate::view::View;

/// The only way that Lua 5.1's `pcall` reports a failed allocation.
const OUT_OF_MEMORY: &str = "not enough memory";

pub(super) struct Run {
    pub(super) budget: Budget,
    pub(super) view: RefCell<View>,
    /// Whether a call was refused because of its keys.
    pub(super) has_refused_keys: Cell<bool>,
    role: Role,
    scope: Scope,
    is_read_only: bool,
    random_state: Cell<u64>,
}

impl Run {
    pub(super) fn new(invocation: &Invocation, view: View) -> Run {
        Run {
            budget: Budget::new(),
            view: RefCell::new(view),
            has_refused_keys: Cell::new(false),
            role: invocation.role,
            scope: invocation.scope.clone(),
            is_read_only: invocation.is_read_only,
            random_state: Cell::new(invocation.seed),
        }
    }

    pub(super) fn current(lua: &Lua) -> AppDataRef<'_, Run> {
        lua.app_data_ref().expect("script code is executed only during a run")
    }

    fn execute(&self, words: Vec<Bytes>) -> Result<Reply> {
        let request = Request::from_words(words).ok_or(Error::fixed("ERR redis.call needs a command"))?;
        let command = Command::find(&request)?;
        check_role(self.role, command)?;
        if self.is_read_only && command.writes() {
            return Err(Error::generic("Write commands are not allowed from read-only scripts."));
        }
        let (view, arguments) = (&mut *self.view.borrow_mut(), &request.arguments);
        let in_scope = |name| check_scope(&self.scope, &view.database.namespace, name);
        let checked = command.key_names(arguments).try_for_each(in_scope);
        if checked.is_err() || matches!(command.kind, Kind::Keyspace(_)) {
            self.has_refused_keys.set(true);
        }
        checked.and_then(|()| command.apply(view, arguments))
    }
}

pub(super) fn functions(lua: &Lua) -> mlua::Result<Table> {
    let host = lua.create_table_from([
        ("command", lua.create_function(command)?),
        ("caught", lua.create_function(caught)?),
        ("charge", lua.create_function(|lua, steps: u32| Run::current(lua).budget.charge(steps as usize))?),
        ("search", lua.create_function(search)?),
        ("search_plain", lua.create_function(search_plain)?),
        ("random", lua.create_function(random)?),
        ("randomseed", lua.create_function(randomseed)?),
        ("sha1hex", lua.create_function(sha1hex)?),
        ("json_encode", lua.create_function(json_encode)?),
        ("json_decode", lua.create_function(json_decode)?),
    ])?;
    host.raw_set("json_null", Value::NULL)?;
    host.raw_set("redis_version", REDIS_VERSION)?;
    let parts = REDIS_VERSION.split('.').filter_map(|part| part.parse::<u32>().ok());
    host.raw_set("redis_version_number", parts.fold(0, |number, part| number << 8 | part))?;
    Ok(host)
}

/// Runs a command, and returns its reply or an error table. The words arrive in a table because `mlua` can
/// hold only a few thousand Lua values at once.
fn command(lua: &Lua, (words, count): (Table, usize)) -> mlua::Result<Value> {
    let run = Run::current(lua);
    let mut copied = Vec::new();
    for index in 1..=count {
        let Some(word) = convert::to_argument(&words.raw_get(index)?) else {
            return convert::to_lua(
                lua,
                Reply::Error(Error::generic("Command arguments must be strings or integers")),
            );
        };
        run.budget.charge_bytes(word.len())?;
        copied.push(word);
    }
    let reply = Reply::from(run.execute(copied));
    run.budget.charge_bytes(reply.size())?;
    convert::to_lua(lua, reply)
}

/// Sees every error that `pcall` catches. Raises it again if it is due to a limit, and otherwise returns it
/// as an ordinary Lua value.
fn caught(lua: &Lua, error: Value) -> mlua::Result<Value> {
    let budget = &Run::current(lua).budget;
    let error = match error {
        Value::Error(error) => convert::root_cause(&error).into_lua(lua)?,
        other => other,
    };
    if error.as_string().is_some_and(|message| *message == OUT_OF_MEMORY) {
        budget.exceed("memory");
    }
    budget.check().map(|()| error)
}

/// Returns what `string.find` does: the first and the last position of the match, then its captures.
fn search(lua: &Lua, (text, pattern, offset): (LuaString, LuaString, usize)) -> mlua::Result<MultiValue> {
    let (text, budget) = (text.as_bytes(), &Run::current(lua).budget);
    let Some((range, captures)) = pattern::search(&text, &pattern.as_bytes(), offset, budget)? else {
        return Value::Nil.into_lua_multi(lua);
    };
    let mut results = (range.start + 1, range.end).into_lua_multi(lua)?;
    for capture in captures {
        results.push_back(if capture.is_position {
            (capture.range.start + 1).into_lua(lua)?
        } else {
            Value::String(lua.create_string(&text[capture.range])?)
        });
    }
    Ok(results)
}

/// A substring search in linear time. Lua's own is quadratic.
fn search_plain(
    lua: &Lua,
    (text, wanted, offset): (LuaString, LuaString, usize),
) -> mlua::Result<MultiValue> {
    let (text, wanted) = (text.as_bytes(), wanted.as_bytes());
    match text.get(offset..).and_then(|rest| memchr::memmem::find(rest, &wanted)) {
        Some(start) => (offset + start + 1, offset + start + wanted.len()).into_lua_multi(lua),
        None => Value::Nil.into_lua_multi(lua),
    }
}

/// A number in [0, 1). Lua's own generator is C's `rand`, whose state is shared by the whole process.
fn random(lua: &Lua, (): ()) -> mlua::Result<f64> {
    let state = &Run::current(lua).random_state;
    state.update(|state| BuildHasherDefault::<DefaultHasher>::new().hash_one(state));
    Ok((state.get() >> 11) as f64 / (1_u64 << 53) as f64)
}

fn randomseed(lua: &Lua, seed: f64) -> mlua::Result<()> {
    Run::current(lua).random_state.set(seed.to_bits());
    Ok(())
}

fn sha1hex(lua: &Lua, text: LuaString) -> mlua::Result<String> {
    let text = text.as_bytes();
    Run::current(lua).budget.charge_bytes(text.len())?;
    Ok(sha1_hex(&text))
}

fn json_encode(lua: &Lua, value: Value) -> mlua::Result<LuaString> {
    lua.create_string(json::encode(&value, &Run::current(lua).budget)?)
}

fn json_decode(lua: &Lua, text: LuaString) -> mlua::Result<Value> {
    json::decode(lua, &text.as_bytes(), &Run::current(lua).budget)
}
