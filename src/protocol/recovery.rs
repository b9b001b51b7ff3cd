//! Recovery from data loss: takes slots out of read quorums when they may be missing records, and brings them
//! back once that is safe.
//!
//! A replica that silently forgot an acknowledged write could form a read quorum with a replica that never
//! saw it. That can happen in three ways: corrupt records, a lost disk, or a restart from a stale copy of the
//! data directory.
//!
//! ```text
//!  corruption ─▶ slot closed, saved ─▶ amnesia generation raised ─▶ corrupt records dropped ─▶ rebuilt ─▶ readable
//!  lost disk ──▶ all slots rebuilding, and closed until enough replicas know the new generation ────────────▲
//!  restart ────▶ all slots closed until the members confirm the data directory (restart_check) ─────────────▲
//! ```
//!
//! [`slots::table`](crate::slots::table) defines the slot states. A *closed* slot refuses both reads and
//! writes, and a *readable* one serves both. The [`Recovery`] state machine decides when a slot changes
//! state: it consumes [events](Event) and emits [effects](Effect), which the node executes in order.

mod rebuild_progress;
mod restart_check;

use std::time::Duration;

use bytes::Bytes;
use starling_core::config::NodeConfig;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::ring::view::RingView;
use starling_core::time::Moment;
use starling_storage::op::CorruptionKind;

use self::rebuild_progress::RebuildProgress;
pub use self::rebuild_progress::{RING_VOTE_LOST, slots_to_rebuild};
use self::restart_check::{RestartCheck, Verdict};
use crate::membership::Membership;
use crate::output::Notice;
use crate::slots::table::{SlotEvent, SlotTable};

/// The minimum interval between increases of the amnesia generation. Each increase changes the slot digest
/// (configuration hash) of every slot that this node stores, so every node recomputes those digests and
/// restarts its operations and anti-entropy sessions on those slots. If corruption is found during this
/// interval, the affected slots stop serving requests immediately, and wait for the next increase.
const RAISE_PAUSE: Duration = Duration::from_secs(5);

/// The node state that recovery reads.
pub struct RecoveryEnv<'a> {
    pub config: &'a NodeConfig,
    /// The node's view of the cluster's members.
    pub membership: &'a Membership,
    /// The current placement, once the node has a ring.
    pub view: Option<&'a RingView>,
    /// Whether the node is sure that it never stored slots under a ring version later than `view`. After
    /// losing its disk, it becomes sure only once it has recovered its *ring vote*, its Paxos acceptor state
    /// for ring changes.
    pub is_ring_known: bool,
    /// Members that an operator has force-removed (`--data-lost`). Their replies are not waited for.
    pub given_up: Vec<NodeId>,
    /// Whether the node is serving. Until it is, recovery neither raises the amnesia generation nor contacts
    /// members.
    pub is_serving: bool,
    /// Records received for rebuilds since startup.
    pub records_rebuilt: u64,
}

/// An input to the recovery state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The disk found corruption.
    CorruptionFound { slots: Vec<Slot>, why: CorruptionKind },
    /// The disk has applied [`Effect::DropCorrupt`] in memory and added it to the next log group.
    CorruptDropped {
        slot: Slot,
        /// The number of corrupt records dropped.
        dropped: u64,
        /// Whether only the other replicas know if the slot's last GC round was committed.
        are_epochs_in_doubt: bool,
    },
    /// The removal of the slot's corrupt records is durable.
    DropDurable(Slot),
    /// The disk has applied [`Effect::SaveSlots`] in memory and added it to the next log group.
    SlotsSaved,
    /// The saved slot table is durable.
    SlotsDurable,
    /// Durable member entries changed, possibly including this node's amnesia generation, but placement and
    /// slot digests did not.
    MembersChanged,
    /// Durable member entries changed, and so did placement or slot digests.
    RingChanged,
    /// The Paxos state for ring changes ("ring vote"), which was lost with the disk, is durably restored.
    RingVoteRestored,
    /// The rebuild made progress.
    Rebuilt {
        /// Slots for which enough other replicas have seen the new amnesia generation and sent their GC
        /// epochs.
        fenced: Vec<Slot>,
        /// Slots that have been completely rebuilt.
        rebuilt: Vec<Slot>,
    },
    /// A member has confirmed that this node's data directory is not stale.
    DirectoryConfirmed(NodeId),
    /// The confirmation of this run is durable; see [`Effect::ConfirmRun`].
    RunConfirmed,
}

/// An action that the node executes on behalf of recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Report to operators.
    Notice(Notice),
    /// Replace the actor if it has issued any dots, because the lost records may include its writes.
    ReplaceActor,
    /// Write the slot table to the log (`None` deletes it), then report [`Event::SlotsSaved`] and
    /// [`Event::SlotsDurable`].
    SaveSlots(Option<Bytes>),
    /// Raise the amnesia generation, and pass the new one to [`Recovery::generation_raised`].
    RaiseGeneration,
    /// Drop the corrupt records of a slot, then report [`Event::CorruptDropped`] and [`Event::DropDurable`].
    DropCorrupt(Slot),
    /// The hint-holder lists of these slots were lost with the disk, so assume that any other member may hold
    /// hints for them.
    SuspectHintHolders(SlotSet),
    /// Rebuild slots from the other replicas.
    Rebuild {
        /// The slots that this node cannot serve reads for.
        unreadable: SlotSet,
        /// The subset that can be rebuilt now.
        rebuildable: SlotSet,
    },
    /// Ask these members whether the data directory is stale.
    AskMembers(Vec<NodeId>),
    /// Durably mark this run of the node as *confirmed*, then report [`Event::RunConfirmed`]. A confirmed run
    /// may acknowledge requests, and the other members track its log position.
    ConfirmRun,
}

/// Counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Corrupt records dropped.
    pub records_dropped: u64,
    /// Slots in which corruption was found.
    pub slots_corrupt: u64,
    /// Slots rebuilt.
    pub slots_rebuilt: u64,
}

/// The states of this node's slots, and the work in progress to bring them all back into read quorums.
#[derive(Debug, Default)]
pub struct Recovery {
    slots: SlotTable,
    /// Whether a write of the slot table is in flight. There is at most one.
    is_saving: bool,
    raise: Option<GenerationRaise>,
    /// The amnesia generation is not raised before this time.
    next_raise_at: Moment,
    /// Whether [`Effect::SuspectHintHolders`] has been emitted since startup.
    are_holders_suspected: bool,
    restart_check: RestartCheck,
    progress: Option<RebuildProgress>,
    counts: Counts,
}

/// A new amnesia generation that is not durable yet.
#[derive(Debug)]
struct GenerationRaise {
    /// The new generation; `None` until the node reports it.
    generation: Option<u32>,
    /// The corrupt slots whose data loss this generation announces.
    slots: SlotSet,
}

impl Recovery {
    /// Starts from the given slot table.
    #[must_use]
    pub fn new(slots: SlotTable) -> Recovery {
        Recovery { slots, ..Recovery::default() }
    }

    /// The state of every slot.
    #[must_use]
    pub fn slots(&self) -> &SlotTable {
        &self.slots
    }

    /// Counters since startup.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Whether enough members have confirmed that the data directory is not a stale copy. A stale copy would
    /// be missing recent hints, so this node accepts hints, and reports which hints it holds, only once this
    /// is true and its run is durably marked as confirmed.
    #[must_use]
    pub fn is_directory_confirmed(&self) -> bool {
        self.slots.unconfirmed().is_empty() || self.restart_check.has_waited()
    }

    /// Whether this node may vote on ring versions, and act as a source for slots that are changing replicas.
    /// The members must confirm the data directory first, because a stale copy would be missing recent Paxos
    /// promises.
    #[must_use]
    pub fn is_ring_confirmed(&self, membership: &Membership) -> bool {
        self.restart_check.is_ring_confirmed(membership)
    }

    pub fn handle(&mut self, now: Moment, event: Event, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        match event {
            Event::CorruptionFound { slots, why } => {
                let corrupt =
                    slots.iter().filter(|slot| self.slots.apply(**slot, SlotEvent::CorruptionFound)).count();
                if corrupt > 0 {
                    self.counts.slots_corrupt += corrupt as u64;
                    out.push(Effect::Notice(Notice::CorruptionFound { slots: corrupt, why }));
                    out.push(Effect::ReplaceActor);
                    self.act_on_slots(now, env, out);
                }
            }
            Event::CorruptDropped { slot, dropped, are_epochs_in_doubt } => {
                self.counts.records_dropped += dropped;
                if are_epochs_in_doubt {
                    self.slots.apply(slot, SlotEvent::EpochsInDoubt);
                }
                self.slots.apply(slot, SlotEvent::DropLogged);
            }
            Event::DropDurable(slot) => {
                self.slots.apply(slot, SlotEvent::DropDurable);
                // The lost record may have been a hint. If this node is not a replica, there is nothing to
                // rebuild.
                self.release_unreplicated(env);
                planted!(ReadableBeforeRebuild => self.slots.apply(slot, SlotEvent::Rebuilt));
                self.act_on_slots(now, env, out);
            }
            Event::SlotsSaved => {
                self.is_saving = false;
                self.act_on_slots(now, env, out);
            }
            Event::SlotsDurable => self.report_end(now, env, out),
            Event::MembersChanged => self.on_members_change(now, env, out),
            Event::RingVoteRestored => {
                self.on_members_change(now, env, out);
                self.report_end(now, env, out);
            }
            Event::RingChanged => {
                // The data directory may be a stale copy, in which case its slots were opened under an
                // outdated ring. Close all slots and check them again, against their new replicas. Those that
                // pass reopen within this call. A gained slot stays closed until its replicas have confirmed
                // (`backup_gains_slots`), even if other slots are already open (`backup_learns_ring_late`).
                if !self.is_ring_confirmed(env.membership) {
                    self.slots.close_until_confirmed();
                    self.release_unreplicated(env);
                    self.check_directory(now, env, out);
                }
                self.on_members_change(now, env, out);
                self.check_directory(now, env, out);
            }
            Event::Rebuilt { fenced, rebuilt } => {
                planted!(ReadableBeforeRebuild => let rebuilt = fenced.clone());
                for slot in fenced.iter().chain(&rebuilt) {
                    self.slots.apply(*slot, SlotEvent::Fenced);
                }
                let whole =
                    rebuilt.iter().filter(|slot| self.slots.apply(**slot, SlotEvent::Rebuilt)).count();
                self.counts.slots_rebuilt += whole as u64;
                self.act_on_slots(now, env, out);
            }
            Event::DirectoryConfirmed(by) => {
                if self.restart_check.confirm(by) {
                    self.check_directory(now, env, out);
                }
            }
            Event::RunConfirmed => self.check_directory(now, env, out),
        }
    }

    /// Runs the timers that are due; see [`next_deadline`](Recovery::next_deadline).
    pub fn tick(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        if now >= self.rebuild_deadline(env) {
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
        self.rebuild_deadline(env).min(self.restart_check.next_deadline(&self.slots, env))
    }

    /// Reports the generation that the node raised in response to [`Effect::RaiseGeneration`].
    pub fn generation_raised(&mut self, generation: u32) {
        if let Some(raise) = &mut self.raise {
            raise.generation = Some(generation);
        }
    }

    /// Handles changed member entries. This node's new amnesia generation may have just become durable.
    fn on_members_change(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        self.release_unreplicated(env);
        let is_disk_lost = !self.slots.unfenced().is_empty();
        if is_disk_lost && !std::mem::replace(&mut self.are_holders_suspected, true) {
            // There is no need to wait for this write to be durable: after a crash, the node repeats this
            // step as long as any slot is still unfenced (closed after the disk loss). The write only has to
            // be logged before any later change.
            out.push(Effect::SuspectHintHolders(self.slots.unfenced().clone()));
        }
        let durable = env.membership.ring_entries().amnesia_of(env.membership.own().id);
        let is_durable =
            |raise: &mut GenerationRaise| raise.generation.is_some_and(|raised| raised <= durable);
        if let Some(raise) = self.raise.take_if(is_durable) {
            for slot in
                raise.slots.iter().filter(|slot| self.slots.apply(*slot, SlotEvent::GenerationDurable))
            {
                out.push(Effect::DropCorrupt(slot));
            }
        }
        self.act_on_slots(now, env, out);
    }

    /// Ends the recovery of slots for which this node is not a replica.
    fn release_unreplicated(&mut self, env: &RecoveryEnv<'_>) {
        if let Some(view) = env.view.filter(|_| env.is_ring_known) {
            let own = env.membership.own().id;
            self.slots.release_unreplicated(&view.replicated_slots(own));
        }
    }

    /// A slot with a single replica cannot be rebuilt. If the operator accepts the loss, the node serves the
    /// slot's remaining records as soon as nothing else keeps the slot closed.
    fn accept_loss(&mut self, env: &RecoveryEnv<'_>) {
        let Some(view) = env.view.filter(|_| env.config.accept_loss) else { return };
        let incomplete = self.slots.incomplete();
        for slot in incomplete.iter().filter(|slot| view.slot(*slot).read_set().len() == 1) {
            self.slots.apply(slot, SlotEvent::Rebuilt);
        }
    }

    /// Takes the next steps after slot states change: saves the table, updates the rebuild, and raises the
    /// generation.
    fn act_on_slots(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        self.accept_loss(env);
        if !self.is_saving
            && let Some(bytes) = self.slots.save()
        {
            self.is_saving = true;
            out.push(Effect::SaveSlots(bytes));
        }
        let (unreadable, rebuildable) = (self.slots.unreadable(), self.slots.rebuildable());
        out.push(Effect::Rebuild { unreadable, rebuildable });
        self.report_progress(now, env, out);
        self.raise_if_due(now, env, out);
    }

    fn can_raise(&self, env: &RecoveryEnv<'_>) -> bool {
        // The slot table that closes the corrupt slots must precede the new generation in the log: a node
        // that has seen the generation relies on these slots staying closed.
        let is_due = self.raise.is_none() && !self.is_saving && !self.slots.corrupt().is_empty();
        // An unconfirmed run may be a clone, whose higher generation would make the original exit.
        is_due && env.is_serving && env.membership.runs().claim().is_confirmed
    }

    fn raise_if_due(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        if self.can_raise(env) && now >= self.next_raise_at {
            self.next_raise_at = now + RAISE_PAUSE;
            self.raise = Some(GenerationRaise { generation: None, slots: self.slots.corrupt().clone() });
            out.push(Effect::RaiseGeneration);
        }
    }

    fn rebuild_deadline(&self, env: &RecoveryEnv<'_>) -> Moment {
        let raise_at = if self.can_raise(env) { self.next_raise_at } else { Moment::NEVER };
        self.progress.as_ref().map_or(Moment::NEVER, RebuildProgress::next_report).min(raise_at)
    }

    /// Reports the progress of a long rebuild to operators.
    fn report_progress(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        if env.view.is_none() {
            return;
        }
        let is_vote_lost = !env.is_ring_known;
        let slots_left =
            slots_to_rebuild(&self.slots, env.view.filter(|_| is_vote_lost), env.membership.own());
        match &mut self.progress {
            Some(progress) if slots_left == 0 && is_vote_lost => {
                out.extend(progress.warn_of_lost_vote(now).map(Effect::Notice));
            }
            Some(progress) => {
                out.extend(progress.report(now, slots_left, env.records_rebuilt).map(Effect::Notice));
            }
            None if slots_left > 0 || is_vote_lost => {
                self.progress = Some(RebuildProgress::begin(now, slots_left, env.records_rebuilt));
            }
            None => {}
        }
    }

    /// Reports to operators that recovery is complete, once the rebuilt slots and the restored ring vote are
    /// both durable. Operators may then replace the next disk.
    fn report_end(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        let is_whole = self.slots.incomplete().is_empty() && !self.is_saving && env.is_ring_known;
        if let Some(progress) = self.progress.take_if(|_| is_whole) {
            out.push(Effect::Notice(progress.end(now, env.records_rebuilt)));
        }
    }

    /// Resumes serving the slots for which enough members have confirmed that the data directory is not
    /// stale.
    fn check_directory(&mut self, now: Moment, env: &RecoveryEnv<'_>, out: &mut Vec<Effect>) {
        match self.restart_check.evaluate(now, &self.slots, env) {
            Verdict::Wait => {}
            Verdict::ConfirmRun => out.push(Effect::ConfirmRun),
            Verdict::Open(slots) => {
                self.slots.apply_all(slots, SlotEvent::Confirmed);
                self.act_on_slots(now, env, out);
            }
        }
    }
}

#[cfg(test)]
mod tests;
