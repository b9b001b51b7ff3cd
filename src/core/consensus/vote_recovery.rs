//! Restores the Paxos state of a voter that has lost its disk.

use std::collections::BTreeSet;

use super::{Ballot, BallotIssuer, Proposal, Request, Response, Voter};
use crate::id::NodeId;

/// Reconstructs a safe voter state by running phase 1 against the other voters. The node must not vote until
/// this completes.
///
/// Recovery needs promises from a majority of the other voters. These voters overlap with every majority that
/// this node voted in before it lost its disk. A voter in the overlap reports what was accepted, and promises
/// to reject lower ballots. From then on, a delayed reply from before the disk loss can no longer complete a
/// majority for a lower ballot. The node then makes the same promise itself.
///
/// The node may also have promised a higher ballot, which none of these voters has seen yet. The caller must
/// ensure that the proposer of that ballot [discards the promise](super::Proposer::discard_promises) before
/// one of them promises too.
///
/// If a value was accepted, it may already be chosen, and the node may have been one of its acceptors. The
/// node therefore restores that proposal as its own accepted one, and can then vote on this decision. It may
/// also have voted on later decisions, so it proposes the value, and runs recovery again for the next one.
///
/// A recovering node does not reply to other recovering nodes. If a majority of the voters lose their disks
/// at the same time, none of them can vote again.
#[derive(Debug)]
pub struct VoteRecovery<V> {
    ballot: Option<Ballot>,
    promised: BTreeSet<NodeId>,
    highest_accepted: Option<Proposal<V>>,
    highest_seen: Option<Ballot>,
    is_complete: bool,
}

impl<V> Default for VoteRecovery<V> {
    fn default() -> VoteRecovery<V> {
        VoteRecovery {
            ballot: None,
            promised: BTreeSet::new(),
            highest_accepted: None,
            highest_seen: None,
            is_complete: false,
        }
    }
}

impl<V: Clone> VoteRecovery<V> {
    /// Returns the request to send to all other voters. Call and resend it until recovery completes.
    pub fn request(&mut self, ballots: &mut BallotIssuer) -> Request<V> {
        let ballot = match self.ballot.filter(|ballot| self.highest_seen <= Some(*ballot)) {
            Some(ballot) => ballot,
            None => {
                (self.promised, self.highest_accepted) = (BTreeSet::new(), None);
                *self.ballot.insert(ballots.issue_above(self.highest_seen))
            }
        };
        Request::Prepare { ballot }
    }

    /// Whether [`handle`](VoteRecovery::handle) has returned the voter state.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Handles a reply, ignoring those for other ballots. Returns the voter state exactly once, when a
    /// majority of the `others` has promised. If that state has no accepted proposal, nothing is chosen yet.
    pub fn handle(&mut self, from: NodeId, response: &Response<V>, others: usize) -> Option<Voter<V>> {
        if self.is_complete {
            return None;
        }
        match response {
            Response::Promised { ballot, accepted } if Some(*ballot) == self.ballot => {
                self.promised.insert(from);
                let ballot_of =
                    |proposal: &Option<Proposal<V>>| proposal.as_ref().map(|proposal| proposal.ballot);
                if ballot_of(accepted) > ballot_of(&self.highest_accepted) {
                    self.highest_accepted = accepted.clone();
                }
            }
            Response::Rejected { ballot, promised } if Some(*ballot) == self.ballot => {
                self.highest_seen = self.highest_seen.max(Some(*promised));
                return None;
            }
            _ => return None,
        }
        self.is_complete = self.promised.len() > others / 2;
        self.is_complete.then(|| Voter { promised: self.ballot, accepted: self.highest_accepted.take() })
    }
}
