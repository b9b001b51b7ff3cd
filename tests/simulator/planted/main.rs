//! Checks that each planted bug is found by one of its checkers within its budget of seeds, and that nothing
//! is found without the bug. Each bug is a test with its own name.
//!
//! `cargo test --profile sim -p starling-kv-sim-tests --test planted` searches for each bug once, starting at its
//! [known seed](known_seeds). With `STARLING_BANK=NUMBER`, it searches from that many fixed starting seeds instead,
//! and prints how many seeds the searches took. `full` means ten.
#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod known_seeds;
mod scenarios;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};
use starling_check::invariants::Invariant;
use starling_sim::planted::catalog::{self, Entry};

/// The same allocator as the binary, which makes the simulator faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The distance between starting seeds. It exceeds every budget, so searches do not overlap.
const START_DISTANCE: u64 = 1_000_000;

struct Find {
    /// How many seeds it took.
    seeds: u64,
    invariant: Invariant,
}

fn main() -> ExitCode {
    let searches = catalog::all().map(|entry| test(format!("{:?}", entry.bug), move || hunt(entry)));
    libtest_mimic::run(&Arguments::from_args(), searches.chain(scenarios::tests()).collect()).exit_code()
}

/// A test that fails by panicking.
fn test(name: String, body: impl FnOnce() + Send + 'static) -> Trial {
    Trial::test(name, move || {
        body();
        Ok(())
    })
}

/// Searches for a bug, starting at seed `first`. Checks that the seed that exposes it passes without the bug.
fn search(entry: &Entry, first: u64) -> Find {
    for seeds in 1..=entry.budget {
        let seed = first + seeds - 1;
        let Some(found) = entry.run(seed).violations.into_iter().next() else { continue };
        assert!(entry.checkers.contains(&found.invariant), "{:?}, seed {seed}: {found}", entry.bug);
        assert_clean(entry, seed);
        return Find { seeds, invariant: found.invariant };
    }
    panic!("{:?} was not found within {} seeds, starting at seed {first}", entry.bug, entry.budget);
}

fn assert_clean(entry: &Entry, seed: u64) {
    let control = entry.run_control(seed);
    let what = control.violations.first().map(ToString::to_string).unwrap_or_default();
    assert!(what.is_empty(), "seed {seed} violates an invariant even without {:?}: {what}", entry.bug);
}

/// The number of starting seeds that `STARLING_BANK` asks for.
fn requested_starts() -> Option<u64> {
    let text = std::env::var("STARLING_BANK").ok()?;
    let starts = if text == "full" { Ok(10) } else { text.parse() };
    assert!(matches!(starts, Ok(1..)), "STARLING_BANK={text:?} is neither a positive number nor `full`");
    starts.ok()
}

/// The test of one bug.
fn hunt(entry: &Entry) {
    let bug = entry.bug;
    let Some(starts) = requested_starts() else {
        let first = known_seeds::get(bug);
        let find = search(entry, first);
        if std::env::var_os("STARLING_BLESS").is_some() {
            known_seeds::set(bug, first + find.seeds - 1);
        } else if find.seeds > 1 {
            println!("{bug:?} took {} seeds; STARLING_BLESS=1 records the one that found it", find.seeds);
        }
        return;
    };
    // Check on other seeds too that the profile alone causes no violation.
    (1..=starts).for_each(|seed| assert_clean(entry, seed));
    let mut finds: Vec<Find> = (0..starts).map(|start| search(entry, start * START_DISTANCE)).collect();
    finds.sort_by_key(|find| find.seeds);
    let (median, worst) = (finds[finds.len() / 2].seeds, finds[finds.len() - 1].seeds);
    let mut checkers: Vec<u8> = finds.iter().map(|find| find.invariant.number()).collect();
    checkers.sort_unstable();
    checkers.dedup();
    println!("{bug:?}: found by {checkers:?}, median {median}, worst {worst}");
}
