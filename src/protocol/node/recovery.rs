//! Connects slot recovery to the rest of the node.

use starling_core::ring::slot::Slot;
use starling_core::time::Now;
use starling_storage::op::{DiskRequest, MetaKey};

use super::Node;
use crate::disk_tracker::{DiskPurpose, SyncWaiter};
use crate::output::{Output, Suspension};
use crate::recovery::{Effect, Event, Recovery, RecoveryEnv, slots_to_rebuild};

impl Node {
    /// The recovery state machine and the node state that it reads.
    pub(super) fn recovery(&mut self) -> (&mut Recovery, RecoveryEnv<'_>) {
        let env = RecoveryEnv {
            is_ring_known: !self.has_forgotten_votes(),
            given_up: self.ring.given_up().collect(),
            is_serving: self.is_serving(),
            config: &self.config,
            membership: &self.membership,
            view: self.view.as_ref(),
            records_rebuilt: self.antientropy.rebuilding().1,
        };
        (&mut self.recovery, env)
    }

    /// The number of slots that this node reports as being rebuilt.
    #[must_use]
    pub fn slots_to_rebuild(&self) -> usize {
        let unconfirmed_view = self.view.as_ref().filter(|_| self.has_forgotten_votes());
        slots_to_rebuild(self.recovery.slots(), unconfirmed_view, self.membership.own())
    }

    pub(super) fn notify_recovery(&mut self, now: Now, event: Event, out: &mut Vec<Output>) {
        self.with_recovery(now, out, |recovery, env, effects| {
            recovery.handle(now.monotonic, event, env, effects);
        });
    }

    /// Reports that the disk has dropped the corrupt records of a slot.
    pub(super) fn on_corrupt_dropped(&mut self, now: Now, slot: Slot, dropped: u64, out: &mut Vec<Output>) {
        let epochs = self.gc_table.newest(slot);
        let is_shared = self.view.as_ref().is_none_or(|view| view.slot(slot).read_set().len() > 1);
        let are_epochs_in_doubt = is_shared && epochs.raised > epochs.committed;
        self.notify_recovery(now, Event::CorruptDropped { slot, dropped, are_epochs_in_doubt }, out);
    }

    /// Calls into recovery and executes its effects.
    pub(super) fn with_recovery(
        &mut self,
        now: Now,
        out: &mut Vec<Output>,
        call: impl FnOnce(&mut Recovery, &RecoveryEnv<'_>, &mut Vec<Effect>),
    ) {
        let mut effects = Vec::new();
        let (recovery, env) = self.recovery();
        call(recovery, &env, &mut effects);
        for effect in effects {
            match effect {
                Effect::Notice(notice) => out.push(Output::Notice(notice)),
                Effect::ReplaceActor => {
                    planted!(ActorKept => continue);
                    // An actor that is not durable yet has issued no dots.
                    if self.writes.dots.has_issued() {
                        self.replace_actor(Suspension::Routine, out);
                    }
                }
                Effect::SaveSlots(table) => {
                    let entries = vec![(MetaKey::SlotTable, table)];
                    self.disk_tracker.persist(entries, SyncWaiter::SlotTable, out);
                }
                Effect::RaiseGeneration => {
                    let generation = self.with_membership(now, out, |membership, effects| {
                        membership.raise_amnesia_generation(now, effects)
                    });
                    self.recovery.generation_raised(generation);
                }
                Effect::DropCorrupt(slot) => {
                    self.disk_tracker.ask(
                        DiskPurpose::DropCorrupt(slot),
                        DiskRequest::DropCorrupt { slot },
                        out,
                    );
                }
                Effect::SuspectHintHolders(slots) => {
                    if let Some(view) = &self.view {
                        let entries = vec![self.handoff.holders.suspect_members(&slots, view)];
                        self.disk_tracker.write_meta(entries, out);
                    }
                }
                Effect::Rebuild { unreadable, rebuildable } => {
                    self.antientropy.set_unfenced(self.recovery.slots().unfenced().len());
                    self.antientropy.rebuild(now.monotonic, unreadable, rebuildable);
                }
                Effect::AskMembers(members) => {
                    self.with_membership(now, out, |membership, effects| {
                        membership.send_boot_claim(members, effects)
                    });
                }
                Effect::ConfirmRun => {
                    self.with_membership(now, out, |membership, effects| membership.confirm_run(effects));
                }
            }
        }
    }
}
