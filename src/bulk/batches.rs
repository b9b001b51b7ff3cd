//! Runs the requests of bulk commands in batches that are bounded by bytes as well as by keys.
//!
//! The size of a value is only known once it has been read. A batch therefore stops starting requests once
//! its results add up to [`BYTES_MAX`], and the value sizes in one batch set the key limit of the next. If
//! small values are followed by large ones, one batch can exceed the byte budget, but only by the results of
//! the requests that [`Client::batch`] already has in flight.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_lite::future::block_on;
use starling_client::{Client, Get, ReadError, Reading};

/// The byte budget for the values in a batch.
pub const BYTES_MAX: usize = 8 << 20;

pub const KEYS_MAX: usize = 256;

/// The size of the first batch, before any value sizes are known.
const KEYS_FIRST: usize = 8;

/// Adapts the size of each batch to the values read in the previous one.
pub struct Batches {
    client: Client,
    keys_max: usize,
}

impl Batches {
    pub fn new(client: &Client) -> Batches {
        Batches { client: client.clone(), keys_max: KEYS_FIRST }
    }

    /// Runs `request` for a batch of at least one item from the front of `items`, and advances `items` past
    /// them. Each request returns its result and the number of bytes that it read.
    pub async fn run<'a, T, R, F: Future<Output = (R, usize)>>(
        &mut self,
        items: &mut &'a [T],
        request: impl Fn(&'a T) -> F,
    ) -> Vec<(&'a T, R)> {
        let bytes = &AtomicUsize::new(0);
        let started =
            items.iter().take(self.keys_max).take_while(|_| bytes.load(Ordering::Relaxed) < BYTES_MAX);
        let requests = started.map(|item| {
            let running = request(item);
            async move {
                let (result, size) = running.await;
                bytes.fetch_add(size, Ordering::Relaxed);
                (item, result)
            }
        });
        let results = self.client.batch(requests).await;
        *items = &items[results.len()..];
        self.keys_max = next_keys_max(self.keys_max, results.len(), bytes.load(Ordering::Relaxed));
        results
    }

    /// Iterates over the results for all items, in order. Whenever the results of one batch have been
    /// consumed, the iterator blocks to [`run`](Batches::run) the next batch.
    pub fn results<'a, T, R, F: Future<Output = (R, usize)>>(
        &mut self,
        mut items: &'a [T],
        request: impl Fn(&'a T) -> F,
    ) -> impl Iterator<Item = (&'a T, R)> {
        std::iter::from_fn(move || (!items.is_empty()).then(|| block_on(self.run(&mut items, &request))))
            .flatten()
    }
}

/// Computes the key limit for the next batch. The previous batch had the limit `keys_max`, and read `keys`
/// keys with a total of `bytes` bytes.
fn next_keys_max(keys_max: usize, keys: usize, bytes: usize) -> usize {
    let fitting = keys.saturating_mul(BYTES_MAX) / bytes.max(1);
    fitting.min(2 * keys_max).clamp(1, KEYS_MAX)
}

/// Adapts a get for [`Batches`] by also returning the size of its values.
pub async fn sized(get: Get) -> (Result<Reading, ReadError>, usize) {
    let reading = get.await;
    let size = reading.as_ref().map_or(0, value_bytes);
    (reading, size)
}

pub fn value_bytes(reading: &Reading) -> usize {
    reading.values().iter().map(Bytes::len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_grow_gradually_and_shrink_at_once() {
        let mut keys = KEYS_FIRST;
        let sizes = [10, 10, 10, 10, 10, 10, 1 << 20, 1 << 20, 20 << 20, 0].map(|value_bytes| {
            keys = next_keys_max(keys, keys, keys * value_bytes);
            keys
        });
        assert_eq!(sizes, [16, 32, 64, 128, 256, 256, 8, 8, 1, 2]);
    }
}
