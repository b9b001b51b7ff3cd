//! The output of an import: errors, progress and the summary.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::Serialize;
use starling_text::to_line;

use super::load::{Finished, Loaded, NotLoaded};
use super::records::MalformedRecord;
use crate::output;

/// The summary of an import.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct Summary {
    pub(super) records: u64,
    pub(super) written: u64,
    pub(super) unchanged: u64,
    /// Records that were skipped because they have expired.
    pub(super) expired: u64,
    /// Records that were skipped because they are leases.
    pub(super) leases: u64,
    pub(super) failed: u64,
    pub(super) malformed: u64,
    pub(super) bytes: u64,
    pub(super) seconds: f64,
    pub(super) records_per_second: f64,
    /// The first unread line, if the import stopped before the end of the file.
    pub(super) stopped_at_line: Option<u64>,
}

/// After this many messages of a kind, further ones are only counted.
const MESSAGES_MAX: u64 = 100;

/// How long the cluster must keep rejecting records before that is reported.
const REFUSAL_REPORT_AFTER: Duration = Duration::from_secs(4);

/// The minimum time between two such reports.
const REFUSAL_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Prints messages and the progress bar, and counts results.
pub(super) struct Report {
    pub(super) summary: Summary,
    bar: indicatif::ProgressBar,
    /// Print-once messages that have already been printed.
    printed: BTreeSet<String>,
    begun: Instant,
    /// When rejections were last reported.
    warned: Option<Instant>,
    refusals: Option<Refusals>,
}

/// An unbroken series of rejected attempts.
struct Refusals {
    since: Instant,
    last: Instant,
    why: String,
}

impl Report {
    pub(super) fn new(length: u64, now: Instant) -> Report {
        Report {
            summary: Summary::default(),
            bar: output::bytes_bar(length),
            printed: BTreeSet::new(),
            begun: now,
            warned: None,
            refusals: None,
        }
    }

    /// Writes a line on standard error.
    pub(super) fn print(&self, line: &str) {
        self.bar.suspend(|| eprintln!("{line}"));
    }

    fn print_once(&mut self, line: &str) {
        if self.printed.insert(line.to_owned()) {
            self.print(line);
        }
    }

    /// Reports a malformed record.
    pub(super) fn report_malformed(&mut self, malformed: &MalformedRecord) {
        self.summary.malformed += 1;
        let MalformedRecord { line, column, fault } = malformed;
        let is_known = fault.is_general && !self.printed.insert(fault.why.clone());
        if self.summary.malformed <= MESSAGES_MAX && !is_known {
            let column = column.map(|column| format!(", column {column}")).unwrap_or_default();
            self.print(&format!("line {line}{column}: {}", fault.why));
        }
        if self.summary.malformed > MESSAGES_MAX {
            self.print_once("further malformed lines are counted but not shown");
        }
        if let Some(advice) = fault.advice {
            self.print_once(advice);
        }
    }

    /// Counts the result of a record, and reports a failure.
    pub(super) fn record_result(&mut self, finished: &Finished) {
        self.summary.records += 1;
        match &finished.result {
            Ok(loaded) => {
                self.summary.bytes += finished.bytes;
                match loaded {
                    Loaded::Written => self.summary.written += 1,
                    Loaded::Unchanged => self.summary.unchanged += 1,
                    Loaded::Expired => self.summary.expired += 1,
                    Loaded::Lease => {
                        self.summary.leases += 1;
                        if self.summary.leases <= MESSAGES_MAX {
                            self.print(&format!("line {}: skipped as a lease", finished.line));
                        }
                    }
                }
            }
            Err(why) => {
                self.summary.failed += 1;
                let (why, is_known) = match why {
                    NotLoaded::Refused(why) => (why, false),
                    // In an outage all records fail for the same reason, which is printed once.
                    NotLoaded::Unavailable { why, .. } => (why, self.printed.contains(why)),
                    NotLoaded::Stopped => return,
                };
                if self.summary.failed > MESSAGES_MAX {
                    self.print_once("further failed records are counted but not shown");
                } else if !is_known {
                    self.print(&format!("line {}: not loaded: {why}", finished.line));
                    self.printed.insert(why.clone());
                }
            }
        }
    }

    /// Counts records that were read and are not known to be loaded.
    pub(super) fn count_not_loaded(&mut self, records: u64) {
        self.summary.records += records;
        self.summary.failed += records;
    }

    /// Notes that the cluster has been rejecting a record since `since`, and that it is being retried.
    pub(super) fn refused(&mut self, why: String, since: Instant, now: Instant) {
        let known = self
            .refusals
            .take()
            .filter(|refusals| now.duration_since(refusals.last) < REFUSAL_REPORT_INTERVAL);
        self.refusals =
            Some(Refusals { since: known.map_or(since, |refusals| refusals.since), last: now, why });
    }

    /// Updates the progress bar, and reports the reason if the cluster keeps rejecting records.
    pub(super) fn tick(&mut self, read: u64, now: Instant) {
        self.bar.set_position(read);
        let (records, seconds) = (self.summary.records, now.duration_since(self.begun).as_secs_f64());
        self.bar.set_message(format!("{records} records, {:.0}/s", records as f64 / seconds.max(0.001)));
        let Some(refusals) = &self.refusals else { return };
        let lasts = refusals.last.duration_since(refusals.since) >= REFUSAL_REPORT_AFTER;
        let is_known = self.warned.is_some_and(|warned| now.duration_since(warned) < REFUSAL_REPORT_INTERVAL);
        if lasts && !is_known && now.duration_since(refusals.last) < REFUSAL_REPORT_INTERVAL {
            self.print(&format!(
                "{records} records done; the others are waiting for the cluster: {}",
                refusals.why
            ));
            self.warned = Some(now);
        }
    }

    /// Prints the summary. Returns whether everything was loaded.
    pub(super) fn finish(mut self, json: bool, now: Instant) -> bool {
        self.bar.finish_and_clear();
        let summary = &mut self.summary;
        summary.seconds = (now.duration_since(self.begun).as_secs_f64() * 1e3).round() / 1e3;
        summary.records_per_second = (summary.records as f64 / summary.seconds.max(0.001)).round();
        output::line(&if json { to_line(summary) } else { summary_text(summary) });
        summary.failed + summary.malformed == 0 && summary.stopped_at_line.is_none()
    }
}

fn summary_text(summary: &Summary) -> String {
    let mut summary_text = format!(
        "{} records, {} written, {} unchanged, {} bytes in {:.1} s ({:.0} records/s)",
        summary.records,
        summary.written,
        summary.unchanged,
        summary.bytes,
        summary.seconds,
        summary.records_per_second
    );
    if summary.expired > 0 {
        summary_text += &format!("; {} skipped as expired", summary.expired);
    }
    if summary.leases > 0 {
        summary_text += &format!("; {} leases skipped", summary.leases);
    }
    if summary.failed > 0 {
        summary_text += &format!("; {} not loaded", summary.failed);
    }
    if summary.malformed > 0 {
        summary_text += &format!("; {} malformed lines", summary.malformed);
    }
    if let Some(line) = summary.stopped_at_line {
        summary_text += &format!("; stopped before line {line}");
    }
    summary_text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_names_failures() {
        let summary = Summary {
            records: 3,
            written: 2,
            failed: 1,
            malformed: 4,
            seconds: 2.0,
            stopped_at_line: Some(9),
            ..Summary::default()
        };
        let summary_text = summary_text(&summary);
        assert!(summary_text.contains("3 records, 2 written"), "{summary_text}");
        assert!(
            summary_text.contains("1 not loaded; 4 malformed lines; stopped before line 9"),
            "{summary_text}"
        );
    }
}
