//! Parses a request from words.

use std::path::Path;

use bytes::Bytes;
use starling_core::units::{self, Bare, Kind};

use super::operation::{Action, CONDITIONS, ContextSource, Operation, Options};
use crate::value_file::read_file;
use crate::verbs::{Dialect, VERBS, Verb, is_flag};
use crate::words::did_you_mean;
use crate::{parse_bytes, parse_number};

/// An error, and the index of the word that caused it. If a word is missing, the index is past the end.
#[derive(Debug, PartialEq, Eq)]
pub struct ParseError {
    pub word: usize,
    pub message: String,
}

impl Operation {
    /// Parses the words of a line at a prompt.
    pub fn parse_words(words: &[String], base64: bool) -> Result<Operation, String> {
        Operation::parse_in(Dialect::Prompt, words, base64)
    }

    /// Like [`parse_words`](Operation::parse_words), for the lab's prompt.
    pub fn parse_lab_words(words: &[String], base64: bool) -> Result<Operation, String> {
        Operation::parse_in(Dialect::Lab, words, base64)
    }

    fn parse_in(dialect: Dialect, words: &[String], base64: bool) -> Result<Operation, String> {
        let Some(first) = words.first() else { return Err("no operation given".to_owned()) };
        let (verb, rest) = Verb::split(words).ok_or_else(|| unknown_verb(first))?;
        Parser::new(verb, dialect, base64, rest).operation()
    }
}

/// Parses the words that follow `verb` in a scenario.
pub fn parse_scenario_step(verb: &'static Verb, words: &[String]) -> Result<Operation, ParseError> {
    let mut parser = Parser::new(verb, Dialect::Scenario, false, words);
    parser.operation().map_err(|message| ParseError { word: words.len() - parser.current, message })
}

pub(super) fn unknown_verb(word: &str) -> String {
    if word.eq_ignore_ascii_case("map") {
        return "expected map put KEY FIELD [VALUE], map remove KEY FIELD or map get KEY".to_owned();
    }
    let names: Vec<&str> = VERBS.iter().map(|verb| verb.name).collect();
    if let Some(verb) = Verb::known_elsewhere_as(word) {
        return format!("unknown operation {word:?}; here it is called `{verb}`");
    }
    let near = did_you_mean(word, names.iter().copied().chain(["help"]));
    format!("unknown operation {word:?}{near}; the operations are {}", names.join(", "))
}

struct Parser<'a> {
    verb: &'static Verb,
    dialect: Dialect,
    known: Vec<&'static str>,
    /// Whether keys and values are base64.
    base64: bool,
    /// The words that have not been parsed yet.
    rest: &'a [String],
    /// The position of the word that errors refer to, counted from the end of the line.
    current: usize,
}

impl<'a> Parser<'a> {
    fn new(verb: &'static Verb, dialect: Dialect, base64: bool, rest: &'a [String]) -> Parser<'a> {
        Parser { verb, dialect, known: verb.options(dialect), base64, rest, current: rest.len() }
    }

    fn operation(&mut self) -> Result<Operation, String> {
        let is_prompt = self.dialect != Dialect::Scenario;
        if self.verb.name == "transaction" {
            let clauses;
            (clauses, self.rest) = crate::transaction::parse_words(self.rest, self.base64)?;
            return Ok(Operation::transaction(clauses, self.options()?));
        }
        // In a scenario, and at a prompt after `--`, the key and value are taken as they are.
        let is_literal = !is_prompt || (self.rest.len() > self.verb.arguments && self.next_is("--"));
        let key = match self.rest.first() {
            // `list` takes an optional key prefix.
            next if self.verb.arguments == 0
                && next.is_none_or(|word| !is_literal && self.is_option(word)) =>
            {
                Bytes::new()
            }
            _ => parse_bytes(self.word("a key")?, self.base64)?,
        };
        let action = match self.verb.name {
            "set" => Action::Set(self.value(is_literal)?),
            "put" => Action::Put(self.value(is_literal)?),
            "get" => Action::Get,
            "delete" => Action::Delete,
            "increment" => Action::Increment(self.amount()?),
            "expire" => {
                let ttl = self.word("a TTL, or never")?;
                Action::Expire(crate::parse_ttl_or_never(&self.with_unit("ttl", ttl))?)
            }
            "map put" => Action::MapPut {
                field: self.field(is_literal)?,
                value: self.field_value(is_prompt && is_literal)?,
            },
            "map remove" => Action::MapRemove { field: self.field(is_literal)? },
            "map get" => Action::MapGet,
            "explain" => Action::Explain,
            "list" => Action::List,
            other => return Err(unknown_verb(other)),
        };
        let options = self.options()?;
        // A scenario may send what a correct client would not, to see how the nodes respond.
        if is_prompt {
            options.check_condition()?;
        }
        Operation { action, key, options }.check_quorum()
    }

    fn options(&mut self) -> Result<Options, String> {
        let mut options = Options::default();
        while !self.rest.is_empty() {
            self.option(&mut options)?;
        }
        Ok(options)
    }

    fn value(&mut self, is_literal: bool) -> Result<Bytes, String> {
        match self.rest {
            [flag, rest @ ..] if !is_literal && flag == "--file" => {
                self.rest = rest;
                read_file(Path::new(self.word("a file")?))
            }
            // If the value was forgotten, do not store the condition as the value.
            [last] if !is_literal && CONDITIONS.contains(&option_name(last).as_str()) => {
                Err(self.expected("a value"))
            }
            _ => parse_bytes(self.word("a value")?, self.base64),
        }
    }

    fn field(&mut self, is_literal: bool) -> Result<Bytes, String> {
        match self.word("a field")? {
            // If the field was forgotten, do not take an option for it.
            word if !is_literal && word.contains('=') && self.is_option(word) => {
                Err(self.expected("a field"))
            }
            word => parse_bytes(word, self.base64),
        }
    }

    /// The optional value of a field.
    fn field_value(&mut self, is_literal: bool) -> Result<Bytes, String> {
        match self.rest {
            [] => Ok(Bytes::new()),
            [word, ..] if !is_literal && (word.starts_with("--") || self.starts_option(word)) => {
                Ok(Bytes::new())
            }
            _ => parse_bytes(self.word("a value")?, self.base64),
        }
    }

    fn amount(&mut self) -> Result<i64, String> {
        if self.next_is("--") || self.rest.first().is_some_and(|word| !self.starts_option(word)) {
            return parse_number(self.word("a number")?);
        }
        Ok(1)
    }

    /// Parses one option: `NAME`, `NAME=VALUE`, `--NAME=VALUE` or `--NAME VALUE`. The options that name a node or a
    /// client need neither the dashes nor the equals sign.
    fn option(&mut self, options: &mut Options) -> Result<(), String> {
        let word = self.word("an option")?;
        let bare = word.strip_prefix("--").unwrap_or(word);
        let (name, value) = bare.split_once('=').map_or((bare, None), |(name, value)| (name, Some(value)));
        let name = name.to_lowercase();
        let name = name.as_str();
        if !self.known.contains(&name) {
            let near = did_you_mean(name, self.known.iter().copied());
            return Err(format!(
                "{} has no option {word:?}{near}; its options are {}",
                self.verb.name,
                self.known.join(", ")
            ));
        }
        let is_scenario = self.dialect == Dialect::Scenario;
        if is_scenario && CONDITIONS.contains(&name) {
            // In a scenario, the last condition wins.
            options.condition = None;
        }
        let value_follows = !is_flag(name) && (word.starts_with("--") || matches!(name, "via" | "as"));
        match (name, value) {
            ("with", None) => options.scenario.context = self.other_context()?,
            ("with", Some(_)) => {
                return Err("`with` needs a space instead of =, as in: with alice's context".to_owned());
            }
            ("from", _) if is_scenario => options.scenario.from = self.nodes(value)?,
            ("beside", Some(key)) if is_scenario => options.scenario.beside = Some(key.to_string()),
            _ => {
                let value = value.or_else(|| value_follows.then(|| self.next()).flatten());
                let value = value.map(|value| self.with_unit(name, value));
                match (name, value.as_deref()) {
                    ("from" | "to" | "after" | "if-value", Some(text)) => {
                        options.set_bytes(name, parse_bytes(text, self.base64)?)?
                    }
                    // A scenario may write a value that has already expired.
                    ("ttl", Some(ttl)) if is_scenario => options.ttl = Some(units::span(ttl, Bare::Refused)?),
                    (_, value) => options.set(name, value)?,
                }
            }
        }
        Ok(())
    }

    /// Parses the rest of `with alice's context [of KEY]`.
    fn other_context(&mut self) -> Result<ContextSource, String> {
        let whose = self.word("the client whose context to use, such as alice's")?;
        let client = whose
            .strip_suffix("'s")
            .ok_or_else(|| format!("{whose:?} must end in 's, as in: with alice's context"))?;
        if !self.word("the word context")?.eq_ignore_ascii_case("context") {
            return Err(self.expected("the word context"));
        }
        Ok(match self.next_is("of") {
            true => ContextSource::OtherKey(client.to_owned(), self.word("a key")?.to_owned()),
            false => ContextSource::OtherClient(client.to_owned()),
        })
    }

    /// Parses node names, separated by commas, spaces or both, up to the next option.
    fn nodes(&mut self, first: Option<&'a str>) -> Result<Vec<String>, String> {
        let mut words = vec![first.map_or_else(|| self.word("a node name"), Ok)?];
        while self.rest.first().is_some_and(|word| !self.starts_option(word)) {
            words.extend(self.next());
        }
        Ok(words
            .iter()
            .flat_map(|word| word.split(','))
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect())
    }

    /// If the next word is the unit of `value`, as in `ttl=10 s`, consumes that word and appends it to
    /// `value`.
    fn with_unit(&mut self, option: &str, value: &str) -> String {
        let kind = match option {
            "deadline" | "ttl" => Kind::Span,
            "size" => Kind::Size,
            _ => return value.to_owned(),
        };
        if let Some(unit) = self.rest.first()
            && let Some((joined, [])) = units::take(kind, &[value.to_owned(), unit.clone()])
        {
            self.next();
            return joined;
        }
        value.to_owned()
    }

    /// Whether `word` is an option, in a position where a key is also allowed. An option name that needs a
    /// value but stands alone, such as `from` or `via`, counts as a key.
    fn is_option(&self, word: &str) -> bool {
        let name = option_name(word);
        self.known.contains(&name.as_str())
            && (word.contains('=') || word.starts_with("--") || is_flag(&name))
    }

    fn starts_option(&self, word: &str) -> bool {
        self.known.contains(&option_name(word).as_str())
    }

    fn next(&mut self) -> Option<&'a str> {
        self.rest.split_off_first().map(String::as_str)
    }

    /// Consumes the next word if it is `wanted`, ignoring case.
    fn next_is(&mut self, wanted: &str) -> bool {
        self.rest.first().is_some_and(|word| word.eq_ignore_ascii_case(wanted)) && self.next().is_some()
    }

    /// Consumes a required word. Later errors refer to it.
    fn word(&mut self, what: &str) -> Result<&'a str, String> {
        self.current = self.rest.len();
        self.next().ok_or_else(|| self.expected(what))
    }

    fn expected(&self, what: &str) -> String {
        match self.dialect {
            Dialect::Prompt | Dialect::Lab => format!("expected {what}; usage: {}", self.verb.usage),
            Dialect::Scenario => format!("expected {what}"),
        }
    }
}

/// Treats `word` as an option and returns its name: `--TTL=5s` gives `ttl`.
fn option_name(word: &str) -> String {
    word.trim_start_matches("--").split('=').next().unwrap_or_default().to_lowercase()
}

/// Whether the words are a request like `put KEY --file FILE`.
pub fn reads_file(words: &[String]) -> bool {
    let [verb, key, flag, _, ..] = words else { return false };
    Verb::named(verb).is_some_and(Verb::takes_value) && key != "--" && flag == "--file"
}

/// Rewrites `put KEY --file FILE` or the lab's `save FILE` with an absolute path, for a process with a different
/// working directory. Returns `None` for any other command.
pub fn with_full_path(words: &[String]) -> Option<String> {
    let absolute = |file: &String| std::path::absolute(file).ok()?.into_os_string().into_string().ok();
    if let [verb, file] = words
        && verb.eq_ignore_ascii_case("save")
    {
        return Some(shell_words::join([verb, &absolute(file)?]));
    }
    let [verb, key, flag, file, options @ ..] = words else { return None };
    if !reads_file(words) {
        return None;
    }
    let file = absolute(file)?;
    Some(shell_words::join([verb, key, flag, &file].into_iter().chain(options)))
}

/// Rejects a key or value that looks like an option, because an interactive user most likely meant the
/// option. After `--`, anything is accepted.
pub fn refuse_options_as_arguments(words: &[String]) -> Result<(), String> {
    let Some((verb, arguments)) = Verb::split(words) else { return Ok(()) };
    let (Verb { name, usage, .. }, options) = (verb, verb.options(Dialect::Prompt));
    let is_option = |word: &String| {
        let name = word.strip_prefix("--").map(|word| word.split('=').next().unwrap_or(word));
        name.is_some_and(|name| name == "help" || options.contains(&name))
    };
    let (key, value) = (arguments.first(), arguments.get(1));
    let example = match (key, value) {
        _ if verb.arguments == 0 => return Ok(()),
        (Some(key), _) if key.starts_with("--") && key != "--" => format!("{name} -- {key}"),
        (Some(key), Some(value)) if verb.arguments == 2 && key != "--" && is_option(value) => {
            format!("{name} -- {key} {value}")
        }
        _ => return Ok(()),
    };
    Err(format!("options must follow the key and value: {usage}; if this is not an option, write {example}"))
}
