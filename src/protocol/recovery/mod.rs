//! How a node gives up its vote for slots whose records it may lack, and gets it back.
//!
//! ```text
//!  damage found ─▶ slot closed, saved ─▶ amnesia generation raised ─▶ disk mends ─▶ records refilled ─▶ slot votes
//!  disk lost ────▶ all slots refilling, closed until the raised generation is known to enough other owners ──▲
//!  restart ──────▶ all slots closed until the members have confirmed the directory (restart_check) ──────────▲
//! ```
//!
//! The states of a slot, and what a *vote* is, are in [`slots::table`](crate::protocol::slots::table). The state
//! machine [`Recovery`] decides when they change: it handles [events](Event) and appends [effects](Effect), which the
//! node carries out in their order.

mod refill_progress;
mod restart_check;

use std::time::Duration;

use bytes::Bytes;

use self::refill_progress::RefillProgress;
use self::restart_check::{RestartCheck, Verdict};
use crate::protocol::config::NodeConfig;
use crate::protocol::id::NodeId;
use crate::protocol::membership::Membership;
use crate::protocol::output::Notice;
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::ring::slot::Slot;
use crate::protocol::ring::slot_set::SlotSet;
use crate::protocol::ring::view::RingView;
use crate::protocol::slots::table::{SlotEvent, SlotTable};
use crate::protocol::storage::op::DamageKind;
use crate::protocol::time::Moment;

/// The minimum time between two raised amnesia generations. Each one changes the digests of all slots that the node
/// owns, so every node of the cluster computes digests anew and restarts its operations and exchanges on these slots.
/// Slots that are damaged meanwhile are closed at once, and covered by the next generation.
const RAISE_PAUSE: Duration = Duration::from_secs(5);

/// What the recovery reads of the node.
pub struct RecoveryEnv<'a> {
    /// The configuration of the node.
    pub config: &'a NodeConfig,
    /// The members.
    pub membership: &'a Membership,
    /// The owners of all slots, once the node knows a ring.
    pub view: Option<&'a RingView>,
    /// Whether the node knows that it never owned slots under a version of the ring after `view`. After the loss of its
    /// disk it has to find out.
    pub is_ring_known: bool,
    /// Members that are lost for good, with what only they held. Nobody waits for their answers.
    pub given_up: Vec<NodeId>,
    /// Whether the node serves requests. While it does not, no generation is raised and no member is asked.
    pub is_serving: bool,
    /// Records that came for refills since the start of the node.
    pub records_refilled: u64,
}

/// An input of the recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The disk has found damage in these slots.
    DamageFound {
        /// The slots.
        slots: Vec<Slot>,
        /// What is wrong with them.
        why: DamageKind,
    },
    /// The disk has carried out [`Effect::Mend`], in memory and in the log's next group.
    Mended {
        /// The slot.
        slot: Slot,
        /// Records that could not be read and were dropped.
        dropped: u64,
    },
    /// The log is synced up to the mending of the slot.
    MendDurable(Slot),
    /// The disk has carried out [`Effect::SaveSlots`], in memory and in the log's next group.
    SlotsSaved,
    /// The log is synced up to what was saved.
    SlotsDurable,
    /// Durable entries of members have changed, perhaps with this node's raised generation, but neither owners nor
    /// digests of slots.
    MembersChanged,
    /// Durable entries of members have changed, and with them owners or digests of slots.
    RingChanged,
    /// The refill has made progress.
    Refilled {
        /// Slots whose raised generation enough other owners have seen.
        fenced: Vec<Slot>,
        /// Slots of which all records are here that the other owners hold.
        refilled: Vec<Slot>,
    },
    /// A member remembers nothing of this node that the directory lacks.
    DirectoryConfirmed(NodeId),
    /// It is durable that this start has a vote; see [`Effect::RecordVote`].
    VoteDurable,
}

/// An action that the node carries out for the recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Report to operators.
    Notice(Notice),
    /// Replace the actor if it has issued any dot: the node has lost records, perhaps with writes of that actor.
    ReplaceActor,
    /// Write the slot table to the log (`None` removes it), then tell [`Event::SlotsSaved`] and
    /// [`Event::SlotsDurable`].
    SaveSlots(Option<Bytes>),
    /// Raise the amnesia generation, and pass the new one to [`Recovery::generation_raised`].
    RaiseGeneration,
    /// Have the disk drop what it cannot read in a slot, then tell [`Event::Mended`] and [`Event::MendDurable`].
    Mend(Slot),
    /// The register of hint holders of these slots was lost with the disk: any other member may keep hints of them.
    SuspectHintHolders(SlotSet),
    /// Fetch the records of slots from the other owners.
    Refill {
        /// The slots that the node does not vote for.
        without_vote: SlotSet,
        /// Those of them whose records are to be fetched.
        refillable: SlotSet,
    },
    /// Ask members whether they remember anything that the directory lacks.
    AskMembers(Vec<NodeId>),
    /// Make it durable that this start of the node *has a vote*: it may acknowledge requests, and the other members
    /// remember its log position from then on. Then tell [`Event::VoteDurable`].
    RecordVote,
}

/// Counters since the start of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Records that could not be read and were dropped.
    pub records_dropped: u64,
    /// Slots in which damage was found.
    pub slots_damaged: u64,
    /// Slots that were refilled.
    pub slots_refilled: u64,
}

/// The states of this node's slots, and the steps under way by which the node regains its vote for all of them.
#[derive(Debug)]
pub struct Recovery {
    slots: SlotTable,
    /// Whether the slot table is on its way to the log. It is written once at a time.
    is_saving: bool,
    raise: Option<GenerationRaise>,
    /// No generation is raised before this time.
    next_raise_at: Moment,
    /// Whether [`Effect::SuspectHintHolders`] was given since the start of the node.
    are_holders_suspected: bool,
    restart_check: RestartCheck,
    progress: Option<RefillProgress>,
    counts: Counts,
}

/// A raised amnesia generation that is not durable yet.
#[derive(Debug)]
struct GenerationRaise {
    /// Its number; `None` until the node has told it.
    generation: Option<u32>,
    /// The damaged slots that it covers.
    slots: SlotSet,
}

impl Recovery {
    /// The recovery of a node that starts with this table.
    #[must_use]
    pub fn new(slots: SlotTable) -> Recovery {
        Recovery {
            slots,
            is_saving: false,
            raise: None,
            next_raise_at: Moment::default(),
            are_holders_suspected: false,
            restart_check: RestartCheck::default(),
            progress: None,
            counts: Counts::default(),
        }
    }

    /// What each slot may be used for.
    #[must_use]
    pub fn slots(&self) -> &SlotTable {
        &self.slots
    }

    /// Counters since the start of the node.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Whether enough members have confirmed the directory for this node to keep hints, and to answer which ones it
    /// keeps, once this start has a vote. An old copy of a directory lacks the newer hints.
    #[must_use]
    pub fn is_directory_confirmed(&self) -> bool {
        self.slots.unconfirmed().is_empty() || self.restart_check.has_waited()
    }

    /// Whether this node may vote on versions of the ring, and say what it holds of slots whose owners change. An old
    /// copy of a directory lacks what was promised since.
    #[must_use]
    pub fn is_ring_confirmed(&self, membership: &Membership) -> bool {
        self.restart_check.is_ring_confirmed(membership)
    }

    /// Handles an event.
    pub fn handle(&mut self, now: Moment, event: Event, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        match event {
            Event::DamageFound { slots, why } => {
                let damaged =
                    slots.iter().filter(|slot| self.slots.apply(**slot, SlotEvent::DamageFound)).count();
                if damaged > 0 {
                    self.counts.slots_damaged += damaged as u64;
                    out.push(Effect::Notice(Notice::DamageFound { slots: damaged, why }));
                    out.push(Effect::ReplaceActor);
                    self.act_on_slots(now, env, out);
                }
            }
            Event::Mended { slot, dropped } => {
                self.counts.records_dropped += dropped;
                self.slots.apply(slot, SlotEvent::MendLogged);
            }
            Event::MendDurable(slot) => {
                self.slots.apply(slot, SlotEvent::MendDurable);
                // A lost record may have been a hint: in a slot of others there is nothing to refill.
                self.release_unowned(env);
                #[cfg(test)]
                if planted::is(Planted::VoteBeforeTheRefill) {
                    self.slots.apply(slot, SlotEvent::Refilled);
                }
                self.act_on_slots(now, env, out);
            }
            Event::SlotsSaved => {
                self.is_saving = false;
                self.act_on_slots(now, env, out);
            }
            Event::SlotsDurable => self.report_end(now, env, out),
            Event::MembersChanged => self.on_members_change(now, env, out),
            Event::RingChanged => {
                self.on_members_change(now, env, out);
                self.check_directory(now, env, out);
            }
            Event::Refilled { fenced, refilled } => {
                #[cfg(test)]
                let refilled =
                    if planted::is(Planted::VoteBeforeTheRefill) { fenced.clone() } else { refilled };
                for slot in fenced.iter().chain(&refilled) {
                    self.slots.apply(*slot, SlotEvent::Fenced);
                }
                let whole =
                    refilled.iter().filter(|slot| self.slots.apply(**slot, SlotEvent::Refilled)).count();
                self.counts.slots_refilled += whole as u64;
                self.act_on_slots(now, env, out);
            }
            Event::DirectoryConfirmed(by) => {
                if self.restart_check.confirm(by) {
                    self.check_directory(now, env, out);
                }
            }
            Event::VoteDurable => self.check_directory(now, env, out),
        }
    }

    /// The time of [`next_deadline`](Recovery::next_deadline) may have come.
    pub fn tick(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        if now >= self.refill_deadline(env) {
            self.report_progress(now, env, out);
            self.raise_if_due(now, env, out);
        }
        if now >= self.restart_check.next_deadline(&self.slots, env) {
            self.check_directory(now, env, out);
            let silent = self.restart_check.ask_if_due(now, &self.slots, env);
            out.extend(silent.map(Effect::AskMembers));
        }
    }

    /// When to call [`tick`](Recovery::tick) at the latest.
    #[must_use]
    pub fn next_deadline(&self, env: &RecoveryEnv<'_>) -> Moment {
        self.refill_deadline(env).min(self.restart_check.next_deadline(&self.slots, env))
    }

    /// The node has raised its amnesia generation to this, as [`Effect::RaiseGeneration`] says.
    pub fn generation_raised(&mut self, generation: u32) {
        if let Some(raise) = &mut self.raise {
            raise.generation = Some(generation);
        }
    }

    /// The members of the ring have changed, perhaps because this node's own raised generation is in force now.
    fn on_members_change(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        self.release_unowned(env);
        let is_disk_lost = !self.slots.unfenced().is_empty();
        if is_disk_lost && !std::mem::replace(&mut self.are_holders_suspected, true) {
            // As long as a slot is unfenced a crash brings the node here again, so this needs to be no more durable
            // than what follows it in the log.
            out.push(Effect::SuspectHintHolders(self.slots.unfenced().clone()));
        }
        let durable = env.membership.durable_amnesia();
        let is_durable =
            |raise: &mut GenerationRaise| raise.generation.is_some_and(|raised| raised <= durable);
        if let Some(raise) = self.raise.take_if(is_durable) {
            for slot in
                raise.slots.iter().filter(|slot| self.slots.apply(*slot, SlotEvent::GenerationDurable))
            {
                out.push(Effect::Mend(slot));
            }
        }
        self.act_on_slots(now, env, out);
    }

    /// Ends the recovery of slots that the ring gives to others.
    fn release_unowned(&mut self, env: &RecoveryEnv<'_>) {
        if let Some(view) = env.view.filter(|_| env.is_ring_known) {
            let own = env.membership.own().id;
            self.slots.release_unowned(|slot| view.slot(slot).is_owner(own));
        }
    }

    /// A slot with a single replica cannot be rebuilt. If the operator accepts the loss, it serves the remaining records as
    /// soon as nothing else keeps it closed.
    fn accept_loss(&mut self, env: &RecoveryEnv<'_>) {
        let Some(view) = env.view.filter(|_| env.config.accept_loss) else { return };
        let incomplete = self.slots.incomplete();
        for slot in incomplete.iter().filter(|slot| view.slot(*slot).read_set().len() == 1) {
            self.slots.apply(slot, SlotEvent::Refilled);
        }
    }

    /// Continues the recovery after a change of slots: saves the table, has records fetched, raises the generation.
    fn act_on_slots(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        self.accept_loss(env);
        if !self.is_saving
            && let Some(bytes) = self.slots.save()
        {
            self.is_saving = true;
            out.push(Effect::SaveSlots(bytes));
        }
        let (without_vote, refillable) = (self.slots.without_vote(), self.slots.refillable());
        out.push(Effect::Refill { without_vote, refillable });
        self.report_progress(now, env, out);
        self.raise_if_due(now, env, out);
    }

    fn can_raise(&self, env: &RecoveryEnv<'_>) -> bool {
        // The log must hold the closed slots before the generation: a node that has heard of the generation relies on
        // it that these slots stay closed.
        env.is_serving && self.raise.is_none() && !self.is_saving && !self.slots.damaged().is_empty()
    }

    fn raise_if_due(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        if self.can_raise(env) && now >= self.next_raise_at {
            self.next_raise_at = now + RAISE_PAUSE;
            self.raise = Some(GenerationRaise { generation: None, slots: self.slots.damaged().clone() });
            out.push(Effect::RaiseGeneration);
        }
    }

    fn refill_deadline(&self, env: &RecoveryEnv<'_>) -> Moment {
        let raise_at = if self.can_raise(env) { self.next_raise_at } else { Moment::NEVER };
        self.progress.as_ref().map_or(Moment::NEVER, RefillProgress::next_report).min(raise_at)
    }

    /// Reports the progress of a long refill to operators.
    fn report_progress(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        if env.view.is_none() {
            return;
        }
        let slots_left = self.slots.incomplete().len();
        match &mut self.progress {
            Some(progress) => {
                out.extend(progress.report(now, slots_left, env.records_refilled).map(Effect::Notice));
            }
            None if slots_left > 0 => {
                self.progress = Some(RefillProgress::begin(now, slots_left, env.records_refilled));
            }
            None => {}
        }
    }

    /// Reports to operators that no slot lacks records any more, once that is durable.
    fn report_end(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        let is_whole = self.slots.incomplete().is_empty() && !self.is_saving;
        if let Some(progress) = self.progress.take_if(|_| is_whole) {
            out.push(Effect::Notice(progress.end(now, env.records_refilled)));
        }
    }

    /// Opens the slots for which enough members have confirmed the directory.
    fn check_directory(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        match self.restart_check.evaluate(now, &self.slots, env) {
            Verdict::Wait => {}
            Verdict::Vote => out.push(Effect::RecordVote),
            Verdict::Open(slots) => {
                for slot in slots.iter() {
                    self.slots.apply(slot, SlotEvent::Confirmed);
                }
                self.act_on_slots(now, env, out);
            }
        }
    }
}

#[cfg(test)]
mod tests;
