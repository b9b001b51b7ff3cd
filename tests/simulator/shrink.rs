//! Shrinks runs with planted bugs.

use std::ops::ControlFlow;
use std::time::Duration;

use starling_check::invariants::Invariant;
use starling_sim::planted::{PlantMode, Planted};
use starling_sim::shrink::{RUNS_MAX, Shrunk, Size, shrink};
use starling_sim::{Options, run_checked};

/// Finds a run that detects the bug, and the invariant that it violates. For the bug `UnknownAsNotApplied`,
/// only a violation of the `Outcomes` invariant counts, not the bug's indirect consequences. Nor does a lost hint count for
/// any bug, because that run cannot shrink to three nodes.
fn failing(planted: Planted) -> (Options, Invariant) {
    let is_it = |invariant| match planted {
        Planted::UnknownAsNotApplied => invariant == Invariant::Outcomes,
        _ => invariant != Invariant::HintsDrain,
    };
    let mut seeds =
        (12..60).map(|seed| Options { planted: Some(PlantMode::Alone(planted)), ..Options::new(seed) });
    let found = seeds.find_map(|options| {
        let report = run_checked(&options);
        report.violations.first().filter(|v| is_it(v.invariant)).map(|v| (options, v.invariant))
    });
    found.unwrap_or_else(|| panic!("{planted:?} is not detected"))
}

fn shrunk(planted: Planted) -> Shrunk {
    let (options, invariant) = failing(planted);
    let mut weights = Vec::new();
    let shrunk = shrink(&options, RUNS_MAX, &mut |progress| {
        weights.push(progress.size.weight());
        ControlFlow::Continue(())
    })
    .expect("the run should fail");
    assert!(weights.is_sorted_by(|before, after| after <= before), "the run must never grow while shrinking");
    println!("{} -> {} in {} runs\n{}", shrunk.before, shrunk.after, shrunk.runs, shrunk.report);
    // The printed options reproduce the run.
    let again = run_checked(&shrunk.report.options);
    assert!(again.violations.iter().any(|violation| violation.invariant == invariant));
    assert_eq!(again.trace_hash, shrunk.report.trace_hash);
    shrunk
}

#[test]
fn bare_write_shrinks_to_a_small_run() {
    let Size { nodes, clients, faults, .. } = shrunk(Planted::BareWrite).after;
    assert!(nodes <= 3 && clients <= 2 && faults <= 2, "{nodes} nodes, {clients} clients, {faults} faults");
}

#[test]
#[ignore = "runs in .ci/full"]
fn wrong_outcome_shrinks_to_a_small_run() {
    let Size { nodes, clients, faults, .. } = shrunk(Planted::UnknownAsNotApplied).after;
    assert!(nodes <= 3 && clients <= 2 && faults <= 2, "{nodes} nodes, {clients} clients, {faults} faults");
}

#[test]
#[ignore = "runs in .ci/full"]
fn search_is_deterministic_and_bounded() {
    let (options, _) = failing(Planted::UnknownAsNotApplied);
    let twice = [(); 2]
        .map(|()| shrink(&options, 25, &mut |_| ControlFlow::Continue(())).expect("the run should fail"));
    assert_eq!(twice[0].report.options, twice[1].report.options);
    assert_eq!(twice[0].runs, twice[1].runs);
    assert!(twice[0].runs <= 25 + 5, "{} runs exceed the limit plus the final tidying", twice[0].runs);
}

#[test]
#[ignore = "runs in .ci/full"]
fn interrupted_search_returns_its_best_run() {
    let (options, _) = failing(Planted::UnknownAsNotApplied);
    let mut runs = 0;
    let shrunk = shrink(&options, RUNS_MAX, &mut |progress| {
        runs = progress.runs;
        ControlFlow::Break(())
    });
    assert_eq!(runs, 2, "one run to confirm the failure, and one candidate");
    assert!(!shrunk.expect("the run should fail").report.is_ok());
}

#[test]
fn run_without_violation_is_not_reduced() {
    let options = Options { duration: Duration::from_secs(2), ..Options::new(1) };
    assert!(shrink(&options, RUNS_MAX, &mut |_| ControlFlow::Continue(())).is_none());
}
