//! Counts the results of an import, and decides which errors are worth a message.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::load::{Finished, Loaded, NotLoaded};
use super::record::{Fault, FaultKind};
use crate::Progress;

/// The summary of an import.
#[derive(Debug, Default, PartialEq, Serialize)]
pub struct Summary {
    pub records: u64,
    pub written: u64,
    pub unchanged: u64,
    /// Written or unchanged keys that have siblings.
    pub siblings: u64,
    /// Records that were skipped because they have expired.
    pub expired: u64,
    pub failed: u64,
    pub malformed: u64,
    /// Records that were refused because an earlier one has the same key and another value.
    pub repeated: u64,
    pub bytes: u64,
    pub seconds: f64,
    pub records_per_second: f64,
    /// The first unread line, if the import stopped before the end of the file.
    pub stopped_at_line: Option<u64>,
}

impl Summary {
    /// Whether every record of the file was loaded.
    pub fn is_complete(&self) -> bool {
        self.failed + self.malformed + self.repeated == 0 && self.stopped_at_line.is_none()
    }
}

/// After this many messages of a kind, further ones are only counted.
const MESSAGES_MAX: u64 = 100;

/// How long the cluster must keep rejecting records before that is reported.
const REFUSAL_REPORT_AFTER: Duration = Duration::from_secs(4);

/// The minimum time between two such reports.
const REFUSAL_REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Report<'a> {
    pub(super) summary: Summary,
    progress: &'a dyn Progress,
    /// Messages that have been printed and must not be repeated.
    printed: BTreeSet<String>,
    faults_shown: u64,
    started: Instant,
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

impl<'a> Report<'a> {
    pub(super) fn new(progress: &'a dyn Progress, now: Instant) -> Report<'a> {
        Report {
            summary: Summary::default(),
            progress,
            printed: BTreeSet::new(),
            faults_shown: 0,
            started: now,
            warned: None,
            refusals: None,
        }
    }

    pub(super) fn print(&self, line: &str) {
        self.progress.note(line);
    }

    fn print_once(&mut self, line: &str) {
        if !self.printed.contains(line) {
            self.printed.insert(line.to_owned());
            self.print(line);
        }
    }

    pub(super) fn report_fault(&mut self, line: u64, column: Option<u64>, fault: &Fault) {
        match fault.kind {
            FaultKind::RepeatedKey => self.summary.repeated += 1,
            _ => self.summary.malformed += 1,
        }
        if self.faults_shown >= MESSAGES_MAX && fault.kind != FaultKind::Fatal {
            self.print_once("further refused lines are counted but not shown");
        } else if fault.kind != FaultKind::General || self.printed.insert(fault.why.clone()) {
            self.faults_shown += 1;
            let column = column.map(|column| format!(", column {column}")).unwrap_or_default();
            let more = if fault.kind == FaultKind::General { ". No such line is imported" } else { "" };
            self.print(&format!("line {line}{column}: {}{more}", fault.why));
        }
        if let Some(advice) = fault.advice {
            self.print_once(advice);
        }
    }

    /// Adds one record's result to the summary, and prints a message if the record failed or was a lease.
    pub(super) fn record_result(&mut self, finished: &Finished) {
        self.summary.records += 1;
        match &finished.result {
            Ok(loaded) => {
                self.summary.bytes += finished.bytes;
                self.summary.siblings += u64::from(finished.has_siblings);
                match loaded {
                    Loaded::Written => self.summary.written += 1,
                    Loaded::Unchanged => self.summary.unchanged += 1,
                    Loaded::Expired => self.summary.expired += 1,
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

    /// Counts records as failed. Used for records that were read from the file, but whose writes the cluster
    /// did not confirm.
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
        self.progress.bytes_read(read);
        let (records, seconds) = (self.summary.records, now.duration_since(self.started).as_secs_f64());
        self.progress.status(format!("{records} records, {:.0}/s", records as f64 / seconds.max(0.001)));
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

    pub(super) fn finish(self, now: Instant) -> Summary {
        let mut summary = self.summary;
        summary.seconds = (now.duration_since(self.started).as_secs_f64() * 1e3).round() / 1e3;
        summary.records_per_second = (summary.records as f64 / summary.seconds.max(0.001)).round();
        summary
    }
}
