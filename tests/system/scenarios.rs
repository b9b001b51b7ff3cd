//! Runs scenarios with the binary: in the simulator, and a few on real processes.
//!
//! With `STARLING_SCENARIOS=all`, every scenario and lesson runs on a lab, which takes several minutes.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use starling::scenario::Scenario;

use crate::program::Place;

/// The scenarios that always run on a lab: short ones with a variety of faults.
const ON_A_LAB: [&str; 6] = [
    "join",
    "w_one_promises_little",
    "coordinator_crash",
    "stale_context",
    "sloppy_quorum",
    "two_phase_commit",
];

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
#[ignore = "runs in .ci/full"]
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
