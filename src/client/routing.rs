//! Chooses the node for the next attempt.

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
    /// How many attempts of this operation went to it.
    pub(super) attempts: u32,
}

/// A node that is no owner is chosen only after every owner had this many attempts: it can only forward the request
/// to the same owners, which helps if it reaches them and this client does not.
const NON_OWNER_HANDICAP: u32 = 3;

/// A node that is [`Down`](Reachability::Down) is chosen only after all others had this many attempts.
const DOWN_HANDICAP: u32 = 6;

/// The node for the next attempt. The order is: fewest attempts (plus handicaps), then best reachability. Among equal
/// owners the choice is random, which spreads the load, or the first one if `is_first_best`. Among equal other nodes those
/// with a connection come first, so that a client does not end up with a connection to every node of a large cluster.
///
/// Requests that are made together follow the first of them: they share datagrams, wake-ups and syncs on every hop.
pub(super) fn choose(candidates: &[Candidate], is_first_best: bool, rng: &mut Rng) -> Option<NodeId> {
    let rank = |candidate: &Candidate| {
        let non_owner = if candidate.is_owner { 0 } else { NON_OWNER_HANDICAP };
        let down = if candidate.reachability == Reachability::Down { DOWN_HANDICAP } else { 0 };
        let needs_connection = !candidate.is_owner && !candidate.is_connected;
        let travels_alone = !is_first_best && !candidate.has_open_batch;
        (candidate.attempts + non_owner + down, candidate.reachability, needs_connection, travels_alone)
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
            attempts,
        }
    }

    /// All nodes that 200 choices among `candidates` hit.
    fn chosen(candidates: &[Candidate]) -> BTreeSet<u64> {
        let mut rng = Rng::from_number(3);
        (0..200).filter_map(|_| choose(candidates, false, &mut rng)).map(|node| node.0).collect()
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
        assert!((0..200).all(|_| choose(&all, true, &mut rng) == Some(NodeId(2))));
    }

    #[test]
    fn request_joins_a_batch_unless_another_owner_is_better() {
        let mut all =
            [candidate(1, true, Good, 0), candidate(2, true, Good, 0), candidate(3, true, Doubtful, 0)];
        all[2].has_open_batch = true;
        assert_eq!(chosen(&all), [1, 2].into());
        all[1].has_open_batch = true;
        assert_eq!(chosen(&all), [2].into());
        assert_eq!(choose(&all, true, &mut Rng::from_number(3)), Some(NodeId(1)));
    }

    #[test]
    fn connected_non_owners_are_preferred() {
        let mut nodes: Vec<Candidate> = (1..=9).map(|node| candidate(node, false, Good, 0)).collect();
        nodes[3].is_connected = true;
        nodes[6].is_connected = true;
        assert_eq!(chosen(&nodes), [4, 7].into());
    }
}
