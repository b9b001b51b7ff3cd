//! Parses client requests and their options.

use std::time::Duration;

use starling_core::causality::Condition;
use starling_core::units::Kind;
use starling_core::wire::client::Level;

use super::super::script::{ClientOperation, ClientRequest, ContextSource};
use super::arguments::{self, bytes};
use super::{Parsed, Word, Words, span};

/// The default request deadline, the same as in the client library.
pub(super) const DEADLINE: Duration = Duration::from_secs(5);

/// Parses the rest of a step whose verb is a client request.
pub(super) fn client_request(verb: &Word, words: &mut Words, names: &[String]) -> Parsed<ClientRequest> {
    let mut request =
        ClientRequest { client: None, via: None, deadline: DEADLINE, operation: ClientOperation::Members };
    if verb.text == "members" {
        let node = words.word("the node to query")?;
        request.via = Some(words.node(&node, names)?);
        return Ok(request);
    }
    let key = words.word("a key")?.text;
    let value = if verb.text == "put" { words.word("a value")?.text } else { String::new() };
    let is_number = |word: &&Word| verb.text == "increment" && !word.text.contains('=');
    let number = match words.peek().filter(is_number).cloned() {
        Some(word) if !matches!(word.text.to_lowercase().as_str(), "via" | "as") => {
            words.next();
            let number = word.text.parse();
            number.map_err(|_| words.wrong(&word, "is not an integer from -2^63 to 2^63 - 1"))?
        }
        _ => 1,
    };
    let (mut level, mut context, mut is_atomic, mut sloppy) =
        (Level::default(), ContextSource::Own, false, false);
    let (mut size, mut ttl, mut condition, mut is_bulk) = (0, None, None, false);
    let mut from = Vec::new();
    let known: &[&str] = match verb.text.as_str() {
        "put" => &[
            "via",
            "as",
            "w",
            "sloppy",
            "blind",
            "with",
            "size",
            "ttl",
            "deadline",
            "if-absent",
            "if-value",
            "bulk",
        ],
        "delete" => &["via", "as", "w", "sloppy", "blind", "with", "deadline", "if-value"],
        "increment" => &["via", "as", "w", "deadline"],
        "get" => &["via", "as", "r", "atomic", "from", "deadline"],
        _ => &["via", "as", "deadline"],
    };
    while let Some(word) = words.next() {
        let (name, value) = match word.text.split_once('=') {
            Some((name, value)) => (name.to_lowercase(), Some(value.to_owned())),
            None => (word.text.to_lowercase(), None),
        };
        if !known.contains(&name.as_str()) {
            let what = format!("is not an option of {}; its options are {}", verb.text, known.join(", "));
            return Err(words.wrong(&word, &what));
        }
        let mut column = word.column;
        let value = match (name.as_str(), value) {
            ("blind" | "atomic" | "with" | "sloppy" | "if-absent" | "bulk" | "from", None) => String::new(),
            ("blind" | "atomic" | "with" | "sloppy" | "if-absent" | "bulk", Some(_)) => {
                return Err(words.wrong(&word, "takes no value"));
            }
            ("from", Some(_)) => {
                return Err(words.wrong(&word, "needs a space instead of =, as in: from n1,n2"));
            }
            ("deadline" | "ttl", Some(value)) => words.with_unit(Kind::Span, value),
            ("size", Some(value)) => words.with_unit(Kind::Size, value),
            (_, Some(value)) => value,
            ("via" | "as", None) => {
                let named = words.word("a name")?;
                column = named.column;
                named.text
            }
            (_, None) => return Err(words.wrong(&word, &format!("needs a value: {name}=..."))),
        };
        match name.as_str() {
            "via" => request.via = Some(words.node(&Word { text: value, column }, names)?),
            "as" => request.client = Some(value),
            "deadline" => {
                request.deadline = span(&value).map_err(|message| words.error(word.column, &message))?;
            }
            "ttl" => ttl = Some(span(&value).map_err(|message| words.error(word.column, &message))?),
            "w" | "r" => {
                level = arguments::level(&value).map_err(|message| words.error(word.column, &message))?
            }
            "size" => size = bytes(&value).map_err(|message| words.error(word.column, &message))?,
            "atomic" => is_atomic = true,
            "from" => from = words.node_list(names)?.0,
            "if-absent" => condition = Some(Condition::Absent),
            "if-value" => condition = Some(Condition::Value(value.into())),
            "sloppy" => sloppy = true,
            "bulk" => (is_bulk, context) = (true, ContextSource::Blind),
            "blind" => context = ContextSource::Blind,
            _ => {
                let whose = words.word("the client whose context to use, such as alice's")?;
                let Some(name) = whose.text.strip_suffix("'s") else {
                    return Err(words.wrong(&whose, "must end in 's, as in: with alice's context"));
                };
                words.literal("context")?;
                context = match words.next_is("of") {
                    true => ContextSource::OtherKey(name.to_owned(), words.word("a key")?.text),
                    false => ContextSource::OtherClient(name.to_owned()),
                };
            }
        }
        if is_bulk && (sloppy || ttl.is_some() || condition.is_some() || context != ContextSource::Blind) {
            return Err(words.wrong(
                &word,
                "conflicts with another option: a bulk put has no context, condition or ttl, and cannot be \
                 sloppy",
            ));
        }
        if !from.is_empty() && (is_atomic || request.via.is_some() || level != Level::Majority) {
            return Err(words.wrong(
                &word,
                "conflicts with another option: a direct read has no coordinator or consistency level, \
                 and cannot be atomic",
            ));
        }
    }
    request.operation = match verb.text.as_str() {
        "put" => {
            ClientOperation::Put { key, value, is_bulk, size, w: level, sloppy, context, ttl, condition }
        }
        "delete" => ClientOperation::Delete { key, w: level, sloppy, context, condition },
        "increment" => ClientOperation::Increment { key, number, w: level },
        "get" => ClientOperation::Get { key, r: level, atomic: is_atomic, from },
        "list" => ClientOperation::List { prefix: key },
        "watch" => ClientOperation::Watch { prefix: key },
        _ => ClientOperation::Explain { key },
    };
    Ok(request)
}
