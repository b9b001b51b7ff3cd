//! Parses an operation on a key from words or from a JSON object.
//!
//! ```text
//! put KEY VALUE [context=C] [w=LEVEL] [sloppy|strict] [ttl=10m] [via=NAME] [deadline=2s]
//! put KEY --file FILE [context=C] ..
//! put KEY VALUE if-absent|if-value=OLD|if-version=NUMBER ..
//! get KEY [r=LEVEL] [atomic] [latest] [via=NAME] [deadline=2s]
//! delete KEY [context=C] [w=LEVEL] [sloppy|strict] [via=NAME] [deadline=2s]
//! increment KEY [NUMBER] [w=LEVEL] [sloppy|strict] [via=NAME] [deadline=2s]
//! explain KEY [via=NAME] [deadline=2s]
//! list [PREFIX] [from=KEY] [to=KEY] [after=KEY] [limit=NUMBER] [values] [count] [via=NAME] [deadline=2s]
//!
//! {"op":"put","key":K,"value":V,"context":C,"w":"majority"}
//! ```
//!
//! Words are quoted as in a shell. `--w=one` and `--w one` are the same as `w=one`. After `--`, the next
//! words are the key and value even if they look like options. `context=last` uses the context most recently
//! printed for the key.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;
use starling_core::causality::{Condition, ContextToken};
use starling_core::ring::entry::Name;
use starling_core::units::{self, Bare, Kind};
use starling_core::wire::client::Level;

use crate::value_file::read_file;
use crate::words::{self, did_you_mean};
use crate::{Text, parse_duration, parse_level, parse_number, parse_ttl, parse_version};

/// An operation on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub action: Action,
    /// The key, or the prefix for a list.
    pub key: Bytes,
    pub options: Options,
}

/// The kind of operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Put(Bytes),
    Get,
    Delete,
    Increment(i64),
    /// Show each replica's record.
    Explain,
    /// List the keys with a prefix.
    List,
}

/// The options of an operation. Each verb accepts a subset, and the parsers reject the rest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// How many replicas must reply to a get.
    pub r: Level,
    /// How many replicas must have a write on disk.
    pub w: Level,
    /// Whether the result of a get must be on a majority of replicas before it is returned.
    pub atomic: bool,
    /// Whether a get shows only the value with the newest timestamp.
    pub latest: bool,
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
    /// The maximum number of keys to list.
    pub limit: Option<usize>,
    /// Whether a list shows values, too.
    pub values: bool,
    /// Whether only the number of keys is shown.
    pub count: bool,
    /// The time to live of a put's value.
    pub ttl: Option<Duration>,
    /// The precondition of a conditional write.
    pub condition: Option<Condition>,
    /// Notes for the user about which unit was assumed for a bare number.
    pub assumed: Vec<String>,
}

impl Action {
    /// The verb's name, as in `"op"`.
    pub fn name(&self) -> &'static str {
        match self {
            Action::Put(_) => "put",
            Action::Get => "get",
            Action::Delete => "delete",
            Action::Increment(_) => "increment",
            Action::Explain => "explain",
            Action::List => "list",
        }
    }

    /// The names of the options that the verb takes.
    fn option_names(&self) -> &'static [&'static str] {
        options_of(self.name()).unwrap_or_default()
    }
}

const WRITE_OPTIONS: &[&str] = &["context", "w", "sloppy", "via", "deadline"];

/// The options that make a write conditional.
const CONDITIONS: [&str; 3] = ["if-absent", "if-value", "if-version"];

/// The `context` value that selects the context most recently printed for the key.
pub const LAST_CONTEXT: &str = "last";

/// Every operation: its name, its number of arguments (key and value), the names of its options, and its usage.
const VERBS: [(&str, usize, &[&str], &str); 6] = [
    (
        "put",
        2,
        &[
            "context",
            "w",
            "sloppy",
            "strict",
            "ttl",
            "if-absent",
            "if-value",
            "if-version",
            "via",
            "deadline",
        ],
        "put KEY VALUE|--file FILE [context=C] [w=one|majority|all|NUMBER] [sloppy|strict] [ttl=10m] \
         [if-absent|if-value=OLD|if-version=NUMBER] [via=NAME] [deadline=2s]",
    ),
    (
        "get",
        1,
        &["r", "atomic", "latest", "via", "deadline"],
        "get KEY [r=one|majority|all|NUMBER] [atomic] [latest] [via=NAME] [deadline=2s]",
    ),
    (
        "delete",
        1,
        &["context", "w", "sloppy", "strict", "if-value", "if-version", "via", "deadline"],
        "delete KEY [context=C] [w=one|majority|all|NUMBER] [sloppy|strict] [if-value=OLD|if-version=NUMBER] [via=NAME] \
         [deadline=2s]",
    ),
    (
        "increment",
        1,
        &["w", "sloppy", "strict", "via", "deadline"],
        "increment KEY [NUMBER] [w=one|majority|all|NUMBER] [sloppy|strict] [via=NAME] [deadline=2s]",
    ),
    ("explain", 1, &["via", "deadline"], "explain KEY [via=NAME] [deadline=2s]"),
    (
        "list",
        0,
        &["from", "to", "after", "limit", "values", "count", "via", "deadline"],
        "list [PREFIX] [from=KEY] [to=KEY] [after=KEY] [limit=NUMBER] [values] [count] [via=NAME] [deadline=2s]",
    ),
];

/// The operations, for error messages.
const KNOWN: &str = "expected put, get, delete, increment, explain or list";

fn verb(word: &str) -> Option<&'static (&'static str, usize, &'static [&'static str], &'static str)> {
    VERBS.iter().find(|(name, ..)| name.eq_ignore_ascii_case(word))
}

/// Whether `word` is the name of an operation.
pub fn is_verb(word: &str) -> bool {
    verb(word).is_some()
}

/// The option names of an operation, or `None` if `word` is not an operation.
pub fn options_of(word: &str) -> Option<&'static [&'static str]> {
    verb(word).map(|(_, _, options, _)| *options)
}

/// The number of positional arguments (key and value) after the verb.
pub fn arguments_of(word: &str) -> usize {
    verb(word).map_or(0, |(_, arguments, ..)| *arguments)
}

/// Rejects a key or value that looks like an option, because an interactive user most likely meant the
/// option. After `--`, anything is accepted.
pub fn refuse_options_as_arguments(words: &[String]) -> Result<(), String> {
    let Some((name, _, options, usage)) = words.first().and_then(|word| verb(word)) else { return Ok(()) };
    let is_option = |word: &String| {
        let name = word.strip_prefix("--").map(|word| word.split('=').next().unwrap_or(word));
        name.is_some_and(|name| name == "help" || options.contains(&name))
    };
    let (key, value) = (words.get(1), words.get(2));
    let example = match (key, value) {
        _ if *name == "list" => return Ok(()),
        (Some(key), _) if key.starts_with("--") && key != "--" => format!("{name} -- {key}"),
        (Some(key), Some(value)) if *name == "put" && key != "--" && is_option(value) => {
            format!("{name} -- {key} {value}")
        }
        _ => return Ok(()),
    };
    Err(format!("options must follow the key and value: {usage}; if this is not an option, write {example}"))
}

impl Operation {
    /// Parses a line as JSON if it starts with `{`, and as words otherwise. With `base64`, keys and values
    /// given as words are decoded from base64.
    pub fn parse_line(line: &str, base64: bool) -> Result<Operation, String> {
        if line.trim_start().starts_with('{') {
            return Operation::parse_json(line);
        }
        Operation::parse_words(&words::split(line)?, base64)
    }

    /// Parses words that were already split.
    pub fn parse_words(words: &[String], base64: bool) -> Result<Operation, String> {
        let Some(first) = words.first() else { return Err("no operation given".to_owned()) };
        let Some((name, arguments, option_names, usage)) = verb(first) else {
            let known = VERBS.iter().map(|(name, ..)| *name).chain(["help", "exit"]);
            let near = did_you_mean(first, known);
            return Err(format!("unknown operation {first:?}{near}; {KNOWN}"));
        };
        let wrong = || format!("usage: {usage}");
        let (is_literal, rest) = match &words[1..] {
            [dashes, rest @ ..] if dashes == "--" && rest.len() >= *arguments => (true, rest),
            rest => (false, rest),
        };
        let is_option = |word: &String| {
            let name = word.trim_start_matches("--").split('=').next().unwrap_or_default().to_lowercase();
            option_names.contains(&name.as_str())
                && (word.contains('=') || is_flag(&name) || word.starts_with("--"))
        };
        let (key, rest) = match rest {
            // The prefix of a list is optional.
            [first, ..] if *name == "list" && !is_literal && is_option(first) => (Bytes::new(), rest),
            [] if *name == "list" => (Bytes::new(), rest),
            [key, rest @ ..] => (crate::parse_bytes(key, base64)?, rest),
            [] => return Err(wrong()),
        };
        let (action, mut rest) = match *name {
            "put" => match rest {
                [flag, file, rest @ ..] if flag == "--file" && !is_literal && !is_write_option(file) => {
                    (Action::Put(read_file(Path::new(file))?), rest)
                }
                // If the value was forgotten, do not store the condition as the value.
                [value] if !is_literal && is_condition(value) => return Err(wrong()),
                [value, rest @ ..] => (Action::Put(crate::parse_bytes(value, base64)?), rest),
                [] => return Err(wrong()),
            },
            "get" => (Action::Get, rest),
            "delete" => (Action::Delete, rest),
            "increment" => match rest {
                [dashes, number, rest @ ..] if dashes == "--" => {
                    (Action::Increment(parse_number(number)?), rest)
                }
                [number, rest @ ..] if !is_option(number) => (Action::Increment(parse_number(number)?), rest),
                _ => (Action::Increment(1), rest),
            },
            "list" => (Action::List, rest),
            _ => (Action::Explain, rest),
        };
        let mut options = Options::default();
        while let [word, behind @ ..] = rest {
            rest = behind;
            let bare = word.strip_prefix("--");
            let (option, mut value) = match bare.unwrap_or(word).split_once('=') {
                Some((option, value)) => (option.to_lowercase(), Some(value.to_owned())),
                None => (bare.unwrap_or(word).to_lowercase(), None),
            };
            if !option_names.contains(&option.as_str()) {
                let near = did_you_mean(&option, option_names.iter().copied());
                return Err(format!("{name} has no option {word:?}{near}; {}", wrong()));
            }
            if let (None, Some(_), false, [next, behind @ ..]) = (&value, bare, is_flag(&option), rest) {
                (value, rest) = (Some(next.clone()), behind);
            }
            if let (Some(number), "deadline" | "ttl", [unit, behind @ ..]) = (&value, option.as_str(), rest)
                && let Some((span, [])) = units::take(Kind::Span, &[number.clone(), unit.clone()])
            {
                (value, rest) = (Some(span), behind);
            }
            match (option.as_str(), &value) {
                ("from" | "to" | "after" | "if-value", Some(bytes)) => {
                    options.set_bytes(&option, crate::parse_bytes(bytes, base64)?)?
                }
                _ => options.set(&option, value.as_deref())?,
            }
        }
        options.check_condition()?;
        Ok(Operation { action, key, options })
    }

    /// Parses a JSON object.
    pub fn parse_json(line: &str) -> Result<Operation, String> {
        let object: OperationJson = serde_json::from_str(line).map_err(|error| error.to_string())?;
        let key = match object.key {
            Some(key) => key.into_bytes()?,
            None if object.op == "list" || !is_verb(&object.op) => Bytes::new(),
            None => return Err("missing field `key`".to_owned()),
        };
        let action = match (object.op.as_str(), object.value) {
            ("put", Some(value)) => {
                let value: Text = serde_json::from_value(value).map_err(|error| error.to_string())?;
                Action::Put(value.into_bytes()?)
            }
            ("put", None) => return Err("a put needs a \"value\"".to_owned()),
            ("increment", Some(Value::String(number))) => Action::Increment(parse_number(&number)?),
            ("increment", Some(number)) => Action::Increment(parse_number(&number.to_string())?),
            ("increment", None) => Action::Increment(1),
            ("get" | "delete" | "explain" | "list", Some(_)) => {
                return Err(format!("a {} takes no \"value\"", object.op));
            }
            ("get", None) => Action::Get,
            ("delete", None) => Action::Delete,
            ("explain", None) => Action::Explain,
            ("list", None) => Action::List,
            (other, _) => {
                return Err(format!("unknown operation {other:?}; {KNOWN}"));
            }
        };
        let mut options = Options::default();
        for (name, value) in object.options {
            // Also accept underscores, which the fields of results use.
            let name = if name.starts_with("if_") { name.replace('_', "-") } else { name };
            if !action.option_names().contains(&name.as_str()) {
                let known = action.option_names().join(", ");
                return Err(format!("{} has no option {name:?}; its options are {known}", action.name()));
            }
            match value {
                Value::String(_) | Value::Object(_)
                    if matches!(name.as_str(), "from" | "to" | "after" | "if-value") =>
                {
                    let bytes: Text = serde_json::from_value(value).map_err(|error| error.to_string())?;
                    options.set_bytes(&name, bytes.into_bytes()?)?;
                }
                Value::Bool(false) if name == "sloppy" => options.set_sloppy(false)?,
                Value::Null | Value::Bool(false) => {}
                Value::Bool(true) => options.set(&name, None)?,
                Value::String(text) => options.set(&name, Some(&text))?,
                Value::Number(number) => options.set(&name, Some(&number.to_string()))?,
                other => return Err(format!("{name:?} cannot be {other}")),
            }
        }
        options.check_condition()?;
        Ok(Operation { action, key, options })
    }
}

/// Rewrites `put KEY --file FILE` with an absolute path, for a process with a different working directory.
/// Returns `None` for any other command.
pub fn with_full_path(words: &[String]) -> Option<String> {
    let [verb, key, flag, file, options @ ..] = words else { return None };
    if !reads_file(words) {
        return None;
    }
    let file = std::path::absolute(file).ok()?.into_os_string().into_string().ok()?;
    Some(shell_words::join([verb, key, flag, &file].into_iter().chain(options)))
}

/// Whether the words are `put KEY --file FILE`.
pub fn reads_file(words: &[String]) -> bool {
    let [verb, key, flag, file, ..] = words else { return false };
    verb.eq_ignore_ascii_case("put") && key != "--" && flag == "--file" && !is_write_option(file)
}

fn is_condition(word: &str) -> bool {
    let name = word.trim_start_matches("--").split('=').next().unwrap_or(word);
    CONDITIONS.contains(&name.to_lowercase().as_str())
}

/// Whether a word is a write option. For backward compatibility, `--file` followed by one is a literal value.
fn is_write_option(word: &str) -> bool {
    let name = word.trim_start_matches("--").split('=').next().unwrap_or(word);
    WRITE_OPTIONS.contains(&name.to_lowercase().as_str())
}

/// An operation as a JSON object. All other fields are options.
#[derive(Deserialize)]
struct OperationJson {
    op: String,
    /// The key, or the prefix for a list.
    #[serde(alias = "prefix")]
    key: Option<Text>,
    value: Option<Value>,
    #[serde(flatten)]
    options: std::collections::BTreeMap<String, Value>,
}

/// Whether an option takes no value.
pub fn is_flag(name: &str) -> bool {
    matches!(name, "atomic" | "latest" | "sloppy" | "strict" | "values" | "count" | "if-absent")
}

impl Options {
    /// Sets an option whose value is a key or a value.
    fn set_bytes(&mut self, name: &str, bytes: Bytes) -> Result<(), String> {
        match name {
            "from" => self.from = Some(bytes),
            "to" => self.to = Some(bytes),
            "if-value" => return self.set_condition(Condition::Value(bytes)),
            _ => self.after = Some(bytes),
        }
        Ok(())
    }

    /// Rejects options that cannot be combined with a condition.
    fn check_condition(&self) -> Result<(), String> {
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

    fn set_sloppy(&mut self, sloppy: bool) -> Result<(), String> {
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

    fn set(&mut self, name: &str, value: Option<&str>) -> Result<(), String> {
        if is_flag(name) {
            let on = match value.map(str::to_lowercase).as_deref() {
                None | Some("true") => true,
                Some("false") => false,
                Some(other) => return Err(format!("{name} must be true or false, not {other:?}")),
            };
            match name {
                "atomic" => self.atomic = on,
                "latest" => self.latest = on,
                "values" => self.values = on,
                "count" => self.count = on,
                "if-absent" if on => return self.set_condition(Condition::Absent),
                "sloppy" => return self.set_sloppy(on),
                "strict" if on => return self.set_sloppy(false),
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

#[cfg(test)]
mod tests;
