//! Decides which states of a key a watch reports in one page.
//!
//! Each replica logs each write at a different time, and repairs log old states again. A logged record counts
//! as *news* unless a majority of the replicas already had it at the cursor. The last state reported includes
//! everything that the replicas had at the cursor. So a watch may repeat a state, but never ends on a stale
//! one.
//!
//! Only states that a majority holds are reported. A poll often finds a write that is still *in flight* to the other
//! replicas. Reading that key would skip the writes that follow, so the cursor stays before the write instead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_core::causality::{OPERATION_LIFETIME, Record};
use starling_core::consensus::Ballot;
use starling_core::id::{Lsn, NodeId};
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::changes::Lineage;

/// How long a write that only a minority holds counts as in flight. After that, its key is undecided.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(1);

/// The records that the members returned for one key.
#[derive(Debug, Default)]
pub(super) struct KeyVersions {
    /// The records logged after the cursor, with their positions.
    pub(super) logged: Vec<(NodeId, Lsn, Record)>,
    /// Records from beyond the end of this page. They are not reported yet, but show that a replica which missed a
    /// state has a successor of it (`watch_of_a_long_history`).
    pub(super) later: Vec<(NodeId, Record)>,
    /// Each replica's record at the cursor.
    pub(super) before: BTreeMap<NodeId, Record>,
    /// The replicas whose states of a register are votes.
    pub(super) steady: Vec<NodeId>,
    /// Whether a member has logged the key that neither is a replica nor is becoming one.
    pub(super) is_logged_elsewhere: bool,
    /// The replicas after the current ring change, if there is one. A quorum also needs a majority of these.
    pub(super) next_replicas: Vec<NodeId>,
}

/// A page's entry for one key.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    /// The states, oldest first.
    pub(super) states: Vec<Record>,
    /// Whether only a read can determine the latest state.
    pub(super) is_undecided: bool,
    /// The log entries that the next poll must read again, with the times of their writes.
    pub(super) in_flight: Vec<(NodeId, Lsn, WallTime)>,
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
            return Report { is_undecided: true, ..Report::default() };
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
        let is_at_replicas = |record: &&Record| self.of_replicas(replicas).any(|held| covers(held, record));
        let (mut news, mut elsewhere): (Vec<&Record>, Vec<&Record>) =
            self.logged.iter().map(|(.., record)| record).filter(is_news).partition(is_at_replicas);
        // Sort into causal order: a context that dominates another has a greater sum of timestamps.
        news.sort_by_cached_key(|record| {
            (record.epoch(), record.context().iter().map(|dot| u128::from(dot.at.0)).sum::<u128>())
        });
        let mut report = if self.of_replicas(replicas).any(|record| record.accepted().is_some()) {
            self.of_register(news, replicas)
        } else {
            let in_flight = self.in_flight(is_news, replicas, now);
            if !in_flight.is_empty() {
                news.retain(|record| self.is_on_majority(record, replicas));
                elsewhere.retain(|record| self.is_on_majority(record, replicas));
            }
            let mut states = self.merged(&news);
            let is_held = |state: &Record| {
                self.is_on_majority(state, replicas) && !self.has_value_missing_from(state, replicas)
            };
            let is_undecided =
                states.last().is_some_and(|last| !is_held(last) || self.has_write_missing_from(last, &news));
            states.retain(is_held);
            Report { states, is_undecided, in_flight }
        };
        // An old record found in the logs of only a minority may also predate a garbage-collected tombstone.
        let is_lone = self.logged.iter().map(|(node, ..)| node).collect::<BTreeSet<_>>().len() < majority;
        let is_old =
            report.states.last().is_some_and(|last| written_at(last).millis().plus(OPERATION_LIFETIME) < now);
        // GC has closed the register, so its deletion was chosen. But the votes for it may be in the logs of former
        // replicas, and the new ones will never get it.
        let is_deletion_unseen = |closed: Option<Ballot>| {
            let has_seen = |record: &Record| record.accepted().max(record.closed()) >= closed;
            held_before(&has_seen) < majority && !report.states.iter().any(has_seen)
        };
        let mut closings =
            self.logged.iter().filter(|(.., record)| record.context().is_empty() && !record.is_register());
        let misses_deletion =
            closings.any(|(.., record)| record.closed().is_some() && is_deletion_unseen(record.closed()));
        report.is_undecided |= misses_deletion
            || !elsewhere.is_empty()
            || (is_lone && is_old && held_before(&|held| held.context().is_empty()) >= majority);
        report
    }

    /// The log entries with news that no majority holds. Empty unless all of them are recent.
    fn in_flight(
        &self,
        is_news: impl Fn(&&Record) -> bool,
        replicas: &[NodeId],
        now: WallTime,
    ) -> Vec<(NodeId, Lsn, WallTime)> {
        let unconfirmed = self
            .logged
            .iter()
            .filter(|(.., record)| is_news(&record) && !self.is_on_majority(record, replicas));
        let if_recent = |(node, lsn, record): &(NodeId, Lsn, Record)| {
            let at = written_at(record).millis();
            (now < at.plus(IN_FLIGHT_MAX) && at < now.plus(IN_FLIGHT_MAX)).then_some((*node, *lsn, at))
        };
        unconfirmed.map(if_recent).collect::<Option<_>>().unwrap_or_default()
    }

    /// Whether every later majority read sees this state or a successor. As for the acknowledgement of a write, the
    /// replicas must also agree on which of its operations are pinned.
    fn is_on_majority(&self, state: &Record, replicas: &[NodeId]) -> bool {
        planted!(WatchShowsMinorityWrites => return true);
        let holds = |held: &Record| {
            held.context().dominates(state.context())
                && held.pins_missing_from(state).is_empty()
                && state.pins_missing_from(held).is_empty()
        };
        let holds_later = |node: NodeId| self.later.iter().any(|(other, held)| *other == node && holds(held));
        // A node that is not a replica yet may have logged the record as a hint, and removed it since.
        let is_holder = |node: &&NodeId| {
            replicas.contains(node) && (self.of_replicas(&[**node]).any(holds) || holds_later(**node))
        };
        let has_majority = |set: &[NodeId]| set.iter().filter(is_holder).count() > set.len() / 2;
        has_majority(replicas) && (self.next_replicas == replicas || has_majority(&self.next_replicas))
    }

    /// Whether [`absorb`] has left a write out of `state`. A GC round may have removed it, but it may also have been
    /// made on a replica that the round had not reached yet.
    fn has_write_missing_from(&self, state: &Record, news: &[&Record]) -> bool {
        let records = news.iter().copied().chain(self.before.values());
        let mut lineages = records.filter(|record| record.epoch() < state.epoch()).filter_map(Lineage::of);
        lineages.any(|lineage| matches!(lineage, Lineage::Plain(live) if !state.context().dominates(&live)))
    }

    /// Whether a replica has seen the same writes as `state`, but has kept a sibling that `state` has dropped.
    ///
    /// `state` drops a sibling if any merged record shows it to be a retry. A replica may lack that evidence: it has evicted
    /// the mark, or the mark has reached only a minority (`watch_of_a_replaced_retry`).
    fn has_value_missing_from(&self, state: &Record, replicas: &[NodeId]) -> bool {
        let mut complete = self.of_replicas(replicas).filter(|held| held.context() == state.context());
        complete.any(|held| held.siblings().len() > state.siblings().len())
    }

    /// All records returned by the key's replicas.
    pub(super) fn of_replicas(&self, replicas: &[NodeId]) -> impl Iterator<Item = &Record> {
        let logged = self.logged.iter().rev().map(|(node, _, record)| (node, record));
        logged.chain(&self.before).filter(|(node, _)| replicas.contains(node)).map(|(_, record)| record)
    }

    /// The successive states that result from merging `news`, one record at a time, into the records at the
    /// cursor.
    pub(super) fn merged(&self, news: &[&Record]) -> Vec<Record> {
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
