//! Decides whether direct reads are worth trying.

use std::sync::atomic::{AtomicI32, Ordering};

/// Whether direct reads succeed often enough to be worth trying.
#[derive(Debug, Default)]
pub(crate) struct DirectReadCredit(AtomicI32);

impl DirectReadCredit {
    const SUCCESS: i32 = 16;
    const FAILURE: i32 = -48;
    const MAX: i32 = 1_024;

    /// Each read that is denied earns a little credit, so that a few still try.
    pub(crate) fn allows_read(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= 0 || self.0.fetch_add(1, Ordering::Relaxed) >= 0
    }

    pub(crate) fn record(&self, has_succeeded: bool) {
        let change = if has_succeeded { Self::SUCCESS } else { Self::FAILURE };
        // A lost update does no harm.
        self.0
            .store((self.0.load(Ordering::Relaxed) + change).clamp(-Self::MAX, Self::MAX), Ordering::Relaxed);
    }
}
