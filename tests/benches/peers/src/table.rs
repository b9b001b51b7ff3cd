//! One round's results for one dataset, as a Markdown table that compares the first store with each of the others.

use std::time::Duration;

use crate::load::{Window, Work};
use crate::servers::NODES;
use crate::stores::Dataset;
use crate::usage::Usage;

const COLUMNS: [&str; 11] = [
    "store",
    "workload",
    "ops/s",
    "CPU/op",
    "client CPU",
    "p50",
    "p99",
    "write amp.",
    "peak RSS",
    "steal",
    "first/this",
];

/// One store's results for one workload.
pub(crate) struct Row {
    pub(crate) work: Work,
    pub(crate) window: Window,
    pub(crate) used: Usage,
    pub(crate) client_cpu: Duration,
    pub(crate) peak_memory: u64,
    pub(crate) steal_percent: u64,
}

pub(crate) struct Table {
    data: Dataset,
    /// The throughput of each row printed so far in this round.
    rates: Vec<(Work, f64)>,
}

impl Table {
    /// Prints the header.
    pub(crate) fn start(data: Dataset) -> Table {
        println!("\n{} keys, {}-byte values\n", data.keys, data.value_size);
        print_cells(COLUMNS.map(String::from));
        print_cells(COLUMNS.map(|_| "---".into()));
        Table { data, rates: Vec::new() }
    }

    /// Returns the row's throughput.
    pub(crate) fn print(&mut self, store: &str, row: Row) -> f64 {
        let Row { work, window, used, client_cpu, peak_memory, steal_percent } = row;
        let operations = window.latencies.len() as f64;
        let rate = operations / window.elapsed.as_secs_f64();
        let latency =
            |quantile| format!("{:.2} ms", window.latencies.value_at_quantile(quantile) as f64 / 1e3);
        let stored = window.writes * (self.data.value_size * NODES) as u64;
        let first = self.rates.iter().find(|(earlier, _)| *earlier == work && work != Work::Update);
        print_cells([
            store.into(),
            work.to_string(),
            format!("{rate:.0}"),
            format!("{:.1} µs", used.cpu.as_secs_f64() * 1e6 / operations),
            format!("{:.1} µs", client_cpu.as_secs_f64() * 1e6 / operations),
            latency(0.5),
            latency(0.99),
            if stored == 0 { String::new() } else { format!("{:.2}", used.written as f64 / stored as f64) },
            format!("{} MiB", peak_memory >> 20),
            format!("{steal_percent} %"),
            first.map(|(_, first)| format!("{:.2}", first / rate)).unwrap_or_default(),
        ]);
        self.rates.push((work, rate));
        rate
    }
}

fn print_cells(cells: [String; COLUMNS.len()]) {
    println!("| {} |", cells.map(|cell| format!("{cell:>10}")).join(" | "));
}
