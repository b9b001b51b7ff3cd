//! Formats a report. Long text is in the last column, where a narrow terminal cuts it off.

use std::cmp::Reverse;

use indicatif::HumanBytes;

use super::report::{NodeRow, Report, SlowRow};
use crate::output::{Columns, duration_text, escape};

const PEERS_MAX: usize = 4;

/// Slow requests that ended longer ago are listed separately.
const CURRENT_AGE_MAX_MS: u64 = 10_000;

const NODE_HEADINGS: [&str; 9] =
    ["node", ">req/s", ">errors", ">rejected", ">p50", ">p99", ">sync", ">cpu", "round trips"];

/// The columns that give way, in this order, until each node's slowest round trip fits the terminal.
const DISPENSABLE: [&str; 7] = [">p50", ">rejected", ">cpu", ">req/s", ">errors", ">sync", ">p99"];

/// Shows all nodes, and up to `rows_max` rows of each other table. Empty tables are left out.
pub(super) fn render(report: &Report, rows_max: usize, width: usize) -> String {
    let (current, past): (Vec<_>, _) =
        report.slow_requests.iter().take(rows_max).partition(|row| row.age_ms <= CURRENT_AGE_MAX_MS);
    let slow_request = |row: &SlowRow| {
        let request = format!("{} {}", row.operation, row.key.as_deref().unwrap_or_default());
        [
            duration_text(row.age_ms),
            time(row.took_micros),
            row.node.clone(),
            row.waited_for.clone(),
            row.client.clone(),
            request,
        ]
    };
    let slow_table = |rows: Vec<&SlowRow>| {
        table(
            [">ago", ">took", "node", "waited for", "client", "slow request"],
            rows.into_iter().map(slow_request),
        )
    };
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
        Some(nodes(&report.nodes, width)),
        slow_table(current),
        table([">req/s", ">errors/s", ">in/s", ">out/s", "client"], clients),
        table([">req/s", ">share", "hottest key"], hot_keys),
        table([">keys", ">size", ">growth/s", "prefix (estimated)"], prefixes),
        table([">size", "largest key seen"], largest),
        slow_table(past)
            .map(|table| format!("Earlier, more than {} s ago:\n{table}", CURRENT_AGE_MAX_MS / 1_000)),
        (!report.shows_keys)
            .then(|| "Keys and prefixes are shown only with an admin's certificate.".to_owned()),
    ];
    Vec::from_iter(sections.into_iter().flatten()).join("\n\n")
}

/// The nodes that did not report, and then a table of the others.
fn nodes(nodes: &[NodeRow], width: usize) -> String {
    let table = |hidden: &[&str], peers_max| {
        let is_shown = |heading: &&str| !hidden.contains(heading);
        let mut columns = Columns::new(&Vec::from_iter(NODE_HEADINGS.into_iter().filter(is_shown)));
        for row in nodes.iter().filter(|row| row.error.is_none()) {
            let cells = NODE_HEADINGS.into_iter().zip(node_cells(row, peers_max));
            columns.row(cells.filter(|(heading, _)| is_shown(heading)).map(|(_, cell)| cell));
        }
        columns.text()
    };
    let fits = |hidden: &&[&str]| table(hidden, 1).lines().skip(1).all(|line| line.chars().count() <= width);
    let hidden = (0..DISPENSABLE.len()).map(|count| &DISPENSABLE[..count]).find(fits).unwrap_or(&DISPENSABLE);
    let errors = nodes
        .iter()
        .filter_map(|row| Some(format!("{}: {}", row.node, escape::controls(row.error.as_ref()?))));
    let has_figures = nodes.iter().any(|row| row.error.is_none());
    Vec::from_iter(errors.chain(has_figures.then(|| table(hidden, PEERS_MAX)))).join("\n")
}

fn node_cells(row: &NodeRow, peers_max: usize) -> [String; 9] {
    let [p50, p99] = [row.p50_micros, row.p99_micros].map(|micros| micros.map_or("-".to_owned(), time));
    let mut peers = Vec::from_iter(&row.round_trip_micros);
    peers.sort_by_key(|(_, micros)| Reverse(**micros));
    let peers = Vec::from_iter(
        peers.iter().take(peers_max).map(|(peer, micros)| format!("{peer} {}", time(**micros))),
    );
    let [requests, errors, rejected] =
        [row.requests_per_second, row.errors_per_second, row.rejected_per_second].map(rate);
    let cpu = format!("{:.0}%", row.cpu_percent);
    [row.node.clone(), requests, errors, rejected, p50, p99, time(row.sync_micros), cpu, peers.join(", ")]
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

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let node = |name: &str, micros| NodeRow {
            node: name.to_owned(),
            round_trip_micros: [("a".to_owned(), 200), ("far-away-peer".to_owned(), micros)].into(),
            ..NodeRow::default()
        };
        let down = NodeRow { error: Some("down".to_owned()), ..node("n3", 0) };
        Report {
            nodes: vec![node("n1", 300), node("a-node-with-a-long-name", 400_000), down],
            ..Report::default()
        }
    }

    #[test]
    fn worst_nodes_and_links_come_first_at_any_width() {
        let mut report = report();
        report.put_worst_nodes_first();
        for width in [44, 60, 79, 200] {
            let text = render(&report, 2, width);
            let lines = Vec::from_iter(text.lines().map(|line| &line[..width.min(line.len())]));
            assert!(lines[0] == "n3: down" && lines[2].contains("far-away-peer 400ms"), "{text}");
        }
        assert!(render(&report, 2, 0).contains("400ms") && render(&report, 2, 200).contains("p50"));
    }

    #[test]
    fn old_slow_requests_are_set_apart() {
        let slow = |age_ms, client: &str| {
            let (node, operation, waited_for) = Default::default();
            SlowRow {
                age_ms,
                node,
                took_micros: 1,
                operation,
                waited_for,
                client: client.to_owned(),
                key: None,
            }
        };
        let text =
            render(&Report { slow_requests: vec![slow(900, "new"), slow(60_000, "old")], ..report() }, 5, 80);
        let (current, past) = text.split_once("Earlier").unwrap();
        assert!(current.contains("new") && !current.contains("old") && past.contains("old"), "{text}");
    }
}
