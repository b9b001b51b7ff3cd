//! Lua scripts. A script runs in the gateway against a copy of its key's entry, and the resulting entry is
//! written with one atomic update. If another gateway changes the key first, the script runs again.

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
use starling_client::{AtomicEntry, Role};

use self::cache::Script;
pub(crate) use self::cache::ScriptCache;
use crate::commands::arguments::integer;
use crate::commands::{ScriptForm, Unsupported};
use crate::error::{Error, Result};
use crate::resp::Reply;

/// One `EVAL` or `EVALSHA`.
#[derive(Clone)]
pub(crate) struct Invocation {
    script: Arc<Script>,
    /// `KEYS`. They are all the same name.
    keys: Vec<Bytes>,
    arguments: Vec<Bytes>,
    role: Role,
    is_read_only: bool,
    /// Seeds `math.random`, so that a rerun draws the same numbers.
    seed: u64,
}

impl Invocation {
    pub(crate) fn parse(
        cache: &ScriptCache,
        ScriptForm { by_digest, is_read_only }: ScriptForm,
        arguments: &[Bytes],
        role: Role,
    ) -> Result<Invocation> {
        let key_count = usize::try_from(integer(&arguments[1])?);
        let key_count = key_count.map_err(|_| Error::generic("Number of keys can't be negative"))?;
        let Some((keys, rest)) = arguments[2..].split_at_checked(key_count) else {
            return Err(Error::generic("Number of keys can't be greater than number of args"));
        };
        if keys.iter().any(|key| *key != keys[0]) {
            return Err(Unsupported::ScriptKeys.across_keys("eval", "a script can use only one key"));
        }
        let script = if by_digest { cache.get(&arguments[0])? } else { cache.load(&arguments[0])? };
        let seed = RandomState::new().hash_one(0);
        Ok(Invocation { script, keys: keys.to_vec(), arguments: rest.to_vec(), role, is_read_only, seed })
    }

    pub(crate) fn key_name(&self) -> Option<&Bytes> {
        self.keys.first()
    }

    pub(crate) fn may_write(&self) -> bool {
        self.role >= Role::Writer && !self.is_read_only
    }

    /// As in Redis, a script that raises an error keeps its earlier writes. One that exceeds a limit, or fails
    /// after it has tried to use another key, changes nothing.
    pub(crate) fn run(&self, entry: &mut AtomicEntry) -> Result<Reply> {
        interpreter::run(self, entry)
    }
}
