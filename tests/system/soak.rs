//! A short soak test: real nodes are killed, stopped, paused and partitioned under load, and the checkers
//! must find no violation.
//!
//! `STARLING_SEED` selects different faults. For a long run, use
//! `cargo run --release -- soak --minutes 60 --dir DIR`.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::program::{Place, eventually, signal};
use starling::check::history::{Action, Basis, Ending, History, RegisterResult, Seen};
use starling::check::invariants::{self, Invariant};
use starling::lab::soak::evidence::Evidence;
use starling::lab::soak::report::SoakReport;
use starling::protocol::wire::client::Level;

/// A soak keeps more than one core busy, so several at once would starve each other on a small machine.
fn take_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn count(history: &History, wanted: impl Fn(&Action, &Ending) -> bool) -> usize {
    history.operations.iter().filter(|operation| wanted(&operation.action, &operation.ending)).count()
}

#[test]
#[ignore = "runs in .ci/full"]
fn soak_finds_no_violation_and_would_find_a_loss() {
    let (_turn, place) = (take_turn(), Place::new());
    let dir = place.text("soak");
    let seed = std::env::var("STARLING_SEED").unwrap_or_else(|_| "3".to_owned());
    let ran =
        place.run(&["soak", "--seed", &seed, "--seconds", "20", "--nodes", "4", "--json", "--dir", &dir]);
    println!("{}{}", ran.out, ran.err);
    let ran = ran.ok();
    let [run, result] = ran.json_lines().try_into().unwrap();
    assert_eq!(run["seed"].to_string(), seed);
    assert_eq!(result["ok"], true);
    let faults = result["faults"].as_object().unwrap();
    assert!(faults.len() >= 3, "expected several kinds of fault: {faults:?}");
    assert_eq!(result["judged"].as_array().unwrap().len(), invariants::CHECKERS.len());

    assert!(has_every_checker_examined_something(&result), "{:#}", result["checked"]);

    // The saved history gives the same verdict, through both the library and the binary.
    let history = Evidence::load(dir.as_ref()).unwrap().history;
    assert_eq!(invariants::check(&history), []);
    place.run(&["soak", "--judge", &dir]).ok();
    assert_every_operation_was_tried(&history);
    assert_checkers_detect_a_loss(&history);
    assert_program_reports_a_violation(&place, &dir);
}

/// A checker that examined nothing has proved nothing.
fn has_every_checker_examined_something(result: &serde_json::Value) -> bool {
    let checked = result["checked"].as_object().unwrap();
    assert_eq!(checked.len(), invariants::CHECKERS.len());
    checked.values().all(|count| count.as_u64().unwrap() > 0)
}

/// The checkers can only find violations in operations that the clients attempted.
fn assert_every_operation_was_tried(history: &History) {
    let committed = |ending: &Ending| matches!(ending, Ending::Committed(_));
    assert!(count(history, |_, ending| committed(ending)) > 200);
    assert!(count(history, |_, ending| matches!(ending, Ending::Unknown | Ending::Unavailable)) > 0);
    for (operation_kind, tried) in [
        (
            "updates",
            count(history, |a, e| {
                committed(e)
                    && matches!(a, Action::Write { deletes: false, basis: Basis::Shown(s), .. } if !s.is_empty())
            }),
        ),
        (
            "blind puts",
            count(history, |a, e| {
                committed(e)
                    && matches!(a, Action::Write { deletes: false, basis: Basis::Shown(s), .. } if s.is_empty())
            }),
        ),
        (
            "deletes of what was seen",
            count(history, |a, e| {
                committed(e) && matches!(a, Action::Write { deletes: true, basis: Basis::Shown(_), .. })
            }),
        ),
        (
            "deletes without a look",
            count(history, |a, e| {
                committed(e) && matches!(a, Action::Write { basis: Basis::CurrentValues, .. })
            }),
        ),
        (
            "writes to one",
            count(history, |a, e| committed(e) && matches!(a, Action::Write { w: Level::One, .. })),
        ),
        (
            "writes to all",
            count(history, |a, e| committed(e) && matches!(a, Action::Write { w: Level::All, .. })),
        ),
        (
            "reads of one",
            count(history, |a, e| {
                matches!((a, e), (Action::Read { r: Level::One, .. }, Ending::Answered(_)))
            }),
        ),
        (
            "reads of a majority",
            count(history, |a, e| {
                matches!((a, e), (Action::Read { r: Level::Majority, .. }, Ending::Answered(_)))
            }),
        ),
    ] {
        assert!(tried > 0, "no {operation_kind}");
    }
}

/// The checkers must detect a value that is missing from the final read. Otherwise they were given the wrong
/// history.
fn assert_checkers_detect_a_loss(history: &History) {
    let violated_on = |history: &History, key: &[u8]| -> Vec<Invariant> {
        let violations = invariants::check(history).into_iter();
        violations.filter(|v| v.key.as_ref().is_some_and(|k| k == key)).map(|v| v.invariant).collect()
    };
    let mut planted = 0;
    for (key, final_reads) in history.final_reads.iter().rev().take(20) {
        let answered = &history.operations[final_reads.read].ending;
        let is_committed = |o: &starling::check::history::Operation| {
            o.key == *key && matches!(o.ending, Ending::Committed(_))
        };
        let has_value = matches!(answered, Ending::Answered(seen) if !seen.values.is_empty());
        if !has_value || !history.operations.iter().any(is_committed) {
            continue;
        }
        let mut lost = history.clone();
        lost.operations[final_reads.read].ending = Ending::Answered(Seen::default());
        let found = violated_on(&lost, key);
        planted += usize::from(found.contains(&Invariant::NoLostWrite));
    }
    assert!(planted >= 10, "only {planted} of some 20 planted losses were found");
}

/// The binary reports the violation with its timeline, and exits with code 1.
fn assert_program_reports_a_violation(place: &Place, dir: &str) {
    let mut evidence = Evidence::load(dir.as_ref()).unwrap();
    let history = &mut evidence.history;
    // Pick a key of a bulk insert, which is never deleted, and remove its values. Nothing can excuse that except a wiped
    // disk, and then only if a single replica had acknowledged the write.
    let binding = history.after_lost_disks().into_owned();
    let is_committed = |key: &[u8]| {
        binding.operations.iter().any(|o| o.key == key && matches!(o.ending, Ending::Committed(_)))
    };
    let mut fresh =
        history.final_reads.iter().filter(|(key, _)| key.starts_with(b"new ") && is_committed(key));
    let (key, read) = fresh.next().map(|(key, final_reads)| (key.clone(), final_reads.read)).unwrap();
    history.operations[read].ending = Ending::Answered(Seen::default());
    let lost = place.path("lost");
    std::fs::create_dir(&lost).unwrap();
    evidence.save(&lost).unwrap();
    let ran = place.run(&["soak", "--judge", lost.to_str().unwrap()]);
    assert_eq!(ran.code, Some(1), "{ran:?}");
    let key = String::from_utf8(key.to_vec()).unwrap();
    for told in [
        format!("no acknowledged write is lost) is violated on key {key}"),
        "put v".to_owned(),
        "returned nothing".to_owned(),
    ] {
        assert!(ran.out.contains(&told), "{told:?} is not in {}", ran.out);
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn interrupted_soak_still_checks_and_cleans_up() {
    let (_turn, place) = (take_turn(), Place::new());
    let said = std::fs::File::create(place.path("said")).unwrap();
    std::fs::create_dir(place.path("tmp")).unwrap();
    let mut soak = place
        .command(&["soak", "--seed", "1", "--minutes", "10", "--nodes", "3", "--faults", "none"])
        .env("TMPDIR", place.path("tmp"))
        .stdin(Stdio::null())
        .stdout(said)
        .spawn()
        .unwrap();
    // Wait until the nodes are logging, which means that bootstrap has started. An earlier signal would kill
    // the process outright.
    let lab = || std::fs::read_dir(place.path("tmp")).unwrap().flatten().next();
    eventually("the nodes run", || lab().is_some_and(|lab| lab.path().join("n3/log").exists()));
    signal(u64::from(soak.id()), "-INT");
    assert!(soak.wait().unwrap().success());
    let said = std::fs::read_to_string(place.path("said")).unwrap();
    assert!(said.starts_with("starling soak --seed 1 --seconds 600 --nodes 3"), "{said}");
    assert!(said.contains("no violations"), "{said}");
    assert!(lab().is_none(), "the temporary directory is gone");
}

/// Returns the directory and the result of the last soak. On a busy machine, a short soak can end before some clients
/// have connected, so a longer one follows. None of them may find a violation.
fn soak_until_every_checker_has_examined_something(place: &Place) -> (String, serde_json::Value) {
    let flags = "soak --redis --seed 5 --nodes 3 --clients 2 --faults kill,cut,pause --json";
    let mut checked = serde_json::Value::Null;
    for seconds in ["10", "30", "90"] {
        let dir = place.text(&format!("soak-{seconds}"));
        let arguments = Vec::from_iter(flags.split(' ').chain(["--seconds", seconds, "--dir", &dir]));
        let [_, result] = place.run(&arguments).ok().json_lines().try_into().unwrap();
        if has_every_checker_examined_something(&result) {
            return (dir, result);
        }
        checked = result["checked"].clone();
    }
    panic!("a checker examined nothing: {checked:#}");
}

#[test]
#[ignore = "runs in .ci/full"]
fn every_feature_is_checked_and_a_lost_write_would_be_found() {
    let (_turn, place) = (take_turn(), Place::new());
    let (dir, result) = soak_until_every_checker_has_examined_something(&place);
    // The saved history is complete.
    let [again] = place.run(&["soak", "--json", "--judge", &dir]).ok().json_lines().try_into().unwrap();
    assert_eq!(
        (&again["checked"], &again["redis_commands"]),
        (&result["checked"], &result["redis_commands"])
    );

    let mut evidence = Evidence::load(dir.as_ref()).unwrap();
    let violated = |evidence: &Evidence| {
        BTreeSet::from_iter(
            SoakReport::again(evidence.clone()).violations.iter().map(|found| found.invariant),
        )
    };
    for register in &mut evidence.redis.registers {
        register.operations.last_mut().unwrap().result = RegisterResult::Shown(Vec::new());
    }
    assert_eq!(violated(&evidence), BTreeSet::from([Invariant::Registers]));
    // The checker must not excuse a missed write as garbage-collected, although a soak cannot observe GC.
    evidence.history.watch.as_mut().unwrap().keys.clear();
    assert_eq!(violated(&evidence), BTreeSet::from([Invariant::Registers, Invariant::Watches]));
    // The healed cluster must accept writes.
    let mut required =
        evidence.history.operations.iter_mut().filter(|operation| operation.must_succeed_by.is_some());
    required.find(|operation| matches!(operation.action, Action::Write { .. })).unwrap().ending =
        Ending::Unknown;
    assert!(violated(&evidence).contains(&Invariant::Liveness));
}

#[test]
#[ignore = "runs in .ci/full"]
fn bank_keeps_its_total_while_clients_and_nodes_are_killed() {
    let (_turn, place) = (take_turn(), Place::new());
    let flags = "soak --bank --seed 5 --seconds 15 --nodes 3 --clients 1 --faults kill --json";
    let [_, result] = place.run(&Vec::from_iter(flags.split(' '))).ok().json_lines().try_into().unwrap();
    let counts = result["bank"].as_object().unwrap();
    assert!(counts.values().all(|count| count.as_u64() > Some(0)), "{counts:?}");
}
