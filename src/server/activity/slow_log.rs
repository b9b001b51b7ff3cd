//! Keeps the latest slow requests, and logs some of them.

use std::collections::VecDeque;
use std::time::Duration;

use starling_core::time::Moment;
use starling_core::wire::activity::SlowRequest;

const REQUESTS_MAX: usize = 32;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct SlowLog {
    recent: VecDeque<SlowRequest>,
    next_line_at: Moment,
    not_logged: u64,
}

impl SlowLog {
    pub(super) fn add(&mut self, request: SlowRequest, now: Moment) {
        if now >= self.next_line_at {
            // A key may be a secret, such as a session id, and logs have more readers than admins.
            let SlowRequest { took_micros, operation, client, waited_for, .. } = &request;
            tracing::info!(
                ms = took_micros / 1_000,
                operation,
                client,
                waited_for,
                not_logged = self.not_logged,
                "slow request"
            );
            (self.next_line_at, self.not_logged) = (now + LOG_INTERVAL, 0);
        } else {
            self.not_logged += 1;
        }
        self.recent.truncate(REQUESTS_MAX - 1);
        self.recent.push_front(request);
    }

    pub(super) fn recent(&self) -> Vec<SlowRequest> {
        self.recent.iter().cloned().collect()
    }
}
