//! The size of recent responses, by which a batch limits its requests in flight.

use std::sync::Mutex;
use std::time::Duration;

use starling_core::time::Moment;
use starling_core::wire::frame::LARGE_BYTES;

use crate::lock::lock;

/// How long a large response makes batches expect more of them.
const REMEMBERED_FOR: Duration = Duration::from_secs(2);

/// The size of a client's largest recent response, and when it arrived.
#[derive(Debug, Default)]
pub(crate) struct ResponseSizes(Mutex<(usize, Moment)>);

impl ResponseSizes {
    pub(crate) fn record(&self, bytes: usize, now: Moment) {
        if bytes > LARGE_BYTES && bytes >= self.largest(now) {
            *lock(&self.0) = (bytes, now);
        }
    }

    pub(crate) fn largest(&self, now: Moment) -> usize {
        let (bytes, at) = *lock(&self.0);
        if now.since(at) < REMEMBERED_FOR { bytes } else { 0 }
    }
}
