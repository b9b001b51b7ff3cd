//! Decides which states of a key a watch reports in one page.
//!
//! Each replica logs each write at a different time, and repairs log old states again. A logged record counts
//! as *news* unless a majority of the replicas already had it at the cursor. The last state reported includes
//! everything that the replicas had at the cursor. So a watch may repeat a state, but never ends on a stale
//! one.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::causality::{OPERATION_LIFETIME, Record};
use starling_core::consensus::Ballot;
use starling_core::id::NodeId;
use starling_core::time::{Timestamp, WallTime};

/// The records that the members returned for one key.
#[derive(Debug, Default)]
pub(super) struct KeyVersions {
    /// The records logged after the cursor.
    pub(super) logged: Vec<(NodeId, Record)>,
    /// Each replica's record at the cursor.
    pub(super) before: BTreeMap<NodeId, Record>,
    /// Whether a member has logged the key that neither is a replica nor is becoming one.
    pub(super) is_logged_elsewhere: bool,
}

/// A page's entry for one key.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    /// The states, oldest first.
    pub(super) states: Vec<Record>,
    /// Whether only a read can determine the latest state.
    pub(super) is_undecided: bool,
}

impl KeyVersions {
    /// Decides what to report. `has_gap` returns whether the watch has skipped part of a replica's log. If it
    /// has, the client might never have seen the record that this replica held at the cursor.
    pub(super) fn report(
        mut self,
        replicas: &[NodeId],
        has_gap: impl Fn(NodeId) -> bool,
        now: WallTime,
    ) -> Report {
        let majority = replicas.len() / 2 + 1;
        if self.before.len() < majority {
            return Report { states: Vec::new(), is_undecided: true };
        }
        if self.before.keys().filter(|replica| !has_gap(**replica)).count() >= majority {
            self.before.retain(|replica, _| !has_gap(*replica));
        }
        let held_before = |holds: &dyn Fn(&Record) -> bool| {
            self.before.iter().filter(|(replica, held)| !has_gap(**replica) && holds(held)).count()
        };
        let is_news = |record: &&Record| match record.accepted() {
            // If only a minority had the record at the cursor, the client may not have seen it: those replicas
            // may not have replied to the previous poll.
            None => held_before(&|held| covers(held, record)) < majority,
            // A register state may be news even if a majority held it at the cursor. The poll that read it
            // from their logs might not have seen a majority of votes for it, in which case that poll did not
            // report it. Even all replicas are no proof if the other votes were those of former replicas
            // (`watch_after_fewer_replicas`).
            ballot => {
                held_before(&|held| held.accepted() > ballot) < majority
                    && (self.is_logged_elsewhere
                        || held_before(&|held| covers(held, record)) < replicas.len())
            }
        };
        // Records logged by hint holders or former replicas may predate a tombstone that the replicas have
        // garbage-collected.
        let is_at_replicas =
            |record: &&Record| self.of_replicas(replicas).any(|(_, held)| covers(held, record));
        let (mut news, elsewhere): (Vec<&Record>, Vec<&Record>) =
            self.logged.iter().map(|(_, record)| record).filter(is_news).partition(is_at_replicas);
        // Sort into causal order: a context that dominates another has a greater sum of timestamps.
        news.sort_by_cached_key(|record| {
            (record.epoch(), record.context().iter().map(|dot| u128::from(dot.at.0)).sum::<u128>())
        });
        let mut report = if self.of_replicas(replicas).any(|(_, record)| record.accepted().is_some()) {
            self.of_register(news, replicas)
        } else {
            Report { states: self.merged(&news), is_undecided: false }
        };
        // An old record found in the logs of only a minority may also predate a garbage-collected tombstone.
        let is_lone = self.logged.iter().map(|(node, _)| node).collect::<BTreeSet<_>>().len() < majority;
        let is_old =
            report.states.last().is_some_and(|last| written_at(last).millis().plus(OPERATION_LIFETIME) < now);
        // GC has closed the register, so its deletion was chosen. But the votes for it may be in the logs of former
        // replicas, and the new ones will never get it.
        let is_deletion_unseen = |closed: Option<Ballot>| {
            let has_seen = |record: &Record| record.accepted().max(record.closed()) >= closed;
            held_before(&has_seen) < majority && !report.states.iter().any(has_seen)
        };
        let mut closings =
            self.logged.iter().filter(|(_, record)| record.context().is_empty() && !record.is_register());
        let misses_deletion =
            closings.any(|(_, record)| record.closed().is_some() && is_deletion_unseen(record.closed()));
        report.is_undecided |= misses_deletion
            || !elsewhere.is_empty()
            || (is_lone && is_old && held_before(&|held| held.context().is_empty()) >= majority);
        report
    }

    /// All records returned by the key's replicas.
    fn of_replicas(&self, replicas: &[NodeId]) -> impl Iterator<Item = (&NodeId, &Record)> {
        let logged = self.logged.iter().rev().map(|(node, record)| (node, record));
        logged.chain(&self.before).filter(|(node, _)| replicas.contains(node))
    }

    /// The successive states that result from merging `news`, one record at a time, into the records at the
    /// cursor.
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

    /// Whether a replica accepted this ballot without having promised a higher one. The first register record
    /// on a new or rebuilt replica does not count: it may be a copy of a proposal that was discarded long
    /// ago.
    fn has_voted(&self, replica: NodeId, ballot: Option<Ballot>) -> bool {
        let is_vote = |record: &Record| record.accepted() == ballot && record.is_settled();
        let before = self.before.get(&replica);
        let logged = self.logged.iter().filter(|(node, _)| *node == replica).map(|(_, record)| record);
        let mut after_first = before.into_iter().chain(logged).filter(|record| record.is_register()).skip(1);
        before.is_some_and(is_vote) || after_first.any(is_vote)
    }

    /// Builds the report for a register. Only chosen states are reported, because any other proposal may
    /// still be discarded.
    fn of_register(&self, news: Vec<&Record>, replicas: &[NodeId]) -> Report {
        let majority = replicas.len() / 2 + 1;
        let replicas_with = |holds: &dyn Fn(&Record) -> bool| {
            let holders = self.of_replicas(replicas).filter(|(_, record)| holds(record));
            holders.map(|(replica, _)| replica).collect::<BTreeSet<_>>().len()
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
            let votes = replicas.iter().filter(|replica| self.has_voted(**replica, ballot)).count();
            let is_discarded = self.of_replicas(replicas).any(|(_, held)| discards(held, state));
            let is_chosen = votes >= majority && !is_discarded;
            planted!(WatchShowsProposals => let is_chosen = true);
            if is_chosen || chosen.last().is_some_and(|later| descends_from(later, state)) {
                chosen.push(state);
            } else if chosen.is_empty() {
                let silent = replicas.len() - self.before.len();
                is_undecided |= replicas_with(&|held| held.accepted() >= ballot) + silent >= majority;
            }
        }
        // Report plain writes only if they happened before the key became a register. A replica that missed the
        // first ballot can hold later ones, but the register ignores them.
        let was_plain = self.before.values().all(|held| held.accepted().is_none());
        // Timestamps cannot show that, because they come from different clocks.
        let predates_register = |record: &Record| {
            self.of_replicas(replicas)
                .any(|(_, held)| held.accepted().is_some() && descends_from(held, record))
        };
        plain.retain(|record| was_plain && predates_register(record));
        let mut states = self.merged(&plain);
        // The merge starts from the records at the cursor, where a replica that missed the first ballot may
        // hold a later plain write.
        states.retain(predates_register);
        states.extend(chosen.into_iter().rev().cloned());
        Report { states, is_undecided }
    }
}

/// The timestamp of the newest write that a record covers.
pub(super) fn written_at(record: &Record) -> Timestamp {
    record.context().iter().map(|dot| dot.at).max().unwrap_or_default()
}

/// Whether `record` contains nothing new for a client that has seen `held`.
fn covers(held: &Record, record: &Record) -> bool {
    if record.accepted().is_some() {
        return held.accepted() >= record.accepted();
    }
    let values = |record: &Record| record.shown_at(WallTime::default()).values();
    held.context().dominates(record.context())
        && (held.context() != record.context() || held.includes(record) || values(held) == values(record))
}

/// Merges `record` into `state`. If a GC round lies between them, keeps only the one from after the round,
/// because the other may contain data that the round removed.
fn absorb(state: &mut Record, record: &Record) {
    if record.epoch() == state.epoch() {
        state.merge(record);
    } else if record.epoch() > state.epoch() && !record.context().is_empty() {
        *state = record.clone();
    }
}

/// Whether `later` proves that `earlier` was never chosen. It does if it has a higher ballot, but its marks
/// (its list of recent operations) omit one of the writes in `earlier`. That write must be recent enough that
/// `later` cannot simply have forgotten it.
///
/// An atomic update removes the previous mark of its session, so this also holds for some states that were
/// chosen. The watch then skips them, and reports only the later state.
fn discards(later: &Record, earlier: &Record) -> bool {
    let is_missing = |dot| {
        earlier.operations().of(dot).is_some_and(|operation| {
            later.operations().of(dot).is_none() && !later.operations().may_have_forgotten(operation)
        })
    };
    later.accepted() > earlier.accepted() && earlier.siblings().iter().any(|sibling| is_missing(sibling.dot))
}

/// Whether the register state `later` descends from `earlier`, meaning that the recent operations listed in
/// `later` include all the writes in `earlier`.
fn descends_from(later: &Record, earlier: &Record) -> bool {
    let is_marked = |dot| later.operations().iter().any(|mark| mark.dot == dot);
    !earlier.siblings().is_empty() && earlier.siblings().iter().all(|sibling| is_marked(sibling.dot))
}
