//! The timeline of a violation: the operations on its key, interleaved with the cluster events.

use std::fmt;
use std::time::Duration;

use starling_check::history::{Action, Basis, Ending, History, Operation, WriteId, show_level};
use starling_check::invariants::Violation;
use starling_core::time::Moment;

use super::event_recorder::ClusterEvent;

/// The timeline begins this long before the violation and ends this long after it.
const MARGIN: Duration = Duration::from_secs(5);

/// The maximum number of lines shown. The saved history has all of them.
const LINES_MAX: usize = 120;

/// A violation with its timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViolationTimeline {
    pub violation: Violation,
    /// The lines, in order.
    pub lines: Vec<Line>,
    /// The number of lines omitted from the middle.
    pub left_out: usize,
}

/// One line of the timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// When it began.
    pub at: Moment,
    /// When it ended. `None` for a cluster event.
    pub until: Option<Moment>,
    /// The description.
    pub text: String,
}

impl ViolationTimeline {
    /// Builds the timeline of a violation. If the violation has no key, it contains only cluster events.
    #[must_use]
    pub fn of(violation: &Violation, history: &History, events: &[ClusterEvent]) -> ViolationTimeline {
        let (from, to) = match violation.span {
            Some((from, to)) => (from - MARGIN, to + MARGIN),
            None => (Moment(0), Moment::NEVER),
        };
        let mut lines: Vec<Line> = history
            .operations
            .iter()
            .filter(|operation| Some(&operation.key) == violation.key.as_ref())
            .filter(|operation| operation.invoked <= to && operation.ended >= from)
            .map(Line::of)
            .collect();
        let events = events.iter().filter(|event| (from..=to).contains(&event.at));
        lines.extend(events.map(|event| {
            let text = format!("── {}", event.what.replace('\n', "\n      "));
            Line { at: event.at, until: None, text }
        }));
        lines.sort_by_key(|line| line.at);
        let left_out = lines.len().saturating_sub(LINES_MAX);
        if left_out > 0 {
            lines.drain(LINES_MAX / 2..LINES_MAX / 2 + left_out);
        }
        ViolationTimeline { violation: violation.clone(), lines, left_out }
    }
}

impl fmt::Display for ViolationTimeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.violation)?;
        for (number, line) in self.lines.iter().enumerate() {
            if self.left_out > 0 && number == LINES_MAX / 2 {
                writeln!(f, "  ... {} lines omitted; see history.jsonl ...", self.left_out)?;
            }
            writeln!(f, "  {line}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |at: Moment| format!("{}.{:03}", at.0 / 1_000_000, at.0 / 1_000 % 1_000);
        let until = self.until.map(|until| format!("- {}", seconds(until))).unwrap_or_default();
        write!(f, "{:>9} {until:<10} {}", seconds(self.at), self.text)
    }
}

impl Line {
    fn of(operation: &Operation) -> Line {
        let text = format!("c{} {}: {}", operation.client, asked(&operation.action), ended(operation));
        Line { at: operation.invoked, until: Some(operation.ended), text }
    }
}

fn asked(action: &Action) -> String {
    match action {
        Action::Write { id, deletes, basis, w, sloppy } => {
            let verb = if *deletes { "delete" } else { "put" };
            let basis = match basis {
                Basis::Shown(shown) if shown.is_empty() => "in place of nothing".to_owned(),
                Basis::Shown(shown) => format!("in place of {}", ids(shown)),
                Basis::CurrentValues => "in place of the current values".to_owned(),
                Basis::Nothing => "with an invalid context".to_owned(),
            };
            format!("{verb} {id} {basis}, w={}{}", show_level(*w), if *sloppy { ", sloppy" } else { "" })
        }
        Action::Read { r, atomic } => {
            format!("{}get, r={}", if *atomic { "atomic " } else { "" }, show_level(*r))
        }
        Action::Compare => "compare".to_owned(),
    }
}

fn ended(operation: &Operation) -> String {
    let mut text = match &operation.ending {
        Ending::Open => "open".to_owned(),
        Ending::Committed(Some(dot)) => format!("committed as {dot}"),
        Ending::Committed(None) => "committed".to_owned(),
        Ending::Unknown => "unknown".to_owned(),
        Ending::NotApplied => "not applied".to_owned(),
        Ending::Answered(seen) => {
            let mut text = format!("returned {}", ids(&seen.ids()));
            if seen.deleted {
                text += ", deleted";
            }
            if !seen.foreign.is_empty() {
                text += &format!(" and {:?}", seen.foreign);
            }
            text
        }
        Ending::Unavailable => "unavailable".to_owned(),
        Ending::Equal => "equal".to_owned(),
    };
    if operation.attempts > 1 {
        text += &format!(" ({} attempts)", operation.attempts);
    }
    text
}

fn ids<'a>(ids: impl IntoIterator<Item = &'a WriteId>) -> String {
    let ids: Vec<String> = ids.into_iter().map(ToString::to_string).collect();
    if ids.is_empty() { "nothing".to_owned() } else { ids.join(",") }
}
