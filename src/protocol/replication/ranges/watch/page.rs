//! Turns the members' pages into one page of changes, and decides how far the cursor moves in each log.
//!
//! The cursor stops at the first entry that cannot be reported yet, and nothing beyond it is reported unless an
//! earlier entry depends on it. The records at the new cursor thus merge to exactly what the client has seen, so the
//! next poll can continue from them on any node.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::{Lsn, NodeId};
use starling_core::ring::replica_sets::RingQuorum;
use starling_core::ring::slot::Slot;
use starling_core::ring::view::RingView;
use starling_core::stored_value::StoredValue;
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::changes::{ChangePage, KeyChange, Lineage, WatchCursor};
use starling_core::wire::client::Level;
use starling_core::wire::history::KeySnapshot;

use super::cursor::{self, Pages};
use super::states::{KeyStates, Step};
use super::versions::{IN_FLIGHT_MAX, KeyRecords, KeyVersions, Logs, Replicas, written_at};
use crate::replication::answer::shown;
use crate::replication::env::ReplicationEnv;
use crate::replication::time;

/// The cursor stops after this many bytes of records.
const PASSED_BYTES_MAX: u64 = 8 << 20;

/// The size limit of a response. Merging can make states larger than the logged records. Keys whose states do not
/// fit are left for the client to read.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// The state of a poll between its two rounds.
#[derive(Debug)]
pub(super) struct PageBuilder {
    old: WatchCursor,
    /// The cursor at the ends of the members' pages.
    next: WatchCursor,
    now: WallTime,
    logs: BTreeMap<NodeId, Vec<Entry>>,
    /// Entries with later timestamps are left for the next page; see [`PageBuilder::horizon`].
    horizon: Option<Timestamp>,
    /// The keys that have an entry before the horizon.
    keys: BTreeMap<Bytes, KeyRecords>,
    collected: BTreeSet<Bytes>,
}

#[derive(Debug)]
struct Entry {
    lsn: Lsn,
    key: Bytes,
    record: Record,
}

impl PageBuilder {
    /// Takes the entries out of pages that were requested at `now`. Returns `None` if changes may have been lost.
    pub(super) fn new(
        old: &WatchCursor,
        view: &RingView,
        pages: &mut Pages,
        now: WallTime,
    ) -> Option<PageBuilder> {
        let next = cursor::advance(old, view, pages, now)?;
        let (mut logs, mut collected) = (BTreeMap::new(), BTreeSet::new());
        for (member, (_, page)) in pages.iter_mut() {
            // A non-replica may only have handed the record over, but it may also have collected it before a
            // ring change (`watch_after_gc_and_a_ring_change`).
            collected.extend(page.collected.drain(..));
            let open = |(lsn, key, value): (_, Bytes, StoredValue)| {
                Some(Entry { lsn, record: value.open(&key).ok()?, key })
            };
            logs.insert(*member, Vec::from_iter(page.changes.drain(..).filter_map(open)));
        }
        let mut builder = PageBuilder {
            old: old.clone(),
            next,
            now,
            logs,
            horizon: None,
            keys: BTreeMap::new(),
            collected,
        };
        builder.horizon = builder.horizon(view, pages);
        let is_before = |entry: &&Entry| builder.horizon.is_none_or(|end| written_at(&entry.record) <= end);
        for Entry { key, record, .. } in
            builder.logs.values().flat_map(|log| log.iter().take_while(is_before))
        {
            builder.keys.entry(key.clone()).or_default();
            // Tombstone GC removes a deleted register in two steps. It first *closes* the register, which
            // leaves a record without siblings, and it removes that record in a later round. Treat both
            // steps as a removal.
            if record.closed().is_some() && record.siblings().is_empty() {
                builder.collected.insert(key.clone());
            }
        }
        for (member, log) in &builder.logs {
            for Entry { lsn, key, record } in log {
                if let Some(records) = builder.keys.get_mut(key) {
                    records.logged.push((*member, *lsn, record.clone()));
                }
            }
        }
        Some(builder)
    }

    /// The timestamp at which the earliest incomplete page ends. A later entry may depend on a write beyond that page.
    /// For example, a replica that was down has a short log, with only the final state of each key.
    fn horizon(&self, view: &RingView, pages: &Pages) -> Option<Timestamp> {
        let has_all = has_read_majorities(view, pages, |member| !self.has_gap(member));
        let is_old = |entry: &&Entry| {
            let promised = entry.record.promised().map(|ballot| Timestamp(ballot.round));
            let at = written_at(&entry.record).max(promised.unwrap_or_default());
            at.millis().plus(IN_FLIGHT_MAX) < self.old.caught_up_at
        };
        // A new member's log is full of old copies. Do not wait for it if the other pages have every committed write.
        let is_copying = |log: &[Entry]| has_all && log.iter().filter(is_old).count() > log.len() / 2;
        let incomplete =
            self.logs.iter().filter(|(member, log)| !is_at_end(pages, **member) && !is_copying(log));
        incomplete
            .map(|(_, log)| log.iter().map(|entry| written_at(&entry.record)).max().unwrap_or_default())
            .min()
    }

    fn has_gap(&self, member: NodeId) -> bool {
        [&self.old, &self.next].into_iter().any(|cursor| cursor::of_member(cursor, member).gap_at.is_some())
    }

    /// The keys for the second round.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.keys()
    }

    pub(super) fn add_snapshots(&mut self, from: NodeId, snapshots: Vec<(Bytes, Option<KeySnapshot>)>) {
        for (key, snapshot) in snapshots {
            if let (Some(records), Some(KeySnapshot { before, latest, votes })) =
                (self.keys.get_mut(&key), snapshot)
            {
                records.before.extend(before.open(&key).map(|record| (from, record)));
                records.latest.extend(latest.and_then(|latest| Some((from, latest.open(&key).ok()?))));
                records.later_votes.extend(votes.into_iter().map(|ballot| (from, ballot)));
            }
        }
    }

    pub(super) fn finish(self, view: &RingView, pages: &Pages, env: &ReplicationEnv<'_>) -> ChangePage {
        let logs = Logs {
            now: self.now,
            caught_up_at: self.old.caught_up_at,
            undecided_through: self.old.undecided_through,
            has_all_replies: view.members().all(|member| pages.contains_key(&member)),
            with_gaps: pages.keys().copied().filter(|member| self.has_gap(*member)).collect(),
            steady: pages.iter().filter(|(_, (_, page))| page.is_steady).map(|(member, _)| *member).collect(),
            actors: pages.iter().map(|(member, (_, page))| (*member, page.actor)).collect(),
        };
        let moving = view.changed_slots();
        let keys = BTreeMap::from_iter(self.keys.iter().map(|(key, records)| {
            let slot = Slot::of_key(key);
            let (current, next) = (view.ring().replicas_of(slot), view.next_replicas(slot));
            let replicas = Replicas { current, next, are_changing: moving.contains(slot) };
            (key, KeyStates::new(KeyVersions::new(records, replicas, &logs)))
        }));
        let (mut cursor, has_more) = self.cut(&keys, pages);
        let positions = cursor.logs.clone();
        let is_passed =
            |member: NodeId, lsn: Lsn| positions.get(&member).is_some_and(|log| log.position >= Some(lsn));
        let (mut changes, mut undecided, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (key, states) in keys {
            let mut report = states.report(is_passed);
            let mut at = Timestamp::default();
            for Step { state, has_skipped, may_repeat } in report.steps {
                bytes += key.len() as u64 + state.encoded_len();
                if bytes > ANSWER_BYTES_MAX || time::check_expiry(&state, &env.node).is_err() {
                    report.is_undecided = true;
                    break;
                }
                at = at.max(written_at(&state));
                let (lineage, state) = (Lineage::of(&state), shown(Some(&state), key, Vec::new(), env));
                changes.push((at, KeyChange { key: key.clone(), state, lineage, has_skipped, may_repeat }));
            }
            if report.is_undecided {
                let passed = self.keys[key].logged.iter().filter(|(member, lsn, _)| is_passed(*member, *lsn));
                let newest = passed.map(|(.., record)| written_at(record)).max();
                cursor.undecided_through = cursor.undecided_through.max(newest);
                undecided.push(key.clone());
            }
        }
        // The sort is stable, so the states of each key stay in order.
        changes.sort_by_key(|(at, _)| *at);
        let entries = self.logs.iter().flat_map(|(member, log)| log.iter().map(|entry| (*member, entry)));
        let left = entries.filter(|(member, entry)| !is_passed(*member, entry.lsn));
        let pending = BTreeSet::from_iter(left.map(|(_, entry)| &entry.key));
        ChangePage {
            changes: changes.into_iter().map(|(_, change)| change).collect(),
            undecided,
            pending: has_read_majorities(view, pages, |_| true)
                .then(|| pending.into_iter().cloned().collect()),
            has_gaps: !has_read_majorities(view, pages, |member| !self.has_gap(member)),
            collected: self.collected.into_iter().collect(),
            cursor,
            is_reset: false,
            has_more,
        }
    }

    /// Returns the next cursor, and whether another poll would get further at once.
    fn cut(&self, keys: &BTreeMap<&Bytes, KeyStates<'_>>, pages: &Pages) -> (WatchCursor, bool) {
        let (mut cursor, mut has_more, mut bytes) = (self.next.clone(), false, 0);
        for ((member, log), (_, page)) in self.logs.iter().zip(pages.values()) {
            let mut waits = false;
            let stop = log.iter().position(|Entry { key, record, .. }| {
                if bytes >= PASSED_BYTES_MAX || self.horizon.is_some_and(|end| written_at(record) > end) {
                    return true;
                }
                waits = keys.get(key).is_some_and(|states| states.waits_for(record));
                bytes += if waits { 0 } else { record.encoded_len() };
                waits
            });
            let passed = &log[..stop.unwrap_or(log.len())];
            if let Some(Entry { lsn, record, .. }) = stop.map(|stop| &log[stop]) {
                let position = Lsn(lsn.0.saturating_sub(1));
                cursor::stay_at(&mut cursor, &self.old, *member, position, written_at(record).millis());
            }
            // Do not run ahead to a key's removal by GC. An incomplete page may still be followed by a copy of the
            // key's last write, which would then look new.
            if let Some(last) = passed.last().filter(|_| self.horizon.is_some()) {
                cursor.logs.entry(*member).and_modify(|log| log.position = Some(last.lsn));
            }
            let position = cursor::of_member(&cursor, *member).position;
            has_more |=
                !waits && position.is_some_and(|position| page.after < position && position < page.end);
        }
        cursor::forget_gaps(&mut cursor, &self.old);
        (cursor, has_more || bytes >= PASSED_BYTES_MAX)
    }
}

fn is_at_end(pages: &Pages, member: NodeId) -> bool {
    pages.get(&member).is_some_and(|(_, page)| page.through == page.end)
}

/// Whether a majority of every slot's replicas has returned its log up to the end.
fn has_read_majorities(view: &RingView, pages: &Pages, counts: impl Fn(NodeId) -> bool) -> bool {
    RingQuorum::new(view.replica_sets(), Level::Majority)
        .is_possible(|member| is_at_end(pages, member) && counts(member))
}
