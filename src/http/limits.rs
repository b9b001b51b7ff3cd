//! Limits on the resources that HTTP clients can consume.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The maximum size of the request line and headers together. Leaves room for the longest key,
/// percent-encoded, plus a context.
pub(super) const HEAD_BYTES_MAX: usize = 48 << 10;

/// The timeout for a handshake, and for receiving request headers over HTTP/3.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for receiving a request body, and for a client that does not read its response.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection is closed after this long without a request.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a stopping node waits for in-flight HTTP requests. Longer than the default request deadline.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(6);

/// How long a connection stays open after the node decides to close it, in case a request is already on its
/// way.
pub(super) const CLOSE_GRACE: Duration = Duration::from_millis(250);

/// The longest deadline that a request may ask for.
pub(super) const DEADLINE_MAX: Duration = Duration::from_secs(60);

/// Key-value requests in flight. Outside the budget, each buffers at most one value, or one page of keys.
pub(super) const REQUESTS_MAX: usize = 1_024;

/// Open watches. Lower than the default connection limit, to leave room for other requests.
pub(super) const WATCHES_MAX: usize = 256;

/// Keys in one page of a listing.
pub(super) const LISTED_KEYS_MAX: usize = 10_000;

/// The responses that a process has encoded but not yet sent, and the bodies of its large batches.
pub(super) const BUDGET_BYTES: usize = 128 << 20;

/// The maximum size of a small response, and the part of the budget that only small responses may use.
pub(super) const SMALL_RESPONSES: (usize, usize) = (16 << 10, 8 << 20);

/// While requests wait for the budget, a client is disconnected if this much time passes without this many bytes.
pub(super) const STALLED: (Duration, u64) = (Duration::from_secs(2), 64 << 10);

/// How many keys of a batch or a listing are read or written concurrently.
pub(super) const BULK_CONCURRENCY: usize = 16;

/// The maximum size of a batch. The results of a batch or a listing are limited to the same size.
pub(super) const BULK_BYTES_MAX: usize = 8 << 20;

/// A batch starts no further operations after this time, which includes waiting for the budget.
pub(super) const BATCH_TIME_MAX: Duration = Duration::from_secs(15);

/// Operations in one batch.
pub(super) const BATCH_OPERATIONS_MAX: usize = 1_000;

/// In-flight requests per HTTP/3 connection. RFC 9114, 6.1, recommends at least this many.
pub(super) const STREAMS_MAX: u32 = 100;

/// The maximum number of anonymous HTTP/3 connections, and of requests in flight on each. The limits are low
/// because QUIC buffers up to 4 MiB per connection.
pub(super) const ANONYMOUS_MAX: (usize, u32) = (128, 8);

/// HTTP/3 connections waiting to be served.
pub(super) const BACKLOG_MAX: usize = 512;

/// A non-blocking counting semaphore.
#[derive(Default)]
pub(super) struct Limiter(Arc<AtomicUsize>);

/// Released on drop.
pub(super) struct Permit(Arc<AtomicUsize>);

impl Limiter {
    /// Returns `None` if `max` permits are already held.
    pub(super) fn take(&self, max: usize) -> Option<Permit> {
        let raise = |count| (count < max).then_some(count + 1);
        self.0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, raise)
            .ok()
            .map(|_| Permit(Arc::clone(&self.0)))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }

    /// Completes when all permits have been dropped.
    pub(super) async fn idle(&self) {
        while !self.is_idle() {
            async_io::Timer::after(Duration::from_millis(10)).await;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
