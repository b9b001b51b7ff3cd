//! Standard output and standard error: lines, tables, progress, colours. Control characters are
//! [escaped](escape) on a terminal; pipes and files get the exact bytes.

pub(crate) mod escape;
pub(crate) mod node_names;

use std::borrow::Cow;
use std::fmt::Arguments;
use std::io::{ErrorKind, IsTerminal, Write};
use std::time::{Duration, Instant};

use anstream::stream::RawStream;
use anstream::{AutoStream, ColorChoice};
use comfy_table::{Attribute, Cell, CellAlignment, Color, ContentArrangement, Table, presets};
use indicatif::{ProgressBar, ProgressStyle};

/// Output format options.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct OutputOptions {
    /// Print only JSON on stdout, one object per line
    #[arg(long)]
    pub(crate) json: bool,
    /// Read and print keys and values as base64, for binary data
    #[arg(long)]
    pub(crate) base64: bool,
}

/// Writes a line to stdout and flushes it. If stdout is closed, exits with code 1, as a filter in a pipeline
/// would.
pub(crate) fn line(text: &str) {
    if !try_line(text) {
        std::process::exit(1);
    }
}

/// Like [`line`], but for stored data: on a terminal, even the style sequences that tables use are escaped.
pub(crate) fn data_line(text: &str) {
    line(&if std::io::stdout().is_terminal() { escape::controls(text) } else { text.into() });
}

/// Clears the terminal.
pub(crate) fn clear_screen() {
    // If this write fails, the next line will fail too and report it.
    let _ = std::io::stdout().write_all(b"\x1b[H\x1b[2J");
}

/// Like [`line`], but returns false instead of exiting, for callers that must clean up first.
pub(crate) fn try_line(text: &str) -> bool {
    let mut out = std::io::stdout().lock();
    let text = if out.is_terminal() { escape::controls_except_styles(text) } else { text.into() };
    match out.write_all((text + "\n").as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => true,
        Err(error) => {
            if error.kind() != ErrorKind::BrokenPipe {
                error_line(format_args!("starling: cannot write to standard output: {error}"));
            }
            false
        }
    }
}

/// Writes a line to standard error. Errors are ignored.
pub(crate) fn error_line(text: Arguments<'_>) {
    let (mut out, line) = (std::io::stderr(), format!("{text}\n"));
    let line = if out.is_terminal() { escape::controls(&line) } else { Cow::from(&line) };
    // Use a single write, so that lines from several processes do not interleave.
    let _ = out.write_all(line.as_bytes());
}

/// Whether to print colours to this stream: only to a terminal that supports them, and only if neither `NO_COLOR` nor
/// `CLICOLOR=0` is set.
pub(crate) fn shows_colours(stream: &impl RawStream) -> bool {
    stream.is_terminal() && AutoStream::choice(stream) != ColorChoice::Never
}

/// A text table with aligned columns and, on a terminal, a bold header.
pub(crate) struct Columns {
    table: Table,
}

impl Columns {
    /// Creates a table. A heading that starts with `>` marks a right-aligned column of numbers.
    pub(crate) fn new(headings: &[&str]) -> Columns {
        let mut table = Table::new();
        table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
        if !shows_colours(&std::io::stdout()) {
            table.force_no_tty();
        }
        let bold = |heading: &&str| Cell::new(heading.trim_start_matches('>')).add_attribute(Attribute::Bold);
        table.set_header(headings.iter().map(bold));
        for (index, heading) in headings.iter().enumerate() {
            if let Some(column) = table.column_mut(index) {
                column.set_padding((0, 2));
                if heading.starts_with('>') {
                    column.set_cell_alignment(CellAlignment::Right);
                }
            }
        }
        Columns { table }
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = impl Into<Cell>>) {
        let escaped = |cell: Cell| match escape::controls(&cell.content()) {
            Cow::Owned(text) => Cell::new(text),
            Cow::Borrowed(_) => cell,
        };
        self.table.add_row(cells.into_iter().map(Into::into).map(escaped).collect::<Vec<Cell>>());
    }

    /// Renders the table, without trailing spaces.
    pub(crate) fn text(&self) -> String {
        self.table.lines().map(|line| line.trim_end().to_owned()).collect::<Vec<_>>().join("\n")
    }
}

/// A cell that a terminal shows in green if `well` is true, and in red otherwise.
pub(crate) fn coloured(text: impl ToString, well: bool) -> Cell {
    let cell = Cell::new(text);
    if well { cell.fg(Color::Green) } else { cell.fg(Color::Red) }
}

/// A progress bar on standard error if that is a terminal; otherwise hidden. `length` is in bytes.
pub(crate) fn bytes_bar(length: u64) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(length);
    let template = "{bar:30} {bytes}/{total_bytes}  {msg}  {eta} left";
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar
}

/// A progress bar on standard error that counts seconds up to `span`.
pub(crate) fn time_bar(span: Duration) -> ProgressBar {
    let bar = ProgressBar::new(span.as_secs());
    if let Ok(style) = ProgressStyle::with_template("{bar:20} {pos}/{len} s  {wide_msg}") {
        bar.set_style(style);
    }
    bar
}

/// A progress bar as text.
pub(crate) fn gauge(done: u64, all: u64) -> String {
    const WIDTH: u64 = 20;
    let filled = (WIDTH * done.min(all) / all.max(1)) as usize;
    format!("[{}{}]", "#".repeat(filled), ".".repeat(WIDTH as usize - filled))
}

/// Formats a duration as `850ms`, `12.3s`, `4m05s` or `3h20m`.
pub(crate) fn duration_text(millis: u64) -> String {
    let seconds = millis / 1_000;
    match seconds {
        0 => format!("{millis}ms"),
        1..=59 => format!("{seconds}.{}s", millis % 1_000 / 100),
        60..=3_599 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        _ => format!("{}h{:02}m", seconds / 3_600, seconds % 3_600 / 60),
    }
}

/// A spinner on standard error if that is a terminal; otherwise hidden.
pub(crate) fn spinner(message: &str) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new_spinner().with_message(message.to_owned());
    bar.enable_steady_tick(Duration::from_millis(100));
    bar
}

/// Shows the progress of an import, export, backup or restore on standard error.
pub(crate) struct JobProgress {
    bar: ProgressBar,
    /// When the status was last printed as a line of its own, which happens if there is no terminal. `None`
    /// for a job that never prints such lines.
    logged_at: Option<std::cell::Cell<Instant>>,
}

impl JobProgress {
    pub(crate) fn new(bar: ProgressBar) -> JobProgress {
        JobProgress { bar, logged_at: None }
    }

    /// A spinner on a terminal, and otherwise a line every ten seconds.
    pub(crate) fn spinner_or_log() -> JobProgress {
        JobProgress { bar: spinner(""), logged_at: Some(Instant::now().into()) }
    }

    /// Hides the bar while `print` runs.
    pub(crate) fn suspend(&self, print: impl FnOnce()) {
        self.bar.suspend(print);
    }
}

impl starling_bulk::Progress for JobProgress {
    fn note(&self, line: &str) {
        self.bar.suspend(|| eprintln!("{line}"));
    }

    fn status(&self, text: String) {
        if let Some(logged_at) = self.logged_at.as_ref().filter(|_| self.bar.is_hidden())
            && logged_at.get().elapsed() > Duration::from_secs(10)
        {
            logged_at.set(Instant::now());
            eprintln!("{text}");
        }
        self.bar.set_message(text);
    }

    fn bytes_read(&self, bytes: u64) {
        self.bar.set_position(bytes);
    }
}

impl Drop for JobProgress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_without_trailing_spaces() {
        let mut columns = Columns::new(&["node", ">slots", "zone"]);
        columns.row(["n1", "9830", "default"]);
        columns.row(["node-2", "7", ""]);
        assert_eq!(columns.text(), "node    slots  zone\nn1       9830  default\nnode-2      7");
    }
}
