//! Decides which states of a register a watch reports.
//!
//! A proposal that Paxos has not chosen may still be discarded, so the watch reports a state only if a majority of the
//! replicas has logged a vote for it. Only the logs of [steady](super::steady) replicas count. If the newest state has
//! no such majority, there are two cases:
//!
//! * All replicas are steady, and too few of them have it. If it is ever chosen, another one logs it for a later poll.
//! * Otherwise the key is undecided, and the client reads it.

use std::cmp::Reverse;

use starling_core::causality::Record;
use starling_core::consensus::Ballot;
use starling_core::id::NodeId;

use super::versions::{KeyVersions, Report};

impl KeyVersions {
    /// Builds the report for a register from the records that may be new to the client.
    pub(super) fn of_register(&self, news: Vec<&Record>, replicas: &[NodeId]) -> Report {
        let majority = replicas.len() / 2 + 1;
        let is_steady =
            |replica: &&NodeId| self.steady.contains(replica) && self.before.contains_key(replica);
        let steady = Vec::from_iter(replicas.iter().filter(is_steady).copied());
        let steady_with = |holds: &dyn Fn(&Record) -> bool| {
            steady.iter().filter(|replica| self.of_replicas(&[**replica]).any(holds)).count()
        };
        let is_chosen = |ballot: Option<Ballot>| {
            planted!(WatchShowsProposals => return true);
            steady_with(&|record| record.accepted() == ballot && record.is_settled()) >= majority
        };
        let is_pending = |ballot: Option<Ballot>| {
            steady.len() == replicas.len() && steady_with(&|record| record.accepted() >= ballot) < majority
        };
        let (mut proposals, plain): (Vec<&Record>, Vec<&Record>) =
            news.into_iter().partition(|record| record.accepted().is_some());
        proposals.sort_by_key(|record| Reverse(record.accepted()));
        proposals.dedup_by_key(|record| record.accepted());
        let mut is_undecided = !plain.is_empty();
        // Newest first.
        let mut chosen: Vec<&Record> = Vec::new();
        for state in proposals {
            if is_chosen(state.accepted()) || chosen.last().is_some_and(|later| has_applied(later, state)) {
                chosen.push(state);
            } else if chosen.is_empty() {
                is_undecided |= !is_pending(state.accepted());
            }
        }
        let mut states = self.before_first_ballot(plain, replicas);
        states.extend(chosen.into_iter().rev().cloned());
        Report { states, is_undecided, in_flight: Vec::new() }
    }

    /// The states that the key had before it became a register. A replica that missed the first ballot can hold later
    /// plain writes, but the register ignores them. Timestamps cannot tell the two apart, because they come from
    /// different clocks.
    fn before_first_ballot(&self, mut plain: Vec<&Record>, replicas: &[NodeId]) -> Vec<Record> {
        let was_plain = self.before.values().all(|held| held.accepted().is_none());
        let predates_register = |record: &Record| {
            self.of_replicas(replicas).any(|held| held.accepted().is_some() && has_applied(held, record))
        };
        plain.retain(|record| was_plain && predates_register(record));
        let mut states = self.merged(&plain);
        // The merge starts from the records at the cursor, which may hold such a write too.
        states.retain(predates_register);
        states
    }
}

/// Whether the register state `later` lists all the writes in `earlier` as applied. A retry of such a write is
/// answered from the same list.
fn has_applied(later: &Record, earlier: &Record) -> bool {
    let is_marked = |dot| later.operations().iter().any(|mark| mark.dot == dot);
    !earlier.siblings().is_empty() && earlier.siblings().iter().all(|sibling| is_marked(sibling.dot))
}
