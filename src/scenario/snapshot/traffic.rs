//! Throughput and latency over one second.

use std::time::Duration;

use serde::Serialize;

/// Statistics for the operations that completed in one second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Traffic {
    /// How many succeeded.
    pub done: usize,
    /// How many failed or had an unknown outcome.
    pub failed: usize,
    /// The median latency of the successful operations, in microseconds.
    pub p50_us: Option<u64>,
    /// Their 99th-percentile latency.
    pub p99_us: Option<u64>,
}

impl Traffic {
    /// Summarises operations, each given as its latency or `None` if it failed.
    #[must_use]
    pub fn of(operations: &[Option<Duration>]) -> Traffic {
        let mut latencies: Vec<Duration> = operations.iter().flatten().copied().collect();
        latencies.sort_unstable();
        let percentile = |percent: usize| {
            let rank = (latencies.len() * percent).div_ceil(100);
            u64::try_from(latencies[rank.checked_sub(1)?].as_micros()).ok()
        };
        Traffic {
            done: latencies.len(),
            failed: operations.len() - latencies.len(),
            p50_us: percentile(50),
            p99_us: percentile(99),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_exclude_failures() {
        let operations: Vec<_> =
            (1..=200).rev().map(|micros| Some(Duration::from_micros(micros))).chain([None]).collect();
        assert_eq!(
            Traffic::of(&operations),
            Traffic { done: 200, failed: 1, p50_us: Some(100), p99_us: Some(198) }
        );
        assert_eq!(Traffic::of(&[None]), Traffic { failed: 1, ..Traffic::default() });
    }
}
