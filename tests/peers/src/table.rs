//! The results table, which compares the first store with each of the others.

use std::time::Duration;

use crate::load::{Window, Work};

/// One store's results for one workload, across all windows.
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) window: Window,
    /// CPU time of the servers.
    pub(crate) cpu: Duration,
}

impl Row {
    fn per_second(&self) -> f64 {
        self.window.latencies.len() as f64 / self.window.seconds
    }

    fn cpu_micros_per_operation(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / self.window.latencies.len().max(1) as f64
    }

    fn millis_at(&self, quantile: f64) -> f64 {
        self.window.latencies.value_at_quantile(quantile) as f64 / 1e3
    }
}

/// One line per workload and store.
pub(crate) fn text(results: &[(Work, Vec<Row>)]) -> String {
    let mut lines = vec![format!(
        "{:<24}{:>10}{:>12}{:>10}{:>10}   the first has",
        "", "per second", "CPU per op", "p50", "p99"
    )];
    for (work, rows) in results {
        for (place, row) in rows.iter().enumerate() {
            let beside = (place > 0).then(|| {
                let rate = rows[0].per_second() / row.per_second();
                let cpu = rows[0].cpu_micros_per_operation() / row.cpu_micros_per_operation();
                format!("   {rate:.2} x the rate, {cpu:.2} x the CPU per operation")
            });
            lines.push(format!(
                "{work:<14}{:<10}{:>10.0}{:>9.1} µs{:>7.2} ms{:>7.2} ms{}",
                row.name,
                row.per_second(),
                row.cpu_micros_per_operation(),
                row.millis_at(0.5),
                row.millis_at(0.99),
                beside.unwrap_or_default()
            ));
        }
    }
    lines.join("\n")
}
