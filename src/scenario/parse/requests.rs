//! Turns the result of the [shared request parser](starling_text::request) into a step, and checks what only a
//! scenario knows: its node names and limits.

use std::time::Duration;

use starling_core::wire::client::Level;
use starling_text::request::{Action, ContextSource, Operation, Options, parse_scenario_step};
use starling_text::verbs::{VERBS, Verb};

use super::super::script::{AtomicChange, AtomicUpdates, ClientOperation, ClientRequest, Repeat};
use super::{Parsed, Word, Words, limit_span};

/// The default request deadline, the same as in the client library.
pub(super) const DEADLINE: Duration = Duration::from_secs(5);

/// The largest `size`. It is more than any node accepts.
const SIZE_MAX: u64 = 16 << 20;

/// The verbs of client requests.
pub(super) fn verbs() -> impl Iterator<Item = &'static str> {
    // A scenario's transactions have a grammar of their own.
    VERBS.iter().map(|verb| verb.name).filter(|name| *name != "transaction").chain([
        "members",
        "watch",
        "delete-prefix",
    ])
}

/// Parses the rest of a step whose verb is a client request.
pub(super) fn client_request(verb: &Word, words: &mut Words, names: &[String]) -> Parsed<ClientRequest> {
    if verb.text == "map" {
        let word = words.word("put, remove or get")?.lowercase();
        let verb = Word { text: format!("map {}", word.text), column: verb.column };
        return match Verb::named(&verb.text) {
            Some(_) => client_request(&verb, words, names),
            None => Err(words.wrong(&word, "should be put, remove or get")),
        };
    }
    // These have the same arguments as a list.
    let (is_watch, is_deletion) = (verb.text == "watch", verb.text == "delete-prefix");
    let Some(grammar) = Verb::named(if is_watch || is_deletion { "list" } else { &verb.text }) else {
        let node = words.word("the node to query")?;
        let via = Some(words.node(&node, names)?);
        return Ok(ClientRequest {
            client: None,
            via,
            deadline: DEADLINE,
            reads_first: false,
            repeat: None,
            operation: ClientOperation::Members,
        });
    };
    let columns: Vec<usize> = words.left.as_slice().iter().map(|word| word.column).collect();
    let texts = words.rest();
    let Operation { action, key, options } = parse_scenario_step(grammar, &texts).map_err(|error| {
        let message = error.message.replace(&format!("{} has", grammar.name), &format!("{} has", verb.text));
        words.error(columns.get(error.word).copied().unwrap_or(words.end), &message)
    })?;

    let invalid = |message: &str| words.error(verb.column, message);
    let node = |name: &str| {
        let column = texts.iter().rposition(|text| text.contains(name)).map_or(verb.column, |at| columns[at]);
        words.node(&Word { text: name.to_owned(), column }, names)
    };
    let span = |span: Option<Duration>| span.map(limit_span).transpose().map_err(|message| invalid(&message));
    check_combination(&options).map_err(invalid)?;
    let Options {
        r, w, atomic: atomic_if_set, reverse, sloppy, via, deadline, ttl, condition, scenario, ..
    } = options;
    let (key, sloppy, context) = (text(&key), sloppy == Some(true), scenario.context);
    let atomic = atomic_if_set == Some(true);
    let reads_first = matches!(action, Action::Set(_));
    let repeat = scenario.once.clone().map(Repeat::Once).or(scenario.times.map(Repeat::Times));
    let repeat = repeat.filter(|_| !atomic);
    let is_repeatable =
        matches!(action, Action::Put(_) | Action::Delete | Action::MapPut { .. } | Action::MapRemove { .. });
    if repeat.is_some() && (!is_repeatable || scenario.is_bulk || condition.is_some()) {
        return Err(invalid("times and once apply only to atomic updates and to plain puts and deletes"));
    }
    let has_write_options = scenario.is_bulk || scenario.once.is_some();
    let updates = |change| AtomicUpdates { change, times: scenario.times.unwrap_or(1), once: scenario.once };
    let operation = match action {
        Action::Set(_)
            if atomic && (sloppy || w != Level::Majority || ttl.is_some() || scenario.size > 0) =>
        {
            return Err(invalid("an atomic set cannot be combined with w, sloppy, ttl or size"));
        }
        Action::Set(value) if atomic => {
            ClientOperation::Atomic { key, updates: updates(AtomicChange::Overwrite(text(&value))) }
        }
        Action::Delete
            if atomic && (sloppy || w != Level::Majority || condition.is_some() || has_write_options) =>
        {
            return Err(invalid(
                "an atomic delete cannot be combined with w, sloppy, a condition, bulk or once",
            ));
        }
        Action::Delete if atomic => ClientOperation::Atomic { key, updates: updates(AtomicChange::Delete) },
        Action::Increment(number) if atomic => {
            ClientOperation::Atomic { key, updates: updates(AtomicChange::Add(number)) }
        }
        Action::Set(value) | Action::Put(value) => {
            let (value, is_bulk, size) = (text(&value), scenario.is_bulk, scenario.size as usize);
            ClientOperation::Put { key, value, is_bulk, size, w, sloppy, context, ttl: span(ttl)?, condition }
        }
        Action::Delete => {
            ClientOperation::Delete { key, is_bulk: scenario.is_bulk, w, sloppy, context, condition }
        }
        Action::Increment(number) => ClientOperation::Increment { key, number, w, sloppy },
        Action::Expire(_) => return Err(invalid("expire is not available in a scenario")),
        Action::MapPut { ref field, .. } | Action::MapRemove { ref field } => {
            let value = if let Action::MapPut { value, .. } = &action { Some(text(value)) } else { None };
            let context = Some(context).filter(|context| *context != ContextSource::Own);
            ClientOperation::MapEdit { key, field: text(field), value, w, sloppy, context, ttl: span(ttl)? }
        }
        Action::Get | Action::MapGet => {
            let from: Vec<String> = scenario.from.iter().map(|name| node(name)).collect::<Parsed<_>>()?;
            if from.iter().enumerate().any(|(at, name)| from[..at].contains(name)) {
                return Err(invalid("from names a node twice"));
            }
            ClientOperation::Get { key, r, atomic: atomic_if_set, from, beside: scenario.beside }
        }
        Action::List if is_watch && (reverse || r != Level::Majority) => {
            return Err(invalid("a watch has no direction or consistency level"));
        }
        Action::List if is_deletion && (reverse || r != Level::Majority) => {
            return Err(invalid("a prefix deletion has no direction or consistency level"));
        }
        Action::List if is_deletion => ClientOperation::DeletePrefix { prefix: key },
        Action::List if is_watch => ClientOperation::Watch { prefix: key },
        Action::List => ClientOperation::List { prefix: key, r, reverse },
        Action::Explain => ClientOperation::Explain { key },
        Action::Transaction(_) => unreachable!("`verbs` leaves it out"),
    };
    let via = via.map(|name| node(name.as_str())).transpose()?;
    Ok(ClientRequest {
        client: scenario.client,
        via,
        deadline: span(deadline)?.unwrap_or(DEADLINE),
        reads_first,
        repeat,
        operation,
    })
}

fn check_combination(options: &Options) -> Result<(), &'static str> {
    let Options { r, atomic, sloppy, via, ttl, condition, scenario, .. } = options;
    if scenario.is_bulk && (*sloppy == Some(true) || ttl.is_some() || condition.is_some()) {
        return Err("a bulk write has no condition or ttl, and cannot be sloppy");
    }
    if !scenario.from.is_empty() && (via.is_some() || *r != Level::Majority) {
        return Err("a direct read has no coordinator or consistency level");
    }
    if scenario.beside.is_some() && scenario.from.is_empty() {
        return Err("beside applies only to a direct read: add from");
    }
    if scenario.times.is_some() && scenario.once.is_some() && *atomic != Some(true) {
        return Err("times cannot be combined with once");
    }
    if scenario.size > SIZE_MAX {
        return Err("the size is too large for a value: the maximum is 16MiB");
    }
    Ok(())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
