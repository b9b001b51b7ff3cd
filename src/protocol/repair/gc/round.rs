//! The driver's side of a GC round.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::{Actor, GcEpoch, NodeId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::gc::{CertifiedKey, GcCause, GcMessage, Obstacle};
use starling_storage::op::{DiskRequest, DuePage, Stored};

use super::env::{Effect, GcEnv};
use super::reader::{READ_BYTES, SlotReader};

/// Keys per round, and per page of the slot.
pub(super) const KEYS_MAX: usize = 256;

/// How long to wait for the other replicas to confirm that a value has expired.
const UNCONFIRMED_EXPIRY_WAIT: Duration = Duration::from_secs(10);

/// The timeout for the replicas' replies. Reading has none: the local disk always replies, or the node exits.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of proposals per round. The driver proposes again if a replica already has a higher
/// epoch.
const PROPOSALS_MAX: u32 = 3;

/// The delay before resending a commit to replicas that have not confirmed it; doubles each time.
const RESEND_AFTER: Duration = Duration::from_millis(300);

/// The maximum number of times a commit is resent.
const RESENDS_MAX: u32 = 4;

/// One GC round for one slot, from reading the local store until every replica has confirmed the commit.
#[derive(Debug)]
pub(super) struct Round {
    slot: Slot,
    replicas: Vec<NodeId>,
    digest: SlotDigest,
    /// When the round began, in node time. All ages count up to this time, so that `marks_before` is later than
    /// every ballot that the round removes.
    started: WallTime,
    /// Only values that had expired by this time, on which a majority of the replicas agree, may be removed.
    expired_by: WallTime,
    /// The minimum age of operations that may be forgotten.
    min_age: Duration,
    /// Operations that started before this node time may be forgotten, along with their *marks*, the entries
    /// in a record that deduplicate retries.
    marks_before: WallTime,
    /// The records that the round proposes to remove or to compact.
    keys: Vec<(CertifiedKey, Kind)>,
    /// The size of those records, up to what a replica compares.
    bytes: u64,
    /// The registers that the commit closes.
    closed: Vec<Bytes>,
    /// Whether this round removes the registers that the previous one has closed.
    is_follow_up: bool,
    /// Registers that need a ballot: deleted ones whose last ballot has not completed, and those with late increments.
    unsettled: Vec<Bytes>,
    /// How long until the first of the tombstones that were too recent for this round can be collected.
    next_ready_in: Option<Duration>,
    /// Whether the slot may hold more than fits into one round.
    has_more: bool,
    /// Whether a replica held a different record for any of the keys.
    has_differences: bool,
    /// Whether the replicas differed for most of the keys.
    is_mostly_unequal: bool,
    /// How many times the round has been proposed.
    proposals: u32,
    /// The highest GC epoch that, as far as this driver knows, any replica has raised its epoch to.
    highest_epoch: GcEpoch,
    stage: Stage,
    /// When the current stage times out, or the commit is sent again.
    due: Moment,
}

#[derive(Debug)]
enum Stage {
    /// Reading the local store.
    Reading(SlotReader),
    /// Waiting for all replicas to agree. `is_sent` is true once the proposal has gone to the other replicas.
    /// `agreed` holds the current actor of each replica that has agreed, and `certified` says for each key
    /// whether all of them held the same record.
    Proposed { message: GcMessage, is_sent: bool, agreed: BTreeMap<NodeId, Actor>, certified: Vec<bool> },
    /// Waiting for the replicas in `waiting` to confirm the commit. `sent` counts the retransmissions.
    Committing { epoch: GcEpoch, message: GcMessage, waiting: BTreeSet<NodeId>, sent: u32 },
}

/// Why a key is included in the round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Tombstone,
    DeletedRegister,
    LongContext,
    MarksAhead,
    /// The round compares only the record's old pins, so the key need not be idle.
    Pins,
}

/// The driver's next action.
#[derive(Debug)]
pub(super) enum Step {
    /// Wait for a reply or a deadline.
    Wait,
    /// Send a request to the local disk.
    Read(DiskRequest),
    /// Propose the round to all replicas.
    Propose,
    /// All replicas have agreed: send the commit.
    Commit(GcMessage),
    /// Resend the commit to the replicas that have not confirmed it.
    Resend(GcMessage),
    /// The round is over. If there is more to collect, the next one starts after this delay.
    Done(Option<Duration>),
    /// The round has committed only some of its keys. The others differ, or a replica reached its read limit first.
    Partial,
    /// The round has failed.
    Failed(GcCause),
}

impl Round {
    pub(super) fn new(slot: Slot, min_age: Duration, env: &GcEnv<'_>) -> Round {
        let view = env.view.slot(slot);
        let marks_before = env.node_time.minus(min_age);
        Round {
            slot,
            replicas: view.read_set().to_vec(),
            digest: view.digest,
            min_age,
            started: env.node_time,
            expired_by: env.expired_by(slot),
            marks_before,
            keys: Vec::new(),
            bytes: 0,
            closed: Vec::new(),
            is_follow_up: false,
            unsettled: Vec::new(),
            next_ready_in: None,
            has_more: false,
            has_differences: false,
            is_mostly_unequal: false,
            proposals: 0,
            highest_epoch: GcEpoch::default(),
            stage: Stage::Reading(SlotReader::new(slot, KEYS_MAX, marks_before, env.node_time)),
            due: Moment::NEVER,
        }
    }

    /// When to call [`on_deadline`](Round::on_deadline).
    pub(super) fn due(&self) -> Moment {
        self.due
    }

    /// The highest GC epoch that, as far as this driver knows, any replica has raised its epoch to.
    pub(super) fn highest_epoch(&self) -> GcEpoch {
        self.highest_epoch
    }

    /// How many keys the round counts as, towards the limit on concurrent rounds.
    pub(super) fn weight(&self) -> usize {
        match self.stage {
            Stage::Reading(_) if !self.is_follow_up => KEYS_MAX,
            _ => self
                .keys
                .len()
                .max(KEYS_MAX * self.bytes as usize / READ_BYTES as usize)
                .clamp(KEYS_MAX / 4, KEYS_MAX),
        }
    }

    pub(super) fn others(&self, own: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        self.replicas.iter().copied().filter(move |node| *node != own)
    }

    /// Sends the commit to the other replicas that have not confirmed it yet.
    pub(super) fn send_commit(&self, message: &GcMessage, env: &mut GcEnv<'_>) {
        let Stage::Committing { waiting, .. } = &self.stage else { return };
        let others = waiting.iter().filter(|node| **node != env.own);
        env.out.extend(others.map(|to| Effect::Send { to: *to, message: message.clone() }));
    }

    /// Handles a page of the slot's due keys.
    pub(super) fn on_page(&mut self, page: Option<DuePage>) -> Step {
        let Stage::Reading(reader) = &mut self.stage else { return Step::Wait };
        let Some(page) = page else {
            let own = self.replicas.first().copied().unwrap_or(NodeId(0));
            return Step::Failed(GcCause::Declined(own, Obstacle::Untrusted));
        };
        let is_nothing_due = page.keys.entries.is_empty() && self.keys.is_empty();
        let pause = if is_nothing_due { Duration::ZERO } else { scan_interval(self.min_age) };
        reader.on_page(page.keys);
        if let Some(time) = page.next_due {
            self.repeat_within(time_until_aged(time, self.min_age, self.started).max(pause));
        }
        self.read_next()
    }

    /// Handles the records read for the first unread keys. They may have been written after the round began.
    pub(super) fn on_read(&mut self, found: Vec<(Bytes, Stored)>, node_time: WallTime) -> Step {
        let Stage::Reading(reader) = &mut self.stage else { return Step::Wait };
        reader.on_read(&found);
        let is_at_end = reader.request().is_none();
        for (key, stored) in found {
            self.consider(key, &stored, node_time);
        }
        if self.keys.len() >= KEYS_MAX {
            self.has_more |= !is_at_end;
            return Step::Propose;
        }
        self.read_next()
    }

    fn consider(&mut self, key: Bytes, stored: &Stored, node_time: WallTime) {
        let Stored::Present(record) = stored else { return };
        let hash = record.hash(&key);
        let wait = record.gone_from().map(|gone_from| {
            let wait = time_until_old_enough(record, self.min_age, self.started);
            planted!(CollectedBeforeExpiry => return wait);
            if wait.is_zero() && gone_from > self.expired_by { UNCONFIRMED_EXPIRY_WAIT } else { wait }
        });
        let needs_ballot = record.has_late_increments() || record.lock().is_some();
        planted!(GcIgnoresLocks if wait.is_some() => let needs_ballot = record.has_late_increments());
        let kind = if has_marks_ahead(record, node_time) {
            let newest = record.operations().newest().unwrap_or_default();
            self.marks_before = self.marks_before.max(newest.plus(Duration::from_millis(1)));
            Kind::MarksAhead
        } else if needs_ballot {
            self.repeat_within(self.min_age);
            return self.unsettled.push(key);
        } else if wait == Some(Duration::ZERO) && record.is_register() && !record.is_settled() {
            // A delayed proposal could still be chosen at the promised ballot, and closing the register would
            // void it.
            self.repeat_within(self.min_age);
            return self.unsettled.push(key);
        } else if wait == Some(Duration::ZERO) && record.is_register() {
            // A deleted register (a key written with CAS) takes two rounds. This round only closes the
            // register, and the next round removes the record.
            Kind::DeletedRegister
        } else if wait == Some(Duration::ZERO) {
            Kind::Tombstone
        } else {
            self.next_ready_in = wait.into_iter().chain(self.next_ready_in).min();
            match time_until_pins_are_old(record, self.min_age, self.started) {
                Some(Duration::ZERO) => {
                    self.repeat_within(self.min_age);
                    let certificate = record.release_certificate(self.started.minus(self.min_age));
                    return self.keys.extend(certificate.map(|certificate| ((key, certificate), Kind::Pins)));
                }
                Some(wait) => self.repeat_within(wait),
                None => {}
            }
            // A value with an expiry time can be rewritten many times, so its context can grow like any
            // other.
            if !record.has_long_context(self.marks_before) {
                return;
            }
            Kind::LongContext
        };
        self.bytes = (self.bytes + record.encoded_len()).min(READ_BYTES);
        self.keys.push(((key, hash), kind));
    }

    /// Asks for another round, at most `wait` after this one.
    pub(super) fn repeat_within(&mut self, wait: Duration) {
        self.next_ready_in = self.next_ready_in.into_iter().chain([wait]).min();
    }

    /// The registers found since the last call that need a ballot.
    pub(super) fn take_unsettled(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.unsettled)
    }

    /// Continues with the next part of the slot.
    pub(super) fn read_next(&self) -> Step {
        let Stage::Reading(reader) = &self.stage else { return Step::Wait };
        match reader.request() {
            Some(request) => Step::Read(request),
            None if self.keys.is_empty() => self.finish(),
            None => Step::Propose,
        }
    }

    /// Starts a proposal. The driver handles it locally first.
    pub(super) fn propose(&mut self, epoch: GcEpoch, proposal: u64, now: Moment) -> GcMessage {
        self.proposals += 1;
        // Such a round drops all marks of its records, including those of operations that are still in flight.
        if self.keys.iter().any(|(_, kind)| *kind == Kind::MarksAhead) {
            self.keys.retain(|(_, kind)| *kind == Kind::MarksAhead);
            self.has_more = true;
        }
        let certified = vec![true; self.keys.len()];
        let keys = self.keys.iter().map(|(certified, _)| certified.clone()).collect();
        let message = GcMessage::Propose { slot: self.slot, digest: self.digest, epoch, proposal, keys };
        self.stage =
            Stage::Proposed { message: message.clone(), is_sent: false, agreed: BTreeMap::new(), certified };
        self.due = now + PROPOSAL_TIMEOUT;
        message
    }

    /// Returns the proposal for the other replicas, at most once. It is sent only after the driver's own
    /// agreement is durable, so that a crash cannot make the driver reuse the epoch.
    ///
    /// It is never resent under the same epoch, because a replica's reply must describe what it held *before*
    /// raising the epoch.
    pub(super) fn take_proposal(&mut self, (round, proposal): (GcEpoch, u64)) -> Option<GcMessage> {
        let is_current = self.is_current(round, proposal);
        let Stage::Proposed { message, is_sent, .. } = &mut self.stage else { return None };
        let is_due = is_current && !std::mem::replace(is_sent, true);
        is_due.then(|| message.clone())
    }

    /// Whether a reply belongs to the current proposal.
    fn is_current(&self, round: GcEpoch, named: u64) -> bool {
        matches!(
            &self.stage,
            Stage::Proposed { message: GcMessage::Propose { epoch, proposal, .. }, .. }
                if (*epoch, *proposal) == (round, named)
        )
    }

    /// Handles a replica's agreement. `equal` says which of the proposed records it held.
    pub(super) fn on_agreed(
        &mut self,
        from: NodeId,
        (round, proposal): (GcEpoch, u64),
        equal: &[bool],
        writing: Actor,
        now: Moment,
    ) -> Step {
        let is_current = self.is_current(round, proposal) && self.replicas.contains(&from);
        let Stage::Proposed { agreed, certified, .. } = &mut self.stage else { return Step::Wait };
        if !is_current || agreed.contains_key(&from) {
            return Step::Wait;
        }
        agreed.insert(from, writing);
        for (at, certified) in certified.iter_mut().enumerate() {
            *certified &= equal.get(at).copied().unwrap_or(false);
        }
        let needed = self.replicas.len();
        planted!(GcWithoutAll => let needed = needed / 2 + 1);
        if agreed.len() < needed {
            return Step::Wait;
        }
        let mut writing: Vec<Actor> = agreed.values().copied().collect();
        writing.sort_unstable();
        let of_kinds = |wanted: &[Kind]| -> Vec<CertifiedKey> {
            let all = self.keys.iter().zip(certified.iter());
            all.filter(|((_, kind), is)| wanted.contains(kind) && **is)
                .map(|((key, _), _)| key.clone())
                .collect()
        };
        let removed = of_kinds(&[Kind::Tombstone]);
        let compacted = of_kinds(&[Kind::DeletedRegister, Kind::LongContext, Kind::MarksAhead, Kind::Pins]);
        if removed.is_empty() && compacted.is_empty() {
            return Step::Failed(GcCause::Unequal);
        }
        self.closed = of_kinds(&[Kind::DeletedRegister]).into_iter().map(|(key, _)| key).collect();
        let equal_count = removed.len() + compacted.len();
        self.has_differences |= equal_count < self.keys.len();
        // Records beyond the read limit were not compared.
        self.is_mostly_unequal |= 2 * equal_count < self.keys.len() && self.bytes < READ_BYTES;
        let message = GcMessage::Commit {
            slot: self.slot,
            digest: self.digest,
            epoch: round,
            removed,
            compacted,
            writing,
            marks_before: self.marks_before,
        };
        let waiting = self.replicas.iter().copied().collect();
        self.stage = Stage::Committing { epoch: round, message: message.clone(), waiting, sent: 0 };
        self.due = now + RESEND_AFTER;
        Step::Commit(message)
    }

    /// Handles a replica's refusal.
    pub(super) fn on_declined(
        &mut self,
        from: NodeId,
        (round, proposal): (GcEpoch, u64),
        why: Obstacle,
    ) -> Step {
        if !self.is_current(round, proposal) {
            return Step::Wait;
        }
        if let Obstacle::Raised(raised) = why {
            // The replica received a duplicate of a proposal that it had already agreed to.
            if raised == round {
                return Step::Wait;
            }
            self.highest_epoch = self.highest_epoch.max(raised);
            if self.proposals < PROPOSALS_MAX {
                return Step::Propose;
            }
        }
        Step::Failed(GcCause::Declined(from, why))
    }

    /// Handles a replica's confirmation that it has logged the commit.
    pub(super) fn on_done(&mut self, from: NodeId, round: GcEpoch) -> Step {
        let Stage::Committing { epoch, waiting, .. } = &mut self.stage else { return Step::Wait };
        if *epoch == round {
            waiting.remove(&from);
        }
        if !waiting.is_empty() {
            return Step::Wait;
        }
        if self.closed.is_empty() || self.is_follow_up { self.finish() } else { self.follow_up() }
    }

    /// Starts the round that removes the closed registers. It needs no scan, and finds them in the memtable.
    fn follow_up(&mut self) -> Step {
        self.stage = Stage::Reading(SlotReader::of_keys(std::mem::take(&mut self.closed)));
        self.keys.clear();
        (self.is_follow_up, self.bytes, self.proposals, self.due) = (true, 0, 0, Moment::NEVER);
        self.read_next()
    }

    fn finish(&self) -> Step {
        match self.next_ready_in {
            _ if self.is_mostly_unequal => Step::Failed(GcCause::Unequal),
            _ if self.has_more => Step::Done(Some(Duration::ZERO)),
            _ if self.has_differences => Step::Partial,
            _ if !self.closed.is_empty() => Step::Done(Some(Duration::ZERO)),
            next_ready_in => Step::Done(next_ready_in),
        }
    }

    /// Handles a timeout of the current stage.
    pub(super) fn on_deadline(&mut self, now: Moment) -> Step {
        match &mut self.stage {
            Stage::Reading(_) => Step::Wait,
            Stage::Proposed { agreed, .. } => {
                let silent = self.replicas.iter().find(|node| !agreed.contains_key(node));
                Step::Failed(silent.map_or(GcCause::Unequal, |node| GcCause::Silent(*node)))
            }
            Stage::Committing { message, sent, .. } => {
                if *sent >= RESENDS_MAX {
                    return self.finish();
                }
                *sent += 1;
                self.due = now + RESEND_AFTER * 2_u32.pow(*sent);
                Step::Resend(message.clone())
            }
        }
    }
}

/// Whether a plain record cannot deduplicate new operations, because it was written while the clocks were ahead.
/// Marks merge by union, so only a round of all replicas can drop them.
pub(super) fn has_marks_ahead(record: &Record, node_time: WallTime) -> bool {
    !record.is_register() && record.operations().are_ahead_of(node_time)
}

/// How long until the record has enough old pins for a round to release them; `None` if it has too few pins.
pub(super) fn time_until_pins_are_old(
    record: &Record,
    min_age: Duration,
    node_time: WallTime,
) -> Option<Duration> {
    Some(time_until_aged(record.spare_pins_from()?, min_age, node_time))
}

/// How long until all operations on the record are old enough to be forgotten.
pub(super) fn time_until_old_enough(record: &Record, min_age: Duration, node_time: WallTime) -> Duration {
    time_until_aged(record.idle_from(), min_age, node_time)
}

/// How long until `time` is more than `min_age` ago.
pub(super) fn time_until_aged(time: WallTime, min_age: Duration, node_time: WallTime) -> Duration {
    let ready_at = if time == WallTime::default() { 0 } else { time.plus(min_age).0.saturating_add(1) };
    Duration::from_millis(ready_at.saturating_sub(node_time.0))
}

/// The minimum interval between two scans of a slot. Keys that become due meanwhile share one scan and one round.
pub(super) fn scan_interval(min_age: Duration) -> Duration {
    min_age / 2
}
