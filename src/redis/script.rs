//! Lua scripts. A script runs in the gateway against copies of its keys' entries, which are then written with one atomic
//! update or transaction. It runs again if it has asked for keys that were not fetched, or if another client has changed one.

mod budget;
mod cache;
mod convert;
mod host;
mod interpreter;
mod json;
mod pattern;
#[cfg(test)]
mod tests;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use bytes::Bytes;
use starling_client::{Role, Scope};

use self::cache::Script;
pub(crate) use self::cache::ScriptCache;
use crate::access::{Access, check_scope};
use crate::commands::ScriptForm;
use crate::commands::arguments::integer;
use crate::error::{Error, Result};
use crate::namespace::Database;
use crate::resp::Reply;
use crate::view::View;

/// One `EVAL` or `EVALSHA`.
pub(crate) struct Invocation {
    script: Arc<Script>,
    /// `KEYS`, which some scripts use for other arguments too.
    keys: Vec<Bytes>,
    arguments: Vec<Bytes>,
    role: Role,
    scope: Scope,
    is_read_only: bool,
    /// Seeds `math.random` and commands such as `SPOP`, so that a rerun draws the same numbers.
    seed: u64,
}

impl Invocation {
    pub(crate) fn parse(
        cache: &ScriptCache,
        ScriptForm { by_digest, is_read_only }: ScriptForm,
        arguments: &[Bytes],
        Access { role, scope, .. }: Access,
    ) -> Result<Invocation> {
        let key_count = usize::try_from(integer(&arguments[1])?);
        let key_count = key_count.map_err(|_| Error::generic("Number of keys can't be negative"))?;
        let Some((keys, rest)) = arguments[2..].split_at_checked(key_count) else {
            return Err(Error::generic("Number of keys can't be greater than number of args"));
        };
        let script = if by_digest { cache.get(&arguments[0])? } else { cache.load(&arguments[0])? };
        let seed = RandomState::new().hash_one(0);
        Ok(Invocation {
            script,
            keys: keys.to_vec(),
            arguments: rest.to_vec(),
            role,
            scope,
            is_read_only,
            seed,
        })
    }

    /// The key to fetch for the first run. Most scripts with one name in `KEYS` use just that key. Others first run without any.
    pub(crate) fn likely_key(&self, database: &Database) -> Option<Bytes> {
        let name = self.keys.first().filter(|first| self.keys.iter().all(|name| name == *first))?;
        check_scope(&self.scope, &database.namespace, name).is_ok().then(|| database.key(name))
    }

    pub(crate) fn may_write(&self) -> bool {
        self.role >= Role::Writer && !self.is_read_only
    }

    /// As in Redis, a script that raises an error keeps its earlier writes. One that exceeds a limit, or fails
    /// after a call that Redis would have run, changes nothing.
    pub(crate) fn run(&self, view: &mut View) -> Result<Reply> {
        interpreter::run(self, view)
    }
}
