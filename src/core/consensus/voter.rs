//! The Paxos voter, called the *acceptor* in the literature.

use serde::{Deserialize, Serialize};

use super::{Ballot, Proposal, Request, Response};

/// The state of one Paxos acceptor in one decision: its promise and its accepted value.
///
/// # Contract
/// The state must be durable before a reply is sent. A voter that forgets a promise or an accepted value can
/// make two values appear chosen. A node that has lost its disk must [recover its state](super::VoteRecovery)
/// from the other voters before it votes again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter<V> {
    pub(super) promised: Option<Ballot>,
    pub(super) accepted: Option<Proposal<V>>,
}

impl<V> Default for Voter<V> {
    fn default() -> Voter<V> {
        Voter { promised: None, accepted: None }
    }
}

impl<V: Clone> Voter<V> {
    /// Handles a request. Duplicate requests are harmless.
    pub fn handle(&mut self, request: Request<V>) -> Response<V> {
        let ballot = match &request {
            Request::Prepare { ballot } => *ballot,
            Request::Accept(proposal) => proposal.ballot,
        };
        if let Some(promised) = self.promised.filter(|promised| *promised > ballot) {
            return Response::Rejected { ballot, promised };
        }
        self.promised = Some(ballot);
        match request {
            Request::Prepare { .. } => Response::Promised { ballot, accepted: self.accepted.clone() },
            Request::Accept(proposal) => {
                self.accepted = Some(proposal);
                Response::Accepted { ballot }
            }
        }
    }

    /// Whether the voter has promised `ballot` or a higher one.
    #[must_use]
    pub fn has_promised(&self, ballot: Ballot) -> bool {
        self.promised.is_some_and(|promised| promised >= ballot)
    }

    /// The highest-ballot proposal that the voter has accepted, if any.
    #[must_use]
    pub fn accepted(&self) -> Option<&Proposal<V>> {
        self.accepted.as_ref()
    }
}
