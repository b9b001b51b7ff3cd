//! Compares the slots with their sums before a node serves, which fills its record cache and its key filter.
//!
//! Otherwise the first request for each slot waits for that, and so do all requests behind it. A node that is slow holds up
//! its clients and their quorums; one that is not there yet does not.
//!
//! The feeder's verification leaves these slots out, unless the node has had large records: reading them again would slow the
//! first requests.

use std::time::{Duration, Instant};

use super::Disk;
use super::feeder::FeederJob;
use crate::protocol::ring::slot::Slot;
use crate::protocol::storage::store::StoreError;

/// The time between two lines about progress in the log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

impl Disk {
    /// Goes on for [`warm_up_max`](super::DiskOptions::warm_up_max) at most. A failure is returned by the next call of the disk.
    pub(super) fn warm_up(&mut self, is_interrupted: impl Fn() -> bool) {
        let (begun, limit) = (Instant::now(), self.options.warm_up_max);
        let slots: Vec<Slot> = self.engine.sums().iter().map(|(slot, _)| slot).collect();
        if !slots.is_empty() {
            tracing::info!(
                records = self.engine.sums().records(),
                "reading the store, for {limit:?} at most"
            );
        }
        let mut sizes = Vec::new();
        for (done, &slot) in
            slots.iter().enumerate().take_while(|_| begun.elapsed() < limit && !is_interrupted())
        {
            if self.progress_logged_at.elapsed() >= PROGRESS_INTERVAL {
                self.progress_logged_at = Instant::now();
                tracing::info!(percent = 100 * done / slots.len(), "reading the store");
            }
            let found = match self.suspect_slots.verify_slot(slot, &mut self.engine) {
                Ok(found) => found,
                Err(StoreError(reason)) => return drop(self.poison(reason)),
            };
            if found.damage.is_some() {
                tracing::error!(%slot, "the store does not hold what the log says it should hold");
            } else if let Some(bytes) = found.stored_bytes {
                sizes.push((slot, bytes));
            }
        }
        self.feeder.send(FeederJob::SkipInVerification(sizes));
    }
}
