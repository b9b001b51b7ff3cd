//! A rebuild's request to a source, which is resent until a reply arrives.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::antientropy::{AntiEntropyMessage, QuestionId};

use super::env::AntiEntropyEnv;

/// The delay before an unanswered request is resent, unless the source is far away. Doubles each time.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The limit on that first delay, however long earlier replies took.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);

/// How many times a request is sent before it is abandoned.
const ATTEMPTS_MAX: u32 = 5;

#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) id: QuestionId,
    /// When the request was first sent.
    pub(super) sent: Moment,
    pub(super) again_at: Moment,
    to: NodeId,
    message: AntiEntropyMessage,
    pause: Duration,
    attempts: u32,
}

impl PendingRequest {
    pub(super) fn ask(
        to: NodeId,
        round_trip: Duration,
        message: impl FnOnce(QuestionId) -> AntiEntropyMessage,
        env: &mut AntiEntropyEnv<'_>,
    ) -> PendingRequest {
        let id = QuestionId(env.number());
        let (message, pause) = (message(id), (round_trip * 2).clamp(RETRY_AFTER, RETRY_AFTER_MAX));
        env.send(to, message.clone());
        PendingRequest { id, sent: env.now, again_at: env.now + pause, to, message, pause, attempts: 1 }
    }

    /// Restarts the timeout.
    pub(super) fn postpone(&mut self, now: Moment) {
        self.again_at = now + self.pause;
    }

    /// Resends the request if that is due. Returns false if it should be abandoned instead.
    pub(super) fn resend_if_due(&mut self, env: &mut AntiEntropyEnv<'_>) -> bool {
        if env.now < self.again_at {
            return true;
        }
        if self.attempts >= ATTEMPTS_MAX {
            return false;
        }
        self.attempts += 1;
        self.pause *= 2;
        self.postpone(env.now);
        env.send(self.to, self.message.clone());
        true
    }
}
