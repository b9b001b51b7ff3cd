//! Runs the simulator over many seeds. Every protocol change must pass this.
//!
//! Failing runs are shrunk, and printed with the command that reproduces them. To run other seeds, with the
//! defaults of `starling sim`:
//!
//! `STARLING_SEEDS=1000..4000 cargo test --profile sim -p starling-kv-sim-tests no_seed`
//!
//! With `STARLING_SHORT=1`, they are the seeds of `starling sim --short`.

use std::collections::BTreeSet;
use std::io::Write;
use std::ops::{ControlFlow, Range};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use starling_sim::campaign::Totals;
use starling_sim::coverage::{FRAGILE_STATES, OPERATION_KINDS, is_meaningful};
use starling_sim::faults::FaultKind;
use starling_sim::probes::PROBES;
use starling_sim::shrink::{RUNS_MAX, shrink};
use starling_sim::{Options, Report, check_counts, run};

/// The seeds of `.ci/run`.
const FIRST_SEEDS: Range<u64> = 0..60;

/// The short seeds of `.ci/run`.
const SHORT_SEEDS: Range<u64> = 0..200;

/// The seeds of `.ci/full`, which are enough to judge the coverage matrix.
const ALL_SEEDS: Range<u64> = 0..300;

/// How many seeds run between two lines of progress.
const PROGRESS_EVERY: u64 = 100;

/// How long each run injects faults. Shorter than in a full campaign, to keep the test fast.
const FAULTS_FOR: Duration = Duration::from_secs(45);

/// How many failing seeds to shrink. For the rest, only the command is printed.
const SHRUNK_MAX: usize = 3;

pub(crate) fn requested_seeds() -> Option<Range<u64>> {
    let wanted = std::env::var("STARLING_SEEDS").ok()?;
    let parsed = wanted.split_once("..").map(|(from, to)| (from.parse(), to.parse()));
    match parsed {
        Some((Ok(from), Ok(to))) if from < to => Some(from..to),
        _ => panic!("STARLING_SEEDS={wanted:?} is not a range such as 0..200"),
    }
}

/// Runs all seeds on all cores. Returns the totals and the failing runs in order.
fn run_all(seeds: Range<u64>, options: impl Fn(u64) -> Options + Sync) -> (Totals, Vec<Report>) {
    let next = AtomicU64::new(seeds.start);
    let totals = Mutex::new((Totals::default(), Vec::new()));
    let worker = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            let report = run(&options(seed));
            let (totals, failed) = &mut *totals.lock().expect("a worker panicked");
            totals.add(&report);
            failed.extend((!report.is_ok()).then_some(report));
            if totals.seeds % PROGRESS_EVERY == 0 {
                let (done, all) = (totals.seeds, seeds.end - seeds.start);
                // The test runner would hide `eprintln!`.
                writeln!(std::io::stderr(), "{done} of {all} seeds, failed: {:?}", totals.failed).unwrap();
            }
        }
    };
    std::thread::scope(|scope| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        (0..cores).for_each(|_| drop(scope.spawn(worker)));
    });
    let (totals, mut failed) = totals.into_inner().expect("a worker panicked");
    failed.sort_by_key(|report| report.options.seed);
    (totals, failed)
}

/// Prints the failing runs, shrinking the first few.
fn tell(failed: &[Report]) {
    for report in failed {
        println!("seed {}: {}", report.options.seed, report.violations[0]);
    }
    for report in failed.iter().take(SHRUNK_MAX) {
        match shrink(&report.options, RUNS_MAX, &mut |_| ControlFlow::Continue(())) {
            Some(shrunk) => println!("shrunk from {} to {}\n{}", shrunk.before, shrunk.after, shrunk.report),
            None => println!("the failure did not reproduce:\n{report}"),
        }
    }
}

#[test]
fn no_seed_breaks_an_invariant() {
    match requested_seeds() {
        Some(seeds) if std::env::var_os("STARLING_SHORT").is_some() => campaign(seeds, Options::short(0)),
        Some(seeds) => campaign(seeds, Options::new(0)),
        None => campaign(FIRST_SEEDS, Options { duration: FAULTS_FOR, ..Options::new(0) }),
    };
}

#[test]
fn short_seeds_pass_and_reach_the_rare_branches() {
    let totals = campaign(SHORT_SEEDS, Options::short(0));
    let missed = Vec::from_iter(PROBES.iter().filter(|probe| !totals.probes.contains_key(*probe)));
    // The rarest take a few hundred seeds.
    assert!(missed.len() <= 2, "no seed reached {missed:?}");
}

#[test]
#[ignore = "runs in .ci/full"]
fn whole_campaign_passes_and_fills_the_coverage_matrix() {
    campaign(ALL_SEEDS, Options { duration: FAULTS_FOR, ..Options::new(0) });
}

/// Checks that no seed fails, and that the seeds together test enough.
fn campaign(seeds: Range<u64>, options: Options) -> Totals {
    let begun = Instant::now();
    let counts_exemptions = seeds == ALL_SEEDS;
    // Every fortieth seed runs twice, to compare the traces.
    let (totals, failed) =
        run_all(seeds, |seed| Options { twice: seed % 40 == 0, seed, counts_exemptions, ..options.clone() });
    let Totals { seeds, simulated, counts, .. } = &totals;
    println!("{seeds} seeds, {simulated:.0?} simulated in {:.1?}: {counts:?}", begun.elapsed());
    for probe in PROBES {
        println!("{} seeds reached: {probe}", totals.probes.get(probe).unwrap_or(&0));
    }
    for (name, needed, first) in totals.exemption_counts() {
        writeln!(std::io::stderr(), "{needed} seeds needed the exemption {name}, first {first:?}").unwrap();
    }
    tell(&failed);
    let commands: Vec<String> = failed.iter().map(|report| report.options.command()).collect();
    assert!(failed.is_empty(), "{} seeds failed:\n{}", failed.len(), commands.join("\n"));
    // Guard against a vacuous pass: the runs must have exercised faults and given every checker something to
    // check.
    assert!(counts.committed > 10 * seeds, "too few writes were committed: {counts:?}");
    assert!(
        counts.unknown > 0 && counts.unavailable > 0 && counts.crashes > 0,
        "the faults caused too few failures"
    );
    for (invariant, count) in &totals.checked {
        assert!(*count > 0, "{} checked no {}", invariant.name(), check_counts::unit(*invariant));
    }
    let cells =
        OPERATION_KINDS.into_iter().flat_map(|(kind, _)| FRAGILE_STATES.map(|(state, _)| (kind, state)));
    let rare: Vec<_> = cells
        .filter(|cell| is_meaningful(*cell) && !options.short && *seeds >= ALL_SEEDS.end)
        .map(|cell| (cell, totals.coverage.get(&cell).copied().unwrap_or(0)))
        .filter(|(_, reached)| 10 * reached < *seeds)
        .collect();
    assert!(rare.is_empty(), "fewer than a tenth of {seeds} seeds reached {rare:?}");
    totals
}

/// Members join, leave and change weight while nodes crash, disks are lost and the network partitions.
#[test]
#[ignore = "runs in .ci/full"]
fn invariants_hold_during_ring_changes() {
    let kinds = [
        "ring",
        "crash",
        "stop",
        "pause",
        "partition",
        "one-way",
        "delay",
        "loss",
        "duplicate",
        "reorder",
        "rot",
        "lost-disk",
        "rot-log",
    ];
    let faults: BTreeSet<FaultKind> = kinds.into_iter().filter_map(FaultKind::of_name).collect();
    assert_eq!(faults.len(), kinds.len());
    let (totals, failed) = run_all(0..40, |seed| Options {
        faults: Some(faults.clone()),
        duration: FAULTS_FOR,
        ..Options::new(seed)
    });
    tell(&failed);
    assert!(failed.is_empty(), "{} seeds failed", failed.len());
    let versions = totals.counts.ring_versions;
    assert!(versions > 2 * totals.seeds, "only {versions} ring versions in {} runs", totals.seeds);
}

#[test]
#[ignore = "runs in .ci/full"]
fn cluster_of_200_nodes_grows_by_joins_and_survives_faults() {
    let (totals, failed) = run_all(5..6, |seed| Options {
        nodes: Some(200),
        clients: Some(4),
        duration: Duration::from_secs(10),
        faults: Some([FaultKind::Crash, FaultKind::Partition].into()),
        ..Options::new(seed)
    });
    assert!(failed.is_empty(), "{}", failed[0]);
    assert!(totals.counts.ring_versions >= 3 && totals.counts.committed > 0, "{:?}", totals.counts);
}
