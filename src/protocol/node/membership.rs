//! Executes membership's effects, and propagates ring updates to the other components.

use starling_core::ring::entry::Phase;
use starling_core::time::Now;
use starling_core::wire::client::Health;
use starling_core::wire::peer::PeerMessage;

use super::{Node, RunState};
use crate::disk_tracker::SyncWaiter;
use crate::membership::{Effect, Membership};
use crate::output::{Notice, Output};
use crate::recovery::Event;

impl Node {
    /// Calls into membership and executes its effects.
    pub(super) fn with_membership<R>(
        &mut self,
        now: Now,
        out: &mut Vec<Output>,
        call: impl FnOnce(&mut Membership, &mut Vec<Effect>) -> R,
    ) -> R {
        let mut effects = Vec::new();
        let result = call(&mut self.membership, &mut effects);
        for effect in effects {
            self.apply_membership_effect(now, effect, out);
        }
        result
    }

    fn apply_membership_effect(&mut self, now: Now, effect: Effect, out: &mut Vec<Output>) {
        match effect {
            Effect::Send { to, message } => {
                out.push(Output::Send { to, message: PeerMessage::Gossip(message) });
            }
            Effect::Persist { token, entries } => {
                self.disk_tracker.persist(entries, SyncWaiter::Membership(token.0), out);
            }
            Effect::Notice(notice) => {
                let is_newcomer_lost = match notice {
                    Notice::Health { member, health: Health::Down | Health::Stopped } => {
                        self.membership.entry(member).is_some_and(|entry| entry.phase < Phase::FOUNDED)
                    }
                    _ => false,
                };
                out.push(Output::Notice(notice));
                if is_newcomer_lost {
                    self.retire_namesakes(now, out);
                }
            }
            Effect::Fenced(generation) => {
                planted!(FencedLivesOn => return);
                self.stop_with(Notice::Fenced { generation }, out);
            }
            Effect::Denied { by, remembers } => {
                let claim = self.membership.runs().claim().clone();
                self.stop_with(Notice::Denied { by, remembers, claim }, out);
            }
            Effect::NameTaken(member) => self.stop_with(Notice::NameTaken { member: member.id }, out),
            Effect::ClaimConfirmed(member) => {
                self.notify_recovery(now, Event::DirectoryConfirmed(member), out)
            }
            Effect::RunConfirmed => self.notify_recovery(now, Event::RunConfirmed, out),
            // Until bootstrap completes, this node may not have heard of all members, and a ring built
            // without them would be wrong.
            Effect::Changed if self.view.is_none() => {}
            Effect::Changed | Effect::Bootstrapped => self.update_ring(now, out),
        }
    }

    /// Recomputes the ring view, and notifies the other components if it changed.
    pub(super) fn update_ring(&mut self, now: Now, out: &mut Vec<Output>) {
        self.ring.begin(&self.membership, self.actor());
        self.stop_if_released(out);
        // If no view can be built, keep the current one: operations in flight need it to finish.
        let Some(view) = self.ring.build_view(&self.membership, self.view.as_ref()) else { return };
        if self.view.as_ref() == Some(&view) {
            // Most changes to a member's gossip entry, such as new addresses, affect neither placement nor
            // the slot digests.
            return self.notify_recovery(now, Event::MembersChanged, out);
        }
        let was_serving = self.is_serving();
        if matches!(self.run_state, RunState::Starting | RunState::Running) {
            self.antientropy.on_ring_change(now.monotonic, &view);
            self.collector.begin(now.monotonic);
        }
        self.membership.set_ring_members(view.ring().members(), now);
        let before = self.view.replace(view);
        self.on_new_replicas(now, before.as_ref(), out);
        self.notify_recovery(now, Event::RingChanged, out);
        if let Some((coordinator, mut env)) = self.replication(now, out) {
            coordinator.on_ring_change(&mut env);
        }
        if !was_serving && self.is_serving() {
            out.push(Output::Notice(Notice::Serving));
        }
    }
}
