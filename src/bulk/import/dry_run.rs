//! Reads a file as an import would, without a cluster.

use std::sync::atomic::Ordering;
use std::time::{Instant, SystemTime};

use starling_core::config::Limits;

use super::load::{Job, Loaded};
use super::record::KeyValue;
use super::report::Report;
use super::{Importer, Input, Summary, TICK_INTERVAL, unreadable};
use crate::{Error, Progress};

/// How many records a dry run shows.
const SAMPLE_RECORDS: usize = 10;

impl Importer {
    /// Parses the whole input and reports every problem. Returns the first records that would be stored, with their
    /// lines, and a summary in which nothing counts as written.
    pub fn dry_run(
        &self,
        mut input: Input,
        progress: &dyn Progress,
    ) -> Result<(Vec<(u64, KeyValue)>, Summary), Error> {
        let (records, mut ticked) = (&mut input.records, Instant::now());
        let (mut report, mut sample) = (Report::new(progress, ticked), Vec::new());
        let mut has_large_record = false;
        while let Some(item) =
            records.next(&|line| progress.note(line)).map_err(|error| unreadable(&self.file, &error))?
        {
            let (line, now) = (item.line, Instant::now());
            match item.result {
                Err(fault) => report.report_fault(line, item.column, &fault),
                Ok(pair) => {
                    if !has_large_record && is_too_large(&pair) {
                        has_large_record = true;
                        report.print(&format!("line {line}: the record exceeds the default size limits"));
                    }
                    let loaded = outcome(&pair);
                    if matches!(loaded, Loaded::Written) && sample.len() < SAMPLE_RECORDS {
                        sample.push((line, pair.clone()));
                    }
                    let job = Job { pair, line, position: 0, doubt: None };
                    report.record_result(&job.finished(now, now, Ok(loaded)));
                }
            }
            if now.duration_since(ticked) >= TICK_INTERVAL {
                ticked = now;
                report.tick(input.read.get(), now);
            }
            if self.interrupted.load(Ordering::Relaxed) {
                break;
            }
        }
        let has_stopped = records.has_failed || self.interrupted.load(Ordering::Relaxed);
        let stopped_at_line = has_stopped.then(|| records.line());
        Ok((sample, Summary { written: 0, stopped_at_line, ..report.finish(Instant::now()) }))
    }
}

fn outcome(pair: &KeyValue) -> Loaded {
    let have_items_expired = !pair.items.is_empty() && pair.live_items().next().is_none();
    if have_items_expired || pair.expires.is_some_and(|at| at <= SystemTime::now()) {
        Loaded::Expired
    } else {
        Loaded::Written
    }
}

fn is_too_large(pair: &KeyValue) -> bool {
    let limits = Limits::default();
    pair.key.len() > limits.key_bytes_max || pair.value.len() > limits.value_bytes_max
}
