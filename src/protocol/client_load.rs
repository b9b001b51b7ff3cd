//! Estimates how busy a node is with requests from clients.

use std::time::Duration;

use starling_core::time::Moment;

/// Requests are counted in windows of this length.
const WINDOW: Duration = Duration::from_millis(200);

/// A node with this many requests in a window, or 500 a second, is not idle at all.
const BUSY_REQUESTS: u64 = 100;

/// The requests in the latest window that had any, and in the window just before it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientLoad {
    window: u64,
    requests: u64,
    previous_requests: u64,
}

impl ClientLoad {
    pub(crate) fn add(&mut self, now: Moment, requests: u64) {
        *self = self.at(now);
        self.requests += requests;
    }

    /// From 1,000 without requests down to 0. It falls as soon as they arrive.
    pub(crate) fn idle_per_mille(self, now: Moment) -> u64 {
        let ClientLoad { requests, previous_requests, .. } = self.at(now);
        1_000 * BUSY_REQUESTS.saturating_sub(requests.max(previous_requests)) / BUSY_REQUESTS
    }

    fn at(self, now: Moment) -> ClientLoad {
        let window = now.0 / WINDOW.as_micros() as u64;
        match window.saturating_sub(self.window) {
            0 => self,
            1 => ClientLoad { window, requests: 0, previous_requests: self.requests },
            _ => ClientLoad { window, ..ClientLoad::default() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_count_at_once_and_for_one_more_window() {
        let (mut load, now) = (ClientLoad::default(), Moment(5_000_000));
        load.add(now, BUSY_REQUESTS / 4);
        assert_eq!([0, 1, 2].map(|windows| load.idle_per_mille(now + windows * WINDOW)), [750, 750, 1_000]);
        load.add(now + WINDOW, 2 * BUSY_REQUESTS);
        assert_eq!(load.idle_per_mille(now + WINDOW), 0);
    }
}
