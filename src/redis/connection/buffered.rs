//! Counts the buffered input or output of all connections, so that they cannot each fill a large buffer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits::{
    OUTPUT_BYTES_MAX, PIPELINE_BYTES_MAX, SHORT_PIPELINES_RESERVE_BYTES, SMALL_INPUT_BYTES_MAX,
    TOTAL_INPUT_BYTES_MAX, TOTAL_OUTPUT_BYTES_MAX,
};

/// One connection's part of the total. Released on drop.
pub(super) struct Buffered {
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Buffered {
    pub(super) fn new(total: &Arc<AtomicUsize>) -> Buffered {
        Buffered { bytes: 0, total: Arc::clone(total) }
    }

    pub(super) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.total.fetch_add(bytes, Ordering::Relaxed);
            self.total.fetch_sub(std::mem::replace(&mut self.bytes, bytes), Ordering::Relaxed);
        }
    }

    /// Whether the connection must drop further requests.
    pub(super) fn is_over_input_limit(&self) -> bool {
        self.bytes > SMALL_INPUT_BYTES_MAX && self.total.load(Ordering::Relaxed) > TOTAL_INPUT_BYTES_MAX
    }

    pub(super) fn is_over_read_ahead_limit(&self) -> bool {
        let long_max = TOTAL_INPUT_BYTES_MAX - SHORT_PIPELINES_RESERVE_BYTES;
        self.is_over_input_limit()
            || (self.bytes > PIPELINE_BYTES_MAX && self.total.load(Ordering::Relaxed) > long_max)
    }

    /// Whether the connection must wait for its client before it runs another command. A client that has
    /// received all its replies never waits for the others.
    pub(super) fn is_over_output_limit(&self) -> bool {
        self.bytes > OUTPUT_BYTES_MAX
            || (self.bytes > 0 && self.total.load(Ordering::Relaxed) > TOTAL_OUTPUT_BYTES_MAX)
    }
}

impl Drop for Buffered {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_requests_are_admitted_beyond_the_total() {
        let total = Arc::default();
        let [mut large, mut small] = [(); 2].map(|()| Buffered::new(&total));
        large.set(TOTAL_INPUT_BYTES_MAX);
        assert!(!large.is_over_input_limit());
        small.set(SMALL_INPUT_BYTES_MAX);
        assert!(large.is_over_input_limit() && !small.is_over_input_limit());
    }

    #[test]
    fn total_holds_back_only_connections_with_unsent_replies() {
        let total = Arc::default();
        let [mut stalled, mut slow, fast] = [(); 3].map(|()| Buffered::new(&total));
        stalled.set(TOTAL_OUTPUT_BYTES_MAX);
        slow.set(1);
        assert!(slow.is_over_output_limit() && !fast.is_over_output_limit());
        drop(stalled);
        assert!(!slow.is_over_output_limit());
    }
}
