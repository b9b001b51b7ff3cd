//! Finds the hottest and the largest keys among a node's requests, in constant memory.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::activity::KEY_BYTES_MAX;

const REPORTED_MAX: usize = 16;

const WINDOW: Duration = Duration::from_secs(2);

/// The sampling rate is adjusted after each period, so that the next one yields about [`SAMPLES_PER_PERIOD`].
const PERIOD: Duration = Duration::from_millis(100);
const SAMPLES_PER_PERIOD: u64 = 50;
const SAMPLES_MAX: usize = 2_048;

/// A key with fewer samples may have been chosen by chance.
const SAMPLES_MIN: u64 = 4;

/// Smaller values are left to the disk sample.
const LARGE_BYTES_MIN: u64 = 4 << 10;
const LARGE_KEY_LIFETIME: Duration = Duration::from_secs(3_600);

/// A copy, which does not keep the request's buffer alive.
pub(super) fn truncated(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)])
}

/// The keys with the highest numbers, highest first.
pub(super) fn highest<'a>(keys: impl Iterator<Item = (&'a [u8], u64)>) -> Vec<(Bytes, u64)> {
    let mut keys = Vec::from_iter(keys);
    keys.sort_by_key(|(_, number)| Reverse(*number));
    keys.iter().take(REPORTED_MAX).map(|(key, number)| (truncated(key), *number)).collect()
}

/// A random sample of the latest requests.
pub(super) struct HotKeys {
    samples: VecDeque<Sample>,
    /// One in this many requests is sampled.
    weight: u64,
    period_ends_at: Moment,
    period_requests: u64,
    rng: fastrand::Rng,
}

struct Sample {
    at: Moment,
    key: Bytes,
    /// Tells long keys with the same beginning apart.
    slot: Slot,
    weight: u64,
}

impl Default for HotKeys {
    fn default() -> HotKeys {
        let (samples, period_ends_at, period_requests) = Default::default();
        HotKeys { samples, weight: 1, period_ends_at, period_requests, rng: fastrand::Rng::with_seed(1) }
    }
}

impl HotKeys {
    pub(super) fn add(&mut self, key: &[u8], now: Moment) {
        if now >= self.period_ends_at {
            self.weight = 1 + std::mem::take(&mut self.period_requests) / SAMPLES_PER_PERIOD;
            self.period_ends_at = now + PERIOD;
        }
        self.period_requests += 1;
        if self.rng.u64(..self.weight) == 0 {
            self.samples.truncate(SAMPLES_MAX - 1);
            self.samples.push_front(Sample {
                at: now,
                key: truncated(key),
                slot: Slot::of_key(key),
                weight: self.weight,
            });
        }
    }

    /// Estimated requests per second.
    pub(super) fn rates(&self, now: Moment) -> Vec<(Bytes, u64)> {
        let mut counts = BTreeMap::<_, (u64, u64)>::new();
        for sample in self.samples.iter().take_while(|sample| now.since(sample.at) < WINDOW) {
            let (samples, requests) = counts.entry((&sample.key[..], sample.slot)).or_default();
            (*samples, *requests) = (*samples + 1, *requests + sample.weight);
        }
        counts.retain(|_, (samples, _)| *samples >= SAMPLES_MIN);
        highest(counts.into_iter().map(|((key, _), (_, requests))| (key, requests / WINDOW.as_secs())))
    }
}

/// The largest values that were recently read or written, each with its size and time.
#[derive(Default)]
pub(super) struct LargeKeys(Vec<(Bytes, u64, Moment)>);

impl LargeKeys {
    pub(super) fn add(&mut self, key: &[u8], bytes: u64, now: Moment) {
        if bytes >= LARGE_BYTES_MIN {
            let key = truncated(key);
            self.0.retain(|(known, _, at)| *known != key && now.since(*at) < LARGE_KEY_LIFETIME);
            self.0.insert(self.0.partition_point(|(_, size, _)| *size >= bytes), (key, bytes, now));
            self.0.truncate(REPORTED_MAX);
        }
    }

    pub(super) fn sizes(&self, now: Moment) -> Vec<(Bytes, u64)> {
        let recent = self.0.iter().filter(|(.., at)| now.since(*at) < LARGE_KEY_LIFETIME);
        recent.map(|(key, bytes, _)| (key.clone(), *bytes)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_key_is_found_at_any_load_and_then_forgotten() {
        for per_second in [100, 50_000] {
            let (mut keys, end) = (HotKeys::default(), Moment(3_000_000));
            for number in 0..3 * per_second {
                let key = if number % 10 == 0 { "hot".to_owned() } else { format!("{number:0>200}") };
                keys.add(key.as_bytes(), Moment(number * 1_000_000 / per_second));
            }
            let [(key, rate)] = &keys.rates(end)[..] else { panic!("{:?}", keys.rates(end)) };
            assert!(key == "hot" && rate.abs_diff(per_second / 10) < per_second / 30, "{rate}");
            assert!(keys.samples.len() <= SAMPLES_MAX && keys.rates(end + WINDOW).is_empty());
        }
    }
}
