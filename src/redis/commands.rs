//! The supported commands. [`table`] lists them, and the other modules implement one group each.
//!
//! A command on a key receives the key's entry and the arguments after the key. [`Command::find`] has already
//! checked their number. A command that fails leaves the entry unchanged.

pub(crate) mod arguments;
mod connection;
mod expiry;
mod hashes;
mod info;
mod keys;
mod lists;
mod long_double;
mod random;
mod server;
mod set;
mod sets;
mod sorted_sets;
mod strings;
mod table;
mod unsupported;

use std::slice::Chunks;

use bytes::Bytes;
use starling_client::{AtomicEntry, WallTime};

pub(crate) use self::info::REDIS_VERSION;
use self::set::Set;
pub(crate) use self::unsupported::Unsupported;
use crate::error::{Error, Result};
use crate::resp::{Reply, Request, parse_integer};
use crate::session::Session;
use crate::value::{self, Type};

pub(crate) struct Command {
    pub(crate) name: &'static str,
    /// The number of words, including the name. As in Redis, `-n` means at least `n`.
    arity: i64,
    pub(crate) kind: Kind,
}

/// A command's target, which determines how it runs.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    /// One key, the first argument.
    Key(Action),
    /// Several keys, each on its own. `stride` is the number of arguments per key, including the key.
    EachKey {
        action: Action,
        stride: usize,
        combine: Combine,
    },
    Script(ScriptForm),
    /// Only its arguments and the time, so scripts may call it.
    Stateless(fn(WallTime, &[Bytes]) -> Result<Reply>),
    /// The state of the connection or the gateway.
    Local(fn(&mut Session, &[Bytes]) -> Result<Reply>),
    Keyspace(KeyspaceCommand),
    Control(Control),
}

/// Which variant of `EVAL` a command is.
#[derive(Clone, Copy, Default)]
pub(crate) struct ScriptForm {
    pub(crate) by_digest: bool,
    pub(crate) is_read_only: bool,
}

/// A command's operation on one key.
#[derive(Clone, Copy)]
pub(crate) enum Action {
    Read(fn(&AtomicEntry, &[Bytes]) -> Result<Reply>),
    Write(fn(&mut AtomicEntry, &[Bytes]) -> Result<Reply>),
    /// A write that deletes the key whatever it holds.
    Delete(fn(&mut AtomicEntry, &[Bytes]) -> Result<Reply>),
    /// A variant of `SET`. It is parsed separately, because most forms do not need to read the key.
    Set(fn(&[Bytes], WallTime) -> Result<Set>),
}

/// How the replies for a command's keys become the command's reply.
#[derive(Clone, Copy)]
pub(crate) enum Combine {
    /// The command is atomic across its keys in Redis, so several keys must be [allowed](crate::Allowed).
    Last,
    Array,
    /// The number of keys that replied 1.
    Count,
    /// The command is atomic across its keys in Redis, so here it may have only one.
    OnlyKey,
}

/// A command that cannot be split into independent actions on keys that are known in advance.
#[derive(Clone, Copy)]
pub(crate) enum KeyspaceCommand {
    Scan,
    Keys,
    DbSize,
    FlushDb,
    FlushAll,
    Rename,
}

/// A command that controls a transaction or ends the connection.
#[derive(Clone, Copy)]
pub(crate) enum Control {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Quit,
}

impl Command {
    /// Looks up a request's command and checks the number of arguments. Reports an [unsupported](Unsupported) one.
    pub(crate) fn find(request: &Request) -> Result<&'static Command> {
        let command =
            Command::named(&request.name).ok_or_else(|| unsupported::refuse_command(&request.name))?;
        if command.accepts(&request.arguments) { Ok(command) } else { Err(Error::arity(command.name)) }
    }

    /// Whether the number of arguments is valid.
    pub(crate) fn accepts(&self, arguments: &[Bytes]) -> bool {
        let words = arguments.len() as i64 + 1;
        if self.arity < 0 { words >= -self.arity } else { words == self.arity }
    }

    pub(crate) fn named(name: &[u8]) -> Option<&'static Command> {
        table::COMMANDS.iter().find(|command| name.eq_ignore_ascii_case(command.name.as_bytes()))
    }

    /// Whether the command may write to the cluster. The calls of a script are checked one by one instead.
    pub(crate) fn writes(&self) -> bool {
        use KeyspaceCommand::{FlushAll, FlushDb, Rename};
        match self.kind {
            Kind::Key(action) | Kind::EachKey { action, .. } => action.writes(),
            Kind::Keyspace(command) => matches!(command, FlushDb | FlushAll | Rename),
            Kind::Control(control) => matches!(control, Control::Watch),
            Kind::Script { .. } | Kind::Stateless(_) | Kind::Local(_) => false,
        }
    }

    pub(crate) fn authenticates(&self) -> bool {
        matches!(self.name, "auth" | "hello")
    }

    pub(crate) fn key_names<'a>(&self, arguments: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
        let (skipped, stride, count) = match self.kind {
            Kind::Key(_) => (0, 1, 1),
            Kind::EachKey { stride, .. } => (0, stride, usize::MAX),
            Kind::Keyspace(KeyspaceCommand::Rename) | Kind::Control(Control::Watch) => (0, 1, usize::MAX),
            Kind::Script { .. } => (2, 1, parse_integer(&arguments[1]).unwrap_or(0).max(0) as usize),
            Kind::Stateless(_) | Kind::Local(_) | Kind::Keyspace(_) | Kind::Control(_) => (0, 1, 0),
        };
        arguments.iter().skip(skipped).step_by(stride).take(count)
    }
}

/// Adds members to a value of this type, given the arguments of `HSET`, `RPUSH`, `SADD` or `ZADD`. A string is replaced.
pub(crate) fn add_members(entry: &mut AtomicEntry, kind: Type, arguments: &[Bytes]) -> Result<()> {
    match kind {
        _ if arguments.is_empty() => Ok(()),
        Type::String => value::write_string(entry, arguments[0].clone()),
        Type::Hash => hashes::hset(entry, arguments).map(drop),
        Type::List => lists::push(entry, arguments, lists::End::Right).map(drop),
        Type::Set => sets::sadd(entry, arguments).map(drop),
        Type::SortedSet => sorted_sets::zadd(entry, arguments).map(drop),
    }
}

impl Action {
    pub(crate) fn writes(self) -> bool {
        !matches!(self, Action::Read(_))
    }

    /// Whether this is a blind write: it neither depends on the key's old value nor returns it.
    pub(crate) fn is_blind(self, arguments: &[Bytes], now: WallTime) -> bool {
        match self {
            Action::Read(_) | Action::Write(_) => false,
            Action::Delete(_) => true,
            Action::Set(parse) => parse(arguments, now).is_ok_and(|set| set.is_blind()),
        }
    }

    pub(crate) fn apply(self, entry: &mut AtomicEntry, arguments: &[Bytes]) -> Result<Reply> {
        match self {
            Action::Read(read) => read(entry, arguments),
            Action::Write(write) | Action::Delete(write) => write(entry, arguments),
            Action::Set(parse) => parse(arguments, entry.now())?.apply(entry),
        }
    }
}

impl Combine {
    /// Splits a command's arguments into one group per key.
    pub(crate) fn split<'a>(
        self,
        arguments: &'a [Bytes],
        stride: usize,
        command: &str,
    ) -> Result<Chunks<'a, Bytes>> {
        let groups = arguments::groups(arguments, stride, command)?;
        if matches!(self, Combine::OnlyKey) && groups.len() > 1 {
            return Err(
                Unsupported::SeveralKeys.across_keys(command, format!("'{command}' can use only one key"))
            );
        }
        Ok(groups)
    }

    /// Fails if any of the keys failed.
    pub(crate) fn apply(self, replies: impl Iterator<Item = Result<Reply>>) -> Result<Reply> {
        let mut replies = replies.collect::<Result<Vec<_>>>()?;
        Ok(match self {
            Combine::Last | Combine::OnlyKey => replies.pop().unwrap_or(Reply::Null),
            Combine::Array => Reply::Array(replies),
            Combine::Count => replies.iter().filter(|reply| **reply == Reply::Integer(1)).count().into(),
        })
    }
}
