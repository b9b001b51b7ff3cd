//! Plots the results of `starling sim --scale` as SVG.

use std::error::Error;
use std::path::Path;

use plotters::prelude::*;
use starling_sim::scale::Measurement;

/// A chart's title and its value.
type Chart = (&'static str, fn(&Measurement) -> f64);

const CHARTS: [Chart; 6] = [
    ("Idle traffic per node (KB/s)", |m| m.idle.mean_bytes_per_second as f64 / 1e3),
    ("Crash known everywhere (s)", |m| m.crash_known_ms as f64 / 1e3),
    ("Convergence after a partition (s)", |m| m.convergence_ms as f64 / 1e3),
    ("Join: peak messages/s per node", |m| m.join.traffic.peak_mean_messages_per_second as f64),
    ("Join: MB sent by the busiest node", |m| m.join.traffic.busiest_node_bytes as f64 / 1e6),
    ("Zone restart: peak messages/s per node", |m| {
        m.zone_restart.traffic.peak_mean_messages_per_second as f64
    }),
];

const LINE: RGBColor = RGBColor(31, 119, 180);

/// `measurements` must be sorted by size.
pub(super) fn write(file: &Path, measurements: &[Measurement]) -> Result<(), Box<dyn Error>> {
    let sizes: Vec<f64> = measurements.iter().map(|measurement| f64::from(measurement.nodes)).collect();
    let (Some(smallest), Some(largest)) = (sizes.first(), sizes.last()) else { return Ok(()) };
    let page = SVGBackend::new(file, (990, 520)).into_drawing_area();
    page.fill(&WHITE)?;
    for (area, (title, value)) in page.split_evenly((2, 3)).iter().zip(CHARTS) {
        let points = || sizes.iter().copied().zip(measurements.iter().map(value));
        let top = measurements.iter().map(value).fold(1.0, f64::max) * 1.15;
        let nodes = (smallest / 1.5..largest * 1.5).log_scale();
        let mut chart = ChartBuilder::on(area)
            .caption(title, ("sans-serif", 17))
            .margin(12)
            .x_label_area_size(36)
            .y_label_area_size(40)
            .build_cartesian_2d(nodes, 0.0..top)?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .y_labels(6)
            .label_style(("sans-serif", 14))
            .x_desc("nodes")
            .x_label_formatter(&|nodes| format!("{nodes:.0}"))
            .draw()?;
        chart.draw_series(LineSeries::new(points(), LINE.stroke_width(2)))?;
        chart.draw_series(points().map(|point| Circle::new(point, 4, LINE.filled())))?;
    }
    Ok(page.present()?)
}
