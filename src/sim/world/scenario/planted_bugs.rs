//! Checks that scenarios fail when the rule that they demonstrate is disabled by a planted bug. A scenario lists
//! such bugs in a comment.

use std::path::Path;

use starling_core::planted;

use super::*;
use crate::planted::{PlantMode, Planted};

const LIST_PREFIX: &str = "# Fails with planted bugs: ";

/// A scenario must detect its bug with at least one of these seeds. The seed decides, for example, which bit
/// of a log flips.
const SEEDS: std::ops::Range<u64> = 1..9;

fn detects(scenario: &Scenario, bug: Planted, seed: u64) -> bool {
    let options =
        Options { planted: Some(PlantMode::Alone(bug)), ..options(scenario, seed, Recording::Nothing) };
    !SimTarget::new(scenario, &options).run(scenario, &mut |_| {}).is_ok()
}

#[test]
fn scenario_fails_with_its_planted_bugs() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/scenarios");
    let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut checked = 0;
    for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "scenario")) {
        let (file, text) = (path.display(), std::fs::read_to_string(&path).unwrap());
        let scenario = Scenario::parse(&text).unwrap();
        for name in
            text.lines().filter_map(|line| line.strip_prefix(LIST_PREFIX)).flat_map(|list| list.split(", "))
        {
            let bug =
                planted::named(name).unwrap_or_else(|| panic!("{file}: there is no planted bug {name}"));
            assert!(
                SEEDS.into_iter().any(|seed| detects(&scenario, bug, seed)),
                "{file} does not detect {name}"
            );
            checked += 1;
        }
    }
    assert!(checked >= 44, "only {checked} bugs are listed");
}
