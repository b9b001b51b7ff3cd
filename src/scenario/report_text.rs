//! Formats a scenario's report: a few lines for each step, in order.
//!
//! ```text
//!   10.0 s  put cart apple via n1 w=one as alice
//!           ->      committed by 1
//!           ok      expect committed
//!           cart    n1 apple | n2 nothing | n3 nothing
//! ```
//!
//! The text contains no IDs and does not depend on message order or exact timing, so it changes only when the
//! cluster's behaviour does.

use std::time::Duration;

use starling_core::wire::client::{Health, Outcome};

use super::expectation::StepResult;
use super::script::{AtomicChange, ClientOperation, StepStart};
use super::snapshot::health_name;
use super::target::{ReplicaContent, ReplicaLock, ReplicaState};

/// Responses that are faster than this are shown without a duration. Longer durations are rounded to half a
/// second.
const PROMPT_ANSWER_MAX: Duration = Duration::from_millis(900);

/// A step that starts within this time of its scheduled start is shown with the scheduled time.
const START_TOLERANCE: Duration = Duration::from_millis(500);

/// Reports mention the size of a context that has more actors than this.
const LONG_CONTEXT: usize = 11;

/// The first line of a step.
pub(super) fn step(start: StepStart, began: Duration, text: &str) -> String {
    let when = match start {
        StepStart::Then => "then".to_owned(),
        StepStart::At(at) if began < at + START_TOLERANCE => format!("{} s", tenths(at)),
        StepStart::At(_) => format!("{} s", tenths(began)),
    };
    format!("{when:>8}  {text}")
}

/// Seconds with one decimal place.
fn tenths(at: Duration) -> String {
    let tenths = (at.as_millis() + 50) / 100;
    format!("{}.{}", tenths / 10, tenths % 10)
}

/// Seconds, rounded to the nearest half.
fn halves(span: Duration) -> String {
    let halves = (span.as_millis() + 250) / 500;
    format!("{}.{}", halves / 2, halves % 2 * 5)
}

/// An indented detail line under a step.
pub(super) fn detail(label: &str, text: &str) -> String {
    format!("          {label:<7} {text}").trim_end().to_owned()
}

/// A request in a word or two, without its key and options.
pub(super) fn request(operation: &ClientOperation) -> String {
    match operation {
        ClientOperation::Put { value, .. } => format!("put {value}"),
        ClientOperation::MapEdit { field, value: Some(_), .. } => format!("map put {field}"),
        ClientOperation::MapEdit { field, value: None, .. } => format!("map remove {field}"),
        ClientOperation::Delete { .. } => "delete".to_owned(),
        ClientOperation::Atomic { updates, .. } => match &updates.change {
            AtomicChange::Add(number) => format!("increment {number}"),
            AtomicChange::Overwrite(value) => format!("set {value}"),
            AtomicChange::Delete => "delete".to_owned(),
        },
        ClientOperation::Increment { number, .. } => format!("increment {number}"),
        ClientOperation::Get { .. } => "get".to_owned(),
        ClientOperation::Hold => "hold".to_owned(),
        ClientOperation::Transaction(batch) if batch.conditions.is_empty() => "batch".to_owned(),
        ClientOperation::Transaction(_) => "transaction".to_owned(),
        ClientOperation::ConsistentGet { .. } => "consistent-get".to_owned(),
        ClientOperation::Explain { .. } => "explain".to_owned(),
        ClientOperation::Members => "members".to_owned(),
        ClientOperation::Watch { .. } => "watch".to_owned(),
        ClientOperation::List { .. } => "list".to_owned(),
        ClientOperation::DeletePrefix { .. } => "delete-prefix".to_owned(),
    }
}

/// The result of a request, and how long it took.
pub(super) fn answer(found: &StepResult) -> String {
    let mut text = if let Some(outcome) = found.outcome {
        written(outcome, found)
    } else if found.is_stopped {
        "the client has stopped".to_owned()
    } else if let Some(values) = &found.values {
        match values.len() {
            0 if found.deleted => "no value: it was deleted".to_owned(),
            0 => "no value".to_owned(),
            _ if found.is_map => format!("{{{}}}", quoted(values.iter())),
            _ if found.has_many_keys => quoted(values.iter()),
            1 => quoted(values.iter()),
            count => format!("{count} values: {}", quoted(values.iter())),
        }
    } else if !found.contents.is_empty() {
        let show = |(name, held): &(String, Option<ReplicaState>)| match held {
            Some(held) => format!("{name} {}", state(held)),
            None => format!("{name} did not reply"),
        };
        let mut contents = found.contents.iter().map(show).collect::<Vec<_>>().join(" | ");
        if found.actors > LONG_CONTEXT {
            contents += &format!("; a context of {} actors", found.actors);
        }
        contents
    } else if let Some(changes) = &found.changes {
        if changes.is_empty() { "no changes".to_owned() } else { format!("changes: {}", changes.join(", ")) }
    } else if let Some(keys) = &found.keys {
        if keys.is_empty() { "no keys".to_owned() } else { format!("keys: {}", quoted(keys.iter())) }
    } else if !found.members.is_empty() {
        let show = |(name, health, reachable): &(String, Health, bool)| {
            format!("{name} {}{}", health_name(*health), if *reachable { "" } else { ", unreachable" })
        };
        found.members.iter().map(show).collect::<Vec<_>>().join(" | ")
    } else {
        format!("unavailable{}", because(found).replace(" (unavailable)", ""))
    };
    if found.took >= PROMPT_ANSWER_MAX {
        text += &format!(", after {} s", halves(found.took));
    }
    text
}

fn written(outcome: Outcome, found: &StepResult) -> String {
    let siblings = match found.siblings {
        Some(count @ 2..) => format!(", now one of {count} values"),
        _ => String::new(),
    };
    match outcome {
        Outcome::Committed if !found.hinted.is_empty() => {
            let hinted: Vec<&str> = found.hinted.iter().map(String::as_str).collect();
            let acks = found.acks.len();
            format!("committed by {acks}, with a hint at {}{siblings}", hinted.join(", "))
        }
        // The response to a bulk insert does not name the replicas.
        Outcome::Committed if found.acks.is_empty() => format!("committed{siblings}"),
        Outcome::Committed => format!("committed by {}{siblings}", found.acks.len()),
        Outcome::Unknown if found.acks.is_empty() => format!("unknown{}", because(found)),
        Outcome::Unknown => format!("unknown{}; on disk at {}", because(found), found.acks.len()),
        Outcome::NotApplied if let Some(values) = &found.values => match values.is_empty() {
            true => "not applied: the key has no value".to_owned(),
            false if found.has_many_keys => format!("not applied: found {}", quoted(values.iter())),
            false => format!("not applied: the key holds {}", quoted(values.iter())),
        },
        Outcome::NotApplied => format!("not applied{}", because(found)),
    }
}

fn because(found: &StepResult) -> String {
    found.problem.map_or(String::new(), |problem| format!(" ({problem})"))
}

fn quoted<'a>(values: impl Iterator<Item = &'a String>) -> String {
    values.map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Formats a replica's copy of a key.
pub(super) fn state(held: &ReplicaState) -> String {
    let values = content(&held.content);
    match &held.lock {
        None => values,
        Some(ReplicaLock::Primary) => format!("{values} (primary lock)"),
        Some(ReplicaLock::Secondary(None)) => format!("{values} (lock)"),
        Some(ReplicaLock::Secondary(Some(staged))) => format!("{values} (lock, staged {})", content(staged)),
        Some(ReplicaLock::Decision) => format!("{values} (decision)"),
    }
}

fn content(held: &ReplicaContent) -> String {
    match held {
        ReplicaContent::Nothing => "nothing".to_owned(),
        ReplicaContent::Deletion => "deletion".to_owned(),
        ReplicaContent::Values(values) => quoted(values.iter()),
        ReplicaContent::Down => "(down)".to_owned(),
    }
}
