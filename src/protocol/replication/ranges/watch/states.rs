//! Puts a key's records in order, as a sequence of states that starts at the base.
//!
//! A plain key's records are merged one at a time, in causal order. Each write's own record then comes before any
//! record that replaces its value, so each step adds one write (`watch_of_concurrent_writers`). A register's states are
//! ordered by their ballots. A step that may hide a write is marked as having *skipped* states.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};

use starling_core::causality::{Dot, OPERATION_LIFETIME, OPERATIONS_MAX, Record};
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, Lsn, NodeId};
use starling_core::time::Timestamp;
use starling_core::wire::changes::Lineage;

use super::registers::Chosen;
use super::versions::{KeyVersions, absorb, ignores, is_loaded, written_at};

/// A page's entry for one key.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Oldest first.
    pub(super) steps: Vec<Step>,
    /// Whether only a read can determine the latest state.
    pub(super) is_undecided: bool,
}

/// A state to report; see [`KeyChange`](starling_core::wire::changes::KeyChange).
#[derive(Debug)]
pub(super) struct Step {
    pub(super) state: Record,
    pub(super) has_skipped: bool,
    pub(super) may_repeat: bool,
}

/// The states of one key that a poll could report.
#[derive(Debug)]
pub(super) struct KeyStates<'a> {
    versions: KeyVersions<'a>,
    /// The logged records that are news. The plain ones are in causal order.
    news: Vec<&'a (NodeId, Lsn, Record)>,
    chosen: Vec<Chosen<'a>>,
    /// A register's states are complete up to this ballot.
    complete_through: Option<Ballot>,
    /// The context entries of the plain news. Each is a write.
    writes: BTreeSet<(Actor, Timestamp)>,
}

impl<'a> KeyStates<'a> {
    pub(super) fn new(versions: KeyVersions<'a>) -> KeyStates<'a> {
        let mut news =
            Vec::from_iter(versions.records.logged.iter().filter(|(.., record)| versions.is_news(record)));
        // A context that dominates another has a greater sum of timestamps.
        news.sort_by_cached_key(|(.., record)| {
            (record.epoch(), record.context().iter().map(|dot| u128::from(dot.at.0)).sum::<u128>())
        });
        let records = || news.iter().map(|(.., record)| record);
        let plain = records().filter(|record| record.accepted().is_none());
        let writes =
            plain.flat_map(|record| record.context().iter()).map(|dot| (dot.actor, dot.at)).collect();
        let chosen = versions.chosen(records());
        let mut states = KeyStates { versions, news, chosen, complete_through: None, writes };
        if let Some(last) = states.chosen.last() {
            let steps = states.report(|_, _| true).steps;
            let first_skip = steps.iter().find(|step| step.has_skipped).map(|step| step.state.accepted());
            let ballots = states.chosen.iter().map(|chosen| chosen.state.accepted());
            states.complete_through = match first_skip {
                Some(skip) => ballots.filter(|ballot| *ballot < skip).max().flatten(),
                None => last.state.accepted(),
            };
        }
        states
    }

    /// Whether the cursor should stay before a logged record, because a later poll will probably know more.
    pub(super) fn waits_for(&self, record: &Record) -> bool {
        let versions = &self.versions;
        let lacks_evidence = match record.accepted() {
            _ if versions.before.len() < versions.majority() => false,
            None => versions.is_in_flight(record),
            ballot => {
                ballot > self.complete_through
                    && versions.is_recent(written_at(record))
                    && versions.voters().len() >= versions.majority()
            }
        };
        lacks_evidence && versions.is_news(record)
    }

    /// The states to report if the cursor passes these log entries.
    pub(super) fn report(&self, is_passed: impl Fn(NodeId, Lsn) -> bool) -> Report {
        let versions = &self.versions;
        let passed = Vec::from_iter(
            versions
                .records
                .logged
                .iter()
                .filter(|(node, lsn, _)| is_passed(*node, *lsn))
                .map(|(.., record)| record),
        );
        if versions.before.len() < versions.majority() {
            return Report { is_undecided: !passed.is_empty(), ..Report::default() };
        }
        let passed_news = self.news.iter().filter(|(node, lsn, _)| is_passed(*node, *lsn));
        let passed_news = Vec::from_iter(passed_news.map(|(.., record)| record));
        // A discarded proposal is passed together with the state that discards it.
        let ballot = passed_news.iter().map(|record| record.accepted()).max().flatten();
        let count = self.chosen.partition_point(|chosen| chosen.state.accepted() < ballot)
            + usize::from(ballot.is_some());
        let chosen = &self.chosen[..count.min(self.chosen.len())];
        let is_overridden = |plain: &Record| chosen.last().is_some_and(|last| ignores(last.state, plain));
        // The passed records also bring in the writes that they cover, wherever those are logged.
        let mut frontier = versions.base.context().clone();
        let plain = || passed_news.iter().filter(|record| record.accepted().is_none());
        plain().for_each(|record| frontier.join(record.context()));

        let mut sequence = Sequence::new(self);
        let mut proposals = chosen.iter().peekable();
        for (node, lsn, record) in self.news.iter().filter(|(.., record)| record.accepted().is_none()) {
            while let Some(earlier) = proposals.next_if(|chosen| !ignores(chosen.state, record)) {
                sequence.add_chosen(earlier);
            }
            let is_needed = (frontier.dominates(record.context()) || is_overridden(record))
                && !sequence.state.context().dominates(record.context());
            if is_passed(*node, *lsn) || is_needed {
                sequence.add_plain(record);
            }
        }
        proposals.for_each(|chosen| sequence.add_chosen(chosen));

        let is_undecided = count > self.chosen.len()
            || plain().any(|record| !versions.is_confirmed(record) && !is_overridden(record))
            || sequence.is_unreported
            || self.has_write_missing_from(&sequence, &passed_news)
            || passed
                .iter()
                .any(|record| record.has_late_increments() || self.misses_deletion(record, chosen));
        Report { steps: sequence.steps, is_undecided }
    }

    /// Whether [`absorb`] has left a write out of the last state. A GC round may have removed it, but it may also have
    /// been made on a replica that the round had not reached yet.
    fn has_write_missing_from(&self, sequence: &Sequence<'_, 'a>, news: &[&Record]) -> bool {
        let state = &sequence.state;
        let is_missing = |record: &&Record| {
            let is_recreated = || {
                state.context().iter().all(|dot| dot.at > written_at(record))
                    && record.shown_at(self.versions.logs.now).values().is_empty()
            };
            record.epoch() < state.epoch()
                && matches!(Lineage::of(record), Some(Lineage::Plain(live)) if !state.context().dominates(&live))
                && !is_recreated()
        };
        let mut records = news.iter().chain(self.versions.before.values());
        !sequence.steps.is_empty() && state.accepted().is_none() && records.any(is_missing)
    }

    /// Whether this record shows that GC has closed the register, although the watch has not seen its deletion. The
    /// votes for it may be in the logs of former replicas, and the new ones will never get it.
    fn misses_deletion(&self, record: &Record, chosen: &[Chosen<'_>]) -> bool {
        let Some(closed) = record.closed().filter(|_| record.context().is_empty() && !record.is_register())
        else {
            return false;
        };
        let has_seen = |record: &Record| record.accepted().max(record.closed()) >= Some(closed);
        let may_be_unreported = Some(Timestamp(closed.round)) <= self.versions.logs.undecided_through;
        self.versions.held_before(has_seen) < if may_be_unreported { self.versions.majority() } else { 1 }
            && !chosen.iter().any(|chosen| has_seen(chosen.state))
    }

    /// Whether a replica has seen all the writes in `state`, but has kept a sibling that `state` has dropped.
    ///
    /// `state` drops a sibling if any merged record shows it to be a retry. A replica may lack that evidence: it has evicted
    /// the mark, or the mark has reached only a minority (`watch_of_a_replaced_retry`).
    fn has_value_missing_from(&self, state: &Record) -> bool {
        self.versions.all().any(|(node, held)| {
            held.context().dominates(state.context())
                && held.accepted().is_none()
                && held.epoch() >= state.epoch()
                && held.siblings().iter().any(|sibling| state.is_dead(sibling.dot))
                && self.versions.replicas.current.contains(&node)
        })
    }

    /// Whether the logs show several writes between two states, and `next` does not have all their values.
    fn hides_write(&self, previous: &Record, next: &Record) -> bool {
        let is_new = |dot: &Dot| !previous.context().covers(*dot);
        let mut writes = BTreeSet::from_iter(next.operations().iter().map(|mark| mark.dot).filter(is_new));
        for newest in next.context().iter().filter(|dot| is_new(dot) && next.accepted().is_none()) {
            let range = (
                Excluded((newest.actor, previous.context().get(newest.actor))),
                Included((newest.actor, newest.at)),
            );
            let dots = self.writes.range(range).map(|&(actor, at)| Dot { actor, at });
            // A client's context can bring back the entries of writes that GC removed long ago.
            let is_unreported =
                |dot: &Dot| self.versions.logs.caught_up_at < dot.at.millis().plus(OPERATION_LIFETIME);
            writes.extend(dots.filter(|dot| is_unreported(dot) && !is_loaded(next, *dot)));
        }
        let is_shown =
            |dot: &Dot| next.siblings().iter().any(|sibling| sibling.dot == *dot && sibling.value.is_some());
        writes.len() > 1 && (next.is_counter() || !writes.iter().all(is_shown))
    }

    /// Whether a plain state has a mark for each of an actor's new writes up to `dot`, so that they need not be traced.
    ///
    /// Marks also expire. But a majority logged each committed write before that, and one of those logs is in the poll
    /// unless a member is silent and another has left or lost its disk since.
    fn has_marks_through(&self, state: &Record, dot: Dot) -> bool {
        let logs = self.versions.logs;
        let is_near_cursor = written_at(state).millis() < logs.caught_up_at.plus(OPERATION_LIFETIME / 2);
        !state.is_counter()
            && state.operations().of(dot).is_some()
            && state.operations().iter().count() < OPERATIONS_MAX
            && (logs.has_all_replies || is_near_cursor)
    }
}

/// The steps from the base to the latest merged state.
struct Sequence<'s, 'a> {
    key: &'s KeyStates<'a>,
    state: Record,
    steps: Vec<Step>,
    /// Whether `state` is not fit to be reported.
    is_unreported: bool,
    /// Whether the next step skips states, whatever it contains.
    has_skipped: bool,
    /// Whether a merge has dropped a retry. Only a majority that has done the same merge proves that reads will too.
    has_dropped_retry: bool,
}

impl<'s, 'a> Sequence<'s, 'a> {
    fn new(key: &'s KeyStates<'a>) -> Sequence<'s, 'a> {
        let versions = &key.versions;
        let state = versions.base.clone();
        let has_dropped_retry = drops_retry(&state, &Vec::from_iter(versions.before.values().copied()));
        let has_skipped = versions.is_base_unseen();
        Sequence { key, state, steps: Vec::new(), is_unreported: false, has_skipped, has_dropped_retry }
    }

    fn add_plain(&mut self, record: &Record) {
        let (key, versions) = (self.key, &self.key.versions);
        if record.context().is_empty() || ignores(&self.state, record) {
            return;
        }
        if !versions.is_confirmed(record) {
            // A register's first state may include these increments, and they leave no marks.
            self.has_skipped |= record.is_counter() && !key.chosen.is_empty();
            // GC may have removed the write, so that neither a later state nor the client's read shows it.
            self.has_skipped |= versions.all().any(|(_, later)| later.epoch() > record.epoch());
            return;
        }
        let previous = self.state.clone();
        absorb(&mut self.state, record);
        let state = &self.state;
        if *state == previous && !self.steps.is_empty() {
            return;
        }
        self.has_dropped_retry |= drops_retry(state, &[&previous, record]);
        self.has_dropped_retry = self.has_dropped_retry && !versions.is_on_majority(state);
        self.is_unreported = state.accepted().is_some()
            || self.has_dropped_retry
            || !versions.is_confirmed(state)
            || key.has_value_missing_from(state);
        if !self.is_unreported {
            let untraced =
                Vec::from_iter(versions.untraced(state).filter(|dot| !self.last().context().covers(*dot)));
            self.has_skipped |= !untraced.iter().all(|dot| key.has_marks_through(state, *dot));
            self.push(!untraced.is_empty());
        }
    }

    fn add_chosen(&mut self, Chosen { state, follows_doubt }: &Chosen<'_>) {
        self.has_skipped |= follows_doubt;
        (self.state, self.is_unreported, self.has_dropped_retry) = ((*state).clone(), false, false);
        // A ballot that reads, or that refuses a write, changes nothing for the client.
        let versions = &self.key.versions;
        let is_unchanged = state.accepted() > versions.base_ballot
            && self.last().siblings() == state.siblings()
            && versions.held_before(|held| held.siblings() == state.siblings()) >= versions.majority();
        if !is_unchanged && !state.context().is_empty() {
            self.push(false);
        }
    }

    /// The last state that the client will have seen.
    fn last(&self) -> &Record {
        self.steps.last().map_or(&self.key.versions.base, |step| &step.state)
    }

    fn push(&mut self, may_be_copy: bool) {
        let (versions, last, state) = (&self.key.versions, self.last(), &self.state);
        let is_same = last.context() == state.context() && last.siblings() == state.siblings();
        if is_same && !self.steps.is_empty() {
            return;
        }
        let has_skipped = self.has_skipped || self.key.hides_write(last, state);
        let may_repeat = is_same || may_be_copy || versions.before.len() < versions.replicas.current.len();
        self.steps.push(Step { state: state.clone(), has_skipped, may_repeat });
        self.has_skipped = false;
    }
}

/// Whether `merged` has dropped a sibling that none of its parts had replaced.
fn drops_retry(merged: &Record, parts: &[&Record]) -> bool {
    let mut siblings = parts.iter().flat_map(|part| part.siblings()).map(|sibling| sibling.dot);
    siblings.any(|dot| merged.is_dead(dot) && !parts.iter().any(|part| part.is_dead(dot)))
}
