//! Plots latency over time.

use std::collections::BTreeMap;
use std::path::Path;

use plotters::prelude::*;

use super::steady_load::{AFTER, BEFORE, Sample};
use crate::{COLOURS, Error};

/// Each point is the slowest of the requests that were due within this many milliseconds.
const BUCKET_MS: u128 = 25;

/// Draws one line per store to an SVG file.
pub(super) fn draw(lines: &[(&str, Vec<Sample>)], file: &Path) -> Result<(), Error> {
    let area = SVGBackend::new(file, (640, 280)).into_drawing_area();
    area.fill(&WHITE)?;
    let millis = |sample: &Sample| sample.latency.as_secs_f64() * 1e3;
    let highest = lines.iter().flat_map(|(_, samples)| samples).map(millis).fold(1.0, f64::max);
    let mut builder = ChartBuilder::on(&area);
    builder.margin(10).x_label_area_size(40).y_label_area_size(70);
    let mut chart =
        builder.build_cartesian_2d(-BEFORE.as_secs_f64()..AFTER.as_secs_f64(), 0.0..highest * 1.1)?;
    let mut mesh = chart.configure_mesh();
    mesh.light_line_style(TRANSPARENT).label_style(("sans-serif", 15)).y_labels(6);
    mesh.x_desc("seconds after kill -9").y_label_formatter(&|ms| format!("{ms:.0} ms")).draw()?;
    for ((name, samples), colour) in lines.iter().zip(COLOURS) {
        let mut slowest: BTreeMap<u128, f64> = BTreeMap::new();
        for sample in samples {
            let bucket = slowest.entry(sample.due.as_millis() / BUCKET_MS * BUCKET_MS).or_default();
            *bucket = bucket.max(millis(sample));
        }
        let points = slowest.into_iter().map(|(due, ms)| (due as f64 / 1e3 - BEFORE.as_secs_f64(), ms));
        let style = colour.stroke_width(2);
        let line = chart.draw_series(LineSeries::new(points, style))?;
        line.label(*name).legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
    }
    let mut legend = chart.configure_series_labels();
    legend
        .position(SeriesLabelPosition::UpperRight)
        .background_style(WHITE)
        .label_font(("sans-serif", 15))
        .draw()?;
    Ok(area.present()?)
}
