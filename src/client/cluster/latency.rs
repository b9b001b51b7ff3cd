//! Tracks how far away one node is and how fast it responds, for routing and hedging.

use std::time::Duration;

use starling_core::latency::{Latency, Pace, ROUND_TRIPS_MAX, Sample, Stall};
use starling_core::time::Moment;
use starling_core::wire::client::{KeyRequest, Level, Mutation, NodeRequest, RangeRequest, Request, Write};
use starling_core::wire::frame::LARGE_BYTES;

/// How much a handshake on a busy machine can overstate the round trip.
const HANDSHAKE_ERROR: Duration = Duration::from_millis(25);

/// A measured distance is reliable after this many round trips with requests.
const ROUND_TRIPS_TO_CONFIRM: u32 = 32;

/// A page of a listing is large if it may have more keys than this.
const SMALL_PAGE_KEYS_MAX: u32 = 100;

/// A trial is overdue once it has been due for this long.
const TRIAL_OVERDUE_AFTER: Duration = Duration::from_secs(5);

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
    /// The read of an atomic update.
    Fetch,
    Listing {
        r: Level,
        is_large: bool,
    },
    /// Its time depends on its size, so other requests say nothing about it.
    LargeWrite,
    /// These requests are not timed.
    Other,
}

impl RequestKind {
    pub(crate) fn of(request: &Request) -> RequestKind {
        match request {
            Request::Node(NodeRequest::DirectRead(_)) => RequestKind::DirectRead,
            Request::Key(KeyRequest::Read(read)) => RequestKind::Read(read.r),
            Request::Key(KeyRequest::Write(write)) => RequestKind::of_write(write),
            Request::Range(RangeRequest::ListKeys(list) | RangeRequest::ListAvailable(list)) => {
                RequestKind::Listing { r: list.r, is_large: list.keys_max > SMALL_PAGE_KEYS_MAX }
            }
            _ => RequestKind::Other,
        }
    }

    pub(crate) fn of_write(write: &Write) -> RequestKind {
        match &write.mutation {
            mutation if mutation.value_bytes() > LARGE_BYTES => RequestKind::LargeWrite,
            // Its time depends on other transactions.
            Mutation::Step(step) if step.waits() => RequestKind::Other,
            Mutation::Fetch => RequestKind::Fetch,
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
    answered_through: Moment,
}

impl Timing {
    fn new(kind: RequestKind) -> Timing {
        Timing { kind, latency: Latency::default(), answered_through: Moment::default() }
    }

    fn late_after(&self) -> Option<Duration> {
        self.latency.usual().map(|_| self.latency.late_after())
    }
}

/// How a node responds to one kind of request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Responses {
    pub(crate) pace: Pace,
    /// See [`TRIAL_OVERDUE_AFTER`].
    pub(crate) is_trial_overdue: bool,
    /// When a response counts as late. A small request of a kind without samples is judged by the slowest kind.
    pub(crate) late_after: Option<Duration>,
    /// When the newest request that the node has completed was sent.
    pub(crate) answered_through: Moment,
}

impl ResponseTimes {
    pub(crate) fn on_sent(&mut self, kind: RequestKind, id: u64, now: Moment) {
        if kind != RequestKind::Other && self.of(kind).is_none() {
            self.0.push(Timing::new(kind));
        }
        self.0
            .iter_mut()
            .filter(|timing| timing.kind == kind)
            .for_each(|timing| timing.latency.on_sent(id, now));
    }

    /// `completed` has the request's kind and when it was sent, unless it has failed or was abandoned.
    pub(crate) fn on_response(
        &mut self,
        id: u64,
        completed: Option<(RequestKind, Moment)>,
        is_refusal: bool,
        now: Moment,
    ) {
        for timing in &mut self.0 {
            timing.latency.on_response(id, if is_refusal { Sample::Refusal } else { Sample::Ordinary }, now);
            if let Some((_, sent)) = completed.filter(|(kind, _)| *kind == timing.kind) {
                timing.latency.on_progress(now);
                timing.answered_through = timing.answered_through.max(sent);
            }
        }
    }

    pub(crate) fn responses(&self, kind: RequestKind, now: Moment) -> Responses {
        let slowest = || self.slowest_late_after().filter(|_| kind != RequestKind::LargeWrite);
        let timing = self.of(kind);
        Responses {
            pace: timing.map(|timing| timing.latency.pace(now)).unwrap_or_default(),
            is_trial_overdue: timing
                .is_some_and(|timing| timing.latency.pace(now - TRIAL_OVERDUE_AFTER).is_due_for_trial),
            late_after: timing.and_then(Timing::late_after).or_else(slowest),
            answered_through: timing.map(|timing| timing.answered_through).unwrap_or_default(),
        }
    }

    /// How long a node at this `distance` may leave requests of a kind unanswered before it is [stalled](Stall).
    /// The first large write has no such limit, so it waits for the client's `patience`.
    pub(crate) fn stall_limit(&self, kind: RequestKind, distance: Duration) -> Duration {
        match (kind, self.of(kind).and_then(Timing::late_after)) {
            (_, Some(late_after)) => Stall::limit(late_after),
            (RequestKind::Other | RequestKind::LargeWrite, None) => Duration::MAX,
            (_, None) => {
                // A first request meets cold caches, so it gets twice as long.
                let first = Stall::limit(Latency::default().late_after()).saturating_mul(2);
                // The kinds that have been timed may need fewer round trips.
                self.slowest_late_after().map_or(first, Stall::limit).max(distance * ROUND_TRIPS_MAX)
            }
        }
    }

    fn slowest_late_after(&self) -> Option<Duration> {
        self.0.iter().filter_map(Timing::late_after).max()
    }

    /// See [`Latency::silent_since`].
    pub(crate) fn silent_since(&self, kind: RequestKind, sent: Moment) -> Moment {
        self.of(kind).map_or(sent, |timing| timing.latency.silent_since(sent))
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
    fn fast_read_does_not_make_the_first_conditional_write_to_a_distant_node_stall() {
        let (mut times, start) = (ResponseTimes::default(), Moment(0));
        times.on_sent(LOCAL, 1, start);
        times.on_response(1, None, false, start + millis(40));
        let limits = [LOCAL, RequestKind::ConditionalWrite].map(|kind| times.stall_limit(kind, millis(40)));
        assert_eq!(limits, [140, 200].map(millis));
    }

    #[test]
    fn each_kind_of_request_has_its_own_estimate() {
        let (mut times, start) = (ResponseTimes::default(), Moment(0));
        assert_eq!(times.responses(LOCAL, start).late_after, None);
        times.on_sent(MAJORITY, 1, start);
        times.on_sent(LOCAL, 2, start);
        times.on_response(2, None, false, start + millis(1));
        times.on_response(1, None, false, start + millis(40));
        let late_after =
            [LOCAL, MAJORITY, RequestKind::DirectRead].map(|kind| times.responses(kind, start).late_after);
        assert_eq!(late_after, [2, 80, 80].map(millis).map(Some));
    }
}
