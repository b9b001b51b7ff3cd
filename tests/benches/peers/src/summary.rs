//! The throughput over all rounds, as a table and as a chart.

use std::path::Path;

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::load::Work;
use crate::servers::Program;
use crate::{COLOURS, Error};

const LINE_HEIGHT: i32 = 22;
const BAR_LEFT: i32 = 80;
const BAR_WIDTH_MAX: i32 = 300;
const WIDTH: u32 = 780;

/// The runs of one store on one workload and dataset.
struct Runs {
    keys: u32,
    work: Work,
    store: String,
    program: Program,
    /// Sorted.
    rates: Vec<f64>,
}

impl Runs {
    /// The lowest, median and highest rate.
    fn spread(&self) -> [f64; 3] {
        [0, self.rates.len() / 2, self.rates.len() - 1].map(|run| self.rates[run])
    }
}

#[derive(Default)]
pub(crate) struct Summary(Vec<Runs>);

impl Summary {
    /// Ignores the workload with a fixed rate.
    pub(crate) fn add(&mut self, keys: u32, work: Work, store: &str, program: Program, rate: f64) {
        match self.0.iter_mut().find(|runs| (runs.keys, runs.work, &runs.store[..]) == (keys, work, store)) {
            _ if work == Work::Update => {}
            Some(runs) => runs.rates.insert(runs.rates.partition_point(|other| *other < rate), rate),
            None => self.0.push(Runs { keys, work, store: store.into(), program, rates: vec![rate] }),
        }
        self.0.sort_by_key(|runs| (runs.keys, runs.work as u8));
    }

    fn by_workload(&self) -> impl Iterator<Item = &[Runs]> {
        self.0.chunk_by(|a, b| (a.keys, a.work) == (b.keys, b.work))
    }

    pub(crate) fn print(&self) {
        println!(
            "\n| keys | workload | store | ops/s, median | range | first/this |\n{}|",
            "| --- ".repeat(6)
        );
        for stores in self.by_workload() {
            for runs @ Runs { keys, work, store, .. } in stores {
                let ([low, median, high], [_, first, _]) = (runs.spread(), stores[0].spread());
                println!(
                    "| {keys} | {work} | {store} | {median:.0} | {low:.0} to {high:.0} | {:.2} |",
                    first / median
                );
            }
        }
    }

    /// Draws a bar for each median, and a line for its range. Each workload has its own scale.
    pub(crate) fn draw(&self, file: &Path) -> Result<(), Error> {
        let lines = self.0.len() + 2 * self.by_workload().count();
        let area = SVGBackend::new(file, (WIDTH, lines as u32 * LINE_HEIGHT as u32)).into_drawing_area();
        area.fill(&WHITE)?;
        let plain = TextStyle::from(("sans-serif", 17)).pos(Pos::new(HPos::Left, VPos::Center));
        let bold = TextStyle { font: plain.font.style(FontStyle::Bold), ..plain.clone() };
        let mut y = LINE_HEIGHT;
        for stores in self.by_workload() {
            let title =
                format!("{} per second, {} keys", stores[0].work.title(), with_commas(stores[0].keys));
            area.draw_text(&title, &bold, (10, y))?;
            let highest = stores.iter().map(|runs| runs.spread()[2]).fold(1.0, f64::max);
            for runs in stores {
                y += LINE_HEIGHT;
                let [low, median, high] =
                    runs.spread().map(|rate| BAR_LEFT + (rate / highest * f64::from(BAR_WIDTH_MAX)) as i32);
                let colour =
                    if runs.program == Program::Starling { COLOURS[0] } else { RGBColor(170, 170, 170) };
                area.draw_text(&runs.store, &plain, (10, y))?;
                area.draw(&Rectangle::new(
                    [(BAR_LEFT, y - 7), (median.max(BAR_LEFT + 1), y + 7)],
                    colour.filled(),
                ))?;
                area.draw(&PathElement::new([(low, y), (high, y)], BLACK))?;
                area.draw_text(&with_commas(runs.spread()[1].round() as u32), &plain, (high + 6, y))?;
                area.draw_text(
                    runs.program.guarantee(runs.work),
                    &plain,
                    (BAR_LEFT + BAR_WIDTH_MAX + 80, y),
                )?;
            }
            y += 2 * LINE_HEIGHT;
        }
        Ok(area.present()?)
    }
}

fn with_commas(number: u32) -> String {
    if number < 1_000 {
        number.to_string()
    } else {
        format!("{},{:03}", with_commas(number / 1_000), number % 1_000)
    }
}
