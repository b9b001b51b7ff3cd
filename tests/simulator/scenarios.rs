//! Every scenario under other seeds than that of its golden trace. A seed changes the delays of messages and disks, so
//! an expectation that holds under only some of them shows a race, in the product or in the script.

use std::ops::Range;

use starling_scenario::Scenario;
use starling_sim::{Recording, run_scenario};

const SCENARIOS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scenarios");

fn check(seeds: Range<u64>) {
    let (mut failures, mut count) = (Vec::new(), 0);
    for path in std::fs::read_dir(SCENARIOS).unwrap().map(|entry| entry.unwrap().path()) {
        if path.extension().is_none_or(|extension| extension != "scenario") {
            continue;
        }
        let scenario = Scenario::parse(&std::fs::read_to_string(&path).unwrap()).unwrap();
        let name = path.file_name().unwrap().display();
        for seed in seeds.clone() {
            let outcome = run_scenario(&scenario, seed, Recording::Nothing, &mut |_| {});
            if !outcome.is_ok() {
                failures
                    .push(format!("{name} --seed {seed}: {:?} {:?}", outcome.failures, outcome.violations));
            }
        }
        count += 1;
    }
    assert!(count > 100 && failures.is_empty(), "of {count} scenarios:\n{}", failures.join("\n"));
}

#[test]
#[ignore = "runs in .ci/full"]
fn scenarios_hold_under_four_more_seeds() {
    check(2..6);
}

#[test]
#[ignore = "runs in .ci/full"]
fn scenarios_hold_under_twelve_further_seeds() {
    check(6..18);
}
