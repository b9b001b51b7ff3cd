//! Limits on what HTTP clients can make a node hold.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Request line and header fields together: room for the longest key, escaped, and a context.
pub(super) const HEAD_BYTES_MAX: usize = 48 << 10;

/// For a handshake, and for the head of a request in HTTP/3.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// For the body of a request, and for a client that does not read its response.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection on which no request has arrived for this long is closed.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a stopping node waits for HTTP requests in flight. Longer than the default deadline of a request.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(6);

/// How long a connection stays open after the node has decided to close it, for a request that is already on its way.
pub(super) const CLOSE_GRACE: Duration = Duration::from_millis(250);

/// The longest deadline that a request may ask for.
pub(super) const DEADLINE_MAX: Duration = Duration::from_secs(60);

/// Requests for keys that are under way, each with a value at most.
pub(super) const REQUESTS_MAX: usize = 1_024;

/// Open watches. Fewer than connections by default, so that they leave room for other requests.
pub(super) const WATCHES_MAX: usize = 256;

/// Keys in one page of a listing.
pub(super) const LISTED_KEYS_MAX: usize = 10_000;

/// Requests under way on one connection of HTTP/3; RFC 9114, 6.1, recommends no fewer.
pub(super) const STREAMS_MAX: u32 = 100;

/// Anonymous HTTP/3 connections, and the requests in flight on each. The limit is low because QUIC buffers up to 4 MiB per
/// connection.
pub(super) const ANONYMOUS_MAX: (usize, u32) = (128, 8);

/// Connections of HTTP/3 that wait to be served.
pub(super) const BACKLOG_MAX: usize = 512;

/// Counts things that are open.
#[derive(Default)]
pub(super) struct Limiter(Arc<AtomicUsize>);

/// Counts until it is dropped.
pub(super) struct Permit(Arc<AtomicUsize>);

impl Limiter {
    /// `None` if `max` permits are out.
    pub(super) fn take(&self, max: usize) -> Option<Permit> {
        let raise = |count| (count < max).then_some(count + 1);
        self.0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, raise)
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
