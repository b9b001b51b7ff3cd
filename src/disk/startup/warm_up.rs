//! The warm-up: verifies slots before the node serves, which also fills the record cache.
//!
//! Without a warm-up, the first request for each slot would wait for that slot's verification, as would every
//! request queued behind it. It is better to start late: clients and quorums wait for a slow node, whereas
//! they skip a node that has not started yet.
//!
//! It ends when the cache is full, and skips a large store, which would gain little from the cache. The remaining slots are
//! read by the load threads instead.

use std::time::{Duration, Instant};

use starling_core::ring::slot::{SLOTS, Slot};
use starling_storage::engine::WARMED_SLOT_RECORDS_MAX;
use starling_storage::store::StoreError;

use crate::handle::state::Disk;

/// The interval between progress log messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

impl Disk {
    /// Runs for at most [`warm_up_max`](crate::DiskOptions::warm_up_max). A failure is returned by the next
    /// call to the disk.
    pub(crate) fn warm_up(&mut self, is_interrupted: impl Fn() -> bool) {
        if self.engine.sums().records() > WARMED_SLOT_RECORDS_MAX * u64::from(SLOTS) {
            return;
        }
        let (started, limit) = (Instant::now(), self.options.warm_up_max);
        let slots: Vec<Slot> = self.engine.sums().iter().map(|(slot, _)| slot).collect();
        if !slots.is_empty() {
            tracing::info!(
                records = self.engine.sums().records(),
                "warming up the store for at most {limit:?}"
            );
        }
        for (done, &slot) in slots.iter().enumerate() {
            if self.engine.is_cache_full() || started.elapsed() >= limit || is_interrupted() {
                return;
            }
            if self.progress_logged_at.elapsed() >= PROGRESS_INTERVAL {
                self.progress_logged_at = Instant::now();
                tracing::info!(percent = 100 * done / slots.len(), "warming up the store");
            }
            match self.suspect_slots.verify_slot(slot, &mut self.engine) {
                Ok(false) => {}
                Ok(true) => tracing::error!(%slot, "a slot in the store has corrupt or missing records"),
                Err(StoreError(reason)) => return drop(self.poison(reason)),
            }
        }
    }
}
