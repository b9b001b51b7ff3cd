//! The full-screen view.

use std::io::{self, Write, stdout};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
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
    /// Without the line at the bottom.
    height: usize,
}

/// Shows each report until the user quits.
pub(super) fn show(reports: &Receiver<Report>) -> io::Result<()> {
    let is_signalled = Arc::<AtomicBool>::default();
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&is_signalled))?;
    }
    terminal::enable_raw_mode()?;
    let (mut screen, mut report) = (Screen { first_line: 0, height: 0 }, None);
    execute!(stdout(), EnterAlternateScreen, DisableLineWrap, Hide, MoveTo(0, 0), Print("measuring..."))?;
    while !is_signalled.load(Ordering::Relaxed) {
        if let Ok(next) = reports.try_recv() {
            report = Some(next);
        } else if !event::poll(POLL_INTERVAL)? {
            continue;
        } else if let Event::Key(key) = event::read()? {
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
        if let Some(report) = &report {
            screen.draw(report)?;
        }
    }
    Ok(())
}

impl Screen {
    fn draw(&mut self, report: &Report) -> io::Result<()> {
        let (width, rows) = terminal::size()?;
        self.height = usize::from(rows.saturating_sub(1));
        let mut texts = (ROWS_MIN..=ROWS_MAX).rev().map(|rows| tables::render(report, rows));
        let text = texts
            .find(|text| text.lines().count() <= self.height)
            .unwrap_or_else(|| tables::render(report, ROWS_MAX));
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
