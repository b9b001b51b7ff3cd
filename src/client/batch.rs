//! Runs requests with bounded concurrency.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Enough to keep every node of a small cluster busy, while bounding the number of values held in memory.
const IN_FLIGHT_MAX: usize = 64;

struct Batch<I, R: IntoFuture> {
    /// Requests not started yet.
    requests: I,
    /// Running requests, each with its index in `results`.
    in_flight: Vec<(usize, Pin<Box<R::IntoFuture>>)>,
    results: Vec<Option<R::Output>>,
}

/// Runs all requests and returns their results in the same order.
pub(super) async fn run<R: IntoFuture>(requests: impl IntoIterator<Item = R>) -> Vec<R::Output> {
    let requests = requests.into_iter().fuse();
    let mut batch = Batch { requests, in_flight: Vec::new(), results: Vec::new() };
    poll_fn(|context| batch.poll(context)).await;
    batch.results.into_iter().flatten().collect()
}

impl<I: Iterator<Item = R>, R: IntoFuture> Batch<I, R> {
    /// Starts new requests and polls the running ones. Ready once all have finished.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            while self.in_flight.len() < IN_FLIGHT_MAX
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
                for _ in 0..=number % 7 {
                    yield_now().await;
                }
                running.set(running.get() - 1);
                number
            }
        };
        assert_eq!(block_on(run((0..1_000).map(request))), (0..1_000).collect::<Vec<_>>());
        assert_eq!((running.get(), most.get()), (0, IN_FLIGHT_MAX));
        assert_eq!(block_on(run((0..0).map(request))), [0; 0]);
    }
}
