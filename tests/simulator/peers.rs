//! Runs the seeds of [peers](starling_sim::peers). To run other seeds, and print the story of the first that fails:
//!
//! `STARLING_SEEDS=1000..4000 cargo test --profile sim -p starling-kv-sim-tests --lib peers::no_command`

use std::collections::BTreeMap;
use std::ops::Range;

use starling_core::planted::{Planted, plant};
use starling_sim::peers::{PeersReport, run};

use crate::campaign::requested_seeds;

/// The seeds of `.ci/run`.
const FIRST_SEEDS: Range<u64> = 0..60;

/// The most seeds that a planted bug may need.
const BUDGET: u64 = 200;

fn run_all(seeds: Range<u64>) -> BTreeMap<u64, PeersReport> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let share =
            |core| Vec::from_iter(seeds.clone().skip(core).step_by(cores).map(|seed| (seed, run(seed))));
        let workers = Vec::from_iter((0..cores).map(|core| scope.spawn(move || share(core))));
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    })
}

#[test]
fn no_command_breaks_a_cluster_of_peers() {
    let reports = run_all(requested_seeds().unwrap_or(FIRST_SEEDS));
    let mut successes = BTreeMap::<_, u64>::new();
    reports
        .values()
        .flat_map(|report| &report.successes)
        .for_each(|name| *successes.entry(*name).or_default() += 1);
    println!("{} seeds; successful commands: {successes:?}", reports.len());
    let failed = Vec::from_iter(reports.iter().filter(|(_, report)| report.violation.is_some()));
    failed.iter().take(1).for_each(|(_, report)| println!("{}", report.story.join("\n")));
    failed.iter().for_each(|(seed, report)| println!("seed {seed}: {}", report.violation.as_ref().unwrap()));
    assert!(failed.is_empty(), "{} seeds failed", failed.len());
    assert!(reports.len() < 60 || successes.len() >= 12, "too few kinds of command have succeeded");
}

#[test]
fn same_seed_tells_the_same_story() {
    assert_eq!(run(3).story, run(3).story);
}

#[test]
#[ignore = "runs in .ci/full"]
fn seeds_find_each_rule_that_is_removed() {
    let mut missed = Vec::new();
    for (bug, symptoms) in [
        (Planted::RemovalsUnchecked, &["revoked key", "does not serve"][..]),
        (Planted::OutsidersRevokedAlone, &["revoked key"]),
        (Planted::ProposerKeepsItsVoters, &["`remove --data-lost` has not ended"]),
        (Planted::RotationsIgnoreRemovals, &["the access list does not have its effect"]),
        (Planted::AnyRevocationIsSuccess, &["no ring has its effect"]),
        (Planted::CancelRestoresRevokedMembers, &["revoked key", "does not serve"]),
        (Planted::HorizonFromTheLocalClock, &["before it expired"]),
    ] {
        let _planted = plant(Some(bug));
        let has_symptom = |violation: &String| symptoms.iter().any(|symptom| violation.contains(symptom));
        let found = (0..BUDGET).find_map(|seed| Some((seed, run(seed).violation.filter(has_symptom)?)));
        println!("{bug:?}: {found:?}");
        missed.extend(found.is_none().then_some(bug));
    }
    assert_eq!(missed, []);
}
