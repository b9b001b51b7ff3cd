//! The Paxos proposer.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Ballot, BallotIssuer, Proposal, Request, Response};
use crate::id::NodeId;
use crate::rng::Rng;
use crate::time::Moment;

/// The initial resend interval. It doubles with each resend.
const RESEND_AFTER: Duration = Duration::from_millis(250);

/// The upper limit for both the resend interval and the backoff.
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// The maximum backoff after the first rejection; it doubles with each further one. The actual delay is
/// random, because two proposers with equal delays could pre-empt each other forever.
const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// Runs ballots until a value is chosen, which may be its own value or another proposer's.
///
/// # Contract
/// Call [`tick`](Proposer::tick) when [`next_deadline`](Proposer::next_deadline) is reached. Requests are
/// appended to `out` with their recipients, which may include this node. Replies may be lost, duplicated,
/// delayed and reordered.
#[derive(Debug)]
pub struct Proposer<V> {
    voters: Vec<NodeId>,
    /// The quorum size.
    needed: usize,
    own_value: V,
    ballot: Ballot,
    phase: Phase<V>,
    /// The highest promised ballot reported in any rejection.
    highest_seen: Option<Ballot>,
    resend_at: Moment,
    resend_pause: Duration,
    /// When to retry with a higher ballot. Set by a rejection.
    restart_at: Moment,
    backoff: Duration,
}

#[derive(Debug)]
enum Phase<V> {
    Preparing { promised: BTreeSet<NodeId>, highest_accepted: Option<Proposal<V>> },
    Accepting { value: V, accepted: BTreeSet<NodeId> },
    Chosen(V),
}

impl<V: Clone> Proposer<V> {
    /// Starts proposing `value`. `needed` is the quorum size, and must be at least a majority. Panics if
    /// `voters` is empty.
    pub fn start(
        (voters, needed): (Vec<NodeId>, usize),
        value: V,
        now: Moment,
        ballots: &mut BallotIssuer,
        out: &mut Vec<(NodeId, Request<V>)>,
    ) -> Proposer<V> {
        assert!(!voters.is_empty(), "a proposal needs at least one voter");
        let mut proposer = Proposer {
            voters,
            needed,
            own_value: value,
            ballot: ballots.issue_above(None),
            phase: Phase::Preparing { promised: BTreeSet::new(), highest_accepted: None },
            highest_seen: None,
            resend_at: now,
            resend_pause: RESEND_AFTER,
            restart_at: Moment::NEVER,
            backoff: BACKOFF_MIN,
        };
        proposer.send(now, out);
        proposer
    }

    /// The chosen value, once this proposer knows it.
    #[must_use]
    pub fn chosen(&self) -> Option<&V> {
        match &self.phase {
            Phase::Chosen(value) => Some(value),
            _ => None,
        }
    }

    /// Handles a voter's reply.
    pub fn handle(
        &mut self,
        now: Moment,
        from: NodeId,
        response: Response<V>,
        rng: &mut Rng,
        out: &mut Vec<(NodeId, Request<V>)>,
    ) {
        if !self.voters.contains(&from) {
            return;
        }
        match (response, &mut self.phase) {
            (Response::Promised { ballot, accepted }, Phase::Preparing { promised, highest_accepted })
                if ballot == self.ballot =>
            {
                promised.insert(from);
                let ballot_of =
                    |proposal: &Option<Proposal<V>>| proposal.as_ref().map(|proposal| proposal.ballot);
                if ballot_of(&accepted) > ballot_of(highest_accepted) {
                    *highest_accepted = accepted;
                }
                if promised.len() >= self.needed {
                    // A lower ballot may already have chosen this value. We may propose our own only if no
                    // voter in the quorum has accepted anything.
                    let adopted = highest_accepted.take().map(|proposal| proposal.value);
                    planted!(AcceptedValueDropped => let adopted = None);
                    let value = adopted.unwrap_or_else(|| self.own_value.clone());
                    self.phase = Phase::Accepting { value, accepted: BTreeSet::new() };
                    self.resend_pause = RESEND_AFTER;
                    self.send(now, out);
                }
            }
            (Response::Accepted { ballot }, Phase::Accepting { value, accepted })
                if ballot == self.ballot =>
            {
                accepted.insert(from);
                if accepted.len() >= self.needed {
                    self.phase = Phase::Chosen(value.clone());
                    (self.resend_at, self.restart_at) = (Moment::NEVER, Moment::NEVER);
                }
            }
            (Response::Rejected { ballot, promised }, Phase::Preparing { .. } | Phase::Accepting { .. })
                if ballot == self.ballot =>
            {
                self.highest_seen = self.highest_seen.max(Some(promised));
                if self.restart_at == Moment::NEVER {
                    self.restart_at = now + random_pause(self.backoff, rng);
                    self.backoff = (self.backoff * 2).min(PAUSE_MAX);
                }
            }
            _ => {}
        }
    }

    /// Resends unanswered requests, or retries with a higher ballot after a rejection.
    pub fn tick(&mut self, now: Moment, ballots: &mut BallotIssuer, out: &mut Vec<(NodeId, Request<V>)>) {
        if now >= self.restart_at {
            self.restart(now, ballots, out);
        } else if now >= self.resend_at {
            self.send(now, out);
        }
    }

    /// Reports that a voter may have forgotten its promise. If phase 1 is incomplete, it starts again with a
    /// new ballot, so that neither the promises so far nor those in flight count.
    pub fn discard_promises(
        &mut self,
        now: Moment,
        ballots: &mut BallotIssuer,
        out: &mut Vec<(NodeId, Request<V>)>,
    ) {
        if matches!(self.phase, Phase::Preparing { .. }) {
            self.restart(now, ballots, out);
        }
    }

    fn restart(&mut self, now: Moment, ballots: &mut BallotIssuer, out: &mut Vec<(NodeId, Request<V>)>) {
        self.ballot = ballots.issue_above(self.highest_seen);
        self.phase = Phase::Preparing { promised: BTreeSet::new(), highest_accepted: None };
        self.restart_at = Moment::NEVER;
        self.resend_pause = RESEND_AFTER;
        self.send(now, out);
    }

    /// When to call [`tick`](Proposer::tick).
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        self.resend_at.min(self.restart_at)
    }

    /// Sends the current phase's request to the voters that have not yet replied.
    fn send(&mut self, now: Moment, out: &mut Vec<(NodeId, Request<V>)>) {
        let (answered, request) = match &self.phase {
            Phase::Preparing { promised, .. } => (promised, Request::Prepare { ballot: self.ballot }),
            Phase::Accepting { value, accepted } => {
                let value = value.clone();
                (accepted, Request::Accept(Proposal { ballot: self.ballot, value }))
            }
            Phase::Chosen(_) => return,
        };
        let silent = self.voters.iter().filter(|voter| !answered.contains(voter));
        out.extend(silent.map(|voter| (*voter, request.clone())));
        self.resend_at = now + self.resend_pause;
        self.resend_pause = (self.resend_pause * 2).min(PAUSE_MAX);
    }
}

fn random_pause(longest: Duration, rng: &mut Rng) -> Duration {
    Duration::from_micros(rng.between(1, longest.as_micros() as u64))
}
