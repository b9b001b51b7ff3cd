//! Connects tombstone GC to the rest of the node.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{OperationId, Record, VersionVector};
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::time::{Moment, Now};
use starling_core::wire::client::{Level, Mutation, Read, Write};
use starling_core::wire::gc::{GcMessage, GcState, GcWait, Obstacle};
use starling_core::wire::peer::PeerMessage;
use starling_storage::op::{DiskReply, Stored};

use super::{Node, RunState};
use crate::disk_tracker::{DiskPurpose, UnexpectedReply};
use crate::output::{Notice, Output};
use crate::repair::budget::LISTED_PER_KEY;
use crate::repair::gc::{self, Collector, Effect, GcEnv};
use crate::replication::env::{DrivenGcRounds, Origin};
use crate::replication::operation::Event;

/// The timeout of the requests that tombstone GC makes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

impl DrivenGcRounds for Collector {
    fn wait(&self, slot: Slot, now: Moment) -> GcWait {
        Collector::wait(self, slot, now)
    }
}

impl Node {
    /// When tombstone GC next needs a tick; never while the node is not serving.
    pub(super) fn gc_deadline(&self) -> Moment {
        if self.is_serving() { self.collector.next_deadline() } else { Moment::NEVER }
    }

    pub(super) fn on_gc_message(
        &mut self,
        now: Now,
        from: NodeId,
        message: GcMessage,
        out: &mut Vec<Output>,
    ) {
        if self.run_state != RunState::Running {
            return;
        }
        if let GcMessage::Declined { why: Obstacle::OtherRing(entries), .. } = &message {
            self.with_membership(now, out, |membership, effects| {
                membership.merge_entries(now, entries.clone(), effects);
            });
        }
        match message {
            GcMessage::Ask { request, slot } => {
                let wait = self.collector.wait(slot, now.monotonic);
                self.send(from, PeerMessage::Gc(GcMessage::Told { request, wait }), out);
            }
            GcMessage::Told { request, wait } => {
                self.notify_operation(now, request, Event::GcWaitReceived { from, wait }, out);
            }
            message => self.with_collector(now, out, |collector, env| collector.handle(from, message, env)),
        }
    }

    /// Reports a changed record to GC. Not called for the changes that GC makes itself.
    pub(super) fn note_for_gc(&mut self, now: Now, slot: Slot, record: &Record, out: &mut Vec<Output>) {
        // A record without siblings is usually a promise, which a value is about to replace.
        if record.gone_from().is_some() && !record.siblings().is_empty() {
            self.antientropy.budget_mut().credit_gc(record.encoded_len());
        }
        self.with_collector(now, out, |collector, env| collector.note(slot, record, env));
    }

    /// Charges a slot scan to the repair budget, and passes the disk's reply to tombstone GC.
    pub(super) fn on_gc_reply(
        &mut self,
        now: Now,
        token: u64,
        reply: DiskReply,
        out: &mut Vec<Output>,
    ) -> Result<(), UnexpectedReply> {
        let budget = self.antientropy.budget_mut();
        match &reply {
            DiskReply::DueListed { page: Some(page), .. } => {
                budget.charge_gc(now.monotonic, page.scanned as u64 / LISTED_PER_KEY, 0);
            }
            DiskReply::ReadMany { found, .. } => {
                let length = |stored: &Stored| match stored {
                    Stored::Present(record) => record.encoded_len(),
                    Stored::Absent | Stored::Lost => 0,
                };
                let bytes = found.iter().map(|(key, stored)| key.len() as u64 + length(stored)).sum();
                budget.charge_gc(now.monotonic, found.len() as u64, bytes);
            }
            _ => {}
        }
        let mut result = Ok(());
        self.with_collector(now, out, |collector, env| result = collector.on_disk(token, reply, env));
        result
    }

    /// Adopts another replica's GC epochs for the slots that this node is rebuilding or acquiring, because
    /// the records of those slots come from the other replicas too.
    pub(super) fn adopt_gc_states(&mut self, now: Now, states: &[(Slot, GcState)], out: &mut Vec<Output>) {
        let incomplete = self.recovery.slots().incomplete();
        let is_copied = |slot: Slot| incomplete.contains(slot) || self.synchronisation.copies(slot);
        let adopted: Vec<_> = states.iter().filter(|(slot, _)| is_copied(*slot)).copied().collect();
        self.with_collector(now, out, |collector, env| collector.adopt(&adopted, env));
    }

    /// Calls into tombstone GC and executes its effects. Does nothing until there is a ring.
    pub(super) fn with_collector(
        &mut self,
        now: Now,
        out: &mut Vec<Output>,
        call: impl FnOnce(&mut Collector, &mut GcEnv<'_>),
    ) {
        let Some(view) = &self.view else { return };
        let mut effects = Vec::new();
        let available_at = self.antientropy.budget_mut().available_for_gc_at(now.monotonic);
        let (holders, slots) = (&self.handoff.holders, self.recovery.slots());
        let time = self.membership.time(now);
        let mut env = GcEnv {
            now: now.monotonic,
            node_time: time.now,
            knows_time: time.is_known(),
            own: self.membership.own().id,
            view,
            epochs: &mut self.gc_table,
            peers: &self.membership,
            writing: self.writes.dots.actor(),
            available_at,
            obstacle: &|slot| gc::obstacle(slot, view, time.is_known(), slots, holders),
            out: &mut effects,
        };
        call(&mut self.collector, &mut env);
        for effect in effects {
            match effect {
                Effect::Send { to, message } => self.send(to, PeerMessage::Gc(message), out),
                Effect::Disk { token, request } => {
                    self.disk_tracker.ask(DiskPurpose::Gc(token), request, out);
                }
                Effect::Delete { key, context } => self.delete_expired(now, key, &context, out),
                Effect::AskTime(node) => self.reports.unmeasured.push(node),
                Effect::Settle { key } => self.settle_register(now, key, out),
            }
        }
    }

    /// Coordinates an ordinary delete. If the key is a register, the delete becomes a conditional one.
    /// Its condition is that the register has no visible value. Like any delete, it is accepted on a full disk.
    fn delete_expired(&mut self, now: Now, key: Bytes, context: &VersionVector, out: &mut Vec<Output>) {
        let operation = OperationId { started: self.membership.time(now).now, nonce: self.rng.bits() };
        self.counts.expired_deletes += 1;
        self.antientropy.budget_mut().charge_gc(now.monotonic, 1, key.len() as u64);
        let Some((coordinator, mut env)) = self.replication_if_running(now, out) else { return };
        env.node.out.push(Output::Notice(Notice::DeletesExpired(key.clone(), operation)));
        let mutation = Mutation::Delete { context: Some(env.secret.sign(context, &key)) };
        // The other replicas get the tombstone too, but the delete must not depend on them.
        let write = Write {
            key,
            mutation,
            operation,
            is_keyed: false,
            has_read: false,
            attempt: 1,
            w: Level::One,
            sloppy: false,
            sent: None,
        };
        coordinator.start_on_key(Origin::Local, write.into(), REQUEST_TIMEOUT, &mut env);
    }

    fn settle_register(&mut self, now: Now, key: Bytes, out: &mut Vec<Output>) {
        let Some((coordinator, mut env)) = self.replication_if_running(now, out) else { return };
        let read = Read::new(key, Level::Majority);
        coordinator.start_on_key(Origin::Local, read.into(), REQUEST_TIMEOUT, &mut env);
    }
}
