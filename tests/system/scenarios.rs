//! Runs the scenarios in `tests/scenarios`: all of them in the simulator, against their golden traces, and a
//! few on real processes.
//!
//! `STARLING_BLESS=1 cargo test --test system scenarios::` rewrites the golden traces; review the diff before
//! committing it. `STARLING_SCENARIOS=all cargo test --test system scenarios::` runs every scenario and
//! lesson on a lab, which takes several minutes.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use starling::scenario::{RENAMED, Scenario};
use starling::sim::{Recording, run_scenario};

use crate::program::Place;

/// The scenarios that always run on a lab: short ones with a variety of faults.
const ON_A_LAB: [&str; 5] =
    ["join", "w_one_promises_little", "coordinator_crash", "stale_context", "sloppy_quorum"];

/// The seed of the golden traces, which is also the binary's default.
const SEED: u64 = 1;

/// How many labs run concurrently.
const LABS: usize = 2;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios")
}

/// All scenarios, by name.
fn scenarios() -> Vec<(String, PathBuf)> {
    scenarios_in(&folder())
}

fn scenarios_in(folder: &Path) -> Vec<(String, PathBuf)> {
    let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let scenarios = files.filter(|path| path.extension().is_some_and(|extension| extension == "scenario"));
    let named = scenarios.map(|path| (path.file_stem().unwrap().to_str().unwrap().to_owned(), path));
    let mut all: Vec<_> = named.collect();
    all.sort();
    all
}

fn parse(path: &Path) -> Scenario {
    let text = std::fs::read_to_string(path).unwrap();
    Scenario::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Calls `what` for each item, `at_once` at a time. Returns the errors.
fn each<T: Sync>(items: &[T], at_once: usize, what: impl Fn(&T) -> Result<(), String> + Sync) -> Vec<String> {
    let next = AtomicUsize::new(0);
    let worker = || {
        let mut failed = Vec::new();
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
            failed.extend(what(item).err());
        }
        failed
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..at_once).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    })
}

#[test]
fn scenarios_match_their_golden_traces() {
    let scenarios = scenarios();
    assert!(scenarios.len() >= 16, "only {} scenarios found", scenarios.len());
    let bless = std::env::var_os("STARLING_BLESS").is_some();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let failed = each(&scenarios, cores, |(name, path)| {
        let outcome = run_scenario(&parse(path), SEED, Recording::Nothing, &mut |_| {});
        let report_text = outcome.lines.join("\n") + "\n";
        if !outcome.is_ok() {
            return Err(format!("{name} fails:\n{report_text}"));
        }
        let golden = path.with_extension("trace");
        if bless {
            return std::fs::write(&golden, report_text).map_err(|error| error.to_string());
        }
        let expected = std::fs::read_to_string(&golden).unwrap_or_default();
        let differing = || {
            let lines = expected.lines().zip(report_text.lines()).position(|(one, other)| one != other);
            let at = lines.unwrap_or(expected.lines().count().min(report_text.lines().count()));
            let line = |text: &str| text.lines().nth(at).unwrap_or("(the end)").to_owned();
            format!(
                "{name} tells another story from line {} on; STARLING_BLESS=1 rewrites it\nwas: {}\nnow: {}",
                at + 1,
                line(&expected),
                line(&report_text)
            )
        };
        if expected == report_text { Ok(()) } else { Err(differing()) }
    });
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn every_golden_trace_has_a_scenario() {
    let files = std::fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path());
    for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "trace")) {
        assert!(path.with_extension("scenario").exists(), "{} has no scenario", path.display());
    }
}

#[test]
fn renamed_scenarios_run_under_their_former_names() {
    let place = Place::new();
    for (former, name) in RENAMED {
        let path = folder().join(former).with_extension("scenario");
        let ran = place.run(&["sim", "--scenario", path.to_str().unwrap()]).ok();
        assert_eq!(ran.out, std::fs::read_to_string(folder().join(name).with_extension("trace")).unwrap());
    }
}

#[test]
fn scenarios_are_commented() {
    for (name, path) in scenarios() {
        let text = std::fs::read_to_string(&path).unwrap();
        let heading = text.lines().take_while(|line| line.starts_with('#')).count();
        assert!(heading >= 4, "{name} needs an explanatory comment at the top");
    }
}

#[test]
fn scenarios_hold_on_real_processes() {
    let is_all = std::env::var("STARLING_SCENARIOS").is_ok_and(|which| which == "all");
    let mut chosen = scenarios();
    chosen.extend(scenarios_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/course/lessons")));
    chosen.retain(|(name, path)| match is_all {
        true => parse(path).only_in_sim.is_none(),
        false => ON_A_LAB.contains(&name.as_str()),
    });
    assert!(chosen.len() >= ON_A_LAB.len());
    let failed = each(&chosen, LABS, |(name, path)| {
        let place = Place::new();
        let ran = place.run(&["lab", "--scenario", path.to_str().unwrap(), "--dir", &place.text("lab")]);
        match ran.code {
            Some(0) => Ok(()),
            _ => Err(format!("{name} fails on a lab:\n{}\n{}", ran.out, ran.err)),
        }
    });
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn exit_code_reports_the_result_of_a_scenario() {
    let place = Place::new();
    let good = place.write("good", b"nodes 3\nat 1s put k v\nexpect committed\n");
    let ran = place.run(&["sim", "--scenario", &good]).ok();
    assert!(ran.out.contains("expectations: 1 met; no invariant violations"), "{ran:#?}");
    let ran = place.run(&["sim", "--scenario", &good, "--trace", "key=k"]).ok();
    assert!(ran.out.contains("replicate #"), "{ran:#?}");
    let json = place.run(&["sim", "--scenario", &good, "--json"]).ok().json();
    assert_eq!((&json["ok"], &json["held"]), (&true.into(), &1.into()));
    let bad = place.write("bad", b"nodes 3\nat 1s put k v\nexpect unknown\n");
    place.run(&["sim", "--scenario", &bad]).failed(1, "line 3: expect unknown, but got: committed by 2");
    let wrong = place.write("wrong", b"at 1s put k v\nat 1s fly n1\n");
    place.run(&["sim", "--scenario", &wrong]).failed(1, "wrong: line 2, column 7: \"fly\" is not a command");
    let clocks = place.write("clocks", b"# x\nonly in sim\nat 1s clock n1 +1h\n");
    place.run(&["lab", "--scenario", &clocks]).failed(1, "only for the simulator (line 2)");
}
