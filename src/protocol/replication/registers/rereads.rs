//! Decides how long an operation waits for another node's proposal on a register, or for a lock.
//!
//! A higher ballot would pre-empt that proposal, so the operation first rereads the key a few times. But the
//! proposer may have given up, and then only a new ballot makes the key readable again. The waiting must
//! therefore leave time for one.

use std::time::Duration;

use starling_core::time::Moment;

use crate::replication::env::ReplicationEnv;

/// How many times to reread a register before pre-empting the proposal.
pub(crate) const REREADS_MAX: u32 = 4;

/// The rereads of one operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rereads {
    count: u32,
    /// No reread starts after this time, which is a third of the way to the operation's deadline.
    until: Moment,
}

impl Rereads {
    pub(crate) fn new(now: Moment, deadline: Moment) -> Rereads {
        Rereads { count: 0, until: now + deadline.since(now) / 3 }
    }

    /// When to read again, or `None` if it is time to start a ballot.
    pub(crate) fn next(&mut self, key: &[u8], env: &mut ReplicationEnv<'_>) -> Option<Moment> {
        self.count += 1;
        let at = env.node.now.monotonic + env.majority_latency(key) * self.count;
        (self.count <= REREADS_MAX && at <= self.until).then_some(at)
    }
}

/// The longest pause between the reads of a locked key, unless a read takes longer.
const LOCK_POLL_MAX: Duration = Duration::from_millis(50);

/// The rereads of a locked key, which another replica may release.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LockPolls(u32);

impl LockPolls {
    /// When to read again.
    pub(crate) fn next(&mut self, key: &[u8], env: &mut ReplicationEnv<'_>) -> Moment {
        self.0 += 1;
        let read = env.majority_latency(key);
        env.node.now.monotonic + (read * self.0).min(LOCK_POLL_MAX).max(read)
    }
}
