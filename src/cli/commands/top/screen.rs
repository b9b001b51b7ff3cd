//! The full-screen view.

use std::io::{self, IsTerminal, Write, stdin, stdout};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::event::{self, Event, KeyCode, KeyModifiers};
use crossterm::style::Print;
use crossterm::terminal::{
    self, Clear, ClearType, DisableLineWrap, EnableLineWrap, EnterAlternateScreen, LeaveAlternateScreen,
};
use crossterm::{execute, queue};
use signal_hook::consts::{SIGINT, SIGTERM};

use super::report::Report;
use super::{ROWS_MAX, tables};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Tables shrink to this many rows before the view has to scroll.
const ROWS_MIN: usize = 2;

/// Restores the terminal when it is dropped.
struct Screen {
    first_line: usize,
    /// Without the line of help at the bottom.
    height: usize,
}

enum Input {
    Report(Report),
    Terminal(io::Result<Event>),
}

/// Shows each report until the user quits or the terminal is gone.
pub(super) fn show(reports: impl Iterator<Item = Report> + Send + 'static) -> io::Result<()> {
    run(reports).or_else(|error| if has_terminal() { Err(error) } else { Ok(()) })
}

/// False once the terminal has been hung up, which sends no SIGHUP under `sudo` or after `disown`.
fn has_terminal() -> bool {
    stdin().is_terminal() && stdout().is_terminal()
}

fn run(reports: impl Iterator<Item = Report> + Send + 'static) -> io::Result<()> {
    let is_signalled = Arc::<AtomicBool>::default();
    for signal in [SIGINT, SIGTERM] {
        // A second signal also ends a process that is blocked on its output.
        signal_hook::flag::register_conditional_default(signal, Arc::clone(&is_signalled))?;
        signal_hook::flag::register(signal, Arc::clone(&is_signalled))?;
    }
    terminal::enable_raw_mode()?;
    let (mut screen, mut report) = (Screen { first_line: 0, height: 0 }, None);
    execute!(stdout(), EnterAlternateScreen, DisableLineWrap, Hide, MoveTo(0, 0), Print("measuring..."))?;
    // Each source has a thread: a node that is down delays a report, and crossterm's read never returns after a hang-up.
    let (sender, inputs) = sync_channel(0);
    let events = sender.clone();
    std::thread::spawn(move || reports.map(Input::Report).try_for_each(|input| sender.send(input).ok()));
    std::thread::spawn(move || while events.send(Input::Terminal(event::read())).is_ok() {});
    while !is_signalled.load(Ordering::Relaxed) && has_terminal() {
        match inputs.recv_timeout(POLL_INTERVAL) {
            Ok(Input::Report(next)) => report = Some(next),
            Ok(Input::Terminal(event)) => {
                if let Event::Key(key) = event? {
                    screen.first_line = match key.code {
                        KeyCode::Char('q' | 'Q') | KeyCode::Esc => break,
                        KeyCode::Char('c' | 'd') if key.modifiers == KeyModifiers::CONTROL => break,
                        KeyCode::Up | KeyCode::Char('k') => screen.first_line.saturating_sub(1),
                        KeyCode::Down | KeyCode::Char('j') => screen.first_line + 1,
                        KeyCode::PageUp => screen.first_line.saturating_sub(screen.height),
                        KeyCode::PageDown | KeyCode::Char(' ') => screen.first_line + screen.height,
                        _ => continue,
                    };
                }
            }
            Err(_) => continue,
        }
        if let Some(report) = &mut report {
            screen.draw(report)?;
        }
    }
    Ok(())
}

impl Screen {
    fn draw(&mut self, report: &mut Report) -> io::Result<()> {
        // A serial console, or a container's terminal before its first resize, reports a size of 0.
        let size = terminal::window_size().ok().filter(|size| size.columns > 0 && size.rows > 0);
        let (width, rows) = size.map_or((80, 24), |size| (size.columns, size.rows));
        self.height = usize::from(rows - 1).max(1);
        if report.nodes.len() >= self.height {
            report.put_worst_nodes_first();
        }
        let render = |rows| tables::render(report, rows, usize::from(width - 1));
        let mut texts = (ROWS_MIN..=ROWS_MAX).rev().map(render);
        let text = texts.find(|text| text.lines().count() <= self.height).unwrap_or_else(|| render(ROWS_MAX));
        let hidden = text.lines().count().saturating_sub(self.height);
        self.first_line = self.first_line.min(hidden);
        let lines = text.lines().skip(self.first_line).chain(std::iter::repeat("")).take(self.height);
        let help = format!(
            "rates of the last 2 s; sync: disk write time; {}q quits",
            if hidden > 0 { "arrow keys scroll; " } else { "" }
        );
        let mut frame = Vec::new();
        for (row, line) in (0..rows).zip(lines.chain([help.as_str()])) {
            queue!(frame, MoveTo(0, row), Clear(ClearType::CurrentLine), Print(line))?;
            // Without wrapping, the last column would show the last character of a long line.
            queue!(frame, MoveTo(width.saturating_sub(1), row), Clear(ClearType::UntilNewLine))?;
        }
        stdout().write_all(&frame)?;
        stdout().flush()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = execute!(stdout(), Show, EnableLineWrap, LeaveAlternateScreen);
        let _ = terminal::disable_raw_mode();
    }
}
