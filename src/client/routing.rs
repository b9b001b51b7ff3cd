//! Chooses the node for the next attempt.

use std::time::{Duration, Instant};

use smallvec::SmallVec;

use crate::protocol::id::NodeId;
use crate::protocol::rng::Rng;

/// How well this client can reach a node, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reachability {
    /// Connected and answering, or not tried so far.
    Good,
    /// Connected but silent for a while, or reported as unreachable by the node that sent the topology.
    Doubtful,
    /// The last dial failed.
    Down,
}

/// A node that might take a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) node: NodeId,
    /// Whether it owns the key. Other nodes forward the request to an owner, which costs a hop.
    pub(super) is_owner: bool,
    pub(super) reachability: Reachability,
    /// Whether there is a connection to it.
    pub(super) is_connected: bool,
    /// Whether other requests are about to be sent to it.
    pub(super) has_open_batch: bool,
    /// How many requests of this client it has not answered yet.
    pub(super) pending: usize,
    /// How many it has [just refused](Refusals).
    pub(super) refused: usize,
    /// How many attempts of this operation went to it.
    pub(super) attempts: u32,
}

/// The latest refusals of a node. They count like pending requests, or the node that refuses quickest would seem the least busy.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Refusals {
    count: usize,
    last: Option<Instant>,
}

impl Refusals {
    /// They are forgotten when there was none for this long.
    const FORGOTTEN_AFTER: Duration = Duration::from_millis(200);

    pub(super) fn add(&mut self, now: Instant) {
        *self = Refusals { count: self.count(now) + 1, last: Some(now) };
    }

    pub(super) fn count(&self, now: Instant) -> usize {
        self.last.filter(|last| now - *last < Refusals::FORGOTTEN_AFTER).map_or(0, |_| self.count)
    }
}

/// A node that is no owner is chosen only after every owner had this many attempts: it can only forward the request
/// to the same owners, which helps if it reaches them and this client does not.
const NON_OWNER_HANDICAP: u32 = 3;

/// A node that is [`Down`](Reachability::Down) is chosen only after all others had this many attempts.
const DOWN_HANDICAP: u32 = 6;

/// A batch attracts this many requests in any case: smaller ones cost more than they gain by running in parallel.
const BATCH_REQUESTS_MIN: usize = 8;

/// The node for the next attempt. The order is: fewest attempts (plus handicaps), then best reachability. Among equal
/// owners it is the first one if `is_first_best`, or else a random one of those with the fewest pending requests. Among equal
/// other nodes those with a connection come first, so that a client does not end up with a connection to every node of a large
/// cluster.
///
/// Requests that are made together follow the first of them: they share datagrams, wake-ups and syncs on every hop. That ends at
/// half of the client's `running` operations. A single batch would keep one process busy at a time, while all others wait.
pub(super) fn choose(
    candidates: &[Candidate],
    is_first_best: bool,
    running: usize,
    rng: &mut Rng,
) -> Option<NodeId> {
    let pending_max = running.div_ceil(2).max(BATCH_REQUESTS_MIN);
    let rank = |candidate: &Candidate| {
        let non_owner = if candidate.is_owner { 0 } else { NON_OWNER_HANDICAP };
        let down = if candidate.reachability == Reachability::Down { DOWN_HANDICAP } else { 0 };
        let needs_connection = !candidate.is_owner && !candidate.is_connected;
        let joins_batch = candidate.has_open_batch && candidate.pending < pending_max;
        let load = (!is_first_best && !joins_batch).then_some(candidate.pending + candidate.refused);
        (candidate.attempts + non_owner + down, candidate.reachability, needs_connection, load)
    };
    let best = candidates.iter().map(rank).min()?;
    let equals: SmallVec<[NodeId; 4]> = candidates
        .iter()
        .filter(|candidate| rank(candidate) == best)
        .map(|candidate| candidate.node)
        .collect();
    if is_first_best { equals.first().copied() } else { rng.pick(&equals).copied() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::Reachability::{Doubtful, Down, Good};
    use super::*;

    fn candidate(node: u64, is_owner: bool, reachability: Reachability, attempts: u32) -> Candidate {
        Candidate {
            node: NodeId(node),
            is_owner,
            reachability,
            is_connected: false,
            has_open_batch: false,
            pending: 0,
            refused: 0,
            attempts,
        }
    }

    /// All nodes that 200 choices among `candidates` hit.
    fn chosen(candidates: &[Candidate]) -> BTreeSet<u64> {
        let mut rng = Rng::from_number(3);
        (0..200).filter_map(|_| choose(candidates, false, 64, &mut rng)).map(|node| node.0).collect()
    }

    #[test]
    fn load_is_spread_over_the_owners_with_the_best_reachability() {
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
    fn non_owners_are_chosen_after_failed_owners_and_unreachable_nodes_last() {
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
    fn first_owner_that_can_be_reached_is_chosen_if_asked_for() {
        let all = [candidate(1, true, Doubtful, 0), candidate(2, true, Good, 0), candidate(3, true, Good, 0)];
        let mut rng = Rng::from_number(3);
        assert!((0..200).all(|_| choose(&all, true, 64, &mut rng) == Some(NodeId(2))));
    }

    #[test]
    fn request_joins_a_batch_unless_another_owner_is_better() {
        let mut all =
            [candidate(1, true, Good, 0), candidate(2, true, Good, 0), candidate(3, true, Doubtful, 0)];
        all[2].has_open_batch = true;
        assert_eq!(chosen(&all), [1, 2].into());
        all[1].has_open_batch = true;
        assert_eq!(chosen(&all), [2].into());
        assert_eq!(choose(&all, true, 64, &mut Rng::from_number(3)), Some(NodeId(1)));
    }

    #[test]
    fn least_busy_owner_is_chosen_once_a_batch_has_half_of_all_operations() {
        let mut all = [1, 2, 3].map(|node| candidate(node, true, Good, 0));
        (all[0].has_open_batch, all[0].pending, all[1].pending) = (true, 31, 1);
        assert_eq!(chosen(&all), [1].into());
        all[0].pending = 32;
        assert_eq!(chosen(&all), [3].into());
        assert_eq!(choose(&all, true, 64, &mut Rng::from_number(3)), Some(NodeId(1)));
    }

    #[test]
    fn owner_that_refuses_at_once_counts_as_busy_for_a_while() {
        let (mut refusals, now) = (Refusals::default(), super::super::clock::now());
        (0..6).for_each(|_| refusals.add(now));
        let busy = Candidate { pending: 5, ..candidate(1, true, Good, 0) };
        let chosen_at =
            |now| chosen(&[busy, Candidate { refused: refusals.count(now), ..candidate(2, true, Good, 0) }]);
        assert_eq!(chosen_at(now), [1].into());
        assert_eq!(chosen_at(now + Refusals::FORGOTTEN_AFTER), [2].into());
    }

    #[test]
    fn connected_non_owners_are_preferred() {
        let mut nodes: Vec<Candidate> = (1..=9).map(|node| candidate(node, false, Good, 0)).collect();
        nodes[3].is_connected = true;
        nodes[6].is_connected = true;
        assert_eq!(chosen(&nodes), [4, 7].into());
    }
}
