//! The supported commands. [`table`] lists them, and the other modules implement one group each.
//!
//! A command on a key receives the key's entry and the arguments after the key. One that combines keys receives the
//! [`View`] and all arguments. [`Command::find`] has already checked their number. A command that fails changes nothing.

pub(crate) mod arguments;
mod connection;
mod expiry;
mod hashes;
mod info;
mod keys;
mod lists;
mod long_double;
mod moves;
mod random;
mod server;
mod set;
mod sets;
mod sorted_sets;
mod strings;
mod table;
mod unsupported;

use bytes::Bytes;
use starling_client::{AtomicEntry, WallTime};

pub(crate) use self::info::REDIS_VERSION;
pub(crate) use self::set::Set;
pub(crate) use self::unsupported::Unsupported;
use crate::error::{Error, Result};
use crate::resp::{Reply, Request, parse_integer};
use crate::session::Session;
use crate::value::{self, Type};
use crate::view::View;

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
    /// The same action on several keys. `stride` is the number of arguments per key, including the key.
    EachKey {
        action: Action,
        stride: usize,
        combine: Combine,
    },
    /// Keys that depend on each other: every `stride`th argument, up to `count` of them.
    Keys {
        run: fn(&mut View, &[Bytes]) -> Result<Reply>,
        stride: usize,
        count: Option<usize>,
        writes: bool,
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
    Last,
    /// A key of another type gives nil.
    Array,
    Sum,
}

/// A command that lists keys.
#[derive(Clone, Copy)]
pub(crate) enum KeyspaceCommand {
    Scan,
    Keys,
    DbSize,
    FlushDb,
    FlushAll,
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
        use KeyspaceCommand::{FlushAll, FlushDb};
        match self.kind {
            Kind::Key(action) | Kind::EachKey { action, .. } => action.writes(),
            Kind::Keys { writes, .. } => writes,
            Kind::Keyspace(command) => matches!(command, FlushDb | FlushAll),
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
            Kind::Keys { stride, count, .. } => (0, stride, count.unwrap_or(usize::MAX)),
            Kind::Control(Control::Watch) => (0, 1, usize::MAX),
            Kind::Script { .. } => (2, 1, parse_integer(&arguments[1]).unwrap_or(0).max(0) as usize),
            Kind::Stateless(_) | Kind::Local(_) | Kind::Keyspace(_) | Kind::Control(_) => (0, 1, 0),
        };
        arguments.iter().skip(skipped).step_by(stride).take(count)
    }

    /// Runs a command that needs nothing but keys and the time.
    pub(crate) fn apply(&self, view: &mut View, arguments: &[Bytes]) -> Result<Reply> {
        match self.kind {
            Kind::Key(action) => action.apply(view, arguments),
            Kind::EachKey { action, stride, combine } => {
                let groups = arguments::groups(arguments, stride, self.name)?;
                combine.apply(groups.map(|group| action.apply(view, group)))
            }
            Kind::Keys { run, .. } => run(view, arguments),
            Kind::Stateless(run) => run(view.now(), arguments),
            // After `ERR`, phpredis only returns false, and caches then serve the keys that the script should have deleted.
            Kind::Keyspace(_) => Err(self.refuse_in_script(Unsupported::ScriptKeys, "UNSUPPORTED")),
            Kind::Script(_) | Kind::Local(_) | Kind::Control(_) => {
                Err(self.refuse_in_script(Unsupported::Other, "ERR"))
            }
        }
    }

    fn refuse_in_script(&self, feature: Unsupported, code: &str) -> Error {
        feature.report(self.name);
        Error::new(code, format!("the '{}' command is not allowed in a script", self.name))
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
    fn is_blind(self, arguments: &[Bytes], now: WallTime) -> bool {
        match self {
            Action::Read(_) | Action::Write(_) => false,
            Action::Delete(_) => true,
            Action::Set(parse) => parse(arguments, now).is_ok_and(|set| set.is_blind()),
        }
    }

    /// The first argument is the key's name.
    fn apply(self, view: &mut View, arguments: &[Bytes]) -> Result<Reply> {
        let (name, arguments, now) = (&arguments[0], &arguments[1..], view.now());
        let entry = view.open(name, || self.is_blind(arguments, now))?;
        match self {
            Action::Read(read) => read(entry, arguments),
            Action::Write(write) | Action::Delete(write) => write(entry, arguments),
            Action::Set(parse) => parse(arguments, now)?.apply(entry),
        }
    }
}

impl Combine {
    /// Fails at the first key that fails.
    pub(crate) fn apply(self, mut results: impl Iterator<Item = Result<Reply>>) -> Result<Reply> {
        let or_nil = |error| {
            if [Error::WRONG_TYPE, Error::IS_A_MAP].contains(&error) { Ok(Reply::Null) } else { Err(error) }
        };
        let number = |reply| if let Reply::Integer(number) = reply { number } else { 0 };
        match self {
            Combine::Last => results.try_fold(Reply::Null, |_, result| result),
            Combine::Array => {
                results.map(|result| result.or_else(or_nil)).collect::<Result<_>>().map(Reply::Array)
            }
            Combine::Sum => results.map(|result| result.map(number)).sum::<Result<_>>().map(Reply::Integer),
        }
    }
}
