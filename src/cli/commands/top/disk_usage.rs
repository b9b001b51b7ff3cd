//! Estimates the size and growth of each prefix from one node's disk samples.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::block_on;
use serde::Serialize;
use starling_client::{Client, Name};
use starling_core::ring::SLOTS;
use starling_core::wire::activity::{Activity, ActivityRequest, DiskSample};

use super::report::Snapshot;
use super::{ROWS_MAX, key_text};

/// Samples cost the node some CPU time, so they are rarer than reports.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// Growth is measured over up to this many samples.
const SAMPLES_MAX: usize = 7;

#[derive(Default)]
pub(super) struct DiskUsage {
    /// Of the same slots, oldest first.
    samples: VecDeque<(Name, Instant, DiskSample)>,
    pub(super) large_keys: Vec<(Bytes, u64)>,
}

#[derive(Serialize)]
pub(super) struct PrefixRow {
    pub(super) prefix: String,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// `None` until there are two samples.
    pub(super) growth_bytes_per_second: Option<i64>,
}

impl DiskUsage {
    /// Gets a sample from the first node that can take one, if one is due.
    pub(super) fn update(&mut self, client: &Client, snapshot: &Snapshot) {
        if self.samples.len() > 1 && self.samples.iter().any(|(_, at, _)| at.elapsed() < SAMPLE_INTERVAL) {
            return;
        }
        for (node, _) in snapshot.iter().filter(|(_, reply)| reply.is_ok()) {
            let (at, reply) =
                (Instant::now(), block_on(client.activity(node, ActivityRequest { samples_disk: true })));
            if let Ok(Activity { disk: Some(sample), large_keys, .. }) = reply {
                self.samples.retain(|(name, _, old)| name == node && old.slots == sample.slots);
                self.samples.push_back((node.clone(), at, sample));
                self.samples.drain(..self.samples.len().saturating_sub(SAMPLES_MAX));
                self.large_keys = large_keys;
                return;
            }
        }
    }

    /// The total, the fastest-growing prefix, and then the largest ones.
    pub(super) fn prefixes(&self) -> Vec<PrefixRow> {
        let (Some((_, began, first)), Some((_, ended, last))) = (self.samples.front(), self.samples.back())
        else {
            return Vec::new();
        };
        let (scale, seconds) = (f64::from(SLOTS) / f64::from(last.slots), (*ended - *began).as_secs_f64());
        let mut rows = Vec::new();
        for (prefix, totals @ &(records, bytes)) in &last.prefixes {
            let has_one_child = last
                .prefixes
                .iter()
                .any(|(other, its)| other != prefix && other.starts_with(prefix) && its == totals);
            let growth = bytes as f64 - first.prefixes.get(prefix).map_or(0.0, |(_, bytes)| *bytes as f64);
            if prefix.is_empty() || !has_one_child {
                rows.push(PrefixRow {
                    prefix: key_text(prefix),
                    keys: (records as f64 * scale) as u64,
                    bytes: (bytes as f64 * scale) as u64,
                    growth_bytes_per_second: (seconds > 0.0).then(|| (growth * scale / seconds) as i64),
                });
            }
        }
        rows.sort_by_key(|row| Reverse(row.bytes));
        let growth = |at: &usize| rows[*at].growth_bytes_per_second;
        if let Some(fastest) = (1..rows.len()).filter(|at| growth(at) > Some(0)).max_by_key(growth) {
            rows[1..=fastest].rotate_right(1);
        }
        rows.truncate(ROWS_MAX);
        rows
    }
}
