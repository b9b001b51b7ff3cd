//! Decides which states of one key a page of a watch reports.
//!
//! Every owner logs every write, each at its own time, and repairs log old states again. A logged record is *news* unless
//! a majority of the owners already had it at the cursor. The last state that a page reports includes what the owners had
//! at the cursor. So a watch may repeat a state, and never ends on an outdated one.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::causality::{OPERATION_LIFETIME, Record};
use crate::protocol::consensus::Ballot;
use crate::protocol::id::NodeId;
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::time::{Timestamp, WallTime};

/// What the members have told of one key.
#[derive(Debug, Default)]
pub(super) struct KeyVersions {
    /// The records that were logged behind the cursor.
    pub(super) logged: Vec<(NodeId, Record)>,
    /// The records of owners at the cursor.
    pub(super) before: BTreeMap<NodeId, Record>,
}

/// What a page says of one key.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    /// The states, oldest first.
    pub(super) states: Vec<Record>,
    /// Whether only a read can tell the newest state.
    pub(super) is_undecided: bool,
}

impl KeyVersions {
    /// `has_gap` says whether the watch has skipped changes of an owner, so that it may not know what that one held.
    pub(super) fn report(
        mut self,
        owners: &[NodeId],
        has_gap: impl Fn(NodeId) -> bool,
        now: WallTime,
    ) -> Report {
        let majority = owners.len() / 2 + 1;
        if self.before.len() < majority {
            return Report { states: Vec::new(), is_undecided: true };
        }
        if self.before.keys().filter(|owner| !has_gap(**owner)).count() >= majority {
            self.before.retain(|owner, _| !has_gap(*owner));
        }
        let held_before = |holds: &dyn Fn(&Record) -> bool| {
            self.before.iter().filter(|(owner, held)| !has_gap(**owner) && holds(held)).count()
        };
        let is_news = |record: &&Record| match record.accepted() {
            None => held_before(&|held| covers(held, record)) < majority,
            // Those who are a majority now may not have been one when they logged it, and then it was not reported.
            ballot => {
                held_before(&|held| held.accepted() > ballot) < majority
                    && held_before(&|held| covers(held, record)) < owners.len()
            }
        };
        // Hints, and what former owners have logged, may be older than a tombstone that the owners have reaped.
        let is_at_owners = |record: &&Record| self.of_owners(owners).any(|(_, held)| covers(held, record));
        let (mut news, elsewhere): (Vec<&Record>, Vec<&Record>) =
            self.logged.iter().map(|(_, record)| record).filter(is_news).partition(is_at_owners);
        // A context that dominates another one has the greater sum.
        news.sort_by_cached_key(|record| {
            (record.epoch(), record.context().iter().map(|dot| u128::from(dot.at.0)).sum::<u128>())
        });
        let mut report = match self.of_owners(owners).filter_map(|(_, record)| record.accepted()).min() {
            Some(first) => self.of_register(news, first, owners),
            None => Report { states: self.merged(&news), is_undecided: false },
        };
        // So may what the watch reads late in the log of one owner.
        let is_lone = self.logged.iter().map(|(node, _)| node).collect::<BTreeSet<_>>().len() < majority;
        let is_old =
            report.states.last().is_some_and(|last| written_at(last).millis().plus(OPERATION_LIFETIME) < now);
        report.is_undecided |= !elsewhere.is_empty()
            || (is_lone && is_old && held_before(&|held| held.context().is_empty()) >= majority);
        report
    }

    /// All records that owners have told.
    fn of_owners(&self, owners: &[NodeId]) -> impl Iterator<Item = (&NodeId, &Record)> {
        let logged = self.logged.iter().rev().map(|(node, record)| (node, record));
        logged.chain(&self.before).filter(|(node, _)| owners.contains(node))
    }

    /// The states that arise when these records are merged, one by one, into what the owners had.
    fn merged(&self, news: &[&Record]) -> Vec<Record> {
        let mut state = Record::default();
        self.before.values().for_each(|held| absorb(&mut state, held));
        let mut states: Vec<Record> = Vec::new();
        for record in news {
            absorb(&mut state, record);
            if states.last() != Some(&state) {
                states.push(state.clone());
            }
        }
        states
    }

    /// Whether an owner accepted this ballot without having promised a higher one. The first register record on a new or
    /// rebuilt replica does not count: it may be a copy of a proposal that was discarded long ago.
    fn has_voted(&self, owner: NodeId, ballot: Option<Ballot>) -> bool {
        let is_vote = |record: &Record| record.accepted() == ballot && record.is_settled();
        let before = self.before.get(&owner);
        let logged = self.logged.iter().filter(|(node, _)| *node == owner).map(|(_, record)| record);
        let mut after_first = before.into_iter().chain(logged).filter(|record| record.is_register()).skip(1);
        before.is_some_and(is_vote) || after_first.any(is_vote)
    }

    /// A state of a register that is not chosen may be dropped, and must not be shown. `first` is the lowest ballot of a
    /// state among the records.
    fn of_register(&self, news: Vec<&Record>, first: Ballot, owners: &[NodeId]) -> Report {
        let majority = owners.len() / 2 + 1;
        let owners_with = |holds: &dyn Fn(&Record) -> bool| {
            let holders = self.of_owners(owners).filter(|(_, record)| holds(record));
            holders.map(|(owner, _)| owner).collect::<BTreeSet<_>>().len()
        };
        let (mut voted, mut plain): (Vec<&Record>, Vec<&Record>) =
            news.into_iter().partition(|record| record.accepted().is_some());
        voted.sort_by_key(|record| std::cmp::Reverse(record.accepted()));
        voted.dedup_by_key(|record| record.accepted());
        let mut is_undecided = !plain.is_empty();
        // Newest first.
        let mut chosen: Vec<&Record> = Vec::new();
        for state in voted {
            let ballot = state.accepted();
            let votes = owners.iter().filter(|owner| self.has_voted(**owner, ballot)).count();
            let is_discarded = self.of_owners(owners).any(|(_, held)| discards(held, state));
            let is_chosen = votes >= majority && !is_discarded;
            #[cfg(test)]
            let is_chosen = is_chosen || planted::is(Planted::WatchShowsProposals);
            if is_chosen || chosen.last().is_some_and(|later| descends_from(later, state)) {
                chosen.push(state);
            } else if chosen.is_empty() {
                let silent = owners.len() - self.before.len();
                is_undecided |= owners_with(&|held| held.accepted() >= ballot) + silent >= majority;
            }
        }
        // Plain writes are shown as far as they came before the key was a register.
        let was_plain = self.before.values().all(|held| held.accepted().is_none());
        plain.retain(|record| was_plain && written_at(record).0 < first.round);
        let mut states = self.merged(&plain);
        states.extend(chosen.into_iter().rev().cloned());
        Report { states, is_undecided }
    }
}

/// The timestamp of the newest write that a record covers.
pub(super) fn written_at(record: &Record) -> Timestamp {
    record.context().iter().map(|dot| dot.at).max().unwrap_or_default()
}

/// Whether `record` has nothing new for a client that was shown `held`.
fn covers(held: &Record, record: &Record) -> bool {
    if record.accepted().is_some() {
        return held.accepted() >= record.accepted();
    }
    let values = |record: &Record| record.shown_at(WallTime::default()).values();
    held.context().dominates(record.context())
        && (held.context() != record.context() || held.includes(record) || values(held) == values(record))
}

/// Merges, unless a round of reaping lies between the two: the older record may hold what the round has removed.
fn absorb(state: &mut Record, record: &Record) {
    if record.epoch() == state.epoch() {
        state.merge(record);
    } else if record.epoch() > state.epoch() && !record.context().is_empty() {
        *state = record.clone();
    }
}

/// Whether `later` proves that `earlier` was not chosen: it has a higher ballot, and lacks a write that it would remember.
fn discards(later: &Record, earlier: &Record) -> bool {
    let is_missing = |dot| {
        earlier.operations().of(dot).is_some_and(|operation| {
            later.operations().of(dot).is_none() && !later.operations().may_have_forgotten(operation)
        })
    };
    later.accepted() > earlier.accepted() && earlier.siblings().iter().any(|sibling| is_missing(sibling.dot))
}

/// Whether the writes of one state of a register are among the operations that led to another.
fn descends_from(later: &Record, earlier: &Record) -> bool {
    let is_marked = |dot| later.operations().iter().any(|mark| mark.dot == dot);
    !earlier.siblings().is_empty() && earlier.siblings().iter().all(|sibling| is_marked(sibling.dot))
}
