//! Tracks the 95th percentile of read latency to decide when to hedge a read.

use std::time::{Duration, Instant};

/// The size of the sample window.
const SAMPLES_MAX: usize = 256;

/// The estimate is recomputed after this many samples: sorting on every read would cost too much.
const SAMPLES_PER_ESTIMATE: usize = 32;

/// Reads that start within this interval of each other yield a single sample. Such reads travel in one batch,
/// and if each of them were sampled, a few batches would fill the window.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(1);

/// Separate estimates, since a coordinated read takes twice as many hops as a direct one.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadLatencies {
    pub(super) coordinated: ReadLatency,
    pub(super) direct: ReadLatency,
}

/// A latency estimate for one kind of read, used for hedging (*The Tail at Scale*, Dean and Barroso, 2013).
/// When all reads slow down, the estimate rises with them, so hedging does not add load to an overloaded
/// cluster for long.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadLatency {
    /// A ring buffer, in microseconds.
    samples: Vec<u32>,
    next: usize,
    /// When the most recently sampled read started.
    sampled: Option<Instant>,
    p95: Option<Duration>,
}

impl ReadLatency {
    /// Records the latency of one read. Every read is sampled until there is a first estimate.
    pub(super) fn record(&mut self, began: Instant, latency: Duration) {
        // Compare in both directions: a slow read finishes after reads that started later.
        let is_near = |other: Instant| began.max(other) - began.min(other) < SAMPLE_INTERVAL;
        if self.p95.is_some() && self.sampled.is_some_and(is_near) {
            return;
        }
        self.sampled = Some(began);
        let micros = u32::try_from(latency.as_micros()).unwrap_or(u32::MAX);
        if self.samples.len() < SAMPLES_MAX {
            self.samples.push(micros);
        } else {
            self.samples[self.next % SAMPLES_MAX] = micros;
        }
        self.next += 1;
        if self.next.is_multiple_of(SAMPLES_PER_ESTIMATE) {
            let mut sorted = self.samples.clone();
            let rank = sorted.len() * 95 / 100;
            let (_, p95, _) = sorted.select_nth_unstable(rank);
            self.p95 = Some(Duration::from_micros(u64::from(*p95)));
        }
    }

    /// Twice the 95th percentile, or `None` before the first [`SAMPLES_PER_ESTIMATE`] reads. Hedging at the
    /// percentile itself would duplicate one read in twenty, mostly just before its response arrives.
    pub(super) fn hedge_after(&self) -> Option<Duration> {
        self.p95.map(|p95| p95 * 2)
    }
}

#[cfg(test)]
mod tests {
    use super::super::clock;
    use super::*;

    fn millis(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn estimate_is_the_percentile_and_follows_a_change() {
        let (mut latency, start) = (ReadLatency::default(), clock::now());
        assert_eq!(latency.hedge_after(), None);
        for read in 0..200 {
            latency.record(start + millis(read), millis(read % 100));
        }
        let early = latency.hedge_after().unwrap();
        assert!((millis(2 * 90)..millis(2 * 99)).contains(&early), "{early:?}");
        for read in 0..2 * SAMPLES_MAX as u64 {
            latency.record(start + millis(200 + read), millis(500));
        }
        assert_eq!(latency.hedge_after(), Some(millis(1_000)));
    }

    #[test]
    fn one_fast_batch_does_not_displace_earlier_samples() {
        let (mut latency, start) = (ReadLatency::default(), clock::now());
        (0..SAMPLES_MAX as u64).for_each(|read| latency.record(start + millis(read), millis(8)));
        (0..4 * SAMPLES_MAX).for_each(|_| latency.record(start + millis(1_000), millis(1)));
        assert_eq!(latency.hedge_after(), Some(millis(16)));
    }
}
