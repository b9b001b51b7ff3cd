//! The load generator of `starling bench`: workers that send operations in a closed loop or at a fixed rate.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_client::system::shared_timer;
use starling_client::{Client, Context, WriteError};
use starling_core::rng::Rng;
use starling_core::wire::client::{Code, Level};

use super::keys::KeyPicker;
use super::latencies::{Kind, Latencies};

/// The deadline of each preload request. It is long enough to wait out a storage engine that has fallen
/// behind.
const PRELOAD_DEADLINE: Duration = Duration::from_secs(60);

/// The mix of operations in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Mix {
    /// Only puts
    Put,
    /// Only gets
    Get,
    /// Half puts, half gets
    Half,
    /// Read-modify-write; the get and the put count as one operation
    Update,
}

/// State shared by all workers.
pub(super) struct Load {
    pub(super) client: Client,
    pub(super) keys: KeyPicker,
    pub(super) values: Values,
    pub(super) mix: Mix,
    pub(super) r: Level,
    pub(super) w: Level,
    /// Operations per second, or `None` for a closed loop.
    pub(super) rate: Option<u32>,
    pub(super) seed: u64,
    pub(super) begun: Instant,
    /// Operations scheduled before this time belong to the warm-up.
    pub(super) measured_from: Instant,
    pub(super) until: Instant,
    /// For each key, the context of its last write, provided that the write left a single value. Empty if the
    /// mix has no puts.
    pub(super) contexts: Vec<Mutex<Option<Context>>>,
    /// The number of operations started so far.
    pub(super) next: AtomicU64,
    /// Measurements since the last [`take_latencies`](Load::take_latencies).
    pub(super) latencies: Mutex<Latencies>,
}

impl Load {
    /// Runs operations until the end of the run.
    pub(super) async fn work(&self, worker: u64) {
        let mut rng = Rng::from_number(self.seed.wrapping_add(worker));
        while let Some((number, due)) = self.next_operation().await {
            let key = self.keys.pick(&mut rng);
            let kind = match self.mix {
                Mix::Put => Kind::Put,
                Mix::Get => Kind::Get,
                Mix::Half if number.is_multiple_of(2) => Kind::Put,
                Mix::Half => Kind::Get,
                Mix::Update => Kind::Update,
            };
            let (outcome, unmeasured) = match kind {
                Kind::Get => {
                    (self.client.get(key_name(key)).r(self.r).await.map(|_| ()).map_err(text), Duration::ZERO)
                }
                Kind::Put => self.put(key, rng.bits()).await,
                Kind::Update => (self.update(key, rng.bits()).await, Duration::ZERO),
            };
            let latency = match self.rate {
                // In a closed loop, a put's latency excludes the read that fetches its context. At a fixed
                // rate the latency includes that read, because the read delays scheduled operations.
                None => due.elapsed().saturating_sub(unmeasured),
                Some(_) => due.elapsed(),
            };
            let mut latencies = lock(&self.latencies);
            // A failing operation may outlast the whole run, so a failure belongs to the warm-up only if it
            // also ended during the warm-up.
            let is_warm_up =
                due < self.measured_from && (outcome.is_ok() || Instant::now() < self.measured_from);
            if is_warm_up {
                latencies.warm_up += 1;
            } else {
                latencies.record(kind, outcome.map(|()| latency));
            }
        }
    }

    /// Waits until the next operation is due, and returns its number and scheduled time. Returns `None` at
    /// the end of the run.
    ///
    /// At a fixed rate, an operation starts late if all workers are busy. Its latency is still measured from
    /// the scheduled time, which avoids coordinated omission.
    async fn next_operation(&self) -> Option<(u64, Instant)> {
        let now = Instant::now();
        let mut number = self.next.fetch_add(1, Ordering::Relaxed);
        let warm_up =
            self.rate.map_or(0, |rate| u64::from(rate) * (self.measured_from - self.begun).as_secs());
        if number < warm_up && now >= self.measured_from {
            // Skip the rest of the warm-up, which would only delay the measured operations.
            self.next.fetch_max(warm_up, Ordering::Relaxed);
            number = self.next.fetch_add(1, Ordering::Relaxed);
        }
        let due = match self.rate {
            // Schedule at millisecond granularity: a timer per operation would cost more CPU than sending it.
            Some(rate) => self.begun + Duration::from_millis(number * 1_000 / u64::from(rate)),
            None => now,
        };
        if due.max(now) >= self.until {
            return None;
        }
        if due > now {
            shared_timer::at(due).await;
        }
        Some((number, due))
    }

    /// Replaces a key's value, using the context of its last write. If that write left siblings or its result
    /// is unknown, reads the key first, so that the put does not add another sibling. Also returns the
    /// duration of that read.
    async fn put(&self, key: u32, seed: u64) -> (Result<(), String>, Duration) {
        let known = lock(&self.contexts[key as usize]).clone();
        let begun = Instant::now();
        let (context, unmeasured) = match known {
            Some(context) => (context, Duration::ZERO),
            None => match self.client.get(key_name(key)).await {
                Ok(reading) => (reading.into_context(), begun.elapsed()),
                Err(error) => return (Err(text(error)), begun.elapsed()),
            },
        };
        let written = self.client.put_with(&context, self.values.pick(seed)).w(self.w).await;
        let outcome = written.as_ref().map(|_| ()).map_err(text);
        if matches!(&written, Err(WriteError::NotApplied { problem }) if problem.code == Code::Overloaded) {
            return (outcome, unmeasured);
        }
        let next = written.ok().filter(|receipt| receipt.siblings == 1).map(|receipt| receipt.context);
        *lock(&self.contexts[key as usize]) = next;
        (outcome, unmeasured)
    }

    /// A read-modify-write of one key.
    async fn update(&self, key: u32, seed: u64) -> Result<(), String> {
        let reading = self.client.get(key_name(key)).r(self.r).await.map_err(text)?;
        let put = self.client.put_with(reading.context(), self.values.pick(seed));
        put.w(self.w).await.map(|_| ()).map_err(text)
    }

    /// Writes every key once. Concurrent callers divide the keys between them.
    pub(super) async fn preload(&self) -> Result<(), String> {
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            if number >= u64::from(self.keys.count()) {
                return Ok(());
            }
            let seen =
                self.client.get(key_name(number as u32)).deadline(PRELOAD_DEADLINE).await.map_err(text)?;
            let receipt = self
                .client
                .put_with(seen.context(), self.values.pick(number))
                .deadline(PRELOAD_DEADLINE)
                .await
                .map_err(text)?;
            if let Some(context) = self.contexts.get(number as usize) {
                *lock(context) = (receipt.siblings == 1).then_some(receipt.context);
            }
        }
    }

    /// Returns and resets the measurements.
    pub(super) fn take_latencies(&self) -> Latencies {
        lock(&self.latencies).take()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

fn key_name(number: u32) -> String {
    format!("bench:{number:08}")
}

/// Distinct pseudorandom values. They are slices of one buffer, so generating them takes no CPU away from
/// nodes that run on the same machine.
pub(super) struct Values {
    pool: Bytes,
    size: usize,
}

impl Values {
    /// The number of distinct values.
    const COUNT: usize = 1 << 20;

    pub(super) fn new(size: u32) -> Values {
        let (mut rng, size) = (Rng::from_number(1), size as usize);
        let bytes = std::iter::repeat_with(|| rng.bits().to_le_bytes()).flatten();
        Values { pool: bytes.take(Values::COUNT + size).collect(), size }
    }

    fn pick(&self, seed: u64) -> Bytes {
        let begin = seed as usize % Values::COUNT;
        self.pool.slice(begin..begin + self.size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_distinct_and_have_the_requested_size() {
        let value = |size, seed| Values::new(size).pick(seed);
        assert_eq!(value(0, 1).len(), 0);
        assert_eq!(value(1_021, 1).len(), 1_021);
        assert_ne!(value(16, 1), value(16, 2));
    }
}
