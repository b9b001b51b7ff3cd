//! Estimates one peer's latency. Nodes and clients use it to choose between replicas, and to decide when a
//! reply is late.

use std::time::Duration;

use crate::time::Moment;
use crate::wire::client::Code;

/// The number of samples that the tail latency is taken from.
const SAMPLES: usize = 32;

/// The number of samples that the usual latency is taken from.
const RECENT_SAMPLES: usize = 4;

/// A peer is slow, or has recovered, once most of this many samples say so.
const MEDIAN_SAMPLES: usize = 5;
const MAJORITY_OF_SAMPLES: usize = MEDIAN_SAMPLES / 2 + 1;

/// Those samples are at least this far apart, so that a short burst or a few slow syncs make no peer slow.
const MEDIAN_SPACING: Duration = Duration::from_millis(50);

/// The tail latency assumed for a peer without samples.
const UNTIMED_TAIL: Duration = Duration::from_millis(10);

/// A peer's [peak](Pace::peak) is forgotten after this many samples.
const PEAK_SAMPLES: u32 = 128;

/// A single request must wait this much longer to make its peer count as slow.
const HICCUP: Duration = Duration::from_millis(20);

/// The next trial is due after this many times the latency, so trials take about one percent of the time.
const TRIAL_FACTOR: u32 = 100;

/// The same after a single slow sample.
const OUTLIER_TRIAL_FACTOR: u32 = 10;

const TRIAL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// A distant replica gets this many round trips to respond: one to reach it, three for a conditional write that has to
/// read first, and one to spare.
pub const ROUND_TRIPS_MAX: u32 = 5;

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

    /// Records a response, with its error code if it has one. A timeout is as bad as no response: a node that has resumed
    /// from a pause reports one for every request, for a second.
    pub fn on_response(&mut self, code: Option<Code>, now: Moment) {
        planted!(TimeoutsEndStalls => return self.end());
        if code == Some(Code::Timeout) { self.begin(now) } else { self.end() }
    }

    /// Records that the peer works. If its response was late, it now counts as [slow](Pace::is_slow) instead.
    pub fn end(&mut self) {
        *self = Stall::default();
    }

    #[must_use]
    pub fn is_active(self, now: Moment) -> bool {
        now < self.until
    }
}

/// How long a peer takes, for comparing it with others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    /// Zero if the peer has not been timed.
    pub expected: Duration,
    /// The highest expected time after any recent sample.
    pub peak: Duration,
    /// Whether the estimate is old. A slow peer then gets one request, a *trial*, to show whether it has recovered.
    pub is_due_for_trial: bool,
}

impl Pace {
    /// Whether the peer is *slow*: it has taken over twice as long as the `fastest` one plus a `margin` for noise, and has
    /// not nearly caught up since. A node that is short of CPU speeds up as soon as it is bypassed, so being no longer slow is
    /// not enough. The time that its `distance` explains does not count.
    #[must_use]
    pub fn is_slow(self, fastest: Duration, distance: Duration, margin: Duration) -> bool {
        planted!(SlowNodesUnnoticed => return false);
        let [expected, peak] = [self.expected, self.peak].map(|time| time.saturating_sub(distance));
        let has_caught_up = expected.saturating_sub(fastest) <= fastest / 4;
        !has_caught_up && expected.max(peak) > fastest.saturating_mul(2).saturating_add(margin)
    }
}

/// How a response time counts towards a peer's [pace](Pace).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sample {
    Ordinary,
    /// A refusal skips most of the work, so it does not make a fast peer look faster.
    Refusal,
    /// Nothing, because the other peers get no such requests.
    Incomparable,
}

/// A peer's recent response times for one kind of request.
///
/// One request is timed at a time, as in TCP. Requests travel in batches, so if all were sampled, a single batch would
/// fill the window.
#[derive(Clone, Debug, Default)]
pub struct Latency {
    /// In microseconds, newest first.
    samples: [u32; SAMPLES],
    count: usize,
    tail: u32,
    median: Median,
    /// The median, or the newest sample if it is as long as a stall.
    typical: u32,
    peak: u32,
    samples_since_peak: u32,
    trial_at: Moment,
    timed: Option<Timed>,
    answered_at: Moment,
}

/// The request that is being timed. Its response counts even if it comes too late to be used.
#[derive(Clone, Copy, Debug)]
struct Timed {
    id: u64,
    sent: Moment,
    /// Earlier than `sent` if the request has replaced an unanswered one.
    waiting_since: Moment,
}

/// The median of the last few samples that are [`MEDIAN_SPACING`] apart.
#[derive(Clone, Copy, Debug, Default)]
struct Median {
    samples: [u32; MEDIAN_SAMPLES],
    count: usize,
    next_at: Moment,
}

impl Median {
    fn add(&mut self, sample: u32, now: Moment) {
        if now >= self.next_at {
            self.samples.rotate_right(1);
            self.samples[0] = sample;
            self.count = MEDIAN_SAMPLES.min(self.count + 1);
            self.next_at = now + MEDIAN_SPACING;
        }
    }

    /// Needs one sample. Missing ones count as equal to the fastest.
    fn get(mut self) -> u32 {
        *self.samples[..self.count].select_nth_unstable(self.count.saturating_sub(MAJORITY_OF_SAMPLES)).1
    }
}

impl Latency {
    /// Times a request, unless another is being timed.
    pub fn on_sent(&mut self, id: u64, now: Moment) {
        if !self.is_timing(now) {
            let waiting_since = self.timed.map_or(now, |timed| timed.waiting_since);
            self.timed = Some(Timed { id, sent: now, waiting_since });
        }
    }

    fn is_timing(&self, now: Moment) -> bool {
        self.timed.is_some_and(|timed| now.since(timed.sent) < STALL_EXPIRES_AFTER)
    }

    /// Returns whether this request was being timed, and takes a sample if so.
    pub fn on_response(&mut self, id: u64, sample: Sample, now: Moment) -> bool {
        let Some(Timed { sent, .. }) = self.timed.take_if(|timed| timed.id == id) else { return false };
        let least =
            if sample == Sample::Refusal { micros(self.typical).min(UNTIMED_TAIL) } else { Duration::ZERO };
        self.add_sample(now.since(sent).max(least), sample != Sample::Incomparable, now);
        true
    }

    /// Records that the peer has completed a request, so that it is not [stalled](Stall).
    pub fn on_progress(&mut self, now: Moment) {
        self.answered_at = now;
    }

    /// Adds a sample.
    pub fn record(&mut self, sent: Moment, now: Moment) {
        // A request that has been overtaken may be lost.
        self.timed.take_if(|timed| timed.sent <= sent);
        self.add_sample(now.since(sent), true, now);
    }

    fn add_sample(&mut self, took: Duration, is_comparable: bool, now: Moment) {
        let sample = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        self.samples.rotate_right(1);
        self.samples[0] = sample;
        self.count = SAMPLES.min(self.count + 1);
        let mut samples = self.samples;
        self.tail = *samples[..self.count].select_nth_unstable(self.count.saturating_sub(2)).1;
        if !is_comparable {
            return;
        }
        self.median.add(sample, now);
        let median = self.median.get();
        self.typical = if took > Stall::limit(micros(median) * 2) { sample } else { median };
        // The first samples may come from cold caches or a single burst, so the next trial stays due.
        if self.median.count >= MAJORITY_OF_SAMPLES {
            let pause = (micros(median) * TRIAL_FACTOR).max(took * OUTLIER_TRIAL_FACTOR);
            self.trial_at = now + pause.min(TRIAL_INTERVAL_MAX);
            self.samples_since_peak += 1;
            if self.typical >= self.peak || self.samples_since_peak >= PEAK_SAMPLES {
                (self.peak, self.samples_since_peak) = (self.typical, 0);
            }
        }
    }

    /// How long the timed request has been waiting.
    #[must_use]
    pub fn waited(&self, now: Moment) -> Duration {
        self.timed.map_or(Duration::ZERO, |timed| now.since(timed.waiting_since))
    }

    #[must_use]
    pub fn pace(&self, now: Moment) -> Pace {
        Pace {
            expected: micros(self.typical).max(self.waited(now).saturating_sub(HICCUP)),
            peak: micros(self.peak),
            is_due_for_trial: now >= self.trial_at && !self.is_timing(now),
        }
    }

    /// The fastest of the last few samples, which a handshake or a retransmission does not raise.
    #[must_use]
    pub fn usual(&self) -> Option<Duration> {
        self.samples[..self.count.min(RECENT_SAMPLES)].iter().copied().min().map(micros)
    }

    /// The second slowest sample, which is about the 95th percentile.
    #[must_use]
    pub fn tail(&self) -> Duration {
        if self.count > 0 { micros(self.tail) } else { UNTIMED_TAIL }
    }

    /// When to send a hedged request (Dean and Barroso, *The Tail at Scale*, 2013). Hedging at the tail
    /// latency itself would duplicate one request in twenty, mostly just before its reply arrives.
    #[must_use]
    pub fn late_after(&self) -> Duration {
        self.tail() * 2
    }

    /// Since when a request that was sent at `sent` has seen no progress.
    #[must_use]
    pub fn silent_since(&self, sent: Moment) -> Moment {
        sent.max(self.answered_at)
    }
}

fn micros(sample: u32) -> Duration {
    Duration::from_micros(sample.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Moment = Moment(100_000_000);

    fn millis(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn timed(samples: &[u64]) -> Latency {
        let (mut latency, mut now) = (Latency::default(), NOW - MEDIAN_SPACING * samples.len() as u32);
        for sample in samples {
            now = now + MEDIAN_SPACING;
            latency.record(now - millis(*sample), now);
        }
        latency
    }

    fn estimates(samples: &[u64]) -> Option<(u128, u128)> {
        Some((timed(samples).usual()?.as_millis(), timed(samples).tail().as_millis()))
    }

    #[test]
    fn peer_is_slow_after_three_slow_samples_or_a_stall_and_needs_three_to_recover() {
        let is_slow =
            |samples: &[u64]| timed(samples).pace(NOW).is_slow(millis(2), Duration::ZERO, millis(3));
        assert!(!is_slow(&[2, 2, 2, 30, 30]) && is_slow(&[2, 2, 30, 30, 30]));
        assert!(is_slow(&[2, 2, 2, 900]) && !is_slow(&[2, 2, 2, 900, 2]));
        assert!(is_slow(&[30, 30, 30, 2, 2]) && !is_slow(&[30, 30, 30, 2, 2, 2]));
    }

    #[test]
    fn peak_ignores_the_first_samples_and_is_forgotten() {
        let peak = |parts: &[&[u64]]| timed(&parts.concat()).pace(NOW).peak.as_millis();
        assert_eq!(peak(&[&[50; 2], &[2; 5]]), 2);
        assert_eq!([9, 140].map(|count| peak(&[&[30; 3], &vec![2; count]])), [30, 2]);
    }

    #[test]
    fn two_slow_first_samples_do_not_rule_out_a_peer() {
        assert!(timed(&[900]).pace(NOW).is_due_for_trial && timed(&[900, 30]).pace(NOW).is_due_for_trial);
        assert_eq!(timed(&[900, 30, 2]).pace(NOW).expected, millis(2));
    }

    #[test]
    fn slow_samples_count_only_if_they_last() {
        let expected_after = |count| {
            let mut latency = timed(&[2; 5]);
            (0..count).for_each(|step| latency.record(NOW + millis(10 * step), NOW + millis(10 * step + 10)));
            latency.pace(NOW).expected
        };
        assert_eq!([14, 15].map(expected_after), [2, 10].map(millis));
    }

    #[test]
    fn single_sample_of_a_distant_peer_counts_only_if_it_is_a_stall() {
        let expected = |newest| timed(&[120, 120, 120, newest]).pace(NOW).expected;
        assert_eq!([230, 400].map(expected), [120, 400].map(millis));
    }

    #[test]
    fn slow_or_silent_peer_gets_one_trial_at_a_time() {
        let (mut latency, due) = (timed(&[30; 3]), NOW + millis(3_000));
        assert!(!latency.pace(due - millis(1)).is_due_for_trial);
        for (id, now) in [(1, due), (2, due + STALL_EXPIRES_AFTER)] {
            assert!(latency.pace(now).is_due_for_trial);
            latency.on_sent(id, now);
            assert!(!latency.pace(now).is_due_for_trial);
        }
        assert_eq!(latency.waited(due + STALL_EXPIRES_AFTER), STALL_EXPIRES_AFTER);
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
