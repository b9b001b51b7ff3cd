//! A request to another replica, which is resent until a reply arrives.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::antientropy::{AntiEntropyMessage, QuestionId};

use super::env::AntiEntropyEnv;

/// When a request is resent.
pub(in crate::repair) struct Retries {
    /// The delay before an unanswered request is resent. Doubles each time.
    pub(crate) pause: Duration,
    /// How many times the request is sent before it is abandoned.
    pub(crate) attempts: u32,
}

impl Retries {
    /// A rebuild waits longer for a source that is far away, but only up to a limit, however long earlier
    /// replies took.
    pub(crate) fn of_rebuild(round_trip: Duration) -> Retries {
        let pause = (round_trip * 2).clamp(Duration::from_millis(500), Duration::from_secs(1));
        Retries { pause, attempts: 5 }
    }
}

#[derive(Debug)]
pub(in crate::repair) struct PendingRequest {
    pub(crate) id: QuestionId,
    /// When the request was first sent.
    pub(crate) sent: Moment,
    pub(crate) again_at: Moment,
    to: NodeId,
    pub(crate) message: AntiEntropyMessage,
    pause: Duration,
    resends_left: u32,
}

impl PendingRequest {
    pub(crate) fn ask(
        to: NodeId,
        Retries { pause, attempts }: Retries,
        message: impl FnOnce(QuestionId) -> AntiEntropyMessage,
        env: &mut AntiEntropyEnv<'_>,
    ) -> PendingRequest {
        let id = QuestionId(env.number());
        let (message, resends_left) = (message(id), attempts - 1);
        env.send(to, message.clone());
        PendingRequest { id, sent: env.now, again_at: env.now + pause, to, message, pause, resends_left }
    }

    /// Restarts the timeout.
    pub(crate) fn postpone(&mut self, now: Moment) {
        self.again_at = now + self.pause;
    }

    /// Resends the request if that is due. Returns false if it should be abandoned instead.
    pub(crate) fn resend_if_due(&mut self, env: &mut AntiEntropyEnv<'_>) -> bool {
        if env.now < self.again_at {
            return true;
        }
        if self.resends_left == 0 {
            return false;
        }
        self.resends_left -= 1;
        self.pause *= 2;
        self.postpone(env.now);
        env.send(self.to, self.message.clone());
        true
    }
}
