//! Checks the budgets in the catalogue, and the page that is generated from it.

use super::{Entry, all};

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

<!-- Generated from src/sim/planted/catalog.rs by `STARLING_BLESS=1 cargo test --lib catalog::tests`. -->

The simulator must find each of these [planted bugs](../contributing/planted-bugs.md) within its *budget* of seeds. The
*profile* is the cluster, faults and workload of that search, and *found by* lists the
[invariants](../contributing/checkers.md#invariants) whose violation counts as finding the bug.

| name | planted bug | seen in | profile | found by | budget |
| --- | --- | --- | --- | --- | --- |
";

#[test]
fn reference_page_is_current() {
    let mut page = INTRODUCTION.to_owned();
    for Entry { bug, name, seen_in, profile, checkers, budget } in all() {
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
