//! What the reports of runs contain: counts, totals and the trace of a failure.

use std::time::Duration;

use starling_check::invariants::Invariant;
use starling_sim::campaign::Totals;
use starling_sim::check_counts::{CheckCounts, unit};
use starling_sim::failure_trace::LINES_MAX;
use starling_sim::planted::{PlantMode, Planted};
use starling_sim::{Options, Report, run, run_checked};

#[test]
fn a_few_runs_exercise_the_main_checkers() {
    let mut counts = CheckCounts::new();
    for seed in 0..6 {
        let options = Options { twice: true, duration: Duration::from_secs(10), ..Options::new(seed) };
        for (invariant, count) in run_checked(&options).checked {
            *counts.entry(invariant).or_default() += count;
        }
    }
    for invariant in [
        Invariant::NoMalfunction,
        Invariant::NoLostWrite,
        Invariant::ExactSiblings,
        Invariant::OneDotOneValue,
        Invariant::Convergence,
        Invariant::NoResurrection,
        Invariant::RegularReads,
        Invariant::Incarnations,
        Invariant::DurableReads,
        Invariant::Liveness,
        Invariant::HintsDrain,
        Invariant::Determinism,
    ] {
        assert!(counts.get(&invariant) > Some(&0), "{invariant:?} examined no {}", unit(invariant));
    }
}

#[test]
fn totals_are_sums() {
    let options = |seed| Options { duration: Duration::from_secs(5), ..Options::new(seed) };
    let reports = [run(&options(3)), run(&options(4))];
    let mut totals = Totals::default();
    reports.iter().for_each(|report| totals.add(report));
    let failed: Vec<u64> = reports.iter().filter(|r| !r.is_ok()).map(|r| r.options.seed).collect();
    assert_eq!((totals.seeds, &totals.failed), (2, &failed), "{}{}", reports[0], reports[1]);
    assert_eq!(totals.simulated, reports[0].simulated + reports[1].simulated);
    assert_eq!(totals.counts.operations, reports[0].counts.operations + reports[1].counts.operations);
    assert_eq!(totals.injected.values().sum::<u64>(), totals.counts.faults);
    assert!(totals.counts.faults > 0, "nothing was injected, so nothing was added");
    let mut twice = totals.clone();
    reports.iter().for_each(|report| twice.add(report));
    assert!(twice.checked.iter().all(|(invariant, count)| *count == 2 * totals.checked[invariant]));
}

#[test]
#[ignore = "runs in .ci/full"]
fn trace_of_a_planted_bug_marks_the_write_and_the_read() {
    let mut reports = (0..50).map(|seed| {
        run(&Options { planted: Some(PlantMode::Alone(Planted::UnknownAsNotApplied)), ..Options::new(seed) })
    });
    let fails =
        |report: &Report| report.violations.first().is_some_and(|v| v.invariant == Invariant::Outcomes);
    let report = reports.find(fails).expect("some seed should detect the bug");
    let text = report.to_string();
    println!("{text}");
    let marks: Vec<&str> = text.lines().filter(|line| line.starts_with('>')).collect();
    assert!(marks.iter().any(|line| line.contains("<== the write reported as not applied")), "{text}");
    assert!(marks.iter().any(|line| line.contains("<== the violation is visible here")), "{text}");
    assert!(text.contains("final state of each node:") && text.contains("most recent reads:"), "{text}");
    assert!(text.lines().count() < LINES_MAX + 60, "{text}");
}
