//! Routes each disk reply to the component that made the request.

use starling_core::causality::{Applied, Refusal};
use starling_core::id::{Lsn, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::version::RingVersion;
use starling_core::time::Now;
use starling_core::wire::changes::HistoryMessage;
use starling_core::wire::history::HistoryReply;
use starling_core::wire::peer::PeerMessage;

use super::{Node, RunState};
use crate::disk_tracker::{DiskPurpose, PendingReply, SyncWaiter};
use crate::membership::PersistToken;
use crate::output::{Notice, Output, Suspension};
use crate::repair::antientropy::Token;
use crate::repair::handover::offers;
use crate::repair::hints::{accept, replay};
use crate::replication::operation::Event;
use crate::replication::ranges::{insert, key_pages};
use crate::replication::reads::direct_read;
use crate::replication::replica::{self, ReadResult};
use crate::{recovery, ring_change};
use starling_storage::op::DiskReply;

impl Node {
    pub(super) fn on_disk(&mut self, now: Now, reply: DiskReply, out: &mut Vec<Output>) {
        if self.run_state == RunState::Stopped {
            return;
        }
        match reply {
            DiskReply::Applied { ticket, slot, lsn, applied } => {
                self.membership.runs_mut().on_own_write(lsn);
                let purpose = self.disk_tracker.take_purpose(ticket);
                if let Some(DiskPurpose::Gc(token)) = purpose {
                    let reply = DiskReply::Applied { ticket, slot, lsn, applied };
                    return self.on_gc_reply(now, token, reply, out);
                }
                if let Applied::Changed { record, .. } = &applied {
                    self.note_for_gc(now, slot, record, out);
                    if record.accepted().is_some() {
                        self.steady.on_logged(self.steady_ring(), lsn);
                    }
                }
                self.on_applied(now, purpose, slot, lsn, applied, out);
            }
            DiskReply::Read { ticket, lsn, stored } => {
                let purpose = self.disk_tracker.take_purpose(ticket);
                self.on_read(now, purpose, lsn, replica::result_of_read(stored), out);
            }
            DiskReply::ReadHash { ticket, lsn, found } => {
                if let Some(DiskPurpose::DirectRead(pending)) = self.disk_tracker.take_purpose(ticket)
                    && let Some((_, mut env)) = self.replication(now, out)
                {
                    direct_read::on_read(pending, lsn, found, &mut env);
                }
            }
            DiskReply::Removed { ticket, lsn, is_gone } => {
                self.membership.runs_mut().on_own_write(lsn);
                match self.disk_tracker.take_purpose(ticket) {
                    Some(DiskPurpose::RemoveHint(key)) => {
                        if let Some((_, mut env)) = self.hinted_handoff(now, out) {
                            replay::on_removed(key, lsn, is_gone, &mut env);
                        }
                    }
                    Some(DiskPurpose::Gc(token)) => self.on_gc_reply(now, token, reply, out),
                    Some(_) | None => {}
                }
            }
            DiskReply::Compared { ticket, lsn, is_equal } => {
                let purpose = self.disk_tracker.take_purpose(ticket);
                let Some((_, mut env)) = self.replication(now, out) else { return };
                match purpose {
                    Some(DiskPurpose::Offer { from, request, is_authoritative }) => {
                        offers::on_compared(
                            (from, request),
                            &is_authoritative,
                            &is_equal,
                            lsn,
                            &mut env.node,
                        );
                    }
                    Some(DiskPurpose::Probe { from, request, is_readable }) => {
                        let reply = insert::replica::probed(from, request, &is_readable, &is_equal);
                        self.wait_for_sync(now, lsn, reply, out);
                    }
                    Some(DiskPurpose::FetchUnlessEqual(from, fetch)) => {
                        replica::on_fetch_compared(from, fetch, is_equal[..] == [true], lsn, &mut env);
                    }
                    Some(_) | None => {}
                }
            }
            DiskReply::MetaApplied { ticket, lsn } => {
                let purpose = self.disk_tracker.take_purpose(ticket);
                self.on_meta_applied(now, purpose, lsn, out);
            }
            DiskReply::Sums { ticket, .. }
            | DiskReply::Listed { ticket, .. }
            | DiskReply::DueListed { ticket, .. }
            | DiskReply::ReadMany { ticket, .. } => match self.disk_tracker.take_purpose(ticket) {
                Some(DiskPurpose::AntiEntropy(token)) => {
                    self.with_antientropy(now, out, |antientropy, _, effects| {
                        antientropy.on_disk(now.monotonic, Token(token), reply, effects);
                    });
                }
                Some(DiskPurpose::ReadHint) => {
                    if let Some((_, mut env)) = self.hinted_handoff(now, out) {
                        replay::on_read(reply, &mut env);
                    }
                }
                Some(DiskPurpose::HintScan(number)) => {
                    let is_running = self.run_state == RunState::Running;
                    if let Some((handover, mut env)) = self.hinted_handoff(now, out).filter(|_| is_running) {
                        handover.on_scanned(number, reply, &mut env);
                    }
                }
                Some(DiskPurpose::Gc(token)) => self.on_gc_reply(now, token, reply, out),
                Some(_) | None => {}
            },
            DiskReply::KeysListed { ticket, lsn, page } => {
                if let Some(DiskPurpose::ListKeys { from, request, digest, gaps }) =
                    self.disk_tracker.take_purpose(ticket)
                    && let Some((_, env)) = self.replication(now, out)
                {
                    match key_pages::on_read(from, request, digest, gaps, page, &env) {
                        Ok(waiter) => self.wait_for_sync(now, lsn, waiter, out),
                        // A listing coordinated by this node retries by itself.
                        Err(reason) if from != self.id() => {
                            self.send(from, PeerMessage::Refused { request, reason }, out);
                        }
                        Err(_) => {}
                    }
                }
            }
            DiskReply::History { ticket, mut reply } => {
                if let HistoryReply::Changes(page) = &mut reply {
                    page.is_steady = self.steady.covers(self.steady_ring(), page.after);
                }
                if let Some(DiskPurpose::History { from, request }) = self.disk_tracker.take_purpose(ticket) {
                    let directory = self.membership.runs().directory();
                    if from == self.id() {
                        self.notify_operation(now, request, Event::History { from, directory, reply }, out);
                    } else {
                        let message = HistoryMessage::Reply { request, directory, reply };
                        self.send(from, PeerMessage::History(message), out);
                    }
                }
            }
            DiskReply::CorruptDropped { ticket, lsn, dropped } => {
                self.membership.runs_mut().on_own_write(lsn);
                if let Some(DiskPurpose::DropCorrupt(slot)) = self.disk_tracker.take_purpose(ticket) {
                    let epochs = self.gc_table.newest(slot);
                    let is_shared =
                        self.view.as_ref().is_none_or(|view| view.slot(slot).read_set().len() > 1);
                    let are_epochs_in_doubt = is_shared && epochs.raised > epochs.committed;
                    let event = recovery::Event::CorruptDropped { slot, dropped, are_epochs_in_doubt };
                    self.notify_recovery(now, event, out);
                    self.wait_for_sync(now, lsn, SyncWaiter::CorruptDropped(slot), out);
                }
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
        }
    }

    /// The ring version, unless it is changing or this node has lost records.
    fn steady_ring(&self) -> Option<RingVersion> {
        let view = self.view.as_ref().filter(|view| !view.is_changing())?;
        self.recovery.slots().is_intact().then(|| view.version())
    }

    /// Handles the result of applying a change to a record.
    fn on_applied(
        &mut self,
        now: Now,
        purpose: Option<DiskPurpose>,
        slot: Slot,
        lsn: Lsn,
        applied: Applied,
        out: &mut Vec<Output>,
    ) {
        let is_amnesia = matches!(
            applied,
            Applied::Refused(Refusal::Amnesia)
                | Applied::Adopted { amnesia: true, .. }
                | Applied::Changed { amnesia: true, .. }
        );
        if is_amnesia {
            let is_routine = self
                .replication(now, out)
                .is_some_and(|(_, env)| env.node.slots.may_have_dropped_records(slot, env.node.id));
            self.writes.dots.doubt(if is_routine { Suspension::Routine } else { Suspension::LostWrite });
        }
        match purpose {
            Some(DiskPurpose::Operation(request)) => {
                let is_logged = !matches!(applied, Applied::Refused(_));
                self.notify_operation(now, request, Event::Applied(applied), out);
                if is_logged {
                    self.wait_for_sync(now, lsn, SyncWaiter::OwnWrite(request), out);
                }
            }
            Some(DiskPurpose::Replicate(pending)) => {
                if let Some((_, mut env)) = self.replication(now, out) {
                    replica::on_replicated(pending, lsn, applied, &mut env);
                }
            }
            // A retry's read also pins its operation.
            Some(DiskPurpose::OwnRead(..) | DiskPurpose::Fetch { .. }) => {
                self.on_read(now, purpose, lsn, replica::result_of_announcement(applied), out);
            }
            Some(DiskPurpose::Insert { number, place, sent }) => {
                let merged = self
                    .replication(now, out)
                    .and_then(|(_, env)| insert::replica::acknowledged(applied, &sent, slot, &env.node));
                if let Some((lsn, waiter)) = self.writes.insert_acks.on_merged(number, place, lsn, merged) {
                    self.wait_for_sync(now, lsn, waiter, out);
                }
            }
            Some(DiskPurpose::AntiEntropy(token)) => {
                self.with_antientropy(now, out, |antientropy, _, effects| {
                    antientropy.on_merged(now.monotonic, Token(token), applied, effects);
                });
            }
            Some(purpose @ DiskPurpose::Hint { .. }) => {
                if let Some((_, mut env)) = self.hinted_handoff(now, out) {
                    accept::on_stored(purpose, lsn, applied, &mut env);
                }
            }
            Some(_) | None => {}
        }
    }

    fn on_read(
        &mut self,
        now: Now,
        purpose: Option<DiskPurpose>,
        lsn: Lsn,
        read: ReadResult,
        out: &mut Vec<Output>,
    ) {
        match purpose {
            Some(DiskPurpose::OwnRead(request, slot)) => {
                self.on_local_read(now, request, slot, lsn, read, out)
            }
            Some(DiskPurpose::Fetch { from, request, slot }) => {
                if let Some((_, mut env)) = self.replication(now, out) {
                    replica::on_read(from, request, slot, lsn, read, &mut env);
                }
            }
            Some(_) | None => {}
        }
    }

    /// Handles a local read made by an operation that this node coordinates.
    fn on_local_read(
        &mut self,
        now: Now,
        request: RequestId,
        slot: Slot,
        lsn: Lsn,
        read: ReadResult,
        out: &mut Vec<Output>,
    ) {
        let record = match read {
            Ok(record) => record,
            Err(reason) => {
                return self.notify_operation(now, request, Event::Refused { from: self.id(), reason }, out);
            }
        };
        if let Some((_, env)) = self.replication(now, out) {
            let waiter = SyncWaiter::OwnRead(request, env.node.slots.reply(slot, record.clone()));
            match self.disk_tracker.wait(lsn, waiter) {
                Some(waiter) => self.on_synced(now, waiter, out),
                None => self.notify_operation(now, request, Event::AwaitsSync(record), out),
            }
        }
    }

    /// Handles a completed metadata update.
    fn on_meta_applied(&mut self, now: Now, purpose: Option<DiskPurpose>, lsn: Lsn, out: &mut Vec<Output>) {
        let waiter = match purpose {
            Some(DiskPurpose::Persist(waiter)) => Some(*waiter),
            Some(DiskPurpose::AddHintHolder(slot, holder, request)) => {
                Some(SyncWaiter::AddHintHolder(slot, holder, request))
            }
            Some(DiskPurpose::Gc(token)) => Some(SyncWaiter::Gc(token)),
            Some(_) | None => None,
        };
        if !matches!(waiter, Some(SyncWaiter::Membership(_))) {
            self.membership.runs_mut().on_own_write(lsn);
        }
        let Some(waiter) = waiter else { return };
        if waiter == SyncWaiter::SlotTable {
            self.notify_recovery(now, recovery::Event::SlotsSaved, out);
        }
        self.wait_for_sync(now, lsn, waiter, out);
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
            SyncWaiter::OwnWrite(request) => self.notify_operation(now, request, Event::Logged, out),
            SyncWaiter::OwnRead(request, reply) => {
                let event = Event::Fetched { from: self.id(), reply };
                self.notify_operation(now, request, event, out);
            }
            SyncWaiter::DirectRead(pending, found) => {
                if let Some((_, mut env)) = self.replication(now, out) {
                    direct_read::on_durable(pending, found, &mut env);
                }
            }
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
            SyncWaiter::AddHintHolder(slot, holder, request) => {
                self.handoff.holders.confirm(slot, holder);
                self.notify_operation(now, request, Event::HintHolderAdded(holder), out);
            }
            SyncWaiter::RemoveHint(key, lsn) => self.handoff.store.on_removal_durable(key, lsn),
            SyncWaiter::Reply(to, request, PendingReply::Insert(reply)) if to == self.id() => {
                self.notify_operation(now, request, Event::Insert { from: to, reply }, out);
            }
            SyncWaiter::Reply(to, request, PendingReply::KeyPage(page)) if to == self.id() => {
                self.notify_operation(now, request, Event::KeysListed { from: to, page }, out);
            }
            SyncWaiter::Reply(to, request, reply) => {
                if let Some((_, mut env)) = self.replication(now, out) {
                    env.node.reply(to, request, reply);
                }
            }
        }
    }
}
