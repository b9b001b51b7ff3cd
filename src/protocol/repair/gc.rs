//! Tombstone GC: removes tombstones that no replica needs any more, compacts causal contexts, and releases pins.
//!
//! A tombstone must be kept until no older copy of the deleted value can come back. No timer can guarantee
//! that, so the replicas of a slot agree on it in a two-phase *round*:
//!
//! 1. The slot's first replica, the *driver*, proposes a list of tombstones. Every replica reports which of
//!    them it holds, byte for byte, and then durably raises its GC epoch.
//! 2. The driver commits the round, and every replica removes the tombstones that all of them held.
//!
//! Every record in a message carries the GC epoch at which it was read. If a replica has no record of the
//! key, it rejects any incoming record that was read before the round. So late repairs, hints and
//! retransmissions cannot resurrect the value (see [`RecordAge`](starling_core::causality::RecordAge)).
//!
//! ```text
//! writes, sweep ─▶ candidates ─▶ Round (on the driver)
//!                                 Reading ──▶ Proposed ───────────▶ Committing ─▶ done
//!                                 local store  all replicas compare, all replicas
//!                                              raise their epoch     remove
//!                                                 │ Propose  ▲ Agreed   │ Commit
//!                                                 ▼          │          ▼
//!                                              RoundParticipant (every replica, including the driver)
//! ```
//!
//! A round needs *all* replicas, and none of them may see an [`obstacle`], such as a hint holder. If a replica
//! is down for a month, the tombstones in its slots stay for a month. Expired values do not: see `backlog`.

mod backlog;
mod env;
mod participant;
mod reader;
mod round;
mod sweep;
#[cfg(test)]
mod tests;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_core::causality::{Applied, Change, Compact, Record, START_ERROR_MAX};
use starling_core::config::{CLOCK_SKEW_MAX, GcConfig};
use starling_core::id::{GcEpoch, NodeId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::RingView;
use starling_core::time::Moment;
use starling_core::wire::gc::{GcCause, GcMessage, GcState, GcWait, Obstacle};
use starling_storage::op::{DiskReply, DiskRequest};

use self::backlog::Backlog;
pub use self::env::{Effect, GcEnv};
use self::participant::RoundParticipant;
use self::reader::READ_BYTES;
use self::round::{Round, Step};
use self::sweep::Sweep;
use super::hints::holders::HintHolders;
use crate::disk_tracker::UnexpectedReply;
use crate::peers::Peers;
use crate::slots::table::{SlotStatus, SlotTable};

/// The maximum [weight](Round::weight) of all concurrent rounds, which bounds how long they can occupy the node.
/// Running several lets them share a log sync. A round costs each replica two small messages and two syncs.
const KEYS_IN_FLIGHT_MAX: usize = 8 * round::KEYS_MAX;

/// The backoff after a slot's first failed round; doubles up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_secs(5);

/// The maximum backoff.
const RETRY_MAX: Duration = Duration::from_secs(120);

/// Each round that fails because the replicas differ delays all others by this long. After an outage, such rounds would
/// otherwise use up the repair budget that anti-entropy needs to make the replicas equal.
const PAUSE_WHEN_UNEQUAL: Duration = Duration::from_millis(50);

/// The delay before checking an unreachable replica, or an overdrawn repair budget, again.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// The maximum number of hint holders that this node names as the reason when it declines a round.
const HOLDERS_NAMED_MAX: usize = 8;

/// The safety conditions of a round: returns the reason why this node must not drive or agree to one for the
/// slot, if there is any. The ring must be stable, node time known, and the local replica readable, and no
/// other node may hold hints or leftover records of the slot.
#[must_use]
pub fn obstacle(
    slot: Slot,
    view: &RingView,
    knows_time: bool,
    slots: &SlotTable,
    hint_holders: &HintHolders,
) -> Option<Obstacle> {
    planted!(GcDuringChanges if view.is_changing() => return None);
    if view.is_changing() || !knows_time {
        return Some(Obstacle::Busy);
    }
    if slots.status(slot) != SlotStatus::Readable {
        return Some(Obstacle::Untrusted);
    }
    planted!(HintsAreNoObstacle => return None);
    let holders = hint_holders.holders(slot).filter(|node| !view.slot(slot).is_replica(*node));
    let holders = Vec::from_iter(holders.take(HOLDERS_NAMED_MAX));
    (!holders.is_empty()).then_some(Obstacle::Hints(holders))
}

/// Counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Rounds that this node drove.
    pub rounds: u64,
    /// Rounds driven by this node that all replicas agreed to.
    pub agreed: u64,
    /// Tombstones that this node removed.
    pub collected: u64,
    /// Contexts that this node compacted.
    pub compacted: u64,
}

/// One node's tombstone GC state, as both driver and participant.
#[derive(Debug)]
pub struct Collector {
    own: NodeId,
    config: GcConfig,
    /// The slots that are waiting for this node to drive a round, or to stand in for their driver.
    candidates: BTreeMap<Slot, Candidate>,
    /// The candidates with no round in progress, ordered by the time of their next attempt.
    due: BTreeSet<(Moment, Slot)>,
    /// The rounds in progress that this node drives.
    rounds: BTreeMap<Slot, Round>,
    /// This node's agreements to rounds, including rounds that it drives itself, that are not durable yet.
    participants: BTreeMap<Slot, RoundParticipant>,
    /// Disk requests in flight, by token.
    disk_requests: BTreeMap<u64, RequestPurpose>,
    sweep: Sweep,
    backlog: Backlog,
    /// When the repair budget allows the next round.
    available_at: Moment,
    /// See [`PAUSE_WHEN_UNEQUAL`].
    paused_until: Moment,
    /// The last number used as a disk request token or proposal id.
    last_number: u64,
    counts: Counts,
}

/// A slot with tombstones or long contexts.
#[derive(Clone, Debug)]
struct Candidate {
    /// When to attempt the next round.
    due: Moment,
    /// The backoff after the next failure.
    pause: Duration,
    /// Why no round has run yet, or why the last one failed.
    why: GcCause,
}

/// The purpose of a disk request, which determines how its reply is handled.
#[derive(Clone, Copy, Debug)]
enum RequestPurpose {
    /// The sweep looks for slots with tombstones.
    Sums,
    /// The driver of a round reads the slot's due records, to find what can be removed or compacted.
    Read(Slot),
    /// A blocked slot is scanned for expired values.
    Backlog,
    /// A participant reads the proposed records to compare them.
    Compare(Slot),
    /// The slot's new GC epochs are written.
    GcState(Slot, GcState),
    /// A committed round removes or compacts a record.
    Commit,
}

impl Collector {
    /// Starts with no candidates. `number` must be random; it selects the first token and the sweep's
    /// starting point.
    #[must_use]
    pub fn new(own: NodeId, config: &GcConfig, number: u64) -> Collector {
        Collector {
            own,
            config: config.clone(),
            candidates: BTreeMap::new(),
            due: BTreeSet::new(),
            rounds: BTreeMap::new(),
            participants: BTreeMap::new(),
            disk_requests: BTreeMap::new(),
            sweep: Sweep::new(config.sweep, number),
            backlog: Backlog::default(),
            available_at: Moment::default(),
            paused_until: Moment::default(),
            last_number: number,
            counts: Counts::default(),
        }
    }

    /// Counters since startup.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// How long the most overdue of this node's rounds has been waiting to start.
    #[must_use]
    pub fn lag(&self, now: Moment, view: &RingView, peers: &dyn Peers) -> Duration {
        let overdue = self
            .candidates
            .iter()
            .filter(|(slot, candidate)| candidate.due < now && self.is_driver(**slot, view, peers));
        overdue.map(|(_, candidate)| now.since(candidate.due)).max().unwrap_or_default()
    }

    /// How many slots are waiting for this node to drive a round.
    #[must_use]
    pub fn waiting(&self, view: &RingView, peers: &dyn Peers) -> usize {
        self.candidates.keys().filter(|slot| self.is_driver(**slot, view, peers)).count()
    }

    /// The approximate number of tombstones in the slots for which this node cannot complete a round.
    #[must_use]
    pub fn blocked_tombstones(&self) -> u64 {
        self.backlog.tombstones()
    }

    /// The reason why a slot's next round has not started. Only meaningful on the driver.
    #[must_use]
    pub fn wait(&self, slot: Slot, now: Moment) -> GcWait {
        let (cause, again_at) = match self.candidates.get(&slot) {
            _ if self.rounds.contains_key(&slot) => (GcCause::UnderWay, now),
            Some(candidate) => (candidate.why.clone(), candidate.due),
            None => (GcCause::Unnoticed, self.sweep.reaches_at(slot)),
        };
        let again_in = again_at.since(now).as_millis();
        GcWait { cause, again_in_ms: u64::try_from(again_in).unwrap_or(u64::MAX) }
    }

    /// Starts the sweep. Call it once the node has a ring.
    pub fn begin(&mut self, now: Moment) {
        self.sweep.begin(now);
    }

    /// Abandons all rounds, at shutdown.
    pub fn halt(&mut self) {
        let counts = self.counts;
        *self = Collector { counts, ..Collector::new(self.own, &self.config, self.last_number) };
    }

    /// When to call [`tick`](Collector::tick) next.
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        let rounds = self.rounds.values().map(Round::due).min().unwrap_or(Moment::NEVER);
        let next = match self.due.first() {
            Some((due, _)) if self.has_room() => self.paused_until.max(*due),
            _ => Moment::NEVER,
        };
        rounds.min(next.min(self.sweep.due()).min(self.backlog.due()).max(self.available_at))
    }

    /// Whether another round may start.
    fn has_room(&self) -> bool {
        self.rounds.values().map(Round::weight).sum::<usize>() < KEYS_IN_FLIGHT_MAX
    }

    /// Inspects a record that was just changed locally, and makes its slot a candidate if there is something
    /// to collect.
    pub fn note(&mut self, slot: Slot, record: &Record, env: &GcEnv<'_>) {
        // Watches and reads of one replica show late increments only once a ballot has added them.
        if record.has_late_increments() && self.is_driver(slot, env.view, env.peers) {
            let is_later = |known: &Candidate| {
                matches!(known.why, GcCause::Young) && known.due > env.now + RECHECK_AFTER
            };
            if let Some(round) = self.rounds.get_mut(&slot) {
                round.repeat_within(RECHECK_AFTER);
            } else if self.candidates.get(&slot).is_none_or(is_later) {
                self.schedule(slot, env.now + RECHECK_AFTER, RETRY_MIN, GcCause::Young);
            }
        }
        let is_ahead = round::has_marks_ahead(record, env.node_time);
        let pins_wait = round::time_until_pins_are_old(record, self.config.rest, env.node_time);
        if !is_ahead && record.due_time().is_none() {
            return;
        }
        self.backlog.note(slot, record, self.config.rest, env);
        // Every replica tracks values that expire, because the driver may be down by then.
        let may_drive = self.is_driver(slot, env.view, env.peers)
            || record.has_expiry() && env.view.slot(slot).is_replica(self.own);
        if !may_drive {
            return;
        }
        // Compact a long context even while its key is still being written. If compaction waited for the key
        // to become idle, a driver that restarts often would never get to it.
        let is_due = is_ahead || record.has_long_context(env.node_time.minus(self.config.rest));
        let wait = if is_due {
            Duration::ZERO
        } else {
            round::time_until_old_enough(record, self.config.rest, env.node_time)
        };
        let wait = pins_wait.map_or(wait, |pins_wait| pins_wait.min(wait));
        // A value that expires far in the future must not delay tombstones that can be collected sooner.
        let due = env.now + wait;
        let is_sooner = |known: &Candidate| {
            matches!(known.why, GcCause::Young) && (is_ahead || known.due > due + self.config.rest)
        };
        if let Some(round) = self.rounds.get_mut(&slot) {
            round.repeat_within(wait);
        } else if self.candidates.get(&slot).is_none_or(is_sooner) {
            self.schedule(slot, env.now + wait, RETRY_MIN, GcCause::Young);
        }
    }

    /// The first replica of a slot drives its rounds, so that replicas do not compete. Safety does not depend
    /// on there being only one driver. While it is unreachable, the next replica manages the [`Backlog`].
    fn is_driver(&self, slot: Slot, view: &RingView, peers: &dyn Peers) -> bool {
        let mut replicas = view.slot(slot).read_set().iter();
        replicas.find(|node| **node == self.own || peers.is_reachable(**node)) == Some(&self.own)
    }

    fn schedule(&mut self, slot: Slot, due: Moment, pause: Duration, why: GcCause) {
        let candidate = Candidate { due, pause, why };
        if let Some(before) = self.candidates.insert(slot, candidate) {
            self.due.remove(&(before.due, slot));
        }
        self.due.insert((due, slot));
    }

    fn retry_later(&mut self, slot: Slot, why: GcCause, now: Moment) {
        let pause = self.candidates.get(&slot).map_or(RETRY_MIN, |candidate| candidate.pause);
        let (wait, pause) = match why {
            // Check again soon, without backoff: the check is cheap, and many slots may be waiting for the
            // same replica.
            GcCause::Unreachable(_) => (RECHECK_AFTER, RETRY_MIN),
            _ => (pause, (pause * 2).min(RETRY_MAX)),
        };
        self.schedule(slot, now + wait, pause, why);
        self.backlog.on_blocked(slot, now);
    }

    fn forget(&mut self, slot: Slot) {
        self.backlog.remove(slot);
        if let Some(candidate) = self.candidates.remove(&slot) {
            self.due.remove(&(candidate.due, slot));
        }
    }

    /// Runs the timers that are due. Calling it early is harmless.
    pub fn tick(&mut self, env: &mut GcEnv<'_>) {
        let late: Vec<Slot> =
            self.rounds.iter().filter(|(_, round)| env.now >= round.due()).map(|(slot, _)| *slot).collect();
        for slot in late {
            self.with_round(slot, env, |round, env| round.on_deadline(env.now));
        }
        // The rate may rise in the meantime, so do not sleep through a long debt.
        self.available_at = env.available_at.min(env.now + RECHECK_AFTER);
        if self.available_at > env.now {
            return;
        }
        while self.has_room() && self.paused_until <= env.now {
            let Some((_, slot)) = self.due.first().copied().filter(|(due, _)| *due <= env.now) else {
                break;
            };
            self.attempt(slot, env);
        }
        if let Some(request) = self.backlog.request(env.now, env.node_time, self.config.rest) {
            self.ask(RequestPurpose::Backlog, request, env.out);
        }
        if env.now >= self.sweep.due() {
            let (first, last) = self.sweep.step(env.now);
            self.ask(RequestPurpose::Sums, DiskRequest::Sums { first, last }, env.out);
        }
    }

    /// Starts a round, unless it is certain to fail.
    fn attempt(&mut self, slot: Slot, env: &mut GcEnv<'_>) {
        if !self.is_driver(slot, env.view, env.peers) {
            return self.forget(slot);
        }
        let view = env.view.slot(slot);
        let stale = view
            .read_set()
            .iter()
            .filter(|node| **node != self.own && env.peers.needs_report(**node, env.now));
        env.out.extend(stale.copied().map(Effect::AskTime));
        let away = view.read_set().iter().find(|node| **node != self.own && !env.peers.is_reachable(**node));
        planted!(GcWithoutAll => let away = None);
        let why = match ((env.obstacle)(slot), away) {
            (Some(obstacle), _) => Some(GcCause::Declined(self.own, obstacle)),
            (None, Some(node)) => Some(GcCause::Unreachable(*node)),
            (None, None) => None,
        };
        if let Some(why) = why {
            return self.retry_later(slot, why, env.now);
        }
        if let Some(candidate) = self.candidates.get(&slot) {
            self.due.remove(&(candidate.due, slot));
        }
        let round = Round::new(slot, self.config.rest, env);
        let step = round.read_next();
        self.rounds.insert(slot, round);
        self.step(slot, step, env);
    }

    /// Passes an input to the slot's round, if there is one, and carries out the resulting step.
    fn with_round(
        &mut self,
        slot: Slot,
        env: &mut GcEnv<'_>,
        act: impl FnOnce(&mut Round, &GcEnv<'_>) -> Step,
    ) {
        let Some(round) = self.rounds.get_mut(&slot) else { return };
        let step = act(round, env);
        self.step(slot, step, env);
    }

    /// Carries out the next step of a round.
    fn step(&mut self, slot: Slot, step: Step, env: &mut GcEnv<'_>) {
        let Some(round) = self.rounds.get_mut(&slot) else { return };
        env.out.extend(round.take_unsettled().into_iter().map(|key| Effect::Settle { key }));
        match step {
            Step::Wait => {}
            Step::Read(ask) => self.ask(RequestPurpose::Read(slot), ask, env.out),
            Step::Propose => {
                let newest = env.epochs.newest(slot).raised.0.max(round.highest_epoch().0);
                self.counts.rounds += 1;
                self.last_number += 1;
                let message = round.propose(GcEpoch(newest.saturating_add(1)), self.last_number, env.now);
                self.handle(self.own, message, env);
            }
            Step::Commit(message) => {
                self.counts.agreed += 1;
                round.send_commit(&message, env);
                self.handle(self.own, message, env);
            }
            Step::Resend(message) => round.send_commit(&message, env),
            // The slot may hold more than fits in one round, so start the next one immediately.
            Step::Done(Some(Duration::ZERO)) => {
                self.rounds.remove(&slot);
                self.schedule(slot, env.now, RETRY_MIN, GcCause::Due);
            }
            Step::Done(Some(wait)) => {
                self.rounds.remove(&slot);
                self.backlog.remove(slot);
                self.schedule(slot, env.now + wait, RETRY_MIN, GcCause::Young);
            }
            Step::Done(None) => {
                self.rounds.remove(&slot);
                self.forget(slot);
            }
            Step::Partial => {
                // The round has made progress, so the backoff starts over.
                self.candidates.entry(slot).and_modify(|candidate| candidate.pause = RETRY_MIN);
                self.rounds.remove(&slot);
                self.retry_later(slot, GcCause::Unequal, env.now);
            }
            Step::Failed(why) => {
                if why == GcCause::Unequal {
                    self.paused_until = self.paused_until.max(env.now) + PAUSE_WHEN_UNEQUAL;
                }
                self.rounds.remove(&slot);
                self.retry_later(slot, why, env.now);
            }
        }
    }

    /// Handles a message from a replica.
    pub fn handle(&mut self, from: NodeId, message: GcMessage, env: &mut GcEnv<'_>) {
        match message {
            GcMessage::Propose { slot, digest, epoch, proposal, keys } => {
                let view = env.view.slot(slot);
                let is_agreed = view.digest == digest && view.is_replica(self.own) && view.is_replica(from);
                let state = env.epochs.newest(slot);
                let why = if !is_agreed {
                    let replicas = view.read_set().iter();
                    Some(Obstacle::OtherRing(replicas.filter_map(|node| env.peers.entry(*node)).collect()))
                } else if epoch <= state.raised {
                    Some(Obstacle::Raised(state.raised))
                } else {
                    (env.obstacle)(slot)
                };
                if let Some(why) = why {
                    return self.answer(from, GcMessage::Declined { slot, epoch, proposal, why }, env);
                }
                // These reads must not wait: they precede the epoch change, so that they return what was stored
                // under the old epoch.
                let names = keys.iter().map(|(key, _)| key.clone()).collect();
                let read = DiskRequest::ReadMany { keys: names, bytes_max: READ_BYTES, may_wait: false };
                self.participants
                    .insert(slot, RoundParticipant::new(from, (epoch, proposal), keys, env.writing));
                self.ask(RequestPurpose::Compare(slot), read, env.out);
                // This replica may miss the commit, and then coordinate a write on records that the others have
                // already cleared. So it counts the round's operations as forgotten from now on.
                let forgotten =
                    state.forgotten.max(env.node_time.minus(self.config.rest).plus(CLOCK_SKEW_MAX));
                self.set_state(slot, GcState { raised: epoch, forgotten, ..state }, env);
            }
            GcMessage::Commit { slot, digest, epoch, removed, compacted, writing, marks_before } => {
                let view = env.view.slot(slot);
                if view.digest != digest || !view.is_replica(self.own) || !view.is_replica(from) {
                    return;
                }
                let state = env.epochs.newest(slot);
                if epoch <= env.epochs.durable(slot).committed {
                    return self.answer(from, GcMessage::Done { slot, epoch }, env);
                }
                // Ignore a commit that was already applied. Also ignore a commit for a round that this
                // replica never agreed to, because its records may have differed from those of the other
                // replicas.
                if epoch <= state.committed || epoch > state.raised {
                    return;
                }
                // A round that only drops marks from the future forgets none of the current operations.
                // The driver's time counts too, because this node may have lost time.
                let time = env
                    .peers
                    .reported_time(from)
                    .map_or(env.node_time, |report| report.time.max(env.node_time));
                let is_ahead = removed.is_empty() && marks_before > time.plus(START_ERROR_MAX);
                let forgotten = if is_ahead { state.forgotten } else { state.forgotten.max(marks_before) };
                // Write the epoch before removing any key. In the opposite order, a stale message could
                // recreate a removed key.
                self.set_state(slot, GcState { committed: epoch, forgotten, ..state }, env);
                for (key, hash) in removed {
                    let request = DiskRequest::Remove { slot, key, certified: hash };
                    self.ask(RequestPurpose::Commit, request, env.out);
                }
                for (key, certified) in compacted {
                    let compact = Compact { certified, epoch, writing: writing.clone(), marks_before };
                    let request = DiskRequest::Update { slot, key, change: Change::Compact(compact) };
                    self.ask(RequestPurpose::Commit, request, env.out);
                }
            }
            GcMessage::Agreed { slot, epoch, proposal, equal, writing } => {
                let Some(round) = self.rounds.get_mut(&slot) else { return };
                if from == self.own
                    && let Some(message) = round.take_proposal((epoch, proposal))
                {
                    let ask = |to| Effect::Send { to, message: message.clone() };
                    env.out.extend(round.others(self.own).map(ask));
                }
                let step = round.on_agreed(from, (epoch, proposal), &equal, writing, env.now);
                self.step(slot, step, env);
            }
            GcMessage::Declined { slot, epoch, proposal, why } => {
                self.with_round(slot, env, |round, _| round.on_declined(from, (epoch, proposal), why));
            }
            GcMessage::Done { slot, epoch } => {
                self.with_round(slot, env, |round, _| round.on_done(from, epoch));
            }
            // The node handles these status queries itself.
            GcMessage::Ask { .. } | GcMessage::Told { .. } => {}
        }
    }

    /// Adopts another replica's GC epochs for slots that this node is rebuilding. This must happen before any
    /// of their records are merged, so that stale messages cannot resurrect collected keys.
    pub fn adopt(&mut self, states: &[(Slot, GcState)], env: &mut GcEnv<'_>) {
        for (slot, theirs) in states {
            let own = env.epochs.newest(*slot);
            let joined = GcState {
                raised: own.raised.max(theirs.raised),
                committed: own.committed.max(theirs.committed),
                forgotten: own.forgotten.max(theirs.forgotten),
            };
            if joined != own {
                self.set_state(*slot, joined, env);
            }
        }
    }

    fn answer(&mut self, to: NodeId, message: GcMessage, env: &mut GcEnv<'_>) {
        if to == self.own {
            self.handle(to, message, env);
        } else {
            env.out.push(Effect::Send { to, message });
        }
    }

    fn set_state(&mut self, slot: Slot, state: GcState, env: &mut GcEnv<'_>) {
        let entry = env.epochs.set(slot, state, env.now);
        self.ask(RequestPurpose::GcState(slot, state), DiskRequest::Meta { entries: vec![entry] }, env.out);
    }

    fn ask(&mut self, purpose: RequestPurpose, request: DiskRequest, out: &mut Vec<Effect>) {
        self.last_number += 1;
        self.disk_requests.insert(self.last_number, purpose);
        out.push(Effect::Disk { token: self.last_number, request });
    }

    /// Handles a reply from the local disk. For a metadata write, call [`on_durable`](Collector::on_durable) instead.
    pub fn on_disk(
        &mut self,
        token: u64,
        reply: DiskReply,
        env: &mut GcEnv<'_>,
    ) -> Result<(), UnexpectedReply> {
        // `halt` abandons the requests in flight.
        let Some(purpose) = self.disk_requests.remove(&token) else { return Ok(()) };
        match (purpose, reply) {
            (RequestPurpose::Sums, DiskReply::Sums { sums, .. }) => {
                for (slot, sum) in sums {
                    self.backlog.refresh(slot);
                    planted!(SweepSkipsScheduledSlots if self.candidates.contains_key(&slot) => continue);
                    // A candidate's due time covers only the records that this process has seen change
                    // (`expiry_after_a_restart`).
                    if sum.is_some_and(|sum| sum.count > 0)
                        && !self.rounds.contains_key(&slot)
                        && self.is_driver(slot, env.view, env.peers)
                    {
                        self.schedule(slot, env.now, RETRY_MIN, GcCause::Due);
                    }
                }
            }
            (RequestPurpose::Read(slot), DiskReply::DueListed { page, .. }) => {
                self.with_round(slot, env, |round, _| round.on_page(page));
            }
            (RequestPurpose::Read(slot), DiskReply::ReadMany { found, .. }) => {
                self.with_round(slot, env, |round, env| round.on_read(found, env.node_time));
            }
            (RequestPurpose::Backlog, reply) => self.backlog.on_reply(reply, self.config.rest, env)?,
            (RequestPurpose::Compare(slot), DiskReply::ReadMany { found, .. }) => {
                if let Some(participant) = self.participants.get_mut(&slot) {
                    participant.compare(&found);
                }
            }
            (RequestPurpose::Commit, DiskReply::Removed { is_gone, .. }) => {
                self.counts.collected += u64::from(is_gone)
            }
            (
                RequestPurpose::Commit,
                DiskReply::Applied { slot, applied: Applied::Changed { record, .. }, .. },
            ) => {
                self.counts.compacted += 1;
                // The round itself follows up on the records that will be removed.
                if record.gone_from().is_none() {
                    self.note(slot, &record, env);
                }
            }
            // The record has changed since the round compared it, or is corrupt, so it was not compacted.
            (RequestPurpose::Commit, DiskReply::Applied { .. }) => {}
            _ => return Err(UnexpectedReply),
        }
        Ok(())
    }

    /// Reports that a slot's GC epochs are durable.
    pub fn on_durable(&mut self, token: u64, env: &mut GcEnv<'_>) {
        let Some(RequestPurpose::GcState(slot, state)) = self.disk_requests.remove(&token) else { return };
        let before = env.epochs.durable(slot);
        env.epochs.became_durable(slot, state);
        if state.committed > before.committed {
            let driver = env.view.slot(slot).read_set().first().copied();
            if let Some(driver) = driver {
                self.answer(driver, GcMessage::Done { slot, epoch: state.committed }, env);
            }
        }
        if let Entry::Occupied(participant) = self.participants.entry(slot)
            && participant.get().epoch() <= state.raised
        {
            let (driver, agreed) = participant.remove().agree(slot);
            self.answer(driver, agreed, env);
        }
    }
}
