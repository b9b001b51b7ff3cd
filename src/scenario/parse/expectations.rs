//! Parses `expect` lines.

use std::collections::BTreeSet;

use starling_core::units::Kind;
use starling_core::wire::client::{Health, Outcome};

use super::super::expectation::{Condition, Expectation, LockState, MemberState};
use super::super::target::{ReplicaContent, TargetKind};
use super::{Parsed, Word, Words, ordered_words_until_or, span, verb_start, without_comment, words_until_or};

/// The valid conditions, for error messages.
const KNOWN: &str = "committed, unknown, not applied, unavailable, values, latest, siblings, deleted, \
                     absent, expiring, acks, hinted, replies, replicas equal, replicas differ, keys, \
                     changes, stopped, locked, decision, unlocked, waits 100ms, at most 11 actors, \
                     or a node's content or state (n1 holds apple, n2 down)";

/// Parses the words after `expect`.
pub(super) fn expectation(
    words: &mut Words,
    names: &[String],
    column: usize,
    line: &str,
    verb: &str,
) -> Parsed<Expectation> {
    let mut only_on = None;
    if words.next_is("in") {
        let word = words.word("sim or lab")?.lowercase();
        only_on = Some(match word.text.as_str() {
            "sim" => TargetKind::Sim,
            "lab" => TargetKind::Lab,
            _ => return Err(words.wrong(&word, "is not a target: write `in sim` or `in lab`")),
        });
    }
    let mut any_of = Vec::new();
    loop {
        let word = words.word(&format!("a condition: {KNOWN}"))?.lowercase();
        let condition = condition(&word, words, names)?;
        if !condition.verbs().contains(&verb) {
            let what = format!("does not apply to {verb}, only to {}", condition.verbs().join(", "));
            return Err(words.wrong(&word, &what));
        }
        any_of.push(condition);
        if !words.next_is("or") {
            break;
        }
    }
    let text = &without_comment(line)[verb_start(line, column)..];
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    Ok(Expectation { line: words.line, text, only_on, any_of })
}

fn condition(word: &Word, words: &mut Words, names: &[String]) -> Parsed<Condition> {
    Ok(match word.text.as_str() {
        "committed" => Condition::Outcome(Outcome::Committed),
        "unknown" => Condition::Outcome(Outcome::Unknown),
        "not" => {
            words.literal("applied")?;
            Condition::Outcome(Outcome::NotApplied)
        }
        "unavailable" => Condition::Unavailable,
        "values" => {
            let values = words_until_or(words);
            if values.is_empty() {
                return Err(
                    words.wrong(word, "needs at least one value; to expect none, use `absent` or `deleted`")
                );
            }
            Condition::Values(values)
        }
        "keys" => {
            let keys = ordered_words_until_or(words);
            Condition::Keys(if keys == ["nothing"] { Vec::new() } else { keys })
        }
        "changes" => {
            let mut changes = ordered_words_until_or(words);
            changes.retain(|change| change != "nothing");
            Condition::Changes(changes)
        }
        "latest" => Condition::Latest(words.word("a value")?.text),
        "siblings" => {
            let word = words.word("a number")?;
            let count = word.text.parse().map_err(|_| words.wrong(&word, "is not a number"))?;
            Condition::Siblings(count)
        }
        "stopped" => Condition::Stopped,
        "locked" => Condition::Lock(LockState::Locked),
        "decision" => Condition::Lock(LockState::Decision),
        "unlocked" => Condition::Lock(LockState::Unlocked),
        "waits" => {
            let word = words.quantity(Kind::Span, "a time such as 100ms")?;
            Condition::Waits(span(&word.text).map_err(|message| words.error(word.column, &message))?)
        }
        "expiring" => Condition::Expiring,
        "deleted" => Condition::Deleted,
        "absent" => Condition::Absent,
        "acks" => Condition::Acks(set(words, names)?),
        "hinted" => Condition::Hinted(set(words, names)?),
        "replies" => Condition::Replies(set(words, names)?),
        "at" => {
            words.literal("most")?;
            let word = words.word("a number")?;
            let most = word.text.parse().map_err(|_| words.wrong(&word, "is not a number"))?;
            words.literal("actors")?;
            Condition::ActorsAtMost(most)
        }
        "replicas" => {
            let word = words.word("equal or differ")?.lowercase();
            match word.text.as_str() {
                "equal" => Condition::ReplicasEqual(true),
                "differ" => Condition::ReplicasEqual(false),
                _ => return Err(words.wrong(&word, "should be equal or differ")),
            }
        }
        name if names.iter().any(|node| node == name) => of_node(name, words)?,
        _ => return Err(words.wrong(word, &format!("is not a condition; the conditions are {KNOWN}"))),
    })
}

fn of_node(name: &str, words: &mut Words) -> Parsed<Condition> {
    let word = words.word("a condition on the node, such as holds or down")?.lowercase();
    let member_state = match word.text.as_str() {
        "holds" => {
            let held = words_until_or(words);
            let first = held.first().map(String::as_str);
            let held = match first {
                None => return Err(words.wrong(&word, "needs one or more values, `nothing` or `deletion`")),
                Some("nothing") if held.len() == 1 => ReplicaContent::Nothing,
                Some("deletion") if held.len() == 1 => ReplicaContent::Deletion,
                Some(_) => ReplicaContent::Values(held.into_iter().collect()),
            };
            return Ok(Condition::Holds(name.to_owned(), held));
        }
        "alive" => MemberState::Health(Health::Alive),
        "suspect" => MemberState::Health(Health::Suspect),
        "down" => MemberState::Health(Health::Down),
        "stopped" => MemberState::Health(Health::Stopped),
        "reachable" => MemberState::Reachable(true),
        "unreachable" => MemberState::Reachable(false),
        _ => {
            let what = "is not a condition on a node: use holds, alive, suspect, down, stopped, reachable \
                        or unreachable";
            return Err(words.wrong(&word, what));
        }
    };
    Ok(Condition::Member(name.to_owned(), member_state))
}

fn set(words: &mut Words, names: &[String]) -> Parsed<BTreeSet<String>> {
    Ok(words.node_list(names)?.0.into_iter().collect())
}
