//! Sizes the requests of an anti-entropy session to suit the link.
//!
//! A session has one request in flight. Small requests would leave a long link idle, and large ones would time
//! out on a slow link or with a low repair rate. So requests grow for as long as round trips take up much of
//! the session's time.

use std::time::Duration;

use starling_core::time::Moment;

/// The limit on [`BatchSize::factor`], which keeps messages within their size limit.
pub(super) const FACTOR_MAX: usize = 32;

/// Batches double while they take less than this multiple of their round trips, and halve when they take
/// twice that.
const ROUND_TRIP_MULTIPLE: u32 = 4;

/// A *batch* is one comparison of slots, with the offers and transfers that follow from it.
#[derive(Debug, Default)]
pub(super) struct BatchSize {
    doublings: u32,
    /// The shortest time that the peer has taken to reply.
    round_trip: Option<Duration>,
    /// When the current batch began.
    began: Option<Moment>,
    replies: u32,
}

impl BatchSize {
    /// How many times larger than the minimum a request may be.
    pub(super) fn factor(&self) -> usize {
        1 << self.doublings
    }

    pub(super) fn on_reply(&mut self, took: Duration) {
        self.round_trip = Some(self.round_trip.map_or(took, |shortest| shortest.min(took)));
        self.replies += 1;
    }

    /// Sizes the next batch by how long the previous one took.
    pub(super) fn begin_batch(&mut self, now: Moment) {
        let round_trips = self.round_trip.unwrap_or_default() * std::mem::take(&mut self.replies);
        let Some(began) = self.began.replace(now) else { return };
        let (took, target) = (now.since(began), round_trips * ROUND_TRIP_MULTIPLE);
        if took < target && self.factor() < FACTOR_MAX {
            self.doublings += 1;
        } else if took > target * 2 {
            self.doublings = self.doublings.saturating_sub(1);
        }
    }
}
