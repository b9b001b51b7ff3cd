//! Translates a request at the prompt into a step of a scenario.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Condition, ContextToken};
use starling_core::wire::client::{Level, Outcome};
use starling_scenario::target::ReplicaContent;
use starling_text::request::{Action, Operation, Options};
use starling_text::span_text;

use super::one_line;
use super::script::Step;
use crate::interpreter::frontend::{Observed, Operated};

/// The default deadline in a scenario.
const DEADLINE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Translator {
    /// By key and value: how often it was put, and its name in the last put that may have been applied. A scenario
    /// needs a distinct value for each put.
    values: BTreeMap<(Bytes, Bytes), (u32, Bytes)>,
    /// Every context that a request returned, with its key, its client and the index of its step.
    contexts: Vec<(Bytes, ContextToken, Option<String>, usize)>,
}

impl Translator {
    /// Fills in `step`, which follows the `earlier` ones.
    pub(super) fn translate(
        &mut self,
        operation: &Operation,
        result: &Operated,
        step: &mut Step,
        earlier: &mut [Step],
    ) {
        step.printed = one_line(&result.line);
        match self.words(operation, result, earlier) {
            Ok(words) => step.text = words.join(" "),
            Err(why) => return step.left_out = Some(why.to_owned()),
        }
        step.key = (operation.action != Action::List).then(|| operation.key.clone());
        step.expectations = self.expectations(&operation.key, &result.observed).unwrap_or_default();
        if matches!(
            result.observed,
            Observed::Unavailable | Observed::Outcome(Outcome::NotApplied | Outcome::Unknown)
        ) && operation.options.condition.is_none()
        {
            // The prompt gives up early, but a scenario retries until the deadline.
            step.took = step.took.max(operation.options.deadline.unwrap_or(DEADLINE));
        }
        let client = operation.options.scenario.client.clone();
        self.contexts.extend(
            result.context.clone().map(|context| (operation.key.clone(), context, client, earlier.len())),
        );
    }

    fn words(
        &mut self,
        operation: &Operation,
        result: &Operated,
        earlier: &mut [Step],
    ) -> Result<Vec<String>, &'static str> {
        let Operation { action, key, options } = operation;
        let Options {
            r, w, atomic, sloppy, reverse, via, deadline, ttl, condition, context, scenario, ..
        } = options;
        if options.from.is_some()
            || options.to.is_some()
            || options.after.is_some()
            || options.limit.is_some()
        {
            return Err("a scenario lists only whole prefixes");
        }
        let condition = match condition {
            None => None,
            Some(Condition::Absent) => Some("if-absent".to_owned()),
            Some(Condition::Value(value)) => {
                Some(word(&[b"if-value=", &self.name_of(key, value)[..]].concat())?)
            }
            Some(_) => return Err("versions differ from run to run"),
        };
        let mut words = vec![action.name().to_owned(), word(key)?];
        match action {
            Action::Set(value) | Action::Put(value) => words.push(word(&self.new_name(key, value, result))?),
            Action::Increment(number) => words.push(number.to_string()),
            Action::MapPut { field, value } if !value.is_empty() => {
                words.extend([word(field)?, word(value)?])
            }
            Action::MapPut { field, .. } | Action::MapRemove { field } => words.push(word(field)?),
            Action::Expire(_) => return Err("a scenario has no expire"),
            Action::Transaction(_) => return Err("transactions are not recorded"),
            Action::Explain if via.is_none() && !matches!(result.observed, Observed::Held(_)) => {
                return Err("in a scenario, explain uses a coordinator only with via");
            }
            Action::Get | Action::Delete | Action::MapGet | Action::Explain | Action::List => {}
        }
        let flags = [
            (*atomic == Some(true), "atomic"),
            (*atomic == Some(false), "atomic=false"),
            (*sloppy == Some(true), "sloppy"),
            (*reverse, "reverse"),
        ];
        words.extend(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned()));
        words.extend([("r", r), ("w", w)].into_iter().filter_map(|(name, level)| match level {
            Level::Majority => None,
            Level::One => Some(format!("{name}=one")),
            Level::All => Some(format!("{name}=all")),
            Level::Count(count) | Level::CountAndMajority(count) => Some(format!("{name}={count}")),
        }));
        let spans = [("ttl", ttl), ("deadline", deadline)];
        words.extend(
            spans.into_iter().filter_map(|(name, span)| Some(format!("{name}={}", span_text((*span)?)))),
        );
        words.extend(condition);
        // If one replica decided the result, the replay must ask the same one.
        let via = via.as_ref().map(ToString::to_string).or_else(|| result.only_replica.clone());
        words.extend(via.map(|node| format!("via {node}")));
        if let Some(context) = context {
            words.push(format!("with {}'s context", self.holder_of(key, context, earlier)?));
        }
        if let Some(client) = &scenario.client {
            words.push(format!("as {}", word(client.as_bytes())?));
        }
        Ok(words)
    }

    /// The client that holds this context. If an anonymous request returned it, that step gets a client.
    fn holder_of(
        &mut self,
        key: &Bytes,
        context: &ContextToken,
        earlier: &mut [Step],
    ) -> Result<String, &'static str> {
        const UNKNOWN: &str = "its context is not the latest of any client in this session";
        let at =
            self.contexts.iter().rposition(|(of, token, ..)| of == key && token == context).ok_or(UNKNOWN)?;
        let (_, _, client, step) = &mut self.contexts[at];
        let name = client.get_or_insert_with(|| {
            earlier[*step].text += &format!(" as client{}", *step + 1);
            format!("client{}", *step + 1)
        });
        let name = name.clone();
        let is_replaced = self.contexts[at + 1..]
            .iter()
            .any(|(of, _, client, _)| of == key && client.as_ref() == Some(&name));
        if is_replaced { Err(UNKNOWN) } else { Ok(name) }
    }

    fn new_name(&mut self, key: &Bytes, value: &Bytes, result: &Operated) -> Bytes {
        let (count, last) = self.values.entry((key.clone(), value.clone())).or_insert((0, value.clone()));
        *count += 1;
        let name =
            if *count == 1 { value.clone() } else { [value, format!("~{count}").as_bytes()].concat().into() };
        if result.observed != Observed::Outcome(Outcome::NotApplied) {
            last.clone_from(&name);
        }
        name
    }

    fn name_of(&self, key: &Bytes, value: &Bytes) -> Bytes {
        self.values.get(&(key.clone(), value.clone())).map_or(value, |(_, name)| name).clone()
    }

    /// For each part of a result, the candidate expectations, strongest first.
    fn expectations(&self, key: &Bytes, observed: &Observed) -> Result<Vec<Vec<String>>, &'static str> {
        const FAILED: &str = "unknown or not applied";
        let list = |name: &str, items: Vec<Bytes>| {
            let words: Vec<_> = items.iter().map(|item| word(item)).collect::<Result<_, _>>()?;
            // `or` would start another condition.
            if words.contains(&"or".to_owned()) {
                return Err("a value is a keyword");
            }
            Ok(vec![format!("{name} {}", words.join(" "))])
        };
        let holds = |(node, content): &(String, ReplicaContent)| match content {
            ReplicaContent::Values(values) => {
                let names = values.iter().map(|value| self.name_of(key, &value.clone().into()));
                list(&format!("{node} holds"), names.collect())
            }
            ReplicaContent::Deletion => Ok(vec![format!("{node} holds deletion")]),
            ReplicaContent::Nothing | ReplicaContent::Down => Ok(vec![format!("{node} holds nothing")]),
        };
        let fixed: &[&str] = match observed {
            Observed::Values(values) => {
                return Ok(vec![list(
                    "values",
                    values.iter().map(|value| self.name_of(key, value)).collect(),
                )?]);
            }
            Observed::Keys(keys) if keys.is_empty() => &["keys nothing"],
            Observed::Keys(keys) => return Ok(vec![list("keys", keys.clone())?]),
            Observed::Held(copies) => return copies.iter().map(holds).collect(),
            Observed::Outcome(Outcome::Committed) => &["committed"],
            Observed::Outcome(Outcome::Unknown) => &["unknown", FAILED],
            Observed::Outcome(Outcome::NotApplied) => &["not applied", FAILED],
            Observed::Deleted => &["deleted", "deleted or absent"],
            Observed::Absent => &["absent", "deleted or absent"],
            Observed::Unavailable => &["unavailable"],
            Observed::Other => return Ok(Vec::new()),
        };
        Ok(vec![fixed.iter().map(|&text| text.to_owned()).collect()])
    }
}

/// Quotes bytes as one word of a scenario, which has no escapes.
pub(super) fn word(bytes: &[u8]) -> Result<String, &'static str> {
    const WHY: &str =
        "a scenario cannot hold binary data, line breaks, both kinds of quotes, or over 1,000 bytes";
    let text = str::from_utf8(bytes)
        .ok()
        .filter(|text| text.len() <= 1_000 && !text.contains(char::is_control))
        .ok_or(WHY)?;
    if !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || "#'\"".contains(c)) {
        return Ok(text.to_owned());
    }
    let quote = ['\'', '"'].into_iter().find(|quote| !text.contains(*quote)).ok_or(WHY)?;
    Ok(format!("{quote}{text}{quote}"))
}
