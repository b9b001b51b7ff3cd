//! Latency histograms and statistics for `starling bench`.

use std::time::Duration;

use hdrhistogram::{CreationError, Histogram};
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Put,
    Get,
    Update,
}

/// The highest latency that the histograms can track, in microseconds.
const LONGEST_MICROS: u64 = 600_000_000;

/// The ratio between the upper bounds of consecutive buckets in a printed histogram. The first bucket ends at
/// 10 µs.
const BUCKET_GROWTH: f64 = 1.25;

/// Latencies by kind of operation, in microseconds.
#[derive(Clone, Debug)]
pub(super) struct Latencies {
    pub(super) put: Histogram<u64>,
    pub(super) get: Histogram<u64>,
    pub(super) update: Histogram<u64>,
    pub(super) failed: u64,
    /// The error from the most recent failure.
    pub(super) failure: Option<String>,
    /// The number of warm-up operations, whose latencies are not recorded.
    pub(super) warm_up: u64,
}

/// The rate and latencies of one kind of operation.
#[derive(Debug, Serialize)]
pub(super) struct OperationStats {
    pub(super) operations: u64,
    pub(super) per_second: f64,
    pub(super) p50_us: u64,
    pub(super) p99_us: u64,
    pub(super) p999_us: u64,
    pub(super) max_us: u64,
    /// The non-empty buckets, as (upper bound in microseconds, count). The counts are not cumulative.
    histogram_us: Vec<(u64, u64)>,
}

impl Latencies {
    pub(super) fn new() -> Result<Latencies, CreationError> {
        let empty = Histogram::new_with_bounds(1, LONGEST_MICROS, 3)?;
        Ok(Latencies {
            put: empty.clone(),
            get: empty.clone(),
            update: empty,
            failed: 0,
            failure: None,
            warm_up: 0,
        })
    }

    /// Records an operation's latency, or its failure.
    pub(super) fn record(&mut self, kind: Kind, outcome: Result<Duration, String>) {
        let latency = match outcome {
            Ok(latency) => latency,
            Err(reason) => {
                self.failed += 1;
                self.failure = Some(reason);
                return;
            }
        };
        let histogram = match kind {
            Kind::Put => &mut self.put,
            Kind::Get => &mut self.get,
            Kind::Update => &mut self.update,
        };
        histogram.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }

    /// Returns the measurements and resets them.
    pub(super) fn take(&mut self) -> Latencies {
        let taken = self.clone();
        (self.failed, self.failure, self.warm_up) = (0, None, 0);
        self.all_mut().into_iter().for_each(Histogram::reset);
        taken
    }

    /// Merges in another set of measurements.
    pub(super) fn add(&mut self, other: &Latencies) {
        self.failed += other.failed;
        self.failure = other.failure.clone().or(self.failure.take());
        self.warm_up += other.warm_up;
        for (histogram, other) in self.all_mut().into_iter().zip([&other.put, &other.get, &other.update]) {
            // This cannot fail, because all histograms have the same bounds.
            *histogram += other;
        }
    }

    /// The number of successful operations.
    pub(super) fn operations(&self) -> u64 {
        self.put.len() + self.get.len() + self.update.len()
    }

    fn all_mut(&mut self) -> [&mut Histogram<u64>; 3] {
        [&mut self.put, &mut self.get, &mut self.update]
    }
}

/// Summarises a histogram that covers `seconds` seconds. Returns `None` if it is empty.
pub(super) fn stats(histogram: &Histogram<u64>, seconds: f64) -> Option<OperationStats> {
    let buckets = histogram.iter_log(10, BUCKET_GROWTH);
    let buckets = buckets.map(|bucket| (bucket.value_iterated_to(), bucket.count_since_last_iteration()));
    (!histogram.is_empty()).then(|| OperationStats {
        operations: histogram.len(),
        per_second: round(histogram.len() as f64 / seconds),
        p50_us: histogram.value_at_quantile(0.5),
        p99_us: histogram.value_at_quantile(0.99),
        p999_us: histogram.value_at_quantile(0.999),
        max_us: histogram.max(),
        histogram_us: buckets.filter(|(_, count)| *count > 0).collect(),
    })
}

/// Rounds to two decimal places.
pub(super) fn round(number: f64) -> f64 {
    (number * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_count_every_operation_once() {
        let mut latencies = Latencies::new().unwrap();
        for micros in [0, 1, 2, 40, 41, 900, 1_000_000, u64::MAX] {
            latencies.record(Kind::Get, Ok(Duration::from_micros(micros)));
        }
        latencies.record(Kind::Get, Err("no answer".to_owned()));
        let taken = latencies.take();
        assert_eq!((taken.operations(), taken.failed, taken.failure.as_deref()), (8, 1, Some("no answer")));
        assert_eq!((latencies.operations(), latencies.failed), (0, 0));
        latencies.add(&taken);
        let stats = stats(&latencies.get, 2.0).unwrap();
        assert_eq!((stats.operations, stats.per_second), (8, 4.0));
        assert_eq!(stats.histogram_us.iter().map(|(_, count)| count).sum::<u64>(), 8);
        assert!(stats.histogram_us.is_sorted_by(|(a, _), (b, _)| a < b), "{:?}", stats.histogram_us);
        assert!(super::stats(&latencies.put, 2.0).is_none());
    }
}
