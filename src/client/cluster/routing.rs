//! Chooses the node for the next attempt. See `docs/design/routing.md`.
//!
//! A response time includes the coordinator's own round trips, and measuring it at a distant node would delay a real
//! request. Response times therefore only rule out slow nodes, such as a nearby one that is stalled or far from its
//! peers. The choice among the rest uses the network round trip, which QUIC measures without any requests.

use std::time::Duration;

use smallvec::SmallVec;
use starling_core::id::NodeId;
use starling_core::latency::{ROUND_TRIPS_MAX, Stall, is_as_near};
use starling_core::rng::Rng;
use starling_core::time::Moment;

use crate::cluster::latency::Responses;

/// How well this client can reach a node, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reachability {
    /// Connected and responding, or not tried yet.
    Good,
    /// The node is connected but [stalled](starling_core::latency::Stall), or dialling it is slow, or the node that sent
    /// the topology cannot reach it.
    Doubtful,
    /// The last dial failed or the connection was lost, and no dial has succeeded since.
    Down,
}

/// A node that could serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    /// Whether the node is a replica of the key. Other nodes have to forward the request, which costs a hop.
    pub(crate) is_replica: bool,
    pub(crate) reachability: Reachability,
    pub(crate) is_connected: bool,
    /// The network round trip to the node, if it is known or can be guessed.
    pub(crate) distance: Option<Duration>,
    /// Whether a long round trip may be normal, because the cluster has several zones.
    pub(crate) may_be_distant: bool,
    pub(crate) responses: Responses,
    /// Whether the node is connected and likely to accept a direct read.
    pub(crate) takes_direct_reads: bool,
    /// The number of this client's requests that the node has not responded to yet.
    pub(crate) pending: usize,
    /// The number of requests that the node has [recently rejected](Refusals).
    pub(crate) refused: usize,
    /// The number of this operation's attempts that went to the node.
    pub(crate) attempts: u32,
}

impl Candidate {
    /// The distance, with unmeasured nodes last.
    fn distance(&self) -> Duration {
        self.distance.unwrap_or(Duration::MAX)
    }
}

/// The nodes that could serve a request: usually the replicas of its key.
pub(crate) type Candidates = SmallVec<[Candidate; 3]>;

/// A node's recent rejections. Routing counts them as pending requests. If it did not, the node that rejects
/// requests fastest would look the least busy.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Refusals {
    count: usize,
    last: Option<Moment>,
}

impl Refusals {
    /// The count resets after this long without a rejection.
    const FORGOTTEN_AFTER: Duration = Duration::from_millis(200);

    pub(crate) fn add(&mut self, now: Moment) {
        *self = Refusals { count: self.count(now) + 1, last: Some(now) };
    }

    pub(crate) fn count(&self, now: Moment) -> usize {
        self.last.filter(|last| now.since(*last) < Refusals::FORGOTTEN_AFTER).map_or(0, |_| self.count)
    }
}

/// A non-replica is chosen only after every replica has had this many attempts. A non-replica can only
/// forward the request to the same replicas, which helps only if it can reach them and this client cannot.
const NON_REPLICA_HANDICAP: u32 = 3;

/// A node that is [`Down`](Reachability::Down) is chosen only after all others have had this many attempts.
const DOWN_HANDICAP: u32 = 6;

/// Under [`Preference::Together`], a replica is preferred until it has this many pending requests.
const TOGETHER_MAX: usize = 64;

/// Keeps fast nodes from counting as slow because of queues and syncs.
const SLOW_MARGIN: Duration = Duration::from_millis(3);

/// Under [`Preference::First`], no replica counts as faster than this, not even an untimed one. A second coordinator
/// preempts the first one's ballots, so a gain of a sync or two is not worth it.
const FIRST_BASELINE_MIN: Duration = Duration::from_millis(3);

/// How to choose between equally good replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preference {
    /// The key's first replica that is not slow, however far away. This is for operations that contend with each other if
    /// different nodes coordinate them for the same key.
    First,
    /// The replica with the fewest pending requests.
    LeastBusy,
    /// A replica that already has requests from this client; otherwise as `LeastBusy`.
    ///
    /// Writes through one coordinator stay batched and share group commits on all replicas. If
    /// the writes were spread over several coordinators, they would split into ever smaller groups.
    Together,
}

impl Preference {
    /// Lower is better.
    fn rank(self, candidate: &Candidate) -> (u8, usize) {
        let Candidate { pending, refused, .. } = *candidate;
        match self {
            Preference::Together if refused == 0 && (1..TOGETHER_MAX).contains(&pending) => {
                (0, TOGETHER_MAX - pending)
            }
            _ => (1, pending + refused),
        }
    }
}

/// The lowest latency among the candidates. A node that is rejecting requests does not count, so requests can
/// leave a site that is cut off or overloaded.
fn lowest(candidates: &[Candidate], latency: impl Fn(&Candidate) -> Duration) -> Duration {
    candidates.iter().filter(|candidate| candidate.refused == 0).map(latency).min().unwrap_or(Duration::MAX)
}

/// Returns a test for whether a node is [slow](starling_core::latency::Pace::is_slow) next to these candidates. For the first replica, the
/// time that the distances between sites explain does not count.
pub(crate) fn slow_among(
    candidates: &[Candidate],
    preference: Preference,
) -> impl Fn(&Candidate) -> bool + use<> {
    let fastest = lowest(candidates, |candidate| candidate.distance().max(candidate.responses.pace.expected));
    let fastest = if preference == Preference::First { fastest.max(FIRST_BASELINE_MIN) } else { fastest };
    let distant =
        candidates.iter().filter(|candidate| candidate.may_be_distant && preference == Preference::First);
    let allowance =
        distant.map(Candidate::distance).max().unwrap_or_default().saturating_mul(ROUND_TRIPS_MAX);
    // A slower node has more requests pending, which would attract further ones.
    let margin = if preference == Preference::Together { SLOW_MARGIN / 3 } else { SLOW_MARGIN };
    move |candidate| candidate.responses.pace.is_slow(fastest, allowance, margin)
}

/// An increment cannot move if its node is still slow, so it serves as a trial only if no other write has.
pub(crate) fn postpone_trials(candidates: &mut [Candidate]) {
    for Candidate { responses, .. } in candidates {
        responses.pace.is_due_for_trial &= responses.is_trial_overdue;
    }
}

/// When an attempt should move away from a slow `node` that keeps responding: once a fast replica would count as
/// stalled. Under a rising load, the others may only seem fast because they have been idle. So unless the attempt
/// `is_trial`, one of them must have completed a later request.
pub(crate) fn overtaken_at(
    replicas: &[Candidate],
    (node, sent): (NodeId, Moment),
    is_trial: bool,
) -> Option<Moment> {
    let is_slow = slow_among(replicas, Preference::First);
    let is_ahead = |replica: &Candidate| replica.responses.answered_through > sent;
    replicas.iter().find(|replica| replica.node == node && is_slow(replica) && !is_ahead(replica))?;
    let rivals = replicas.iter().filter(|replica| !is_slow(replica) && (is_trial || is_ahead(replica)));
    rivals.filter_map(|rival| Some(sent + Stall::limit(rival.responses.late_after?))).min()
}

/// Keeps the candidates with about the shortest network round trip.
pub(crate) fn keep_nearest(candidates: &mut Candidates) {
    let nearest = lowest(candidates, Candidate::distance);
    candidates.retain(|candidate| is_as_near(candidate.distance(), nearest));
}

/// Picks the node for the next attempt. Nodes are ranked first by how many attempts they have had (plus
/// [`NON_REPLICA_HANDICAP`] and [`DOWN_HANDICAP`] where those apply), then by reachability, then by
/// latency, and then by `preference`. Ties are broken at random. Among non-replicas, connected
/// nodes come first, so that a client does not end up connected to every node of a large cluster.
pub(crate) fn choose(candidates: &[Candidate], preference: Preference, rng: &mut Rng) -> Option<NodeId> {
    let rank = |candidate: &Candidate| {
        let non_replica = if candidate.is_replica { 0 } else { NON_REPLICA_HANDICAP };
        let down = if candidate.reachability == Reachability::Down { DOWN_HANDICAP } else { 0 };
        let needs_connection = !candidate.is_replica && !candidate.is_connected;
        (candidate.attempts + non_replica + down, candidate.reachability, needs_connection)
    };
    let best = candidates.iter().map(rank).min()?;
    let mut equals: Candidates =
        candidates.iter().copied().filter(|candidate| rank(candidate) == best).collect();
    let is_slow = slow_among(&equals, preference);
    equals.retain(|candidate| !is_slow(candidate) || candidate.responses.pace.is_due_for_trial);
    if preference == Preference::First {
        return equals.first().map(|candidate| candidate.node);
    }
    keep_nearest(&mut equals);
    let best = equals.iter().map(|candidate| preference.rank(candidate)).min()?;
    equals.retain(|candidate| preference.rank(candidate) == best);
    rng.pick(&equals).map(|candidate| candidate.node)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use starling_core::latency;

    use super::Reachability::{Doubtful, Down, Good};
    use super::*;

    fn candidate(node: u64, is_replica: bool, reachability: Reachability, attempts: u32) -> Candidate {
        Candidate {
            node: NodeId(node),
            is_replica,
            reachability,
            is_connected: false,
            distance: Some(Duration::ZERO),
            may_be_distant: true,
            responses: Responses::default(),
            takes_direct_reads: false,
            pending: 0,
            refused: 0,
            attempts,
        }
    }

    /// Every node that is picked at least once in 200 choices.
    fn chosen(candidates: &[Candidate]) -> BTreeSet<u64> {
        let mut rng = Rng::from_number(3);
        (0..200)
            .filter_map(|_| choose(candidates, Preference::LeastBusy, &mut rng))
            .map(|node| node.0)
            .collect()
    }

    #[test]
    fn load_is_spread_over_the_most_reachable_replicas() {
        let all = [
            candidate(1, true, Good, 0),
            candidate(2, true, Good, 0),
            candidate(3, true, Doubtful, 0),
            candidate(4, false, Good, 0),
            candidate(5, true, Down, 0),
        ];
        assert_eq!(chosen(&all), [1, 2].into());
        assert_eq!(chosen(&all[2..]), [3].into());
        assert_eq!(chosen(&all[3..]), [4].into());
        assert_eq!(chosen(&all[4..]), [5].into());
        assert_eq!(chosen(&[]), [].into());
    }

    #[test]
    fn node_with_fewer_attempts_is_chosen_first() {
        assert_eq!(chosen(&[candidate(1, true, Good, 1), candidate(2, true, Doubtful, 0)]), [2].into());
        assert_eq!(chosen(&[candidate(1, true, Good, 2), candidate(2, true, Good, 1)]), [2].into());
    }

    #[test]
    fn non_replicas_rank_after_failed_replicas_and_unreachable_nodes_rank_last() {
        let chosen_after = |attempts| {
            chosen(&[
                candidate(1, true, Doubtful, attempts),
                candidate(2, false, Good, 0),
                candidate(3, true, Down, 0),
            ])
        };
        assert_eq!(chosen_after(2), [1].into());
        assert_eq!(chosen_after(4), [2].into());
        let exhausted =
            [candidate(1, true, Good, 7), candidate(2, false, Good, 4), candidate(3, true, Down, 0)];
        assert_eq!(chosen(&exhausted), [3].into());
    }

    #[test]
    fn first_reachable_replica_is_chosen_on_request() {
        let all = [candidate(1, true, Doubtful, 0), candidate(2, true, Good, 0), candidate(3, true, Good, 0)];
        let mut rng = Rng::from_number(3);
        assert!((0..200).all(|_| choose(&all, Preference::First, &mut rng) == Some(NodeId(2))));
    }

    #[test]
    fn least_busy_replica_is_chosen() {
        let mut all = [1, 2, 3].map(|node| candidate(node, true, Good, 0));
        (all[0].pending, all[1].pending) = (31, 1);
        assert_eq!(chosen(&all), [3].into());
        assert_eq!(choose(&all, Preference::First, &mut Rng::from_number(3)), Some(NodeId(1)));
    }

    #[test]
    fn writes_stick_to_a_replica_until_it_is_full_slow_or_rejecting() {
        let busy = |node, pending| Candidate { pending, ..candidate(node, true, Good, 0) };
        let chosen = |first| {
            let all = [first, busy(2, 1), candidate(3, true, Good, 0)];
            choose(&all, Preference::Together, &mut Rng::from_number(3)).unwrap().0
        };
        assert_eq!([chosen(busy(1, TOGETHER_MAX - 1)), chosen(busy(1, TOGETHER_MAX))], [1, 2]);
        assert_eq!(chosen(Candidate { responses: at(1, 0, 40).responses, ..busy(1, 9) }), 2);
        assert_eq!(chosen(Candidate { refused: 1, ..busy(1, 9) }), 2);
    }

    #[test]
    fn replica_that_rejects_immediately_counts_as_busy_for_a_while() {
        let (mut refusals, now) = (Refusals::default(), Moment(0));
        (0..6).for_each(|_| refusals.add(now));
        let busy = Candidate { pending: 5, ..candidate(1, true, Good, 0) };
        let chosen_at =
            |now| chosen(&[busy, Candidate { refused: refusals.count(now), ..candidate(2, true, Good, 0) }]);
        assert_eq!(chosen_at(now), [1].into());
        assert_eq!(chosen_at(now + Refusals::FORGOTTEN_AFTER), [2].into());
    }

    /// A replica with this distance and response time, in milliseconds.
    fn at(node: u64, distance: u64, response_time: u64) -> Candidate {
        let [distance, response_time] = [distance, response_time].map(Duration::from_millis);
        let pace = latency::Pace { expected: response_time, ..Default::default() };
        let responses = Responses { pace, late_after: Some(response_time * 2), ..Responses::default() };
        Candidate { distance: Some(distance), responses, ..candidate(node, true, Good, 0) }
    }

    #[test]
    fn nearest_replicas_share_the_load_however_idle_the_others_are() {
        assert_eq!(
            chosen(&[at(1, 40, 0), at(2, 5, 0), Candidate { pending: 99, ..at(3, 0, 7) }]),
            [3].into()
        );
        assert_eq!(chosen(&[at(1, 40, 0), at(2, 100, 0), at(3, 0, 42)]), [3].into());
        assert_eq!(chosen(&[at(1, 0, 3), at(2, 1, 9), at(3, 5, 0)]), [1, 2].into());
        assert_eq!(chosen(&[at(1, 40, 0), Candidate { distance: None, ..at(2, 0, 0) }]), [1].into());
    }

    #[test]
    fn next_site_takes_over_from_a_slow_or_rejecting_replica() {
        for local in [at(1, 0, 100), Candidate { refused: 1, ..at(1, 0, 0) }] {
            assert_eq!(chosen(&[local, at(2, 40, 0), at(3, 5, 0)]), [3].into());
        }
    }

    #[test]
    fn first_replica_may_be_distant_but_gets_only_trials_while_it_is_slow() {
        let chosen =
            |first| choose(&[first, at(2, 0, 5)], Preference::First, &mut Rng::from_number(3)).unwrap().0;
        assert_eq!([chosen(at(1, 100, 180)), chosen(at(1, 0, 180))], [1, 2]);
        let mut slow = Candidate { may_be_distant: false, ..at(1, 100, 180) };
        assert_eq!(chosen(slow), 2);
        slow.responses.pace.is_due_for_trial = true;
        assert_eq!(chosen(slow), 1);
    }

    #[test]
    fn slow_node_recovers_only_when_it_has_nearly_caught_up() {
        let chosen_at = |response_time, peak| {
            let mut node = at(1, 0, response_time);
            node.responses.pace.peak = Duration::from_millis(peak);
            chosen(&[node, at(2, 0, 4)]).contains(&1)
        };
        assert_eq!([chosen_at(8, 8), chosen_at(8, 30), chosen_at(5, 30)], [true, false, true]);
    }

    #[test]
    fn attempt_leaves_a_slow_node_if_it_is_a_trial_or_has_been_overtaken() {
        let (mut replicas, attempt) = ([at(1, 0, 800), at(2, 0, 5)], (NodeId(1), Moment(1)));
        let soon = Some(attempt.1 + latency::STALLED_AFTER_MIN);
        assert_eq!([false, true].map(|is_trial| overtaken_at(&replicas, attempt, is_trial)), [None, soon]);
        replicas[1].responses.answered_through = Moment(2);
        assert_eq!(overtaken_at(&replicas, attempt, false), soon);
        replicas[0].responses.answered_through = Moment(2);
        assert_eq!(overtaken_at(&replicas, attempt, false), None);
    }

    #[test]
    fn connected_non_replicas_are_preferred() {
        let mut nodes: Vec<Candidate> = (1..=9).map(|node| candidate(node, false, Good, 0)).collect();
        nodes[3].is_connected = true;
        nodes[6].is_connected = true;
        assert_eq!(chosen(&nodes), [4, 7].into());
    }
}
