//! The results of one experiment, as a table and a chart.

use std::path::Path;

use plotters::prelude::*;

use crate::lab::Figures;
use crate::{COLOURS, Error};

/// Measurements across the values of one parameter.
pub(super) struct Curve {
    parameter: &'static str,
    /// The kinds of operation; each point has figures for each.
    kinds: &'static [&'static str],
    points: Vec<(String, Vec<Figures>)>,
}

impl Curve {
    /// Prints the table header.
    pub(super) fn begin(parameter: &'static str, kinds: &'static [&'static str]) -> Curve {
        let heads: String = kinds.iter().map(|kind| format!(" {kind}/s | CPU | p99 |")).collect();
        println!("\n| {parameter} |{heads} failed/s | |\n|{}", " --- |".repeat(3 + 3 * kinds.len()));
        Curve { parameter, kinds, points: Vec::new() }
    }

    /// Adds a point and prints its row immediately, since a whole table takes minutes.
    pub(super) fn add(&mut self, value: impl ToString, figures: Vec<Figures>, remark: &str) {
        let cells = |of: &Figures| {
            format!(" {:.0} | {:.0} µs | {:.1} ms |", of.per_second, of.cpu_micros, of.p99_millis)
        };
        let (value, cells) = (value.to_string(), figures.iter().map(cells).collect::<String>());
        let failed: f64 = figures.iter().map(|of| of.failed_per_second).sum();
        println!("| {value} |{cells} {failed:.0} | {remark} |");
        self.points.push((value, figures));
    }

    /// Plots operations per second to an SVG file.
    pub(super) fn draw(&self, file: &Path) -> Result<(), Error> {
        let area = SVGBackend::new(file, (420, 260)).into_drawing_area();
        area.fill(&WHITE)?;
        let highest = self.points.iter().flat_map(|(_, all)| all).map(|of| of.per_second).fold(1.0, f64::max);
        let mut builder = ChartBuilder::on(&area);
        builder.margin(10).margin_right(32).x_label_area_size(40).y_label_area_size(44);
        let mut chart = builder.build_cartesian_2d(0..self.points.len() - 1, 0.0..highest * 1.4)?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .label_style(("sans-serif", 15))
            .x_desc(self.parameter)
            .x_label_formatter(&|point| self.points[*point].0.clone())
            .y_labels(6)
            .y_label_formatter(&|rate| format!("{} k", rate / 1e3))
            .draw()?;
        for (column, (kind, colour)) in self.kinds.iter().zip(COLOURS).enumerate() {
            let style = colour.filled().stroke_width(2);
            let rates = self.points.iter().map(|(_, all)| all[column].per_second).enumerate();
            let line = chart.draw_series(LineSeries::new(rates, style).point_size(3))?;
            line.label(format!("{kind} per second"))
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
        }
        let mut legend = chart.configure_series_labels();
        legend
            .position(SeriesLabelPosition::UpperRight)
            .background_style(WHITE)
            .label_font(("sans-serif", 15))
            .draw()?;
        Ok(area.present()?)
    }
}
