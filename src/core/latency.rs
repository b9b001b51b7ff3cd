//! Estimates one peer's latency. Nodes and clients use it to choose between replicas, and to decide when a
//! reply is late.

use std::time::Duration;

use crate::time::Moment;

/// The number of samples that the tail latency is taken from.
const SAMPLES: usize = 32;

/// The number of samples that the usual latency is taken from.
const RECENT_SAMPLES: usize = 4;

/// Differences below this are noise, or the distance between two racks.
const NEGLIGIBLE: Duration = Duration::from_millis(2);

/// Whether a peer with this latency is about as near as the `nearest` one. Such peers share the load.
#[must_use]
pub fn is_as_near(latency: Duration, nearest: Duration) -> bool {
    latency.saturating_sub(nearest) <= NEGLIGIBLE.max(nearest / 8)
}

/// A peer is never considered stalled sooner than this, because a busy machine can hold up a thread or a sync
/// for almost as long.
pub const STALLED_AFTER_MIN: Duration = Duration::from_millis(60);

/// A stalled peer is tried again after this long. It gets no requests, so nothing else could show that it has
/// recovered.
const STALL_EXPIRES_AFTER: Duration = Duration::from_secs(3);

/// Whether a peer is *stalled*: a request has waited far longer than usual, and the peer has not responded to
/// any similar request meanwhile. A peer that is merely overloaded keeps responding, and so is not stalled.
///
/// One request finds this out, and all others then avoid the peer. It affects routing only, never membership.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stall {
    until: Moment,
}

impl Stall {
    /// How long a peer may go without responding, given when its responses [count as late](Latency::late_after).
    /// The margin on top of that is capped, or failover between sites would take many round trips.
    #[must_use]
    pub fn limit(late_after: Duration) -> Duration {
        planted!(StallsUnnoticed => return Duration::MAX);
        STALLED_AFTER_MIN.max(late_after + late_after.min(STALLED_AFTER_MIN))
    }

    /// Records that the peer has exceeded its [`limit`](Stall::limit).
    pub fn begin(&mut self, now: Moment) {
        self.until = now + STALL_EXPIRES_AFTER;
    }

    /// Records a response.
    pub fn end(&mut self) {
        *self = Stall::default();
    }

    #[must_use]
    pub fn is_active(self, now: Moment) -> bool {
        now < self.until
    }
}

/// A peer's recent response times.
///
/// Callers time one request at a time, as TCP does. Requests travel in batches, so if all were sampled, a
/// single batch would fill the window.
#[derive(Clone, Debug, Default)]
pub struct Latency {
    /// In microseconds, newest first.
    samples: [u32; SAMPLES],
    count: usize,
    tail: u32,
}

impl Latency {
    /// Adds a sample.
    pub fn record(&mut self, took: Duration) {
        self.samples.rotate_right(1);
        self.samples[0] = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        self.count = SAMPLES.min(self.count + 1);
        let mut samples = self.samples;
        self.tail = *samples[..self.count].select_nth_unstable(self.count.saturating_sub(2)).1;
    }

    /// The fastest of the last few samples. A handshake or a retransmission does not raise it, and one good
    /// sample is enough to show that a peer has recovered.
    #[must_use]
    pub fn usual(&self) -> Option<Duration> {
        let fastest = self.samples[..self.count.min(RECENT_SAMPLES)].iter().min()?;
        Some(Duration::from_micros(u64::from(*fastest)))
    }

    /// The second slowest sample, which is about the 95th percentile.
    #[must_use]
    pub fn tail(&self) -> Option<Duration> {
        (self.count > 0).then(|| Duration::from_micros(u64::from(self.tail)))
    }

    /// When to send a hedged request (Dean and Barroso, *The Tail at Scale*, 2013). Hedging at the tail
    /// latency itself would duplicate one request in twenty, mostly just before its reply arrives.
    #[must_use]
    pub fn late_after(&self) -> Option<Duration> {
        self.tail().map(|tail| tail * 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimates(samples: &[u64]) -> Option<(u128, u128)> {
        let mut latency = Latency::default();
        samples.iter().for_each(|millis| latency.record(Duration::from_millis(*millis)));
        Some((latency.usual()?.as_millis(), latency.tail()?.as_millis()))
    }

    #[test]
    fn estimates_ignore_an_outlier_and_follow_a_lasting_change() {
        assert_eq!(estimates(&[]), None);
        assert_eq!(estimates(&[7]), Some((7, 7)));
        assert_eq!(estimates(&[5, 6, 5, 900]), Some((5, 6)));
        assert_eq!(estimates(&[5, 5, 40, 40, 40, 40]), Some((40, 40)));
        assert_eq!(estimates(&[40, 40, 5]), Some((5, 40)));
        assert_eq!(estimates(&[[40; SAMPLES], [5; SAMPLES]].concat()), Some((5, 5)));
    }
}
