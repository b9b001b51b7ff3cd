//! Routes each disk reply to the component that made the request.

use starling_core::causality::{Applied, Refusal};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::ring::version::RingVersion;
use starling_core::time::Now;
use starling_core::wire::history::HistoryReply;
use starling_storage::op::DiskReply;

use super::{Node, RunState};
use crate::disk_tracker::{DiskPurpose, SyncWaiter, UnexpectedReply};
use crate::membership::PersistToken;
use crate::output::{Notice, Output, Suspension};
use crate::repair::antientropy::Token;
use crate::repair::handover::offers;
use crate::repair::hints;
use crate::replication::disk::DiskHandler;
use crate::{recovery, ring_change};

impl Node {
    pub(super) fn on_disk(&mut self, now: Now, reply: DiskReply, out: &mut Vec<Output>) {
        if self.run_state == RunState::Stopped {
            return;
        }
        match reply {
            // Waiters resume in order, so this one does before any GC epoch that was raised after the read.
            DiskReply::ReadMany { lsn, .. } if !self.disk_tracker.is_durable(lsn) => {
                self.wait_for_sync(now, lsn, SyncWaiter::Records(Box::new(reply)), out);
            }
            DiskReply::CorruptionFound { slots, why } => {
                self.notify_recovery(now, recovery::Event::CorruptionFound { slots, why }, out);
            }
            DiskReply::Durable { through } => {
                self.membership.runs_mut().on_log_durable(through);
                for waiter in self.disk_tracker.synced(through) {
                    self.on_synced(now, waiter, out);
                }
            }
            reply => {
                if let Err(UnexpectedReply) = self.route(now, reply, out) {
                    let text = "ignored a disk reply that does not match its request; please report this bug";
                    out.push(Output::Notice(Notice::Trouble(text.to_owned())));
                }
            }
        }
    }

    /// Passes a reply to the component that made the request.
    fn route(
        &mut self,
        now: Now,
        mut reply: DiskReply,
        out: &mut Vec<Output>,
    ) -> Result<(), UnexpectedReply> {
        let purpose = self.disk_tracker.take_purpose_of(&reply).ok_or(UnexpectedReply)?;
        self.observe(now, &purpose, &mut reply, out);
        match (purpose, reply) {
            (
                purpose @ (DiskPurpose::Operation(_) | DiskPurpose::OwnRead(..) | DiskPurpose::Replica(_)),
                reply,
            ) => {
                let (coordinator, mut env) = self.replication(now, out).ok_or(UnexpectedReply)?;
                DiskHandler { coordinator, env: &mut env }.on_reply(purpose, reply)
            }
            (DiskPurpose::Hints(purpose), reply) => {
                let (_, mut env) = self.hinted_handoff(now, out).ok_or(UnexpectedReply)?;
                hints::on_disk(purpose, reply, &mut env)
            }
            // A node that is stopping abandons its scan.
            (DiskPurpose::Scan(_), _) if self.run_state != RunState::Running => Ok(()),
            (DiskPurpose::Scan(number), reply) => {
                let (handover, mut env) = self.hinted_handoff(now, out).ok_or(UnexpectedReply)?;
                handover.on_scanned(number, reply, &mut env)
            }
            (DiskPurpose::Offer { from, request, is_authoritative }, reply) => {
                let (_, mut env) = self.hinted_handoff(now, out).ok_or(UnexpectedReply)?;
                offers::on_compared((from, request), &is_authoritative, reply, &mut env.node)
            }
            (DiskPurpose::AntiEntropy(token), reply) => {
                self.with_antientropy(now, out, |antientropy, _, effects| {
                    antientropy.on_disk(now.monotonic, Token(token), reply, effects)
                })
            }
            (DiskPurpose::Gc(token), DiskReply::MetaApplied { lsn, .. }) => {
                self.wait_for_sync(now, lsn, SyncWaiter::Gc(token), out);
                Ok(())
            }
            (DiskPurpose::Gc(token), reply) => self.on_gc_reply(now, token, reply, out),
            (DiskPurpose::DropCorrupt(slot), DiskReply::CorruptDropped { lsn, dropped, .. }) => {
                self.on_corrupt_dropped(now, slot, dropped, out);
                self.wait_for_sync(now, lsn, SyncWaiter::CorruptDropped(slot), out);
                Ok(())
            }
            (DiskPurpose::Persist(waiter), DiskReply::MetaApplied { lsn, .. }) => {
                if *waiter == SyncWaiter::SlotTable {
                    self.notify_recovery(now, recovery::Event::SlotsSaved, out);
                }
                self.wait_for_sync(now, lsn, *waiter, out);
                Ok(())
            }
            (DiskPurpose::Unawaited, DiskReply::Applied { .. } | DiskReply::MetaApplied { .. }) => Ok(()),
            (DiskPurpose::DropCorrupt(_) | DiskPurpose::Persist(_) | DiskPurpose::Unawaited, _) => {
                Err(UnexpectedReply)
            }
        }
    }

    /// Updates the state that follows the writes of all components, and adds what only the node knows to a reply from the history.
    fn observe(&mut self, now: Now, purpose: &DiskPurpose, reply: &mut DiskReply, out: &mut Vec<Output>) {
        if let DiskReply::Applied { lsn, .. }
        | DiskReply::Removed { lsn, .. }
        | DiskReply::MetaApplied { lsn, .. }
        | DiskReply::CorruptDropped { lsn, .. } = reply
            && !matches!(purpose, DiskPurpose::Persist(waiter) if matches!(**waiter, SyncWaiter::Membership(_)))
        {
            self.membership.runs_mut().on_own_write(*lsn);
        }
        if let DiskReply::Applied { slot, lsn, applied, .. } = reply
            && !matches!(purpose, DiskPurpose::Gc(_))
        {
            self.on_applied(now, *slot, *lsn, applied, out);
        }
        match reply {
            DiskReply::History { reply: HistoryReply::Changes(page), .. } => {
                page.is_steady = self.steady.covers(self.steady_ring(), page.after);
                page.actor = self.writes.dots.actor();
            }
            DiskReply::History { reply: HistoryReply::Snapshot { through, keys }, .. } => {
                let is_steady = self.steady.covers(self.steady_ring(), *through);
                keys.iter_mut().flat_map(|(_, key)| key).for_each(|key| key.votes.retain(|_| is_steady));
            }
            _ => {}
        }
    }

    /// Reports a changed record to GC and to watches, and suspends the actor if the record shows that this node
    /// has lost one of its own writes.
    fn on_applied(&mut self, now: Now, slot: Slot, lsn: Lsn, applied: &Applied, out: &mut Vec<Output>) {
        if let Applied::Changed { record, .. } = applied {
            self.note_for_gc(now, slot, record, out);
            if record.accepted().is_some() {
                self.steady.on_logged(self.steady_ring(), lsn);
            }
        }
        if let Applied::Refused(Refusal::Amnesia)
        | Applied::Adopted { amnesia: true, .. }
        | Applied::Changed { amnesia: true, .. } = applied
        {
            let is_routine = self
                .replication(now, out)
                .is_some_and(|(_, env)| env.node.slots.may_have_dropped_records(slot, env.node.id));
            self.writes.dots.doubt(if is_routine { Suspension::Routine } else { Suspension::LostWrite });
        }
    }

    /// The ring version, unless it is changing or this node has lost records.
    fn steady_ring(&self) -> Option<RingVersion> {
        let view = self.view.as_ref().filter(|view| !view.is_changing())?;
        self.recovery.slots().is_intact().then(|| view.version())
    }

    /// Resumes the waiter once the log is synced up to `lsn`, which may be immediately.
    fn wait_for_sync(&mut self, now: Now, lsn: Lsn, waiter: SyncWaiter, out: &mut Vec<Output>) {
        if let Some(waiter) = self.disk_tracker.wait(lsn, waiter) {
            self.on_synced(now, waiter, out);
        }
    }

    /// Resumes a waiter whose log position is now durable.
    fn on_synced(&mut self, now: Now, waiter: SyncWaiter, out: &mut Vec<Output>) {
        match waiter {
            SyncWaiter::Replication(waiter) => {
                if let Some((coordinator, mut env)) = self.replication(now, out) {
                    DiskHandler { coordinator, env: &mut env }.on_durable(waiter);
                }
            }
            SyncWaiter::Records(reply) => self.on_disk(now, *reply, out),
            SyncWaiter::Start(actor) => {
                self.writes.dots.became_durable(actor);
                if self.run_state == RunState::Starting {
                    self.run_state = RunState::Running;
                    out.push(Output::Notice(Notice::Started));
                    self.with_membership(now, out, |membership, effects| membership.start(now, effects));
                }
            }
            SyncWaiter::Membership(token) => {
                self.with_membership(now, out, |membership, effects| {
                    membership.persisted(now, PersistToken(token), effects);
                });
            }
            SyncWaiter::Gc(token) => {
                self.with_collector(now, out, |collector, env| collector.on_durable(token, env));
            }
            SyncWaiter::Ring(token) => {
                let token = ring_change::PersistToken(token);
                self.with_ring(now, out, |ring, env, effects| ring.persisted(token, env, effects));
            }
            SyncWaiter::Synchronised(number) => self.synchronisation.saved(number),
            SyncWaiter::CorruptDropped(slot) => {
                if self.view.as_ref().is_some_and(|view| !view.is_holder(self.id(), slot)) {
                    self.handover.on_corrupt_dropped(slot);
                }
                self.notify_recovery(now, recovery::Event::DropDurable(slot), out);
            }
            SyncWaiter::SlotTable => self.notify_recovery(now, recovery::Event::SlotsDurable, out),
            SyncWaiter::RemoveHint(key, lsn) => self.handoff.store.on_removal_durable(key, lsn),
        }
    }
}
