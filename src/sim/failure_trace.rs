//! Reduces the trace of a failed run to the lines that explain the violation.
//!
//! The result contains all faults and the events on the affected key. A message is shown only when it is
//! sent, unless it arrives late, and repeats are collapsed into a count. If the trace is still too long,
//! lines unrelated to the offending write are folded. Two operations are marked: the first write that the
//! evidence names, and the read that exposes the violation.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use starling_check::history::{Action, History, Operation, WriteId};
use starling_check::invariants::{Invariant, Violation};
use starling_core::time::Moment;

use super::clock;
use super::host;
use super::report::{Line, Report, Topic, counted};

/// The maximum number of lines. `--trace` has no limit.
pub const LINES_MAX: usize = 60;

/// The limit on lines about faults, node starts and node stops. If a run has more, only those near the
/// violation are shown.
const FAULTS_MAX: usize = 30;

/// This many final lines are always shown, because a run stops at its violation.
const LAST_LINES: usize = 8;

/// How many of the key's most recent reads are listed.
const READS_MAX: usize = 8;

/// The lines that explain a violation, the final state of the nodes, and the last reads.
#[derive(Clone, Debug)]
pub struct FailureTrace {
    entries: Vec<Entry>,
    /// Each node's name and its final record of the key.
    held: Vec<(String, String)>,
    /// The results of the most recent reads.
    shown: Vec<String>,
}

/// A line of the trace.
#[derive(Clone, Debug)]
struct Entry {
    line: Line,
    /// Set for marked lines, to a note on the line's role in the violation.
    mark: Option<&'static str>,
    /// The number of repeats, and the time of the last one.
    repeats: Option<(u32, Moment)>,
}

/// Selects the lines of one violation.
struct Selection<'a> {
    violation: &'a Violation,
    history: &'a History,
    /// The writes named in the evidence. The first is the offending write.
    named: Vec<WriteId>,
}

impl FailureTrace {
    /// Builds the trace from a run that recorded all events on the violation's key.
    pub(super) fn of(violation: &Violation, recorded: &Report) -> FailureTrace {
        let named = named_in(&violation.evidence);
        let selection = Selection { violation, history: &recorded.history, named };
        let lines = selection.relevant_lines(&recorded.timeline, recorded.begun);
        let mut entries = selection.merge_repeats(lines);
        selection.mark(&mut entries);
        if entries.len() > LINES_MAX {
            entries = selection.fold(entries);
        }
        shorten(&mut entries);
        let held = recorded.disk_contents.iter().map(|(index, content)| {
            let durable = content.durable.as_deref().unwrap_or("nothing");
            let text = match &content.applied {
                Some(applied) if applied == durable => applied.clone(),
                Some(applied) => format!("{applied}; durable {durable}"),
                None => format!("{durable}, when it was last running"),
            };
            (host::name(*index), text)
        });
        FailureTrace { entries, held: held.collect(), shown: selection.shown() }
    }
}

impl Selection<'_> {
    /// The lines within the violation's time span, plus earlier faults. Omits the bootstrap.
    fn relevant_lines(&self, lines: &[Line], begun: Moment) -> Vec<Line> {
        let (from, until) = self.violation.span.unwrap_or((Moment::default(), Moment::NEVER));
        let from = from - Duration::from_secs(1);
        let until = if until == Moment::NEVER { until } else { until + Duration::from_millis(20) };
        let faults = lines.iter().filter(|line| line.topic == Topic::Fault && line.at <= until).count();
        let is_in = |line: &&Line| {
            let is_start = ["starts", "serves requests"].contains(&line.text.as_str());
            if is_start && line.at < begun {
                return false;
            }
            let from = match line.topic {
                Topic::Fault if faults <= FAULTS_MAX => Moment::default(),
                _ => from,
            };
            line.at >= from && line.at <= until
        };
        lines.iter().filter(is_in).cloned().collect()
    }

    /// Drops the arrival lines of messages that were on time, and collapses repeated messages into a count.
    fn merge_repeats(&self, lines: Vec<Line>) -> Vec<Entry> {
        let late: BTreeSet<String> = lines
            .iter()
            .filter(|line| line.topic == Topic::Sent)
            .filter_map(|line| line.text.split_once(", delayed by").map(|(text, _)| text.to_owned()))
            .collect();
        let mut entries: Vec<Entry> = Vec::new();
        for line in lines {
            if line.topic == Topic::Received && !late.contains(&line.text) {
                continue;
            }
            let is_numbered = line.topic == Topic::Sent && line.text.contains('#');
            let before = entries
                .iter_mut()
                .rev()
                .find(|before| is_numbered && before.line.who == line.who && before.line.text == line.text);
            match before {
                Some(before) => {
                    let count = before.repeats.map_or(0, |(count, _)| count) + 1;
                    before.repeats = Some((count, line.at));
                }
                None => entries.push(Entry { line, mark: None, repeats: None }),
            }
        }
        entries
    }

    /// Marks the requests and responses that prove the violation.
    fn mark(&self, entries: &mut [Entry]) {
        let (from, until) = self.violation.span.unzip();
        let of_key = self.history.operations.iter().filter(|op| Some(&op.key) == self.violation.key.as_ref());
        for operation in of_key {
            let (asked, answered) = match &operation.action {
                Action::Write { id, .. } if self.named.first() == Some(id) => roles(self.violation.invariant),
                Action::Write { id, .. } if self.named.contains(id) => ("", ""),
                Action::Read { .. } | Action::Compare if Some(operation.ended) == until => {
                    ("", "the violation is visible here")
                }
                // If the violation names no write, mark the operation with which it begins.
                _ if self.named.is_empty() && Some(operation.invoked) == from => ("", ""),
                _ => continue,
            };
            let client = format!("c{}", operation.client);
            let is_within = |at: Moment| at >= operation.invoked && at <= operation.ended;
            let mut lines: Vec<&mut Entry> = entries
                .iter_mut()
                .filter(|entry| is_within(entry.line.at))
                .filter(|entry| match entry.line.topic {
                    Topic::Asked => entry.line.who.split(' ').next() == Some(client.as_str()),
                    Topic::Answered => entry.line.who.split(' ').next_back() == Some(client.as_str()),
                    _ => false,
                })
                .collect();
            if let Some(first) = lines.iter_mut().find(|entry| entry.line.topic == Topic::Asked) {
                first.mark = Some(asked);
            }
            if let Some(last) = lines.iter_mut().rev().find(|entry| entry.line.topic == Topic::Answered) {
                last.mark = Some(answered);
            }
        }
    }

    /// Folds lines that are unrelated to the offending write.
    fn fold(&self, entries: Vec<Entry>) -> Vec<Entry> {
        // If the violation names no write, the lines just before it are the best explanation.
        let last =
            entries.len().saturating_sub(if self.named.is_empty() { LINES_MAX * 2 / 3 } else { LAST_LINES });
        fold_except(entries, |index, one| {
            let names_write =
                self.named.first().is_some_and(|id| words(&one.line.text).any(|word| word == id.to_string()));
            one.mark.is_some() || one.line.topic == Topic::Fault || names_write || index >= last
        })
    }

    /// The most recent reads of the key, with their results.
    fn shown(&self) -> Vec<String> {
        let reads = self.history.operations.iter().filter(|op| Some(&op.key) == self.violation.key.as_ref());
        let mut shown: Vec<(&Operation, String)> = reads
            .filter_map(|operation| {
                let (_, seen) = operation.as_answered()?;
                let values: Vec<String> = seen.ids().iter().map(ToString::to_string).collect();
                let deleted = if seen.deleted { " deleted" } else { "" };
                let client = operation.client;
                Some((operation, format!("c{client:<8} [{}]{deleted}", values.join(" "))))
            })
            .collect();
        shown.sort_by_key(|(operation, _)| operation.ended);
        let surplus = shown.len().saturating_sub(READS_MAX);
        shown.drain(..surplus);
        shown
            .into_iter()
            .map(|(operation, text)| format!("{}  {text}", clock::show(operation.ended)))
            .collect()
    }
}

/// The notes for the request and the response of the offending write.
fn roles(invariant: Invariant) -> (&'static str, &'static str) {
    match invariant {
        Invariant::NoLostWrite => ("the write that is later lost", "committed, so it must be kept"),
        Invariant::RegularReads => ("the write that a read later misses", "committed, so it must be visible"),
        Invariant::Outcomes => ("the write reported as not applied", "so it must never appear"),
        Invariant::NoResurrection => ("the value that later reappears", ""),
        _ => ("", ""),
    }
}

/// The distinct writes that `text` names, in order.
fn named_in(text: &str) -> Vec<WriteId> {
    let mut named = Vec::new();
    for id in words(text).filter_map(|word| WriteId::of_value(word.as_bytes())) {
        if !named.contains(&id) {
            named.push(id);
        }
    }
    named
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric())
}

/// Folds each run of lines that `is_kept` rejects. It gets each line with its index.
fn fold_except(entries: Vec<Entry>, is_kept: impl Fn(usize, &Entry) -> bool) -> Vec<Entry> {
    let (mut kept, mut away) = (Vec::new(), Vec::new());
    for (index, one) in entries.into_iter().enumerate() {
        if is_kept(index, &one) {
            kept.extend(folded(&mut away));
            kept.push(one);
        } else {
            away.push(one);
        }
    }
    kept.extend(folded(&mut away));
    kept
}

/// Replaces the lines in `away` with a summary line. A single line is returned unchanged.
fn folded(away: &mut Vec<Entry>) -> Option<Entry> {
    if away.len() < 2 {
        return away.pop();
    }
    let count = |topics: &[Topic]| away.iter().filter(|entry| topics.contains(&entry.line.topic)).count();
    let parts = [
        (count(&[Topic::Sent, Topic::Received]), "message"),
        (count(&[Topic::Asked]), "request"),
        (count(&[Topic::Answered]), "response"),
        (count(&[Topic::Disk]), "disk event"),
        (count(&[Topic::Fault]), "fault"),
        (count(&[Topic::Other]), "other"),
    ];
    let parts = parts.iter().filter(|(count, _)| *count > 0);
    let parts: Vec<String> = parts.map(|(count, what)| counted(*count as u64, what)).collect();
    let at = away.first().map(|entry| entry.line.at)?;
    let text = format!("... {} more: {} ...", away.len(), parts.join(", "));
    away.clear();
    Some(Entry {
        line: Line { at, who: String::new(), topic: Topic::Other, text },
        mark: None,
        repeats: None,
    })
}

/// Folds the middle of a trace that is still too long: the beginning shows the cause, the end the effect.
fn shorten(entries: &mut Vec<Entry>) {
    let surplus = entries.len().saturating_sub(LINES_MAX);
    if surplus > 0 {
        let head = LINES_MAX / 3;
        // Marked lines are always shown.
        let middle: Vec<Entry> = entries.drain(head..=head + surplus).collect();
        entries.splice(head..head, fold_except(middle, |_, one| one.mark.is_some()));
    }
}

impl fmt::Display for FailureTrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Entry { line, mark, repeats } in &self.entries {
            let sign = if mark.is_some() { '>' } else { ' ' };
            write!(f, "{sign} {line}")?;
            if let Some((count, until)) = repeats {
                let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
                write!(f, " (again {times}, until {})", clock::show(*until).trim_start())?;
            }
            match mark {
                Some(mark) if !mark.is_empty() => writeln!(f, "   <== {mark}")?,
                _ => writeln!(f)?,
            }
        }
        if !self.held.is_empty() {
            writeln!(f, "\nfinal state of each node:")?;
            for (node, text) in &self.held {
                writeln!(f, "  {node:<4} {text}")?;
            }
        }
        if !self.shown.is_empty() {
            writeln!(f, "\nmost recent reads:")?;
            for line in &self.shown {
                writeln!(f, "  {line}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
