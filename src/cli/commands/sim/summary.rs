//! The summary of a campaign (a run over many seeds), as a table or as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use starling_sim::campaign::Totals;
use starling_sim::coverage::{Cell, FRAGILE_STATES, OPERATION_KINDS, is_meaningful};
use starling_sim::faults::FaultKind;
use starling_sim::probes::PROBES;
use starling_sim::report::Counts;
use starling_sim::{Report, check_counts};

use super::progress::span;
use crate::output::Columns;

/// The result of one seed as JSON.
#[derive(Serialize)]
pub(super) struct ReportJson {
    seed: u64,
    ok: bool,
    nodes: usize,
    clients: u32,
    keys: u32,
    trace_hash: String,
    simulated_seconds: f64,
    operations: u64,
    faults: u64,
    crashes: u64,
    messages: u64,
    violations: Vec<String>,
    command: String,
    /// The command for the shrunk run that fails in the same way.
    #[serde(skip_serializing_if = "Option::is_none")]
    shrunk: Option<String>,
}

impl ReportJson {
    pub(super) fn of(report: &Report, shrunk: Option<&Report>) -> ReportJson {
        ReportJson {
            seed: report.options.seed,
            ok: report.is_ok(),
            nodes: report.nodes,
            clients: report.clients,
            keys: report.keys,
            trace_hash: format!("{:016x}", report.trace_hash),
            simulated_seconds: report.simulated.as_secs_f64(),
            operations: report.counts.operations,
            faults: report.counts.faults,
            crashes: report.counts.crashes,
            messages: report.counts.messages,
            violations: report.violations.iter().map(ToString::to_string).collect(),
            command: report.options.command(),
            shrunk: shrunk.map(|report| report.options.command()),
        }
    }
}

/// The totals as JSON.
#[derive(Serialize)]
pub(super) struct TotalsJson<'a> {
    totals: bool,
    ok: bool,
    seeds: u64,
    failed: &'a [u64],
    simulated_seconds: f64,
    operations: u64,
    committed: u64,
    unknown: u64,
    not_applied: u64,
    answered: u64,
    unavailable: u64,
    messages: u64,
    lost: u64,
    duplicated: u64,
    crashes: u64,
    faults: u64,
    faults_by_kind: BTreeMap<&'static str, u64>,
    seeds_by_condition: BTreeMap<&'static str, u64>,
    judged: BTreeMap<String, u64>,
    /// For each kind of operation and fragile state, the number of seeds in which they met.
    coverage: BTreeMap<&'static str, BTreeMap<&'static str, u64>>,
    /// With `--exemptions`, the number of seeds that needed each.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    exemptions: BTreeMap<&'static str, u64>,
    wall_seconds: f64,
    simulated_seconds_per_core_second: f64,
}

/// The duration of a campaign, and its speed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub(super) elapsed: Duration,
    pub(super) simulated_per_core_second: f64,
}

pub(super) fn json(totals: &Totals, pace: Pace) -> TotalsJson<'_> {
    let Counts { operations, committed, unknown, not_applied, answered, unavailable, .. } = totals.counts;
    let Counts { messages, lost, duplicated, crashes, faults, .. } = totals.counts;
    let named =
        |kinds: &BTreeMap<FaultKind, u64>| kinds.iter().map(|(kind, count)| (kind.name(), *count)).collect();
    TotalsJson {
        totals: true,
        ok: totals.failed.is_empty(),
        seeds: totals.seeds,
        failed: &totals.failed,
        simulated_seconds: totals.simulated.as_secs_f64(),
        operations,
        committed,
        unknown,
        not_applied,
        answered,
        unavailable,
        messages,
        lost,
        duplicated,
        crashes,
        faults,
        faults_by_kind: named(&totals.injected),
        seeds_by_condition: named(&totals.conditions),
        judged: totals
            .checked
            .iter()
            .map(|(invariant, count)| (format!("{} {}", invariant.number(), invariant.json_name()), *count))
            .collect(),
        coverage: OPERATION_KINDS
            .into_iter()
            .map(|(kind, name)| {
                let states = FRAGILE_STATES.into_iter();
                (
                    name,
                    states
                        .filter_map(|(state, name)| Some((name, seeds_in(totals, (kind, state))?)))
                        .collect(),
                )
            })
            .collect(),
        exemptions: totals.exemption_counts().map(|(name, seeds, _)| (name, seeds)).collect(),
        wall_seconds: pace.elapsed.as_secs_f64(),
        simulated_seconds_per_core_second: pace.simulated_per_core_second,
    }
}

/// The totals as a table.
pub(super) fn table(totals: &Totals, pace: Pace) -> String {
    let Counts { operations, committed, unknown, not_applied, answered, unavailable, .. } = totals.counts;
    let Counts { messages, lost, duplicated, crashes, starts, faults, .. } = totals.counts;
    let mut columns = Columns::new(&["", ">", ""]);
    let mut row = |what: &str, count: u64, more: String| {
        columns.row([what.to_owned(), thousands(count), more]);
    };
    let failed = match totals.failed.len() {
        0 => "none failed".to_owned(),
        failed => format!("{failed} failed"),
    };
    row("seeds", totals.seeds, failed);
    let speed = format!(
        "{}; {:.1} seeds per second, {:.0} simulated seconds per core-second",
        span(totals.simulated),
        totals.seeds as f64 / pace.elapsed.as_secs_f64().max(1e-3),
        pace.simulated_per_core_second,
    );
    row("simulated seconds", totals.simulated.as_secs(), speed);
    row(
        "operations",
        operations,
        format!(
            "{} committed, {} unknown, {} not applied; {} answered, {} unavailable",
            thousands(committed),
            thousands(unknown),
            thousands(not_applied),
            thousands(answered),
            thousands(unavailable)
        ),
    );
    let fates = format!("{} lost, {} delivered twice", thousands(lost), thousands(duplicated));
    row("messages", messages, fates);
    row("faults", faults, format!("{} crashes, {} starts", thousands(crashes), thousands(starts)));
    for (kind, count) in &totals.injected {
        row(&format!("  {}", kind.name()), *count, String::new());
    }
    for (kind, count) in &totals.conditions {
        row(&format!("  {}", kind.name()), *count, "seeds, for the whole run".to_owned());
    }
    row("invariant checks", totals.checked.values().sum(), String::new());
    for (invariant, count) in &totals.checked {
        let what = format!("{}: {}", check_counts::unit(*invariant), invariant.name());
        row(&format!("  {}", invariant.number()), *count, what);
    }
    for probe in PROBES {
        row("rare branch", totals.probes.get(probe).copied().unwrap_or(0), format!("seeds: {probe}"));
    }
    for (name, seeds, first) in totals.exemption_counts() {
        let example = first.map(|seed| format!(", such as {seed}")).unwrap_or_default();
        row(name, seeds, format!("seeds needed this exemption{example}"));
    }
    // The table has no headings.
    format!("{}\n\n{}", columns.text().trim(), coverage_matrix(totals))
}

/// The number of seeds that reached a cell, or `None` if the combination cannot occur.
fn seeds_in(totals: &Totals, cell: Cell) -> Option<u64> {
    is_meaningful(cell).then(|| totals.coverage.get(&cell).copied().unwrap_or(0))
}

/// The share of the seeds in which each kind of operation met each fragile state.
fn coverage_matrix(totals: &Totals) -> String {
    let line = |name: &str, cells: [String; 8]| {
        format!("{name:<10}{}", cells.map(|cell| format!("{cell:>9}")).concat())
    };
    let rows = OPERATION_KINDS.map(|(kind, name)| {
        let percent = |seeds: u64| (100 * seeds / totals.seeds.max(1)).to_string();
        line(
            name,
            FRAGILE_STATES.map(|(state, _)| seeds_in(totals, (kind, state)).map_or("-".to_owned(), percent)),
        )
    });
    format!("{}\n{}", line("% of seeds", FRAGILE_STATES.map(|(_, name)| name.to_owned())), rows.join("\n"))
}

/// Formats a number with thousands separators.
fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<&str> =
        digits.as_bytes().rchunks(3).rev().map(|group| std::str::from_utf8(group).unwrap_or("?")).collect();
    groups.join(",")
}

#[cfg(test)]
mod tests {
    use starling_sim::{Options, run};

    use super::*;

    #[test]
    fn digits_are_grouped() {
        assert_eq!([0, 999, 1_000, 12_345_678].map(thousands), ["0", "999", "1,000", "12,345,678"]);
    }

    #[test]
    fn summary_shows_faults_and_checks() {
        let mut totals = Totals::default();
        let mut options = Options::new(3);
        options.duration = Duration::from_secs(5);
        totals.add(&run(&options));
        let pace = Pace { elapsed: Duration::from_secs(2), simulated_per_core_second: 400.0 };
        let table = table(&totals, pace);
        for word in
            ["seeds", "none failed", "committed", "delivered twice", "answered reads", "keys compared"]
        {
            assert!(table.contains(word), "{word} is missing:\n{table}");
        }
        let json = serde_json::to_value(json(&totals, pace)).unwrap();
        assert_eq!((json["seeds"].as_u64(), json["ok"].as_bool()), (Some(1), Some(true)));
        assert!(json["judged"]["8 strict quorums are regular"].as_u64() > Some(0));
    }
}
