//! Counts the results of a batch, or of a listing with values, as they arrive.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use hyper::StatusCode;

use super::budget::Room;
use super::error::HttpError;
use super::limits::BULK_BYTES_MAX;

/// The size of the encoded results so far. They must fit in the request's room, and in [`BULK_BYTES_MAX`].
pub(super) struct Results<'a> {
    room: &'a Room,
    /// The bytes that the room holds besides the results.
    base: usize,
    /// The number of results that the request expects, and how many have arrived.
    count: (usize, AtomicUsize),
    bytes: AtomicUsize,
    is_full: AtomicBool,
}

impl Results<'_> {
    pub(super) fn new(room: &Room, base: usize, expected: usize) -> Results<'_> {
        Results {
            room,
            base,
            count: (expected, AtomicUsize::new(0)),
            bytes: AtomicUsize::new(0),
            is_full: AtomicBool::new(false),
        }
    }

    /// The error of a consistent read, which cannot be continued in another request.
    pub(super) fn too_large_for_one_instant() -> HttpError {
        let message = format!(
            "the results of a consistent read may have at most {} MiB: read fewer keys",
            BULK_BYTES_MAX >> 20
        );
        HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, "results_too_large", message)
    }

    /// Fails once a result has been refused, after which no more operations should start.
    pub(super) fn check(&self) -> Result<(), HttpError> {
        let message = "the earlier results have filled the response: send this operation in another batch";
        match self.is_full.load(Relaxed) {
            true => Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, "results_too_large", message)),
            false => Ok(()),
        }
    }

    /// Counts a result, unless it does not fit. The first to arrive may exceed the size limit, and so may one that
    /// `is_required` for the request to make progress.
    pub(super) fn admit(&self, bytes: usize, is_required: bool) -> Result<(), HttpError> {
        let total = self.bytes.load(Relaxed) + bytes;
        if total > BULK_BYTES_MAX && total > bytes && !is_required {
            self.is_full.store(true, Relaxed);
            return self.check();
        }
        let arrived = self.count.1.fetch_add(1, Relaxed) + 1;
        if self.room.try_hold(self.base + total).is_err() {
            // Ask for twice the estimate, so that the next attempt is unlikely to wait again. Asking for the maximum would
            // let a few small pages fill the budget, and so keep the queue from ever draining.
            let estimate = total / arrived * self.count.0;
            return Err(HttpError::no_room(self.base + (2 * estimate).min(BULK_BYTES_MAX).max(total)));
        }
        self.bytes.store(total, Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;
    use crate::limits::BUDGET_BYTES;

    #[test]
    fn results_are_limited_by_their_total_and_by_the_budget() {
        let budget: &Budget = Box::leak(Box::default());
        let (room, others) = (budget.room(), budget.room());
        let results = Results::new(&room, 0, 3);
        assert!(results.admit(BULK_BYTES_MAX + 1, false).is_ok() && results.check().is_ok());
        assert!(results.admit(1, false).is_err() && results.check().is_err());
        assert!(results.admit(1, true).is_ok());
        room.hold(0);
        others.hold(BUDGET_BYTES);
        let needed =
            |expected| Results::new(&room, 0, expected).admit(100_000, false).unwrap_err().room_needed;
        assert_eq!([needed(3), needed(1_000)], [Some(600_000), Some(BULK_BYTES_MAX)]);
    }
}
