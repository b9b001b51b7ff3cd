//! Checks the claims of individual lessons against the messages and responses of their runs.

use std::collections::BTreeSet;

use starling_core::wire::tap::Purpose;
use starling_scenario::snapshot::Message;
use starling_sim::replay::{Replay, ReplayOptions};

use crate::catalog::LESSONS;
use crate::simulation;

fn script(name: &str) -> &'static str {
    LESSONS.iter().find(|(file, _)| file.ends_with(name)).unwrap().1
}

fn run(script: &str) -> Replay {
    simulation::scenario(script, ReplayOptions::default()).unwrap().replay
}

/// The messages that are sent during a step. The first step is number 1.
fn messages(replay: &Replay, step: usize) -> impl Iterator<Item = &Message> {
    let span = &replay.steps[step - 1];
    replay.messages.iter().filter(|message| (span.from_us..span.until_us).contains(&message.sent_us))
}

#[test]
fn no_lesson_has_hints_before_they_are_taught() {
    let has_hints = |script: &str| {
        let replay = run(script);
        // The last span is the final checks, which a lesson does not show.
        (1..replay.steps.len()).any(|step| messages(&replay, step).any(|sent| sent.purpose == Purpose::Hint))
    };
    let (first, _) = LESSONS.iter().find(|(_, script)| has_hints(script)).unwrap();
    assert!(first.ends_with("hinted-handoff"), "{first}");
}

#[test]
fn read_is_stale_exactly_if_r_plus_w_is_at_most_n() {
    let levels = || (1..).zip(["one", "majority", "all"]);
    for ((w, write), (r, read)) in levels().flat_map(|w| levels().map(move |r| (w, r))) {
        let replay = run(&script("choosing-quorums")
            .replace(" w=majority ", &format!(" w={write} "))
            .replace(" r=majority ", &format!(" r={read} ")));
        let response = &replay.operations[2].operation.ending.as_ref().unwrap().response;
        assert_eq!(response, if r + w > 3 { "apple" } else { "milk" }, "R = {r}, W = {w}");
    }
}

#[test]
fn hash_tree_is_searched_in_three_levels() {
    let replay = run(script("hash-trees"));
    let walk = |step| {
        let hashes = messages(&replay, step).filter(|message| message.purpose == Purpose::Hashes);
        Vec::from_iter(hashes.map(|message| format!("{} {}", message.label, message.hashes.len()))).join(", ")
    };
    assert_eq!(walk(2), "compare 1, equal 0");
    let descent =
        "compare 1, differs 16, compare 1, differs 32, compare 1, differs 32, compare 1, differs 1, offer ";
    assert!(walk(5).starts_with(descent), "{}", walk(5));
    let swapped = messages(&replay, 5).filter(|message| message.purpose == Purpose::Repair);
    assert_eq!(Vec::from_iter(swapped.map(|message| &message.from)), ["n2", "n1"]);
}

#[test]
fn rival_proposers_use_the_ballots_that_the_lesson_names() {
    let replay = run(script("compare-and-set"));
    let ballots = BTreeSet::from_iter(replay.messages.iter().flat_map(|message| &message.ballot));
    let has = |step, wanted: &str| {
        messages(&replay, step).any(|Message { from, label, ballot, .. }| {
            let number = ballots.iter().position(|known| Some(*known) == ballot.as_ref());
            number.is_some_and(|number| format!("{from} {label} {}", number + 1) == wanted)
        })
    };
    let expected = [
        (3, "n1 promise 1"),
        (4, "n2 accept 1"),
        (7, "n2 promise 2"),
        (8, "n1 accept 2"),
        (9, "n2 promise 3"),
        (10, "n3 accept 3"),
        (11, "n2 rejected 3"),
        (12, "n1 prepare 4"),
    ];
    for (step, message) in expected {
        assert!(has(step, message), "step {step}: {message}");
    }
}
