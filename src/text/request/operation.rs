//! A parsed request.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Condition, ContextToken};
use starling_core::clauses::Clauses;
use starling_core::ring::entry::Name;
use starling_core::units::{self, Bare};
use starling_core::wire::client::Level;

use crate::verbs::is_flag;
use crate::{parse_duration, parse_level, parse_ttl, parse_version};

/// The options that make a write conditional.
pub(super) const CONDITIONS: [&str; 3] = ["if-absent", "if-value", "if-version"];

/// The `context` value that selects the context most recently printed for the key.
pub const LAST_CONTEXT: &str = "last";

/// The most repetitions of one step in a scenario.
const TIMES_MAX: u32 = 100_000;

/// An operation on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub action: Action,
    /// The key, the prefix for a list, or the first key of a transaction.
    pub key: Bytes,
    pub options: Options,
}

/// The kind of operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Read the key, then replace the values that were read.
    Set(Bytes),
    Put(Bytes),
    Get,
    Delete,
    Increment(i64),
    /// Set the TTL of the current value, or remove it.
    Expire(Option<Duration>),
    MapPut {
        field: Bytes,
        value: Bytes,
    },
    MapRemove {
        field: Bytes,
    },
    MapGet,
    /// Show each replica's record.
    Explain,
    /// List the keys with a prefix.
    List,
    Transaction(Clauses),
}

/// The options of an operation. Each verb accepts a subset, and the parsers reject the rest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// How many replicas must reply to a get or list.
    pub r: Level,
    /// How many replicas must have a write on disk.
    pub w: Level,
    /// Whether the result of a get must be on a majority of replicas before it is returned, or whether
    /// an increment is an atomic update.
    pub atomic: Option<bool>,
    /// Whether the keys of several gets, or of a list, are read at one instant.
    pub consistent: bool,
    /// Whether a get shows only the value with the newest timestamp.
    pub latest: bool,
    /// Whether an interactive prompt prints the context of a get that finds no siblings.
    pub shows_context: bool,
    /// Whether hints count towards `w`. `None` leaves the choice to the client library.
    pub sloppy: Option<bool>,
    /// The context of the values that the write replaces.
    pub context: Option<ContextToken>,
    /// Whether `context=last` was given. The prompt then sets `context`.
    pub last_context: bool,
    /// The node that coordinates the operation.
    pub via: Option<Name>,
    pub deadline: Option<Duration>,
    /// The inclusive start of a list's range.
    pub from: Option<Bytes>,
    /// The exclusive end of a list's range.
    pub to: Option<Bytes>,
    /// The last key of a list's previous page.
    pub after: Option<Bytes>,
    /// Whether to list in descending order.
    pub reverse: bool,
    /// The maximum number of keys to list.
    pub limit: Option<usize>,
    /// Whether a list shows values, too.
    pub values: bool,
    /// Whether only the number of keys is shown.
    pub count: bool,
    /// The time to live of the written value.
    pub ttl: Option<Duration>,
    /// The precondition of a conditional write.
    pub condition: Option<Condition>,
    pub scenario: ScenarioOptions,
    /// Notes for the user about ambiguous input, such as the unit that was assumed for a bare number.
    pub assumed: Vec<String>,
}

/// The options that only scenarios accept. The lab's prompt also accepts `client`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScenarioOptions {
    /// The name of the client that sends the request.
    pub client: Option<String>,
    pub context: ContextSource,
    /// The minimum size of the value in bytes.
    pub size: u64,
    /// Whether a put or delete is sent as a bulk insert.
    pub is_bulk: bool,
    /// How many times an atomic update or a delete is repeated.
    pub times: Option<u32>,
    /// The idempotency key of a put, delete or atomic increment.
    pub once: Option<String>,
    /// The nodes for a direct read.
    pub from: Vec<String>,
    /// Another key in the same direct read.
    pub beside: Option<String>,
}

/// Which context a write in a scenario carries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ContextSource {
    /// The client's own latest context.
    #[default]
    Own,
    /// No context.
    Blind,
    /// Another client's latest context.
    OtherClient(String),
    /// Another client's latest context for a different key. Correct clients never send this.
    OtherKey(String, String),
}

impl Operation {
    #[must_use]
    pub fn transaction(clauses: Clauses, options: Options) -> Operation {
        let key = clauses.keys().next().cloned().unwrap_or_default();
        Operation { action: Action::Transaction(clauses), key, options }
    }

    /// Whether this is an atomic update. An increment with a TTL is one, because counters cannot expire.
    #[must_use]
    pub fn is_atomic_update(&self) -> bool {
        match self.action {
            Action::Increment(_) => self.options.atomic == Some(true) || self.options.ttl.is_some(),
            Action::Expire(_) => true,
            Action::Set(_)
            | Action::Put(_)
            | Action::Get
            | Action::Delete
            | Action::MapPut { .. }
            | Action::MapRemove { .. }
            | Action::MapGet
            | Action::Explain
            | Action::List
            | Action::Transaction(_) => false,
        }
    }

    /// Rejects an atomic update that asks for anything but a strict majority, and a level that a list does not have.
    pub fn check_quorum(self) -> Result<Operation, String> {
        if self.action == Action::List
            && !matches!(self.options.r, Level::One | Level::Count(1) | Level::Majority)
        {
            return Err("the consistency level of a listing must be one or majority".to_owned());
        }
        if self.options.consistent && (self.options.r != Level::Majority || self.options.limit.is_some()) {
            return Err(
                "consistent cannot be combined with r or limit: it reads all keys from majorities".to_owned()
            );
        }
        if self.is_atomic_update() && (self.options.w != Level::Majority || self.options.sloppy == Some(true))
        {
            return Err(
                "atomic and ttl cannot be combined with w or sloppy: an atomic increment always uses a \
                        majority of the replicas"
                    .to_owned(),
            );
        }
        Ok(self)
    }
}

impl Action {
    /// The verb's name, as in `"op"`.
    pub fn name(&self) -> &'static str {
        match self {
            Action::Set(_) => "set",
            Action::Put(_) => "put",
            Action::Get => "get",
            Action::Delete => "delete",
            Action::Increment(_) => "increment",
            Action::Expire(_) => "expire",
            Action::MapPut { .. } => "map put",
            Action::MapRemove { .. } => "map remove",
            Action::MapGet => "map get",
            Action::Explain => "explain",
            Action::List => "list",
            Action::Transaction(_) => "transaction",
        }
    }
}

impl Options {
    /// Sets an option whose argument is arbitrary bytes: a key (`from`, `to`, `after`) or a value
    /// (`if-value`).
    pub(super) fn set_bytes(&mut self, name: &str, bytes: Bytes) -> Result<(), String> {
        match name {
            "from" => self.from = Some(bytes),
            "to" => self.to = Some(bytes),
            "if-value" => return self.set_condition(Condition::Value(bytes)),
            _ => self.after = Some(bytes),
        }
        Ok(())
    }

    /// Rejects options that cannot be combined with a condition.
    pub(super) fn check_condition(&self) -> Result<(), String> {
        let has_others = self.context.is_some()
            || self.last_context
            || self.sloppy == Some(true)
            || self.w != Level::Majority;
        if self.condition.is_some() && has_others {
            return Err(
                "a conditional write cannot be combined with context, w or sloppy: it always uses a \
                 majority of the replicas"
                    .to_owned(),
            );
        }
        Ok(())
    }

    pub(super) fn set_sloppy(&mut self, sloppy: bool) -> Result<(), String> {
        if self.sloppy.replace(sloppy) == Some(!sloppy) {
            return Err("a write is either sloppy or strict, not both".to_owned());
        }
        Ok(())
    }

    fn set_condition(&mut self, condition: Condition) -> Result<(), String> {
        if self.condition.replace(condition).is_some() {
            return Err(format!("a write can have only one condition: {}", CONDITIONS.join(", ")));
        }
        Ok(())
    }

    /// Sets an option from its text. `value` is `None` if the option was given without one.
    pub(super) fn set(&mut self, name: &str, value: Option<&str>) -> Result<(), String> {
        if is_flag(name) {
            let on = match value.map(str::to_lowercase).as_deref() {
                None | Some("true") => true,
                Some("false") => false,
                Some(other) => return Err(format!("{name} must be true or false, not {other:?}")),
            };
            match name {
                "atomic" => self.atomic = Some(on),
                "consistent" => self.consistent = on,
                "latest" => self.latest = on,
                "show-context" => self.shows_context = on,
                "values" => self.values = on,
                "count" => self.count = on,
                "reverse" => self.reverse = on,
                "if-absent" if on => return self.set_condition(Condition::Absent),
                "sloppy" => return self.set_sloppy(on),
                "strict" if on => return self.set_sloppy(false),
                "blind" if on => self.scenario.context = ContextSource::Blind,
                "bulk" if on => (self.scenario.is_bulk, self.scenario.context) = (true, ContextSource::Blind),
                _ => {}
            }
            return Ok(());
        }
        let value = value.ok_or_else(|| format!("{name} needs a value, as in {name}=..."))?;
        match name {
            "r" => self.r = parse_level(value)?,
            "w" => self.w = parse_level(value)?,
            "context" if value.eq_ignore_ascii_case(LAST_CONTEXT) => self.last_context = true,
            "context" => self.context = Some(crate::parse_context(value)?),
            "via" => self.via = Some(Name::new(value)?),
            "as" => self.scenario.client = Some(value.to_owned()),
            "size" => self.scenario.size = units::size(value)?,
            "once" => self.scenario.once = Some(value.to_owned()),
            "times" => {
                let times = value.parse().ok().filter(|times| (1..=TIMES_MAX).contains(times));
                self.scenario.times =
                    Some(times.ok_or_else(|| format!("times must be between 1 and {TIMES_MAX}"))?);
            }
            "ttl" => self.ttl = Some(parse_ttl(value)?),
            "if-value" => self.set_condition(Condition::Value(Bytes::copy_from_slice(value.as_bytes())))?,
            "if-version" => self.set_condition(Condition::Version(parse_version(value)?))?,
            "limit" => {
                let limit = value.parse().ok().filter(|limit| *limit > 0);
                self.limit = Some(
                    limit.ok_or_else(|| format!("invalid limit {value:?}: expected a positive integer"))?,
                );
            }
            "deadline" => {
                self.deadline = Some(parse_duration(value)?);
                self.assumed.extend(units::assumed(value, Bare::Millis));
            }
            other => return Err(format!("unknown option {other:?}")),
        }
        Ok(())
    }
}
