//! Checks that the picture of each step, in every lesson and scenario, shows what the step's sentence says.

use std::collections::BTreeSet;

use starling_scenario::snapshot::{ProcessState, Snapshot, Verdict};
use starling_sim::replay::ReplayOptions;

use crate::catalog::{LESSONS, SCENARIOS};
use crate::simulation::{self, Run};
use crate::tour::Tour;

/// A statement about a node that the picture can confirm.
#[derive(Debug, PartialEq, Eq)]
enum Claim<'a> {
    /// The node has exactly these values.
    Holds(&'a str, Vec<&'a str>),
    /// The node has these values, and perhaps others.
    Has(&'a str, Vec<&'a str>),
    /// No other node has these values.
    Only(Vec<&'a str>, Vec<&'a str>),
    HoldsTombstone(&'a str),
    IsDown(&'a str),
    /// A clause with "hold" that this test cannot read. Lessons must have none.
    Unclear(&'a str),
}

/// Finds statements such as "n1 and n3 hold apple and bread" or "n4 is down". `values` are the tour's values.
fn claims<'a>(sentence: &'a str, values: &BTreeSet<&str>) -> Vec<Claim<'a>> {
    let is_node = |word: &&str| word.strip_prefix('n').is_some_and(|number| number.parse::<u8>().is_ok());
    let mut claims = Vec::new();
    for clause in sentence.split(['.', ':', ';']).flat_map(|clause| clause.split(", and ")) {
        let words =
            clause.split([' ', ',']).filter(|word| !["", "and", "both", "still", "now"].contains(word));
        // What follows "will" is about a later step.
        let words = Vec::from_iter(words.take_while(|word| *word != "will"));
        for (at, verb) in words.iter().enumerate() {
            let nodes = words[..at].iter().copied().rev().take_while(is_node);
            let held =
                Vec::from_iter(words[at + 1..].iter().copied().take_while(|word| values.contains(word)));
            let is_about_nodes = nodes.clone().next().is_some();
            match *verb {
                "hold" | "holds" if !is_about_nodes => claims.push(Claim::Unclear(clause)),
                "hold" | "holds" if words.get(at + 1) == Some(&"nothing") => {
                    claims.extend(nodes.map(|node| Claim::Holds(node, Vec::new())));
                }
                "hold" | "holds" if words[at + 1..].starts_with(&["a", "tombstone"]) => {
                    claims.extend(nodes.map(Claim::HoldsTombstone));
                }
                "has" | "have" if !held.is_empty() => {
                    claims.extend(nodes.map(|node| Claim::Has(node, held.clone())))
                }
                "hold" | "holds" if !held.is_empty() => {
                    if words[..at]
                        .iter()
                        .rfind(|word| !is_node(word))
                        .is_some_and(|word| word.eq_ignore_ascii_case("only"))
                    {
                        claims.push(Claim::Only(nodes.clone().collect(), held.clone()));
                    }
                    claims.extend(nodes.map(|node| Claim::Holds(node, held.clone())));
                }
                "hold" | "holds" => claims.push(Claim::Unclear(clause)),
                "is" | "are" if words.get(at + 1) == Some(&"down") => claims.extend(nodes.map(Claim::IsDown)),
                _ => {}
            }
        }
    }
    claims
}

/// The values that the picture shows on one node, or on any node.
fn shown<'a>(snapshot: &'a Snapshot, key: &str, node: Option<&str>) -> BTreeSet<&'a str> {
    let copies = snapshot.keys.iter().filter(|shown| shown.name == key).flat_map(|key| &key.held);
    copies
        .filter(|(name, _)| node.is_none_or(|node| node == *name))
        .flat_map(|(_, held)| held.values())
        .collect()
}

/// Returns the number of statements that were checked, and describes those that the picture contradicts.
fn check(Run { tour, replay, .. }: &Run) -> (usize, Vec<String>) {
    let Tour { steps, takeaway, .. } = tour.as_ref().unwrap();
    let written = |operation: Option<usize>| {
        replay.operations[operation?].operation.request.trim_start_matches("map ").strip_prefix("put ")
    };
    let values = BTreeSet::from_iter(replay.steps.iter().filter_map(|span| written(span.operation)));
    let (mut checked, mut contradicted) = (0, Vec::new());
    // The page follows the key of the latest step that has one.
    let mut key = steps.iter().find_map(|step| step.key.as_deref()).unwrap_or_default();
    for (step, span) in steps.iter().zip(&replay.steps) {
        key = step.key.as_deref().unwrap_or(key);
        let snapshot = &replay.frames[span.frame].snapshot;
        let copies = || snapshot.keys.iter().filter(|shown| shown.name == key).flat_map(|key| &key.held);
        let has_tombstone = |node: &str| copies().any(|(name, held)| name == node && held.has_tombstone());
        let mut verify = |holds: bool, what: String| {
            checked += 1;
            contradicted.extend((!holds).then(|| format!("`{}`: {what}", step.source)));
        };
        for claim in claims(&step.explanation, &values) {
            let holds = match &claim {
                Claim::Holds(node, values) => {
                    shown(snapshot, key, Some(node)) == values.iter().copied().collect()
                        && (!values.is_empty() || !has_tombstone(node))
                }
                Claim::Only(nodes, values) => copies()
                    .filter(|(node, _)| !nodes.contains(&node.as_str()))
                    .all(|(_, held)| !held.values().any(|value| values.contains(&value))),
                Claim::HoldsTombstone(node) => {
                    has_tombstone(node) && shown(snapshot, key, Some(node)).is_empty()
                }
                Claim::Unclear(_) if takeaway.is_none() => continue,
                Claim::Unclear(_) => false,
                Claim::Has(node, values) => {
                    values.iter().all(|value| shown(snapshot, key, Some(node)).contains(value))
                }
                Claim::IsDown(name) => {
                    snapshot.nodes.iter().any(|node| node.name == *name && node.process == ProcessState::Down)
                }
            };
            verify(holds, format!("the sentence says {claim:?}"));
        }
        let ending = span.operation.and_then(|index| replay.operations[index].operation.ending.as_ref());
        if let (Some(value), Some(ending)) = (written(span.operation), ending)
            && ending.verdict == Verdict::Ok
            && step.explanation.contains(value)
        {
            let in_span = replay
                .messages
                .iter()
                .filter(|message| (span.from_us..span.until_us).contains(&message.sent_us));
            let is_in_flight = ending.at_us > span.until_us
                && in_span
                    .flat_map(|message| message.values.iter().flatten())
                    .any(|carried| carried.starts_with(value));
            let is_stored = shown(snapshot, key, None).iter().any(|stored| stored.starts_with(value));
            verify(is_stored || is_in_flight, format!("the picture does not show {value}"));
        }
    }
    (checked, contradicted)
}

#[test]
#[ignore = "runs in .ci/full"]
fn pictures_show_what_the_sentences_say() {
    let (mut checked, mut contradicted) = (0, Vec::new());
    for (name, script) in LESSONS.iter().chain(SCENARIOS) {
        let (count, found) = check(&simulation::scenario(script, ReplayOptions::default()).unwrap());
        checked += count;
        contradicted.extend(found.iter().map(|what| format!("{name}: {what}")));
    }
    assert!(contradicted.is_empty(), "{}", contradicted.join("\n"));
    assert!(checked > 200, "only {checked} statements were found");
}

#[test]
fn wrong_sentence_is_found() {
    let script = "nodes 3\n\n# n1 and n2 hold apple.\nat 1s put k milk\n# n3 is down.\nthen put k apple";
    let (checked, contradicted) = check(&simulation::scenario(script, ReplayOptions::default()).unwrap());
    assert_eq!((checked, contradicted.len()), (3, 3), "{contradicted:?}");
}

#[test]
fn wrong_and_unclear_sentences_about_copies_are_found() {
    let script = "# Title\n# Takeaway: None.\n\nnodes 2\n\n\
                  # n1 holds nothing. n2 holds a tombstone. Only n1 holds milk. Both hold it.\nat 1s put k milk w=all\n\
                  # n1 holds nothing.\nthen delete k w=all";
    let (checked, contradicted) = check(&simulation::scenario(script, ReplayOptions::default()).unwrap());
    assert_eq!((checked, contradicted.len()), (7, 5), "{contradicted:?}");
}
