//! Estimates the read latency of replicas, to decide when to hedge a read.

use std::time::Duration;

/// A running estimate of the 95th percentile latency that stores no samples.
///
/// The estimate rises by 19 steps for each sample above it, and falls by one step for each sample below, so
/// it settles where one sample in twenty is above. This follows Ma, Muthukrishnan and Sandler, *Frugal
/// Streaming for Estimating Quantiles*, 2013, with a step size proportional to the estimate.
#[derive(Clone, Debug)]
pub struct Latency {
    p95_us: u64,
}

impl Default for Latency {
    fn default() -> Self {
        Latency { p95_us: 20_000 }
    }
}

impl Latency {
    /// Adds a sample.
    pub fn record(&mut self, took: Duration) {
        let sample = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let step = (self.p95_us / 1_000).max(1);
        if sample > self.p95_us {
            self.p95_us = self.p95_us.saturating_add(19 * step).min(10_000_000);
        } else {
            self.p95_us = self.p95_us.saturating_sub(step).max(100);
        }
    }

    /// The estimated 95th percentile.
    #[must_use]
    pub fn p95(&self) -> Duration {
        Duration::from_micros(self.p95_us)
    }
}

#[cfg(test)]
mod tests {
    use starling_core::rng::Rng;

    use super::*;

    #[test]
    fn estimate_converges_to_the_95th_percentile() {
        let (mut latency, mut rng) = (Latency::default(), Rng::from_number(1));
        for _ in 0..50_000 {
            latency.record(Duration::from_micros(rng.between(0, 10_000)));
        }
        let p95 = latency.p95().as_micros();
        assert!((9_000..=9_999).contains(&p95), "{p95}");
    }
}
