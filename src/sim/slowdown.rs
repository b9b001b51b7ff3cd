//! A host whose link or CPU is slow.

use std::time::Duration;

use starling_core::time::Moment;

/// The delay of a healthy link in each direction.
const LINK_DELAY: Duration = Duration::from_micros(400);

/// The time that a healthy CPU takes for one message.
const MESSAGE_TIME: Duration = Duration::from_micros(20);

/// The extra time that the link and the CPU take, as multiples of their usual time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Slowdown {
    pub(crate) link: u32,
    pub(crate) cpu: u32,
    /// When the CPU has handled all messages so far.
    idle_at: Moment,
}

impl Slowdown {
    /// The extra delay of a message from the host.
    pub(crate) fn outbound(&self) -> Duration {
        LINK_DELAY * self.link
    }

    /// Queues a message to the host, and returns its extra delay.
    pub(crate) fn inbound(&mut self, now: Moment) -> Duration {
        self.idle_at = self.idle_at.max(now) + MESSAGE_TIME * self.cpu;
        self.idle_at.since(now) + self.outbound()
    }
}
