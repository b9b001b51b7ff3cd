//! Routes messages and timers to hinted handoff and the handover of slots.

use starling_core::id::NodeId;
use starling_core::time::{Moment, Now};
use starling_core::wire::peer::PeerMessage;

use super::{Node, RunState};
use crate::local_node::RecordAtEpoch;
use crate::output::Output;
use crate::repair::handover::Handover;
use crate::repair::hints::accept::{self, IncomingHint};
use crate::repair::hints::env::HintsEnv;
use crate::repair::hints::replay;
use crate::replication::operation::Event;

impl Node {
    /// When to call [`tick_hints`](Node::tick_hints); `NEVER` while the node is not allowed to hold hints.
    pub(super) fn hints_deadline(&self) -> Moment {
        if !self.is_serving() || !self.may_keep_hints() {
            return Moment::NEVER;
        }
        self.handoff.next_deadline().min(self.handover.next_deadline())
    }

    /// Whether the node may accept hints and report which ones it holds. The other members must first confirm
    /// that its data directory is not a stale copy, such as a restored backup, because a stale copy would be
    /// missing hints.
    fn may_keep_hints(&self) -> bool {
        self.membership.runs().claim().is_confirmed && self.recovery.is_directory_confirmed()
    }

    pub(super) fn tick_hints(&mut self, now: Now, out: &mut Vec<Output>) {
        if let Some((handover, mut env)) = self.hinted_handoff(now, out) {
            handover.tick(&mut env);
            replay::tick(&mut env);
            env.holders.tick(&mut env.node);
        }
    }

    pub(super) fn on_hint_message(
        &mut self,
        now: Now,
        from: NodeId,
        message: PeerMessage,
        out: &mut Vec<Output>,
    ) {
        let is_running = self.run_state == RunState::Running;
        let may_keep_hints = is_running && self.may_keep_hints();
        match message {
            PeerMessage::Hint { request, digest, epoch, target, key, record } => {
                let hint = IncomingHint { digest, target, key, record: RecordAtEpoch { record, epoch } };
                match self.hinted_handoff(now, out).filter(|_| may_keep_hints) {
                    Some((handover, mut env)) => {
                        accept::on_hint(from, request, hint, handover.untracked(), &mut env)
                    }
                    None => self.refuse(from, request, out),
                }
            }
            PeerMessage::Hinted { request, .. } => {
                self.notify_operation(now, request, Event::Hinted(from), out);
            }
            PeerMessage::AskHints { request, slots } => {
                if let Some((handover, mut env)) = self.hinted_handoff(now, out).filter(|_| may_keep_hints) {
                    accept::on_ask(from, request, slots, handover.untracked(), &mut env);
                }
            }
            PeerMessage::NoHints { request, slots } => {
                if let Some((_, mut env)) = self.hinted_handoff(now, out).filter(|_| is_running) {
                    env.holders.on_no_hints(from, request, &slots, &mut env.node);
                }
            }
            _ => {}
        }
    }

    /// Borrows the handover and the environment of hinted handoff. Returns `None` until the node knows a ring.
    pub(super) fn hinted_handoff<'a>(
        &'a mut self,
        now: Now,
        out: &'a mut Vec<Output>,
    ) -> Option<(&'a mut Handover, HintsEnv<'a>)> {
        let env = HintsEnv {
            node: local_node!(self, now, out),
            config: &self.config.hints,
            repair_budget: self.antientropy.budget_mut(),
            store: &mut self.handoff.store,
            holders: &mut self.handoff.holders,
        };
        Some((&mut self.handover, env))
    }
}
