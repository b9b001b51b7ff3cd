//! Single-decree Paxos (Paxos, *Patterns of Distributed Systems*; Lamport, *Paxos Made Simple*, 2001).
//!
//! A set of voters chooses exactly one value, even if nodes crash and messages are lost, duplicated, delayed
//! or reordered. A proposer first asks a majority to ignore all lower ballots, and learns whether a value may
//! already have been chosen. If so, it must propose that value; otherwise it proposes its own. Any two
//! majorities overlap, so a chosen value is never replaced.
//!
//! ```text
//! proposer ──Prepare { ballot }───────────▶ voters    phase 1: block all lower ballots,
//! proposer ◀─Promised { accepted? }──────── voters    and learn what may already be chosen
//! proposer ──Accept { ballot, value }─────▶ voters    phase 2: propose that value, or else our own
//! proposer ◀─Accepted────────────────────── voters    from a majority: the value is chosen
//! proposer ◀─Rejected { promised }───────── voter     another proposer has a higher ballot
//! ```
//!
//! * [`Voter`] is the acceptor. Its state must be durable before it replies.
//! * [`Proposer`] proposes a value, resends requests, and retries after a rejection. It needs no durable
//!   state.
//! * [`VoteRecovery`] restores the state of a voter that has lost its disk.
//! * [`BallotIssuer`] issues unique ballots.
//!
//! Each decision is a separate instance with its own voters, proposers and messages, and the caller numbers
//! the instances. There is no leader. A node learns the outcome by proposing a value itself, or from another
//! proposer.
//!
//! Starling uses this module to agree on ring versions. Conditional writes run CASPaxos on records instead,
//! and use only [`Ballot`] and [`BallotIssuer`] from this module.

mod proposer;
#[cfg(test)]
mod tests;
mod vote_recovery;
mod voter;

use serde::{Deserialize, Serialize};

use super::id::Actor;

pub use proposer::Proposer;
pub use vote_recovery::VoteRecovery;
pub use voter::Voter;

/// A Paxos proposal number. Higher ballots win.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// Compared first.
    pub round: u64,
    /// The [issuer's](BallotIssuer) actor, which breaks ties.
    pub actor: Actor,
}

/// Issues unique ballots. A node has one issuer for ring changes and one for registers (keys that use
/// conditional writes).
///
/// Ballots are unique because the actor is new every time the node starts, and the round increases with every
/// ballot. If two values were proposed at the same ballot, some voters could accept one and some the other,
/// and both could appear to be chosen.
#[derive(Debug)]
pub struct BallotIssuer {
    actor: Actor,
    last_round: u64,
}

impl BallotIssuer {
    /// Creates an issuer. `actor` must be random and never used before.
    #[must_use]
    pub fn new(actor: Actor) -> BallotIssuer {
        BallotIssuer { actor, last_round: 0 }
    }

    /// Creates the issuer for registers on a node with this actor. A register's ballot also serves as the dot
    /// of the value written at that ballot. The issuer therefore derives a different actor, so that these
    /// dots differ from those of the node's plain writes.
    #[must_use]
    pub fn for_registers(actor: Actor) -> BallotIssuer {
        BallotIssuer::new(Actor(actor.0.rotate_left(32)))
    }

    /// Issues a ballot higher than `seen`, with a round of at least `least_round`.
    ///
    /// If an earlier ballot pushed the round more than `ahead_max` beyond `least_round`, the issuer switches
    /// to a new actor and resets its round. Without this reset, one register with a very high ballot would
    /// inflate the ballots of all other registers.
    pub fn issue_from(&mut self, least_round: u64, ahead_max: u64, seen: Option<Ballot>) -> Ballot {
        if self.last_round > least_round.saturating_add(ahead_max) {
            // Adding an odd constant cycles through all 64-bit values before repeating.
            self.actor = Actor(self.actor.0.wrapping_add(0x9e37_79b9_7f4a_7c15));
            self.last_round = 0;
        }
        self.last_round = self.last_round.max(least_round.saturating_sub(1));
        self.issue_above(seen)
    }

    /// Issues a ballot higher than `seen`.
    fn issue_above(&mut self, seen: Option<Ballot>) -> Ballot {
        self.last_round = self.last_round.max(seen.map_or(0, |ballot| ballot.round)) + 1;
        Ballot { round: self.last_round, actor: self.actor }
    }
}

/// A message from a proposer to a voter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request<V> {
    /// Phase 1: promise to reject all lower ballots, and report the last accepted proposal.
    Prepare {
        /// The proposer's ballot.
        ballot: Ballot,
    },
    /// Phase 2: accept this value.
    Accept(Proposal<V>),
}

/// A voter's reply to a proposer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response<V> {
    /// The reply to `Prepare`.
    Promised {
        /// The ballot of the request.
        ballot: Ballot,
        /// The highest-ballot proposal that the voter has accepted, if any.
        accepted: Option<Proposal<V>>,
    },
    /// The reply to `Accept`.
    Accepted {
        /// The ballot of the request.
        ballot: Ballot,
    },
    /// The reply to either request if the voter has promised a higher ballot.
    Rejected { ballot: Ballot, promised: Ballot },
}

/// A value proposed at a ballot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal<V> {
    pub ballot: Ballot,
    pub value: V,
}
