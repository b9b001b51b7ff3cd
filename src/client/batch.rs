//! Runs requests with bounded concurrency.
//!
//! The size of a response is unknown until it arrives. A batch therefore starts with a few requests, and adds
//! more only while the client's responses are small.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::cluster::Cluster;

/// The number of requests that a batch starts with. Each result allows one more.
const IN_FLIGHT_INITIAL: usize = 16;

const IN_FLIGHT_MAX: usize = 64;

/// The limit on the expected size of the responses that a batch waits for.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;

/// How many requests a batch may have in flight now.
pub(crate) fn concurrency(cluster: &Cluster) -> usize {
    in_flight_max(cluster.response_sizes.largest(cluster.now()))
}

fn in_flight_max(response_bytes: usize) -> usize {
    (IN_FLIGHT_BYTES_MAX / response_bytes.max(1)).clamp(1, IN_FLIGHT_MAX)
}

struct Batch<I, R: IntoFuture> {
    /// Requests not started yet.
    requests: I,
    /// Running requests, each with its index in `results`.
    in_flight: Vec<(usize, Pin<Box<R::IntoFuture>>)>,
    results: Vec<Option<R::Output>>,
}

/// Runs all requests and returns their results in the same order.
pub(crate) async fn run<R: IntoFuture>(
    cluster: &Cluster,
    requests: impl IntoIterator<Item = R>,
) -> Vec<R::Output> {
    run_expecting(|| cluster.response_sizes.largest(cluster.now()), requests).await
}

/// `response_bytes` returns the size that the next responses may have.
async fn run_expecting<R: IntoFuture>(
    response_bytes: impl Fn() -> usize,
    requests: impl IntoIterator<Item = R>,
) -> Vec<R::Output> {
    let requests = requests.into_iter().fuse();
    let mut batch = Batch { requests, in_flight: Vec::new(), results: Vec::new() };
    poll_fn(|context| batch.poll(response_bytes(), context)).await;
    batch.results.into_iter().flatten().collect()
}

impl<I: Iterator<Item = R>, R: IntoFuture> Batch<I, R> {
    /// Starts new requests and polls the running ones. Ready once all have finished.
    fn poll(&mut self, response_bytes: usize, context: &mut Context<'_>) -> Poll<()> {
        let most = in_flight_max(response_bytes);
        loop {
            let finished = self.results.len() - self.in_flight.len();
            while self.in_flight.len() < most.min(IN_FLIGHT_INITIAL + finished)
                && let Some(request) = self.requests.next()
            {
                self.in_flight.push((self.results.len(), Box::pin(request.into_future())));
                self.results.push(None);
            }
            if self.in_flight.is_empty() {
                return Poll::Ready(());
            }
            let (count, results) = (self.in_flight.len(), &mut self.results);
            self.in_flight.retain_mut(|(place, request)| match request.as_mut().poll(context) {
                Poll::Ready(result) => {
                    results[*place] = Some(result);
                    false
                }
                Poll::Pending => true,
            });
            // If any request finished, loop again: the request that takes its place must be polled once, or
            // it could never wake this task.
            if self.in_flight.len() == count {
                return Poll::Pending;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_lite::future::{block_on, yield_now};

    use super::*;

    #[test]
    fn results_are_in_order_and_few_requests_are_in_flight() {
        let (running, most) = (Cell::new(0), Cell::new(0));
        let request = |number: usize| {
            let (running, most) = (&running, &most);
            async move {
                running.set(running.get() + 1);
                most.set(most.get().max(running.get()));
                // The last requests are slow, so that they fill the batch.
                for _ in 0..=if number < 900 { number % 7 } else { 100 } {
                    yield_now().await;
                }
                running.set(running.get() - 1);
                number
            }
        };
        assert_eq!(block_on(run_expecting(|| 0, (0..1_000).map(request))), (0..1_000).collect::<Vec<_>>());
        assert_eq!((running.get(), most.get()), (0, IN_FLIGHT_MAX));
        most.set(0);
        block_on(run_expecting(|| 1 << 20, (0..100).map(request)));
        assert_eq!(most.get(), 4);
        assert_eq!(block_on(run_expecting(|| 0, (0..0).map(request))), [0; 0]);
    }
}
