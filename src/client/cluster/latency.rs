//! Tracks how far away one node is and how fast it responds, for routing and hedging.

use std::time::Duration;

use starling_core::latency::Latency;
use starling_core::time::Moment;
use starling_core::wire::client::{Level, Request, Write};
use starling_core::wire::frame::LARGE_BYTES;

/// An unanswered request stops counting against its node after this long, so that the node is tried again.
const UNANSWERED_MAX: Duration = Duration::from_secs(3);

/// A response time counts against its node for this many times its own length. Trying a slow node again
/// therefore costs about one percent of the client's time.
const VALID_FOR_FACTOR: u32 = 100;

const VALID_FOR_MAX: Duration = Duration::from_secs(10);

/// How much a handshake on a busy machine can overstate the round trip.
const HANDSHAKE_ERROR: Duration = Duration::from_millis(25);

/// A measured distance is reliable after this many round trips with requests.
const ROUND_TRIPS_TO_CONFIRM: u32 = 32;

/// The network round trip to a node.
///
/// A node that seems far away gets no requests, so a first measurement that is too high would never be
/// corrected. A node that is probably near therefore gets the benefit of the doubt at first.
#[derive(Debug)]
pub(crate) struct Distance {
    pub(crate) measured: Duration,
    round_trips_left: u32,
}

impl Distance {
    pub(crate) fn new(measured: Duration, is_probably_near: bool) -> Distance {
        Distance { measured, round_trips_left: if is_probably_near { ROUND_TRIPS_TO_CONFIRM } else { 0 } }
    }

    pub(crate) fn on_round_trip(&mut self) {
        self.round_trips_left = self.round_trips_left.saturating_sub(1);
    }

    pub(crate) fn get(&self) -> Duration {
        if self.round_trips_left > 0 { self.measured.saturating_sub(HANDSHAKE_ERROR) } else { self.measured }
    }
}

/// Requests of one kind need the same round trips between nodes, so their response times are comparable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    DirectRead,
    Read(Level),
    Write(Level),
    ConditionalWrite,
    /// Its time depends on its size, so other requests say nothing about it.
    LargeWrite,
    /// These requests are not timed.
    Other,
}

impl RequestKind {
    pub(crate) fn of(request: &Request) -> RequestKind {
        match request {
            Request::DirectRead(_) => RequestKind::DirectRead,
            Request::Read(read) => RequestKind::Read(read.r),
            Request::Write(write) => RequestKind::of_write(write),
            _ => RequestKind::Other,
        }
    }

    pub(crate) fn of_write(write: &Write) -> RequestKind {
        match &write.mutation {
            mutation if mutation.value_bytes() > LARGE_BYTES => RequestKind::LargeWrite,
            mutation if mutation.is_conditional() => RequestKind::ConditionalWrite,
            _ => RequestKind::Write(write.w),
        }
    }
}

/// One node's response times, by kind of request.
#[derive(Debug, Default)]
pub(crate) struct ResponseTimes(Vec<Timing>);

#[derive(Debug)]
struct Timing {
    kind: RequestKind,
    latency: Latency,
    /// Until when routing believes the usual latency.
    valid_until: Moment,
    /// The request that is being timed, and when it was sent. Its response counts even if a hedged request
    /// has won by then.
    timed: Option<(u64, Moment)>,
    /// When the last response arrived.
    answered_at: Moment,
}

impl Timing {
    fn waited(&self, now: Moment) -> Option<Duration> {
        self.timed.map(|(_, sent)| now.since(sent)).filter(|waited| *waited < UNANSWERED_MAX)
    }
}

impl ResponseTimes {
    /// Times a request, unless another of its kind is being timed.
    pub(crate) fn on_sent(&mut self, kind: RequestKind, id: u64, now: Moment) {
        let timed = Some((id, now));
        match self.0.iter_mut().find(|timing| timing.kind == kind) {
            Some(timing) if timing.waited(now).is_none() => timing.timed = timed,
            None if kind != RequestKind::Other => {
                self.0.push(Timing {
                    kind,
                    latency: Latency::default(),
                    valid_until: now,
                    timed,
                    answered_at: now,
                });
            }
            _ => {}
        }
    }

    /// `kind` is `None` if the response is no sign of progress, because the request has failed or was abandoned.
    pub(crate) fn on_response(&mut self, id: u64, kind: Option<RequestKind>, now: Moment) {
        for timing in &mut self.0 {
            if kind == Some(timing.kind) {
                timing.answered_at = now;
            }
            if let Some((_, sent)) = timing.timed.take_if(|(timed, _)| *timed == id) {
                timing.latency.record(now.since(sent));
                timing.valid_until = now + VALID_FOR_MAX.min(now.since(sent) * VALID_FOR_FACTOR);
            }
        }
    }

    /// How long a request will probably take; zero without recent evidence.
    pub(crate) fn expected(&self, kind: RequestKind, now: Moment) -> Duration {
        let Some(timing) = self.of(kind) else { return Duration::ZERO };
        let usual = timing.latency.usual().filter(|_| now < timing.valid_until);
        usual.max(timing.waited(now)).unwrap_or_default()
    }

    /// When a response counts as late. A small request of a kind without samples is judged by the slowest kind.
    pub(crate) fn late_after(&self, kind: RequestKind) -> Option<Duration> {
        let late_after = |timing: &Timing| timing.latency.late_after();
        let slowest =
            || self.0.iter().filter_map(late_after).max().filter(|_| kind != RequestKind::LargeWrite);
        self.of(kind).and_then(late_after).or_else(slowest)
    }

    /// When the node last responded to a request of this kind.
    pub(crate) fn answered_at(&self, kind: RequestKind) -> Moment {
        self.of(kind).map_or(Moment::default(), |timing| timing.answered_at)
    }

    fn of(&self, kind: RequestKind) -> Option<&Timing> {
        self.0.iter().find(|timing| timing.kind == kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: RequestKind = RequestKind::Read(Level::One);
    const MAJORITY: RequestKind = RequestKind::Read(Level::Majority);

    fn millis(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn slow_handshake_counts_against_a_nearby_node_only_once_requests_confirm_it() {
        assert_eq!(Distance::new(millis(5), false).get(), millis(5));
        let mut distance = Distance::new(millis(5), true);
        assert_eq!(distance.get(), Duration::ZERO);
        (0..ROUND_TRIPS_TO_CONFIRM).for_each(|_| distance.on_round_trip());
        assert_eq!(distance.get(), millis(5));
    }

    #[test]
    fn each_kind_of_request_has_its_own_estimate() {
        let (mut times, start) = (ResponseTimes::default(), Moment(0));
        assert_eq!(times.late_after(LOCAL), None);
        times.on_sent(MAJORITY, 1, start);
        times.on_sent(LOCAL, 2, start);
        times.on_response(2, None, start + millis(1));
        times.on_response(1, None, start + millis(40));
        let late_after = [LOCAL, MAJORITY, RequestKind::DirectRead].map(|kind| times.late_after(kind));
        assert_eq!(late_after, [2, 80, 80].map(millis).map(Some));
    }

    #[test]
    fn slow_or_missing_response_counts_only_for_a_while() {
        let (mut times, start) = (ResponseTimes::default(), Moment(0));
        times.on_sent(MAJORITY, 1, start);
        times.on_sent(MAJORITY, 2, start + millis(20));
        assert_eq!(times.expected(MAJORITY, start + millis(30)), millis(30));
        assert_eq!(times.expected(MAJORITY, start + UNANSWERED_MAX), Duration::ZERO);
        times.on_response(1, None, start + millis(40));
        assert_eq!(times.expected(MAJORITY, start + millis(4_000)), millis(40));
        assert_eq!(times.expected(MAJORITY, start + millis(4_040)), Duration::ZERO);
    }
}
