//! Generates `docs/reference/metrics.md` from the table of counts in `src/core/wire/count.rs`.

use starling_core::wire::count::Count;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/metrics.md");

const INTRODUCTION: &str = "\
# Metrics

<!-- Generated from src/core/wire/count.rs by `STARLING_BLESS=1 cargo test --lib metrics`. -->

Each node reports these values in the `counts` of [its status](../operations/status-fields.md), and
[to Prometheus](../operations/monitoring.md). Metrics that end in `_total` accumulate from the start of the process.

| count | Prometheus metric | meaning |
| --- | --- | --- |
";

#[test]
fn reference_page_is_current() {
    let row =
        |(count, metric, help)| format!("| `{}` | `starling_{metric}` | {help} |\n", Count::name(count));
    let page = INTRODUCTION.to_owned() + &Count::metrics().map(row).collect::<String>();
    if std::env::var_os("STARLING_BLESS").is_some() {
        std::fs::write(PAGE, &page).unwrap();
    }
    assert!(std::fs::read_to_string(PAGE).unwrap() == page, "STARLING_BLESS=1 regenerates {PAGE}");
}
