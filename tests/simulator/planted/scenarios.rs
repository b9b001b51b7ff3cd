//! Checks that scenarios fail when the rule that they demonstrate is disabled by a planted bug. A scenario lists
//! such bugs in a comment.

use libtest_mimic::Trial;
use starling_core::planted::named;
use starling_scenario::Scenario;
use starling_sim::planted::run_scenario;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scenarios");

const LIST_PREFIX: &str = "# Fails with planted bugs: ";

/// A scenario must detect its bug with at least one of these seeds. The seed decides, for example, which bit
/// of a log flips.
const SEEDS: std::ops::Range<u64> = 1..9;

/// One test for each bug that a scenario lists, named `SCENARIO::BUG`.
pub(super) fn tests() -> Vec<Trial> {
    let files = std::fs::read_dir(FOLDER).unwrap().map(|entry| entry.unwrap().path());
    let mut tests = Vec::new();
    for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "scenario")) {
        let (file, text) = (path.file_stem().unwrap().display(), std::fs::read_to_string(&path).unwrap());
        let lists = text.lines().filter_map(|line| line.strip_prefix(LIST_PREFIX));
        for name in lists.flat_map(|list| list.split(", ")) {
            let bug = named(name).unwrap_or_else(|| panic!("{file}: there is no planted bug {name}"));
            let scenario = Scenario::parse(&text).unwrap();
            tests.push(super::test(format!("{file}::{name}"), move || {
                let detects = |seed| !run_scenario(&scenario, seed, bug).is_ok();
                assert!(SEEDS.into_iter().any(detects), "the scenario does not detect the bug");
            }));
        }
    }
    assert!(tests.len() >= 44, "only {} bugs are listed", tests.len());
    tests.sort_by(|one, other| one.name().cmp(other.name()));
    tests
}
