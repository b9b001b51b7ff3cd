//! The limit on open incoming links of one protocol.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Refused diallers retry, so the log reports refusals at most this often.
const WARN_EVERY: Duration = Duration::from_secs(60);

pub(super) struct LinkLimit {
    /// The kind of dialler, for the log.
    kind: &'static str,
    max: usize,
    open: Arc<AtomicUsize>,
    warned_at: Mutex<Option<Instant>>,
}

/// Counts one link against its limit until it is dropped.
pub(super) struct Permit(Arc<AtomicUsize>);

impl LinkLimit {
    pub(super) fn new(kind: &'static str, max: usize) -> LinkLimit {
        LinkLimit { kind, max, open: Arc::default(), warned_at: Mutex::default() }
    }

    /// Returns `None` at the limit.
    pub(super) fn admit(&self, address: SocketAddr) -> Option<Permit> {
        // The count is incremented even over the limit; dropping `permit` then undoes that.
        let permit = Permit(Arc::clone(&self.open));
        if self.open.fetch_add(1, Ordering::Relaxed) < self.max {
            return Some(permit);
        }
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            *warned_at = Some(Instant::now());
            let LinkLimit { kind, max, .. } = self;
            tracing::warn!(%address, "refusing new {kind} connections: the limit of {max} has been reached");
        }
        None
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
