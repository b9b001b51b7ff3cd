//! Decides which states of a register were chosen.
//!
//! A proposal that Paxos has not chosen may still be discarded, so the watch reports a state only if a majority of the
//! replicas has logged a vote for it, or if a chosen state has built on it. Only the logs of [steady](super::steady)
//! replicas count.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::causality::Record;
use starling_core::consensus::Ballot;
use starling_core::id::NodeId;

use super::versions::{KeyVersions, has_applied};

/// A state of a register that has taken effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Chosen<'a> {
    pub(super) state: &'a Record,
    /// Whether a proposal between the previous state and this one may have been chosen too.
    pub(super) follows_doubt: bool,
}

impl<'a> KeyVersions<'a> {
    /// The replicas whose logs show their votes.
    pub(super) fn voters(&self) -> BTreeSet<NodeId> {
        let is_steady = |replica: &NodeId| !self.replicas.are_changing && self.logs.steady.contains(replica);
        self.before.keys().copied().filter(is_steady).collect()
    }

    /// The chosen states among these proposals, oldest first.
    pub(super) fn chosen(&self, proposals: impl Iterator<Item = &'a Record>) -> Vec<Chosen<'a>> {
        let mut ballots =
            BTreeMap::from_iter(proposals.filter_map(|state| Some((state.accepted()?, Some(state)))));
        if ballots.is_empty() {
            return Vec::new();
        }
        // The state of such a ballot is not in any page yet.
        for (_, ballot) in &self.records.later_votes {
            ballots.entry(*ballot).or_default();
        }
        let (votes, promises) = self.votes();
        let mut chosen: Vec<Chosen<'a>> = Vec::new();
        for (ballot, state) in ballots.into_iter().rev() {
            let has_voted = |voter: &&NodeId| votes.contains(&(**voter, ballot));
            let has_majority = promises.keys().filter(has_voted).count() >= self.majority();
            planted!(WatchShowsProposals => let has_majority = true);
            let is_built_on = |state: &Record| {
                let is_own_write = state.siblings().iter().all(|sibling| sibling.dot.at.0 == ballot.round);
                is_own_write && chosen.last().is_some_and(|later| has_applied(later.state, state))
            };
            if let Some(state) = state.filter(|state| has_majority || is_built_on(state)) {
                chosen.push(Chosen { state, follows_doubt: false });
            } else if let Some(next) = chosen.last_mut().filter(|_| Some(ballot) > self.base_ballot) {
                let refused =
                    promises.iter().filter(|(voter, promise)| **promise > ballot && !has_voted(voter));
                let is_discarded = self.replicas.current.len() - refused.count() < self.majority();
                let is_repeated = state.is_some_and(|state| state.siblings() == next.state.siblings());
                next.follows_doubt |= !is_discarded && !is_repeated;
            }
        }
        chosen.reverse();
        chosen
    }

    /// The voters' votes, and the highest ballot that each has promised. It has cast no other votes between the cursor
    /// and that promise.
    fn votes(&self) -> (BTreeSet<(NodeId, Ballot)>, BTreeMap<NodeId, Ballot>) {
        let (voters, mut votes, mut promises) = (self.voters(), BTreeSet::new(), BTreeMap::new());
        let logged = self.records.logged.iter().map(|(node, _, record)| (node, record));
        let records = logged.chain(&self.records.before);
        let paged =
            records.filter_map(|(node, record)| Some((*node, record.promised()?, record.is_settled())));
        let later = self.records.later_votes.iter().map(|(node, ballot)| (*node, *ballot, true));
        for (voter, ballot, is_vote) in paged.chain(later).filter(|(node, ..)| voters.contains(node)) {
            votes.extend(is_vote.then_some((voter, ballot)));
            let promise = promises.entry(voter).or_insert(ballot);
            *promise = ballot.max(*promise);
        }
        (votes, promises)
    }
}
