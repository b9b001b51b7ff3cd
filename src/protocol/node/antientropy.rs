//! Connects anti-entropy to the rest of the node.

use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::ring::view::RingView;
use starling_core::time::Now;
use starling_core::wire::antientropy::{AntiEntropyMessage, SessionRefusal};
use starling_core::wire::gc::GcState;
use starling_core::wire::peer::PeerMessage;

use super::{Node, RunState};
use crate::disk_tracker::DiskPurpose;
use crate::local_node::RecordAtEpoch;
use crate::membership::Membership;
use crate::output::Output;
use crate::recovery::Event;
use crate::repair::antientropy::{AntiEntropy, Effect};

impl Node {
    pub(super) fn on_antientropy_message(
        &mut self,
        now: Now,
        from: NodeId,
        message: AntiEntropyMessage,
        out: &mut Vec<Output>,
    ) {
        if self.run_state != RunState::Running {
            return;
        }
        if let AntiEntropyMessage::Refused { reason: SessionRefusal::OtherRing(entries), .. } = &message {
            self.with_membership(now, out, |membership, effects| {
                membership.merge_entries(now, entries.clone(), effects);
            });
        }
        // A peer that synchronises slots during a ring change relies on two things: that this node's data is
        // complete, and that this node no longer acts under an earlier ring version. A node that started from
        // a stale copy of its data directory could guarantee neither, so refuse until the other members have
        // confirmed the directory.
        if let AntiEntropyMessage::CompareSlots { id, .. } = &message
            && !self.is_ring_confirmed()
            && self.view.as_ref().is_some_and(RingView::is_joint)
        {
            let message = AntiEntropyMessage::Refused { id: *id, reason: SessionRefusal::Busy };
            return self.send(from, PeerMessage::AntiEntropy(message), out);
        }
        if let AntiEntropyMessage::SlotsCompared { epochs, .. } = &message {
            self.adopt_gc_states(now, epochs, out);
        }
        self.with_antientropy(now, out, |antientropy, membership, effects| {
            antientropy.handle(now.monotonic, from, message, membership, effects);
        });
    }

    /// Calls into anti-entropy and executes its effects.
    pub(super) fn with_antientropy<R>(
        &mut self,
        now: Now,
        out: &mut Vec<Output>,
        call: impl FnOnce(&mut AntiEntropy, &Membership, &mut Vec<Effect>) -> R,
    ) -> R {
        let mut effects = Vec::new();
        let result = call(&mut self.antientropy, &self.membership, &mut effects);
        for effect in effects {
            match effect {
                Effect::Send { to, mut message } => {
                    self.stamp(&mut message);
                    self.send(to, PeerMessage::AntiEntropy(message), out);
                }
                Effect::Rebuilt { fenced, rebuilt } => {
                    self.notify_recovery(now, Event::Rebuilt { fenced, rebuilt }, out);
                }
                Effect::Disk { token, request } => {
                    self.disk_tracker.ask(DiskPurpose::AntiEntropy(token.0), request, out);
                }
                Effect::Merge { token, key, record, epoch } => {
                    // Anti-entropy starts only once the node has a ring.
                    let Some((_, mut env)) = self.replication(now, out) else { continue };
                    env.observe(&record);
                    env.node.merge(DiskPurpose::AntiEntropy(token.0), &key, RecordAtEpoch { record, epoch });
                }
            }
        }
        self.finish_synchronisation(out);
        result
    }

    /// Fills in the GC epochs of an outgoing message. Its records were read in the same step, so the current
    /// epochs apply to them.
    fn stamp(&self, message: &mut AntiEntropyMessage) {
        match message {
            AntiEntropyMessage::Records { items, .. } | AntiEntropyMessage::PulledRecords { items, .. } => {
                for item in items {
                    item.epoch = self.gc_table.durable(Slot::of_key(&item.key)).raised;
                }
            }
            AntiEntropyMessage::SlotsCompared { epochs, .. } => {
                for (slot, state) in epochs.iter_mut() {
                    *state = self.gc_table.durable(*slot);
                }
                epochs.retain(|(_, state)| *state != GcState::default());
            }
            _ => {}
        }
    }
}
