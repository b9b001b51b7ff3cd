//! `starling sim --scale`: measures clusters of several sizes, and prints a table.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use comfy_table::{CellAlignment, Table, presets};
use starling_sim::scale::{self, Measurement, ScaleOptions};
use starling_text::to_line;

use super::progress::{Progress, span};
use super::{SimArgs, plot};
use crate::failure::{CommandResult, Failure};

/// How often the progress of a long phase is printed.
const LINE_EVERY: Duration = Duration::from_secs(20);

/// A row's title, its number of decimal places, and its value.
type Row = (&'static str, usize, fn(&Measurement) -> f64);

const ROWS: [Row; 16] = [
    ("idle: KB/s per node", 1, |m| m.idle.mean_bytes_per_second as f64 / 1e3),
    ("crash: known everywhere after, s", 1, |m| m.crash_known_ms as f64 / 1e3),
    ("partition: views converge after, s", 1, |m| m.convergence_ms as f64 / 1e3),
    ("2 % loss: false down verdicts", 0, |m| m.false_verdicts as f64),
    ("a tenth joins: settled after, s", 1, |m| m.join.settled_ms as f64 / 1e3),
    ("  requests", 0, |m| m.join.requests as f64),
    ("  failed requests", 0, |m| m.join.failed_requests as f64),
    ("  peak messages/s, mean node", 0, |m| m.join.traffic.peak_mean_messages_per_second as f64),
    ("  peak messages/s, busiest node", 0, |m| m.join.traffic.busiest_node_messages_per_second as f64),
    ("  MB sent, busiest node", 1, |m| m.join.traffic.busiest_node_bytes as f64 / 1e6),
    ("a zone restarts: settled after, s", 1, |m| m.zone_restart.settled_ms as f64 / 1e3),
    ("  requests", 0, |m| m.zone_restart.requests as f64),
    ("  failed requests", 0, |m| m.zone_restart.failed_requests as f64),
    ("  peak messages/s, mean node", 0, |m| m.zone_restart.traffic.peak_mean_messages_per_second as f64),
    ("  peak messages/s, busiest node", 0, |m| {
        m.zone_restart.traffic.busiest_node_messages_per_second as f64
    }),
    ("  MB sent, busiest node", 1, |m| m.zone_restart.traffic.busiest_node_bytes as f64 / 1e6),
];

pub(super) fn run(args: &SimArgs) -> CommandResult {
    if let Some(file) = &args.plot {
        // Fail before the long run, but keep an existing plot until there is a new one.
        std::fs::File::options()
            .create(true)
            .append(true)
            .open(file)
            .map_err(|error| cannot_write(file, &error))?;
    }
    let lossy_for =
        args.seconds.unwrap_or(Duration::from_secs(args.minutes.unwrap_or(10).saturating_mul(60)));
    let progress = Progress::new(1);
    let mut measurements = Vec::new();
    for &nodes in BTreeSet::from_iter(&args.scale) {
        let options = ScaleOptions { seed: args.seed, nodes, zones: args.zones.unwrap_or(3), lossy_for };
        let mut next_line = Duration::ZERO;
        let measurement = scale::measure(options, &mut |phase, simulated| {
            if progress.elapsed() >= next_line {
                next_line = progress.elapsed() + LINE_EVERY;
                eprintln!("starling: {nodes} nodes, {} simulated: {phase}", span(simulated));
            }
        });
        let measurement = measurement
            .map_err(|error| Failure::failed(format!("{nodes} nodes, seed {}: {error}", args.seed)))?;
        if args.json {
            progress.line(&to_line(&measurement));
        }
        measurements.push(measurement);
    }
    if !args.json {
        progress.line(&table(&measurements).trim_fmt());
    }
    let Some(file) = &args.plot else { return Ok(()) };
    plot::write(file, &measurements).map_err(|error| cannot_write(file, &error))
}

fn cannot_write(file: &Path, error: &dyn std::fmt::Display) -> Failure {
    Failure::failed(format!("cannot write {}: {error}", file.display()))
}

fn table(measurements: &[Measurement]) -> Table {
    let mut table = Table::new();
    let sizes = measurements.iter().map(|measurement| measurement.nodes.to_string());
    table.load_style(presets::NOTHING).set_header(["nodes".to_owned()].into_iter().chain(sizes));
    for (title, decimals, value) in ROWS {
        let values = measurements.iter().map(|measurement| format!("{:.decimals$}", value(measurement)));
        table.add_row([title.to_owned()].into_iter().chain(values));
    }
    table.column_iter_mut().skip(1).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    table
}
