//! The scenario parser. A scenario has one statement per line, and `#` starts a comment.
//!
//! ```text
//! # A title, followed by an explanation.
//! only in sim                                      needed for faults that the lab cannot inject
//! nodes 5                                          default 5
//! replicas 3                                       default 3
//! zones east,west,north                            n1 is in east, n2 in west, and so on; default none
//! key cart owned by n1,n2,n3                       the key's replicas, in preference order
//! at 5s   partition n1,n2 | n3,n4,n5               time since the start
//! then    put cart apple via n1 w=one as alice     once all earlier steps have completed
//!         expect committed
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::replicas::Replicas;
use starling_core::units::{self, Bare, Kind};

use self::requests::client_request;
use super::command::{self, Command, VERBS};
use super::expectation::Condition;
use super::script::{ClientOperation, ClientRequest, KeyReplicas, Scenario, Step, StepAction, StepStart};
use super::zones::{ZoneList, Zones};

mod expectations;
mod requests;
mod sim_faults;
mod transactions;

/// The longest time span in a scenario.
const SPAN_MAX: Duration = Duration::from_secs(35 * 24 * 3_600);

/// Keywords that can appear in a list of expected values.
const VALUE_KEYWORDS: [&str; 3] = ["or", "nothing", "deletion"];

/// A syntax error and its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScenarioError {
    /// 1-based line number.
    pub line: usize,
    /// 1-based column, in characters.
    pub column: usize,
    /// The problem, and how to fix it.
    pub message: String,
}

impl fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}: {}", self.line, self.column, self.message)
    }
}

impl std::error::Error for ScenarioError {}

/// A word and its column.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Word {
    column: usize,
    text: String,
}

impl Word {
    /// The word in lower case, for keywords.
    fn lowercase(self) -> Word {
        Word { text: self.text.to_lowercase(), ..self }
    }
}

/// The words of a line that have not been parsed yet.
struct Words {
    /// Line number, from 1.
    line: usize,
    left: std::vec::IntoIter<Word>,
    /// The column after the last word of the line.
    end: usize,
}

/// What the earlier lines have established, so that no step has to go through them again.
#[derive(Default)]
struct Earlier {
    /// The line number of `zones`.
    zones_line: usize,
    /// Where the nodes are, from the first step on.
    zones: Zones,
    /// The line number of each put, by key and value.
    puts: BTreeMap<(String, String), usize>,
}

type Parsed<T> = Result<T, ScenarioError>;

/// Parses a whole scenario.
pub(super) fn scenario(text: &str) -> Parsed<Scenario> {
    // Some editors write a byte-order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let title = text.lines().find_map(|line| line.trim().strip_prefix('#')).unwrap_or_default().trim();
    let mut scenario = Scenario {
        title: title.to_owned(),
        only_in_sim: None,
        other_keys: 0,
        nodes: 5,
        added: 0,
        replicas: Replicas::default(),
        zones: ZoneList::default(),
        ids: Vec::new(),
        first_replica: 0,
        keys: Vec::new(),
        steps: Vec::new(),
    };
    let mut earlier = Earlier::default();
    for (index, line) in text.lines().enumerate() {
        let mut words = Words::of(index + 1, line)?;
        if let Some(first) = words.next().map(Word::lowercase) {
            read_line(&mut scenario, &mut earlier, &first, &mut words, line)?;
        }
    }
    if scenario.steps.is_empty() {
        let message = "the scenario has no steps: add one such as `at 1s put cart apple`".to_owned();
        return Err(ScenarioError { line: text.lines().count().max(1), column: 1, message });
    }
    Ok(scenario)
}

fn read_line(
    scenario: &mut Scenario,
    earlier: &mut Earlier,
    first: &Word,
    words: &mut Words,
    line: &str,
) -> Parsed<()> {
    let is_heading = !matches!(first.text.as_str(), "at" | "then" | "expect");
    if is_heading && !scenario.steps.is_empty() {
        let what = "is not allowed here: after the first step, a line must start with at, then or expect";
        return Err(words.wrong(first, what));
    }
    match first.text.as_str() {
        "only" => {
            words.literal("in")?;
            words.literal("sim")?;
            scenario.only_in_sim = Some(words.line);
        }
        "other" => {
            words.literal("keys")?;
            let word = words.word("the number of keys")?;
            let count = word.text.parse().ok().filter(|count| *count <= 100_000);
            scenario.other_keys =
                count.ok_or_else(|| words.wrong(&word, "is not a valid number of keys: use 0 to 100000"))?;
            scenario.only_in_sim = Some(words.line);
        }
        "nodes" => {
            let word = words.word("the number of nodes")?;
            let count = word.text.parse().ok().filter(|count| (1..=50).contains(count));
            scenario.nodes =
                count.ok_or_else(|| words.wrong(&word, "is not a valid number of nodes: use 1 to 50"))?;
            if let Some(key) = scenario.keys.first() {
                let message = format!("must come before the line `key {} owned by ...`", key.key);
                return Err(words.wrong(first, &message));
            }
        }
        "replicas" => {
            let word = words.word("the number of replicas")?;
            scenario.replicas =
                command::replicas(&word.text).map_err(|error| words.error(word.column, &error))?;
            if let Some(key) = scenario.keys.first() {
                let message = format!("must come before the line `key {} owned by ...`", key.key);
                return Err(words.wrong(first, &message));
            }
        }
        "zones" => {
            let zones = ZoneList::parse(&words.rest().join(" "));
            scenario.zones = zones.map_err(|error| words.error(first.column, &error))?;
            earlier.zones_line = words.line;
        }
        "ids" => loop {
            let word = words.word("a node ID")?;
            let id =
                u64::from_str_radix(&word.text, 16).ok().map(NodeId).filter(|id| !scenario.ids.contains(id));
            let what =
                "is not a valid node ID: use a different hexadecimal number of up to 16 digits for each node";
            scenario.ids.push(id.ok_or_else(|| words.wrong(&word, what))?);
            if words.peek().is_none() {
                break;
            }
        },
        "key" => {
            let key = words.word("a key")?.text;
            words.literal("owned")?;
            words.literal("by")?;
            let (replicas, at) = words.node_list(&scenario.names())?;
            let count = scenario.replica_count();
            if replicas.len() != count {
                let message =
                    format!("is given {} replicas, but keys in this scenario have {count}", replicas.len());
                return Err(words.error(at, &format!("{key} {message}")));
            }
            scenario.keys.push(KeyReplicas { line: words.line, key, replicas });
        }
        "at" => {
            let word = words.quantity(Kind::Span, "a time such as 5s")?;
            let at = span(&word.text).map_err(|message| words.error(word.column, &message))?;
            let last = scenario.steps.iter().rev().find_map(|step| match step.start {
                StepStart::At(at) => Some(at),
                StepStart::Then => None,
            });
            if last.is_some_and(|last| at < last) {
                return Err(
                    words.wrong(&word, "is earlier than a previous step: steps must be in time order")
                );
            }
            step(scenario, earlier, StepStart::At(at), words, line)?;
        }
        "then" => step(scenario, earlier, StepStart::Then, words, line)?,
        "expect" => {
            let names = scenario.names();
            words.lowercase_among_values(&scenario.steps);
            let Some(step) = scenario.steps.last_mut() else {
                return Err(words.wrong(first, "must follow a step"));
            };
            let verb = verb_of(&step.action);
            let expectation = expectations::expectation(words, &names, first.column, line, verb)?;
            // A replica that is asked directly reports only its values.
            if expectation.any_of.iter().any(|condition| matches!(condition, Condition::Lock(_)))
                && matches!(step.action, StepAction::Request(ClientRequest { via: None, .. }))
            {
                return Err(
                    words.error(first.column, "only a coordinator reports locks: add via n1 to the explain")
                );
            }
            step.expectations.push(expectation);
        }
        _ => {
            let what = "is not a keyword: a line must start with only, nodes, replicas, zones, ids, key, other, at, then or expect";
            return Err(words.wrong(first, what));
        }
    }
    words.nothing_more()
}

fn step(
    scenario: &mut Scenario,
    earlier: &mut Earlier,
    start: StepStart,
    words: &mut Words,
    line: &str,
) -> Parsed<()> {
    let verb = words.word("a command")?.lowercase();
    let names = scenario.names();
    if scenario.steps.is_empty() {
        let zones = scenario.zones.assign(scenario.nodes);
        earlier.zones =
            zones.map_err(|message| ScenarioError { line: earlier.zones_line, column: 1, message })?;
    }
    let action = match verb.text.as_str() {
        known if known == "map" || requests::verbs().any(|verb| verb == known) => {
            StepAction::Request(client_request(&verb, words, &names)?)
        }
        known if transactions::VERBS.contains(&known) => {
            StepAction::Request(transactions::request(&verb, words, &names)?)
        }
        known if sim_faults::VERBS.contains(&known) => {
            if scenario.only_in_sim.is_none() {
                let what = "works only in the simulator: add `only in sim` at the top";
                return Err(words.wrong(&verb, what));
            }
            StepAction::SimFault(sim_faults::sim_fault(&verb, words, &names)?)
        }
        _ => {
            let rest = words.rest();
            let all: Vec<String> = std::iter::once(verb.text.clone()).chain(rest).collect();
            match Command::parse_noting(&all, &names, &earlier.zones, &mut Vec::new()) {
                Some(Ok(Command::Status | Command::Stop)) => {
                    return Err(words.wrong(&verb, "works only at the lab's prompt, not in a scenario"));
                }
                Some(Ok(command)) => {
                    let command = with_named_node(command, scenario);
                    StepAction::Command(command.map_err(|error| words.error(verb.column, &error))?)
                }
                Some(Err(error)) => return Err(words.error(verb.column, &error)),
                None => {
                    let known = VERBS.iter().map(|(verb, _, _)| *verb);
                    let known: Vec<&str> = requests::verbs()
                        .chain(transactions::VERBS)
                        .chain(sim_faults::VERBS)
                        .chain(known.filter(|verb| !matches!(*verb, "status" | "stop")))
                        .collect();
                    let what = format!("is not a command; the commands are {}", known.join(", "));
                    return Err(words.wrong(&verb, &what));
                }
            }
        }
    };
    if matches!(action, StepAction::Request(ClientRequest { repeat: Some(_), .. }))
        && scenario.only_in_sim.is_none()
    {
        let what = "with times or once works only in the simulator: add `only in sim` at the top";
        return Err(words.wrong(&verb, what));
    }
    match &action {
        StepAction::Request(ClientRequest {
            operation: ClientOperation::Put { key, value, .. },
            repeat,
            ..
        }) => {
            let first = *earlier.puts.entry((key.clone(), value.clone())).or_insert(words.line);
            if first != words.line && repeat.is_none() {
                let message = format!(
                    "{value:?} was already written to {key} on line {first}; each put needs a distinct value, so \
                     that the checkers can tell which write a read returned"
                );
                return Err(words.error(verb.column, &message));
            }
        }
        StepAction::Command(Command::Add(Some(name), zone)) => {
            drop(earlier.zones.add_node(name, zone.clone()))
        }
        StepAction::Command(Command::Replace(old, Some(name))) => {
            earlier.zones.add_node(name, earlier.zones.of(old).cloned());
        }
        _ => {}
    }
    let text = without_comment(line)[verb_start(line, verb.column)..].trim_end().to_owned();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    scenario.steps.push(Step { line: words.line, text, start, action, expectations: Vec::new() });
    Ok(())
}

/// Chooses the name of the node that `add` or `replace` starts. The node gets the next number, unless the
/// command reuses the name of a node that has left.
fn with_named_node(mut command: Command, scenario: &mut Scenario) -> Result<Command, String> {
    let (Command::Add(name, _) | Command::Replace(_, name)) = &mut command else { return Ok(command) };
    let next = format!("n{}", scenario.nodes + scenario.added + 1);
    *name = Some(match name.take() {
        Some(name) if !name.eq_ignore_ascii_case(&next) => {
            let named = command::node(&name, &scenario.names()).ok();
            let has_left = |step: &Step| match &step.action {
                StepAction::Command(
                    Command::Leave(names) | Command::Remove(names) | Command::GiveUp(names),
                ) => names.iter().any(|left| Some(left) == named.as_ref()),
                StepAction::Command(Command::Replace(old, _)) => Some(old) == named.as_ref(),
                _ => false,
            };
            let has_left = scenario.steps.iter().any(has_left);
            named
                .filter(|_| has_left)
                .ok_or_else(|| format!("the next new node must be named {next}, not {name}"))?
        }
        _ => {
            scenario.added += 1;
            next
        }
    });
    Ok(command)
}

/// A step's verb, which determines the expectations that may follow it.
fn verb_of(action: &StepAction) -> &'static str {
    match action {
        StepAction::Request(request) => match request.operation {
            ClientOperation::Put { .. } | ClientOperation::MapEdit { .. } => "put",
            ClientOperation::Delete { .. } | ClientOperation::DeletePrefix { .. } => "delete",
            ClientOperation::Increment { .. } | ClientOperation::Atomic { .. } => "increment",
            ClientOperation::Get { .. } => "get",
            ClientOperation::Transaction(_) => "transaction",
            ClientOperation::ConsistentGet { .. } => "consistent-get",
            ClientOperation::Hold => "hold",
            ClientOperation::Explain { .. } => "explain",
            ClientOperation::Members => "members",
            ClientOperation::List { .. } => "list",
            ClientOperation::Watch { .. } => "watch",
        },
        _ => "a fault",
    }
}

/// Parses a duration, truncated to whole milliseconds.
fn span(text: &str) -> Result<Duration, String> {
    limit_span(units::span(text, Bare::Refused)?)
}

fn limit_span(span: Duration) -> Result<Duration, String> {
    // Scenarios with longer spans would take too long in the simulator.
    if span > SPAN_MAX {
        return Err("the duration is too long for a scenario: the maximum is 35d".to_owned());
    }
    Ok(Duration::from_millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))
}

/// Strips the comment, which starts at an unquoted `#` at the beginning of a word.
fn without_comment(line: &str) -> &str {
    let mut last = ' ';
    let mut quote = None;
    for (at, c) in line.char_indices() {
        match quote {
            Some(open) if c == open => quote = None,
            Some(_) => {}
            None if c == '#' && last.is_whitespace() => return &line[..at],
            None if matches!(c, '\'' | '"') && last.is_whitespace() => quote = Some(c),
            None => {}
        }
        last = c;
    }
    line
}

/// The byte offset of the character in this column.
fn verb_start(line: &str, column: usize) -> usize {
    line.char_indices().nth(column - 1).map_or(line.len(), |(at, _)| at)
}

impl Words {
    /// Splits a line into words. A quoted string such as `'two words'` is one word.
    fn of(line: usize, text: &str) -> Parsed<Words> {
        let mut words = Vec::new();
        let mut characters = without_comment(text).chars().enumerate().peekable();
        let mut end = 1;
        while let Some((at, c)) = characters.next() {
            if c.is_whitespace() {
                continue;
            }
            let mut word = Word { column: at + 1, text: String::new() };
            if matches!(c, '\'' | '"') {
                loop {
                    match characters.next() {
                        Some((_, next)) if next == c => break,
                        Some((_, next)) => word.text.push(next),
                        None => {
                            let message = "unclosed quote".to_owned();
                            return Err(ScenarioError { line, column: at + 1, message });
                        }
                    }
                }
            } else {
                word.text.push(c);
                while let Some((_, next)) = characters.next_if(|(_, next)| !next.is_whitespace()) {
                    word.text.push(next);
                }
            }
            end = word.column + word.text.chars().count() + 1;
            words.push(word);
        }
        Ok(Words { line, left: words.into_iter(), end })
    }

    fn next(&mut self) -> Option<Word> {
        self.left.next()
    }

    fn peek(&self) -> Option<&Word> {
        self.left.as_slice().first()
    }

    /// Lowercases the keywords `or`, `nothing` and `deletion`, unless an earlier step puts a value with
    /// exactly that spelling.
    fn lowercase_among_values(&mut self, steps: &[Step]) {
        for word in self.left.as_mut_slice() {
            let is_put = |step: &Step| matches!(&step.action, StepAction::Request(ClientRequest { operation: ClientOperation::Put { value, .. }, .. }) if *value == word.text);
            let known = VALUE_KEYWORDS.into_iter().find(|known| known.eq_ignore_ascii_case(&word.text));
            if let Some(known) = known.filter(|_| !steps.iter().any(is_put)) {
                word.text = known.to_owned();
            }
        }
    }

    /// Consumes the next word if it equals `wanted`, ignoring case.
    fn next_is(&mut self, wanted: &str) -> bool {
        let is_it = self.peek().is_some_and(|word| word.text.eq_ignore_ascii_case(wanted));
        if is_it {
            self.next();
        }
        is_it
    }

    fn rest(&mut self) -> Vec<String> {
        self.left.by_ref().map(|word| word.text).collect()
    }

    fn word(&mut self, what: &str) -> Parsed<Word> {
        let end = self.end;
        self.next().ok_or_else(|| self.error(end, &format!("expected {what}")))
    }

    /// A quantity, whose unit may be a separate word.
    fn quantity(&mut self, kind: Kind, what: &str) -> Parsed<Word> {
        let word = self.word(what)?;
        Ok(Word { text: self.with_unit(kind, word.text), ..word })
    }

    /// If the next word is a unit, consumes it and appends it to `number`.
    fn with_unit(&mut self, kind: Kind, number: String) -> String {
        let Some(next) = self.peek() else { return number };
        match units::take(kind, &[number.clone(), next.text.clone()]) {
            Some((joined, [])) => {
                self.next();
                joined
            }
            _ => number,
        }
    }

    fn literal(&mut self, wanted: &str) -> Parsed<()> {
        let word = self.word(&format!("the word {wanted}"))?;
        if word.text.eq_ignore_ascii_case(wanted) {
            Ok(())
        } else {
            Err(self.wrong(&word, &format!("should be {wanted}")))
        }
    }

    /// Parses node names separated by commas, spaces or both, and stops at the first word that is not a node.
    /// Also returns the column of the first name.
    fn node_list(&mut self, names: &[String]) -> Parsed<(Vec<String>, usize)> {
        let first = self.word("a node name")?;
        let at = first.column;
        let mut nodes: Vec<String> = Vec::new();
        let mut word = first;
        loop {
            for name in word.text.split(',').filter(|name| !name.is_empty()) {
                let node = self.node(&Word { text: name.to_owned(), ..word }, names)?;
                if nodes.contains(&node) {
                    return Err(self.wrong(&word, "names a node twice"));
                }
                nodes.push(node);
            }
            let goes_on = word.text.ends_with(',')
                || self
                    .peek()
                    .is_some_and(|next| next.text.split(',').any(|name| command::node(name, names).is_ok()));
            if !goes_on {
                return Ok((nodes, at));
            }
            word = self.word("a node name")?;
        }
    }

    fn node(&self, word: &Word, names: &[String]) -> Parsed<String> {
        command::node(&word.text, names)
            .map_err(|_| self.wrong(word, &format!("is not a node; the nodes are {}", names.join(", "))))
    }

    fn nothing_more(&mut self) -> Parsed<()> {
        match self.next() {
            Some(word) => Err(self.wrong(&word, "is unexpected: the line should end here")),
            None => Ok(()),
        }
    }

    fn wrong(&self, word: &Word, what: &str) -> ScenarioError {
        self.error(word.column, &format!("{:?} {what}", word.text))
    }

    fn error(&self, column: usize, message: &str) -> ScenarioError {
        ScenarioError { line: self.line, column, message: message.to_owned() }
    }
}

/// Consumes the words up to the next `or` or the end of the line.
fn ordered_words_until_or(words: &mut Words) -> Vec<String> {
    let mut taken = Vec::new();
    while words.peek().is_some_and(|word| word.text != "or") {
        taken.extend(words.next().map(|word| word.text));
    }
    taken
}

/// Like `ordered_words_until_or`, but returns a set.
fn words_until_or(words: &mut Words) -> BTreeSet<String> {
    ordered_words_until_or(words).into_iter().collect()
}

#[cfg(test)]
mod tests;
