//! Formats a report. Long text is in the last column, where a narrow terminal cuts it off.

use std::cmp::Reverse;

use indicatif::HumanBytes;

use super::report::{NodeRow, Report};
use crate::output::{Columns, duration_text, escape};

const PEERS_MAX: usize = 4;

/// Shows all nodes, and up to `rows_max` rows of each other table. Empty tables are left out.
pub(super) fn render(report: &Report, rows_max: usize) -> String {
    let slow_requests = report.slow_requests.iter().take(rows_max).map(|row| {
        let request = format!("{} {}", row.operation, row.key.as_deref().unwrap_or_default());
        [
            duration_text(row.age_ms),
            time(row.took_micros),
            row.node.clone(),
            row.waited_for.clone(),
            row.client.clone(),
            request,
        ]
    });
    let clients = report.clients.iter().take(rows_max).map(|row| {
        let [received, sent] =
            [row.bytes_in_per_second, row.bytes_out_per_second].map(|bytes| size(bytes as u64));
        [rate(row.requests_per_second), rate(row.errors_per_second), received, sent, row.client.clone()]
    });
    let total: f64 = report.nodes.iter().map(|node| node.requests_per_second).sum();
    let hot_keys = report.hot_keys.iter().take(rows_max).map(|row| {
        let share = (100.0 * row.requests_per_second as f64 / total).min(100.0);
        [row.requests_per_second.to_string(), format!("{share:.0}%"), row.key.clone()]
    });
    let prefixes = report.prefixes.iter().take(rows_max).map(|row| {
        let signed =
            |bytes: i64| format!("{}{}", if bytes < 0 { "-" } else { "+" }, size(bytes.unsigned_abs()));
        let prefix = if row.prefix.is_empty() { "(all keys)" } else { &row.prefix };
        [
            row.keys.to_string(),
            size(row.bytes),
            row.growth_bytes_per_second.map_or("-".to_owned(), signed),
            prefix.to_owned(),
        ]
    });
    let largest = report.largest_keys.iter().take(rows_max).map(|row| [size(row.bytes), row.key.clone()]);
    let sections = [
        Some(nodes(&report.nodes)),
        table([">ago", ">took", "node", "waited for", "client", "slow request"], slow_requests),
        table([">req/s", ">errors/s", ">in/s", ">out/s", "client"], clients),
        table([">req/s", ">share", "hottest key"], hot_keys),
        table([">keys", ">size", ">growth/s", "prefix (estimated)"], prefixes),
        table([">size", "largest key seen"], largest),
        (!report.shows_keys)
            .then(|| "Keys and prefixes are shown only with an admin's certificate.".to_owned()),
    ];
    Vec::from_iter(sections.into_iter().flatten()).join("\n\n")
}

fn nodes(nodes: &[NodeRow]) -> String {
    let rows = nodes.iter().filter(|row| row.error.is_none()).map(|row| {
        let [p50, p99] = [row.p50_micros, row.p99_micros].map(|micros| micros.map_or("-".to_owned(), time));
        let mut peers = Vec::from_iter(&row.round_trip_micros);
        peers.sort_by_key(|(_, micros)| Reverse(**micros));
        peers.truncate(PEERS_MAX);
        peers.sort();
        let peers = Vec::from_iter(peers.iter().map(|(peer, micros)| format!("{peer} {}", time(**micros))));
        let [requests, errors, rejected] =
            [row.requests_per_second, row.errors_per_second, row.rejected_per_second].map(rate);
        [
            row.node.clone(),
            requests,
            errors,
            rejected,
            p50,
            p99,
            time(row.sync_micros),
            format!("{:.0}%", row.cpu_percent),
            peers.join(", "),
        ]
    });
    let table = table(
        ["node", ">req/s", ">errors", ">rejected", ">p50", ">p99", ">sync", ">cpu", "round trips"],
        rows,
    );
    let errors = nodes
        .iter()
        .filter_map(|row| Some(format!("{}: {}", row.node, escape::controls(row.error.as_ref()?))));
    Vec::from_iter(table.into_iter().chain(errors)).join("\n")
}

fn table<const N: usize>(headings: [&str; N], rows: impl Iterator<Item = [String; N]>) -> Option<String> {
    let (mut columns, mut rows) = (Columns::new(&headings), rows.peekable());
    rows.peek()?;
    rows.for_each(|row| columns.row(row));
    Some(columns.text())
}

fn time(micros: u64) -> String {
    match micros {
        ..100 => "<0.1ms".to_owned(),
        100..10_000 => format!("{:.1}ms", micros as f64 / 1e3),
        _ => duration_text(micros / 1_000),
    }
}

/// Rounds up, so that a single error shows.
fn rate(per_second: f64) -> String {
    per_second.ceil().to_string()
}

fn size(bytes: u64) -> String {
    HumanBytes(bytes).to_string()
}
