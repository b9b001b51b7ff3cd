//! Finds out which of the logged writes to one key a watch can report.
//!
//! Each replica logs each write at a different time, and repairs log old states again. A logged record counts
//! as *news* unless a majority of the replicas already had it at the cursor. The records at the cursor merge to the
//! *base*, the state that the client has seen.
//!
//! * A write is *confirmed* if a majority holds it or a successor. Otherwise a later get could miss it.
//! * A write is *traced* if the poll has read its coordinator's log up to that write. Other replicas may receive
//!   several writes in one record, but the coordinator logs each one separately.
//!
//! A poll often finds a write that is still *in flight*, and so is not both yet. The cursor then stays before it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_core::causality::{Dot, Record, VersionVector};
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, Lsn, NodeId};
use starling_core::time::{Timestamp, WallTime};

/// How long a write counts as in flight. After that, the watch goes on without the missing evidence.
pub(super) const IN_FLIGHT_MAX: Duration = Duration::from_secs(2);

/// The records that the members returned for one key.
#[derive(Debug, Default)]
pub(super) struct KeyRecords {
    /// Each replica's record at the cursor.
    pub(super) before: BTreeMap<NodeId, Record>,
    /// The records in the members' pages, with their positions.
    pub(super) logged: Vec<(NodeId, Lsn, Record)>,
    /// Each replica's last record beyond its page. It is not reported yet, but shows that a replica which missed a
    /// state has a successor of it (`watch_of_a_long_history`).
    pub(super) latest: BTreeMap<NodeId, Record>,
    /// The first votes beyond each replica's page.
    pub(super) later_votes: Vec<(NodeId, Ballot)>,
}

/// The facts about the members' logs that hold for all keys of a poll.
#[derive(Debug, Default)]
pub(super) struct Logs {
    pub(super) now: WallTime,
    /// From the client's cursor.
    pub(super) caught_up_at: WallTime,
    /// From the client's cursor.
    pub(super) undecided_through: Option<Timestamp>,
    pub(super) has_all_replies: bool,
    /// The logs of which the watch has skipped a part. The client might never have seen their records at the cursor.
    pub(super) with_gaps: BTreeSet<NodeId>,
    /// The members whose states of a register are [votes](super::steady).
    pub(super) steady: BTreeSet<NodeId>,
    pub(super) actors: BTreeMap<NodeId, Actor>,
}

/// The replicas of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replicas<'a> {
    pub(super) current: &'a [NodeId],
    /// The replicas after the current ring change, if there is one. A quorum also needs a majority of these.
    pub(super) next: &'a [NodeId],
    /// Whether the slot is moving. A replica may not have heard of that yet.
    pub(super) are_changing: bool,
}

/// A key's records, and what follows from them.
#[derive(Debug)]
pub(super) struct KeyVersions<'a> {
    pub(super) records: &'a KeyRecords,
    pub(super) replicas: Replicas<'a>,
    pub(super) logs: &'a Logs,
    /// The records at the cursor, in the logs without gaps.
    pub(super) before: BTreeMap<NodeId, &'a Record>,
    pub(super) base: Record,
    /// The highest ballot accepted at the cursor.
    pub(super) base_ballot: Option<Ballot>,
    /// Whether a member has logged the key that neither is a replica nor is becoming one.
    is_logged_elsewhere: bool,
    confirmed: VersionVector,
    traced: VersionVector,
}

impl<'a> KeyVersions<'a> {
    pub(super) fn new(records: &'a KeyRecords, replicas: Replicas<'a>, logs: &'a Logs) -> KeyVersions<'a> {
        let before = records.before.iter().map(|(replica, record)| (*replica, record));
        let before = BTreeMap::from_iter(before.filter(|(replica, _)| !logs.with_gaps.contains(replica)));
        let mut base = Record::default();
        before.values().for_each(|held| absorb(&mut base, held));
        let is_replica = |node| replicas.current.contains(node) || replicas.next.contains(node);
        let mut versions = KeyVersions {
            records,
            replicas,
            logs,
            base_ballot: before.values().filter_map(|held| held.accepted()).max(),
            before,
            is_logged_elsewhere: !records.logged.iter().all(|(node, ..)| is_replica(node)),
            confirmed: VersionVector::new(),
            traced: base.context().clone(),
            base,
        };
        let mut confirmed = VersionVector::new();
        for (_, record) in versions.all().filter(|(_, record)| record.accepted().is_none()) {
            if !confirmed.dominates(record.context()) && versions.is_on_majority(record) {
                confirmed.join(record.context());
            }
        }
        versions.confirmed = confirmed;
        for (node, _, record) in &records.logged {
            let Some(&actor) = logs.actors.get(node) else { continue };
            let own_write = |record: &Record| Dot { actor, at: record.context().get(actor) };
            // The coordinator's writes before the cursor must be in the base, or have been reported.
            let has_earlier_writes = match records.before.get(node) {
                Some(held) => {
                    !logs.with_gaps.contains(node) || versions.base.context().covers(own_write(held))
                }
                None => !logs.with_gaps.contains(node) && logs.undecided_through.is_none(),
            };
            if has_earlier_writes {
                versions.traced.note(own_write(record));
            }
        }
        versions
    }

    pub(super) fn majority(&self) -> usize {
        self.replicas.current.len() / 2 + 1
    }

    /// All records, roughly from the newest to the oldest.
    pub(super) fn all(&self) -> impl Iterator<Item = (NodeId, &'a Record)> + use<'a> {
        let KeyRecords { before, logged, latest, .. } = self.records;
        let logged = logged.iter().rev().map(|(node, _, record)| (node, record));
        latest.iter().chain(logged).chain(before).map(|(node, record)| (*node, record))
    }

    /// The number of replicas whose record at the cursor passes a test.
    pub(super) fn held_before(&self, holds: impl Fn(&Record) -> bool) -> usize {
        self.before.values().filter(|held| holds(held)).count()
    }

    /// Whether the client may not have seen this record. If only a minority had it at the cursor, an earlier poll may
    /// have passed it without a report.
    pub(super) fn is_news(&self, record: &Record) -> bool {
        let is_unseen = || self.held_before(|held| covers(held, record)) < self.majority();
        match record.accepted() {
            None => is_unseen() && !ignores(&self.base, record),
            // Even a majority is no proof if the other votes were those of former replicas
            // (`watch_after_fewer_replicas`).
            ballot => ballot >= self.base_ballot && (self.is_logged_elsewhere || is_unseen()),
        }
    }

    pub(super) fn is_confirmed(&self, record: &Record) -> bool {
        self.confirmed.dominates(record.context())
    }

    /// The newest write of each actor in a plain record, if it is not traced.
    pub(super) fn untraced(&self, record: &Record) -> impl Iterator<Item = Dot> {
        record.context().iter().filter(|dot| !self.traced.covers(*dot) && !is_loaded(record, *dot))
    }

    /// Whether a plain record, or the base, has a recent write that is not both confirmed and traced.
    pub(super) fn is_in_flight(&self, record: &Record) -> bool {
        let writes = record.context().iter().chain(self.base.context().iter());
        let unconfirmed = writes.filter(|dot| !self.confirmed.covers(*dot));
        unconfirmed.chain(self.untraced(record)).any(|dot| self.is_recent(dot.at))
    }

    pub(super) fn is_recent(&self, at: Timestamp) -> bool {
        let (at, now) = (at.millis(), self.logs.now);
        now < at.plus(IN_FLIGHT_MAX) && at < now.plus(IN_FLIGHT_MAX)
    }

    /// Whether the base may have a write that the client has not seen. The cursor passes a write that stays on a
    /// minority, and the client's read may then miss it (`watch_of_a_late_write`).
    pub(super) fn is_base_unseen(&self) -> bool {
        let is_unseen = |at, holds: &dyn Fn(&Record) -> bool| {
            Some(at) <= self.logs.undecided_through && self.held_before(holds) < self.majority()
        };
        match self.base.accepted() {
            Some(_) => is_unseen(written_at(&self.base), &|held| covers(held, &self.base)),
            None => {
                self.base.context().iter().any(|dot| is_unseen(dot.at, &|held| held.context().covers(dot)))
            }
        }
    }

    /// Whether every later majority read sees this plain state or a successor. As for the acknowledgement of a write,
    /// the replicas must also agree on which of its operations are pinned.
    pub(super) fn is_on_majority(&self, state: &Record) -> bool {
        planted!(WatchShowsMinorityWrites => return true);
        let holds = |held: &Record| match held.accepted() {
            // A replica that missed the first ballot can hold later plain writes, which the register ignores.
            // Timestamps cannot tell them from earlier ones, because they come from different clocks.
            Some(_) => has_applied(held, state),
            None => {
                held.context().dominates(state.context())
                    && held.pins_missing_from(state).is_empty()
                    && state.pins_missing_from(held).is_empty()
            }
        };
        let Replicas { current, next, .. } = self.replicas;
        // A node that is not a replica yet may have logged the record as a hint, and removed it since.
        let is_holder = |node: &&NodeId| {
            current.contains(node) && self.all().any(|(other, held)| other == **node && holds(held))
        };
        let has_majority = |set: &[NodeId]| set.iter().filter(is_holder).count() > set.len() / 2;
        has_majority(current) && (next == current || has_majority(next))
    }
}

/// The timestamp of the newest write that a record covers, or of the ballot that it has accepted.
pub(super) fn written_at(record: &Record) -> Timestamp {
    let ballot = record.accepted().map(|ballot| Timestamp(ballot.round));
    ballot.or_else(|| record.context().iter().map(|dot| dot.at).max()).unwrap_or_default()
}

/// Whether the dot belongs to an item of a whole map. One write stores all of them, and has a dot of its own.
pub(super) fn is_loaded(record: &Record, dot: Dot) -> bool {
    record.operations().iter().any(|mark| mark.operation.nonce == dot.actor.0)
}

/// Whether the register state `later` lists all the writes in `earlier` as applied. A retry of such a write is
/// answered from the same list.
pub(super) fn has_applied(later: &Record, earlier: &Record) -> bool {
    let is_marked = |dot| later.operations().iter().any(|mark| mark.dot == dot);
    !earlier.siblings().is_empty() && earlier.siblings().iter().all(|sibling| is_marked(sibling.dot))
}

/// Whether `state` is the state of a register, and so overrides this plain record. It does not override the records
/// that are written after GC has closed or removed the register.
pub(super) fn ignores(state: &Record, plain: &Record) -> bool {
    // A promise can raise the epoch of a replica that has missed the state.
    let is_earlier = || plain.epoch() <= state.epoch() || state.context().dominates(plain.context());
    plain.closed() < state.accepted() && is_earlier()
}

/// Whether `record` contains nothing new for a client that has seen `held`.
fn covers(held: &Record, record: &Record) -> bool {
    if record.accepted().is_some() {
        return held.accepted().max(held.closed()) >= record.accepted();
    }
    let values = |record: &Record| record.shown_at(WallTime::default()).values();
    held.context().dominates(record.context())
        && (held.context() != record.context() || held.includes(record) || values(held) == values(record))
}

/// Merges `record` into `state`. If a GC round lies between them, keeps only the one from after the round,
/// because the other may contain data that the round removed. Ballots order a register's states across rounds.
pub(super) fn absorb(state: &mut Record, record: &Record) {
    if record.epoch() == state.epoch() {
        state.merge(record);
        return;
    }
    let is_newer = match (state.accepted(), record.accepted()) {
        (None, None) => record.epoch() > state.epoch(),
        (Some(_), None) => !ignores(state, record),
        (None, Some(_)) => ignores(record, state),
        (old, new) => new > old,
    };
    if is_newer && !record.context().is_empty() {
        *state = record.clone();
    }
}
