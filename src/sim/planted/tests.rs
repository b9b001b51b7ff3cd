//! Checks that each planted bug is found by one of its checkers within its budget of seeds, and that nothing
//! is found without the bug.
//!
//! `cargo test --lib planted` searches for each bug once.
//! `STARLING_BANK=full cargo test --lib planted -- --nocapture` searches from [`STARTS`] starting seeds, and
//! prints how many seeds each search took.

use std::time::Duration;

use starling_check::invariants::Invariant;
use starling_core::ring::replicas::Replicas;

use super::super::options::Options;
use super::super::report::Report;
use super::super::run_checked;
use super::catalog::{Entry, all, entry};
use super::profiles::Profile;
use super::{PlantMode, Planted, known_seeds};

/// The number of starting seeds in a full run.
const STARTS: u64 = 10;

/// The distance between starting seeds. It exceeds every budget, so searches do not overlap.
const START_DISTANCE: u64 = 1_000_000;

struct Find {
    /// How many seeds it took.
    seeds: u64,
    invariant: Invariant,
}

/// Runs one seed with a bug's profile.
fn try_seed(planting: PlantMode, profile: &Profile, seed: u64) -> Report {
    run_checked(&Options {
        planted: Some(planting),
        nodes: profile.nodes,
        replicas: Replicas::new(profile.replicas).ok(),
        clients: profile.client_count,
        keys: profile.keys,
        duration: Duration::from_secs(profile.seconds),
        ..Options::new(seed)
    })
}

/// Searches for a bug, starting at seed `first`. Checks that the seed that exposes it passes without the bug.
fn search(entry: &Entry, first: u64) -> Find {
    for seeds in 1..=entry.budget {
        let seed = first + seeds - 1;
        let Some(found) =
            try_seed(PlantMode::Favoured(entry.bug), &entry.profile, seed).violations.into_iter().next()
        else {
            continue;
        };
        assert!(entry.checkers.contains(&found.invariant), "{:?}, seed {seed}: {found}", entry.bug);
        assert_clean(entry, seed);
        println!("{:?} was found after {seeds} seeds, with seed {seed}: {found}", entry.bug);
        return Find { seeds, invariant: found.invariant };
    }
    panic!("{:?} was not found within {} seeds, starting at seed {first}", entry.bug, entry.budget);
}

fn assert_clean(entry: &Entry, seed: u64) {
    let control = try_seed(PlantMode::Control(entry.bug), &entry.profile, seed);
    let what = control.violations.first().map(ToString::to_string).unwrap_or_default();
    assert!(what.is_empty(), "seed {seed} violates an invariant even without {:?}: {what}", entry.bug);
}

/// The test of one bug.
pub(super) fn hunt(bug: Planted) {
    let entry = entry(bug);
    // In either mode, first check that the profile alone causes no violation.
    if std::env::var_os("STARLING_BANK").is_none_or(|value| value != "full") {
        assert_clean(entry, START_DISTANCE);
        let first = known_seeds::get(bug);
        let find = search(entry, first);
        if std::env::var_os("STARLING_BLESS").is_some() {
            known_seeds::set(bug, first + find.seeds - 1);
        }
        return;
    }
    (1..=STARTS).for_each(|seed| assert_clean(entry, seed));
    let mut finds: Vec<Find> = (0..STARTS).map(|start| search(entry, start * START_DISTANCE)).collect();
    finds.sort_by_key(|find| find.seeds);
    let (median, worst) = (finds[finds.len() / 2].seeds, finds[finds.len() - 1].seeds);
    let mut checkers: Vec<u8> = finds.iter().map(|find| find.invariant.number()).collect();
    checkers.sort_unstable();
    checkers.dedup();
    println!("{bug:?}: found by {checkers:?}, median {median}, worst {worst}");
}

#[test]
fn budgets_are_within_the_documented_limit() {
    let mut budgets: Vec<u64> = all().map(|entry| entry.budget).collect();
    budgets.sort_unstable();
    assert!(budgets[budgets.len() - 1] <= 2_000);
    assert!(budgets[budgets.len() / 2] <= 200);
}

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/planted-bugs.md");

const INTRODUCTION: &str = "\
# List of planted bugs

<!-- Generated from src/sim/planted/catalog.rs by `STARLING_BLESS=1 cargo test --lib planted::tests::reference`. -->

The simulator must find each of these [planted bugs](../contributing/planted-bugs.md) within its *budget* of seeds. The
*profile* is the cluster, faults and workload of that search, and *found by* lists the
[invariants](../contributing/checkers.md#invariants) whose violation counts as finding the bug.

| name | planted bug | seen in | profile | found by | budget |
| --- | --- | --- | --- | --- | --- |
";

#[test]
fn reference_page_is_current() {
    let mut page = INTRODUCTION.to_owned();
    for Entry { bug, name, seen_in, profile, checkers, budget, .. } in all() {
        let checkers = Vec::from_iter(checkers.iter().map(|checker| checker.number().to_string())).join(", ");
        page += &format!(
            "| `{bug:?}` | {name} | {seen_in} | {} | {checkers} | {budget} |\n",
            profile.description
        );
    }
    if std::env::var_os("STARLING_BLESS").is_some() {
        std::fs::write(PAGE, &page).unwrap();
    }
    assert!(std::fs::read_to_string(PAGE).unwrap() == page, "STARLING_BLESS=1 regenerates {PAGE}");
}
