//! One Lua interpreter per thread. It is reused, because creating one costs much more than a typical script;
//! `sandbox.lua` keeps the runs apart.

use std::cell::Cell;
use std::collections::HashMap;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, VmState};

use super::budget::CHECK_INTERVAL;
use super::cache::Script;
use super::host::{self, Run};
use super::{Invocation, convert};
use crate::error::{Error, Result};
use crate::limits::{CACHED_SCRIPTS_MAX, SCRIPT_MEMORY_BYTES_MAX};
use crate::resp::Reply;
use crate::view::View;

/// An interpreter is replaced once its heap is larger than this, so that garbage from earlier runs takes
/// little of a script's memory.
const IDLE_MEMORY_BYTES_MAX: usize = 2 << 20;

thread_local! {
    static IDLE: Cell<Option<Interpreter>> = const { Cell::new(None) };
}

struct Interpreter {
    lua: Lua,
    /// The function that `sandbox.lua` returns.
    sandbox: Function,
    /// Compiled scripts by digest.
    compiled: HashMap<String, Function>,
}

pub(super) fn check_syntax(script: &Script) -> Result<()> {
    with_interpreter(|interpreter| interpreter.compile(script).map(drop))
        .map_err(|cause| Error::generic(format!("Error compiling script (new function): {cause}")))
}

pub(super) fn run(invocation: &Invocation, view: &mut View) -> Result<Reply> {
    with_interpreter(|interpreter| interpreter.run(invocation, view))
        .map_err(|cause| Error::generic(format!("the script was stopped and changed nothing: {cause}")))
}

/// Lends out this thread's interpreter. One that has failed is not used again.
fn with_interpreter<T>(
    work: impl FnOnce(&mut Interpreter) -> mlua::Result<T>,
) -> std::result::Result<T, String> {
    let describe = |error| convert::root_cause(&error);
    let mut interpreter = IDLE.take().map_or_else(Interpreter::new, Ok).map_err(describe)?;
    let result = work(&mut interpreter).map_err(describe)?;
    if interpreter.lua.used_memory() <= IDLE_MEMORY_BYTES_MAX
        && interpreter.compiled.len() <= CACHED_SCRIPTS_MAX
    {
        IDLE.set(Some(interpreter));
    }
    Ok(result)
}

impl Interpreter {
    fn new() -> mlua::Result<Interpreter> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())?;
        let sandbox =
            compile(&lua, "@sandbox", include_bytes!("sandbox.lua"))?.call(host::functions(&lua)?)?;
        lua.set_memory_limit(SCRIPT_MEMORY_BYTES_MAX)?;
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(CHECK_INTERVAL as u32), |lua, _| {
            Run::current(lua).budget.charge(CHECK_INTERVAL).map(|()| VmState::Continue)
        })?;
        Ok(Interpreter { lua, sandbox, compiled: HashMap::new() })
    }

    fn compile(&mut self, script: &Script) -> mlua::Result<Function> {
        if let Some(function) = self.compiled.get(&script.digest) {
            return Ok(function.clone());
        }
        let function = compile(&self.lua, "@user_script", &script.source)?;
        self.compiled.insert(script.digest.clone(), function.clone());
        Ok(function)
    }

    fn run(&mut self, invocation: &Invocation, view: &mut View) -> mlua::Result<Reply> {
        let script = self.compile(&invocation.script)?;
        self.lua.set_app_data(Run::new(invocation, std::mem::take(view)));
        let run = Run::current(&self.lua);
        let next_seed = fastrand::u64(..);
        fastrand::seed(invocation.seed);
        let result = self.call(script, invocation, &run);
        fastrand::seed(next_seed);
        *view = run.view.take();
        // Redis would have run the whole script, so its first half must not take effect alone.
        if run.has_refused_keys.get() && matches!(result, Ok(Reply::Error(_))) {
            view.discard_draft();
        }
        result
    }

    fn call(&self, script: Function, invocation: &Invocation, run: &Run) -> mlua::Result<Reply> {
        let array = |words: &[Bytes]| {
            let table = self.lua.create_table()?;
            for word in words {
                run.budget.charge_bytes(word.len())?;
                table.raw_push(LuaString::wrap(word))?;
            }
            mlua::Result::Ok(table)
        };
        let result = self.sandbox.call((script, array(&invocation.keys)?, array(&invocation.arguments)?))?;
        convert::to_reply(&result, &run.budget, 0)
    }
}

/// Compiles source text. Bytecode is refused, because Lua does not verify it and it could corrupt memory.
fn compile(lua: &Lua, name: &str, source: &[u8]) -> mlua::Result<Function> {
    // Lua 5.1's parser holds the chunk name without protecting it from the garbage collector.
    lua.gc_stop();
    let function = lua.load(source).set_name(name).set_mode(ChunkMode::Text).into_function();
    lua.gc_restart();
    function
}
