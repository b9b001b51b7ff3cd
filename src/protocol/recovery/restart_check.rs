//! Detects a node that was restarted from a stale copy of its data directory.
//!
//! A restored backup or a cloned disk is missing whatever the node acknowledged after the copy was made, and
//! the node cannot detect that by itself. The other members can, because they remember the last log position
//! they heard from it; see [`BootClaim`](starling_core::wire::boot::BootClaim). So a node that starts with
//! existing data keeps its slots *closed* (refuses reads and writes) until the members have confirmed that
//! the directory is not stale.
//!
//! The node asks all members, not just the other replicas of each slot. This is because a member that
//! forwarded a request to this node, or sent it a hint, relies on this node's acknowledgements even if the
//! two share no slot. A slot opens as soon as one of these holds:
//!
//! * All members have confirmed the directory.
//! * The request has been repeated, all other replicas of the slot have confirmed, and the silent members are
//!   believed to be down. A dead member therefore delays every startup by half a heartbeat period.
//! * [`silence_max`](starling_core::config::MembershipConfig::silence_max) has passed, and the replicas
//!   that have confirmed form a majority together with this node. Waiting for more would block the slot while
//!   replicas are down.
//!
//! In a large cluster the members are asked in batches, and these timeouts start with the last batch.
//!
//! Force-removed members (`--data-lost`) count as having confirmed, since they no longer remember anything.
//!
//! The rule for ring changes is stricter: the node takes part once all members have confirmed, or after
//! [`RING_SILENCE_MAX`] if at least one has. A forgotten Paxos promise could let two rings be chosen for one
//! version, which cannot be repaired.
//!
//! Before the first slot opens, the node durably marks this run as *confirmed*. From then on it
//! acknowledges requests, and the other members track its log position. The confirmation applies to the run
//! (one start of the process) as a whole; [`slots::table`](crate::slots::table) tracks which individual slots
//! can serve requests.
//!
//! If a member was unreachable during the check, it checks the node's claim when it next hears from the node.
//! If any member remembers a later log position than the directory contains, the node exits; see
//! [`Notice::Denied`](crate::output::Notice::Denied).

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::time::Moment;

use super::RecoveryEnv;
use crate::membership::{CLAIMS_PER_BATCH, Membership, claim_order};
use crate::slots::table::SlotTable;

/// How long the node stays out of ring changes if some members do not reply.
const RING_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The state of the check for this run.
#[derive(Debug)]
pub(super) struct RestartCheck {
    /// The members that have confirmed the directory.
    confirmed_by: BTreeSet<NodeId>,
    /// When the check started, which is as soon as this node had a ring. With several batches of members,
    /// when the last batch was first asked.
    started_at: Option<Moment>,
    /// True until `silence_max` has passed. Until then, a majority of a slot's replicas is not enough.
    waits_for_all: bool,
    /// Whether enough members have confirmed for the node to take part in ring changes.
    is_ring_confirmed: bool,
    /// When to ask the silent members again.
    ask_at: Moment,
    /// The last member of the previous batch.
    last_asked: Option<NodeId>,
    /// The members that have been asked at least once; `None` once that includes all silent members.
    asked: Option<BTreeSet<NodeId>>,
}

/// The actions that the confirmations received so far permit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing: more replies are needed, or the check is over.
    Wait,
    /// Mark this run as confirmed. That must be durable before any slot opens.
    ConfirmRun,
    /// Open these slots.
    Open(SlotSet),
}

impl Default for RestartCheck {
    fn default() -> RestartCheck {
        let (confirmed_by, ask_at) = (BTreeSet::new(), Moment::default());
        RestartCheck {
            confirmed_by,
            started_at: None,
            waits_for_all: true,
            is_ring_confirmed: false,
            ask_at,
            last_asked: None,
            asked: Some(BTreeSet::new()),
        }
    }
}

impl RestartCheck {
    /// Records a member's confirmation. Returns false for a duplicate.
    pub(super) fn confirm(&mut self, by: NodeId) -> bool {
        self.confirmed_by.insert(by)
    }

    /// Whether the wait for all members has timed out, and at least one has confirmed the directory.
    pub(super) fn has_waited(&self) -> bool {
        !self.waits_for_all && !self.confirmed_by.is_empty()
    }

    /// Whether the directory's ring state can be trusted. A new directory cannot be stale.
    pub(super) fn is_ring_confirmed(&self, membership: &Membership) -> bool {
        let claim = membership.runs().claim();
        claim.is_confirmed && (self.is_ring_confirmed || claim.now.begins_directory())
    }

    /// When to call [`evaluate`](RestartCheck::evaluate) and [`ask_if_due`](RestartCheck::ask_if_due) next.
    /// Returns `Moment::NEVER` if the check is over or the node is not serving yet.
    pub(super) fn next_deadline(&self, slots: &SlotTable, env: &RecoveryEnv<'_>) -> Moment {
        if !self.is_in_progress(slots, env) {
            return Moment::NEVER;
        }
        let started_at = self.started_at.filter(|_| self.waits_for_all && !self.is_in_first_pass());
        started_at.map_or(self.ask_at, |start| self.ask_at.min(start + env.config.membership.silence_max))
    }

    /// The members to ask now, if a request is due.
    pub(super) fn ask_if_due(
        &mut self,
        now: Moment,
        slots: &SlotTable,
        env: &RecoveryEnv<'_>,
    ) -> Option<Vec<NodeId>> {
        if now < self.ask_at || !self.is_in_progress(slots, env) {
            return None;
        }
        self.ask_at = now + ask_again_after(env);
        let silent = self.silent_members(env);
        let is_due = |node: &NodeId| self.asked.as_ref().is_none_or(|asked| !asked.contains(node));
        let mut batch: Vec<NodeId> = silent.into_iter().filter(is_due).collect();
        let is_last_batch = batch.len() <= CLAIMS_PER_BATCH;
        batch.truncate(CLAIMS_PER_BATCH);
        if let Some(asked) = &mut self.asked {
            if !asked.is_empty() {
                self.started_at = Some(now);
            }
            asked.extend(&batch);
        }
        self.asked.take_if(|_| is_last_batch);
        self.last_asked = batch.last().copied();
        Some(batch)
    }

    /// Decides what the confirmations received so far permit.
    pub(super) fn evaluate(&mut self, now: Moment, slots: &SlotTable, env: &RecoveryEnv<'_>) -> Verdict {
        let Some(view) = env.view.filter(|_| self.is_in_progress(slots, env)) else { return Verdict::Wait };
        if self.is_in_first_pass() {
            return Verdict::Wait;
        }
        let waited = now.since(*self.started_at.get_or_insert(now));
        self.waits_for_all &= waited < env.config.membership.silence_max;
        let silent = self.silent_members(env);
        self.is_ring_confirmed |= env.membership.runs().claim().is_confirmed
            && (silent.is_empty() || (waited >= RING_SILENCE_MAX && !self.confirmed_by.is_empty()));
        // At first, this node's beliefs about who is down are as old as its directory. By the time the
        // request is repeated, it has fresh gossip and has heard from the members that are up.
        let are_others_down =
            waited >= ask_again_after(env) && silent.iter().all(|node| env.membership.is_gone(*node));
        let has_all_answers = silent.is_empty() || are_others_down;
        let own = env.membership.own().id;
        let is_open = |slot: Slot| {
            let replicas = view.slot(slot).read_set();
            let others = replicas.iter().filter(|node| **node != own);
            let is_confirmed =
                |node: &&NodeId| self.confirmed_by.contains(node) || env.given_up.contains(node);
            let confirmed = others.filter(is_confirmed).count();
            (has_all_answers && confirmed + 1 >= replicas.len())
                || (!self.waits_for_all && confirmed >= replicas.len() / 2)
        };
        let unconfirmed = slots.unconfirmed();
        let open: SlotSet = if has_all_answers || !self.waits_for_all {
            view.filter_by_replicas(unconfirmed.clone(), is_open)
        } else {
            SlotSet::new()
        };
        if env.membership.runs().claim().is_confirmed {
            return if open.is_empty() { Verdict::Wait } else { Verdict::Open(open) };
        }
        // A node without slots needs a confirmed run too, because it may be asked to hold hints. It has no
        // replicas to ask, and must not confirm itself just because all members seem to be down.
        let has_confirmation = silent.is_empty() || !self.confirmed_by.is_empty();
        let replicates_nothing = has_all_answers && has_confirmation && unconfirmed.is_empty();
        if !open.is_empty() || self.has_waited() || replicates_nothing {
            Verdict::ConfirmRun
        } else {
            Verdict::Wait
        }
    }

    /// Whether some members have been asked, and others are still waiting for their batch.
    fn is_in_first_pass(&self) -> bool {
        self.asked.as_ref().is_some_and(|asked| !asked.is_empty())
    }

    /// Whether the check still needs replies: to open a slot, to confirm this run, or to let the node take
    /// part in ring changes.
    fn is_in_progress(&self, slots: &SlotTable, env: &RecoveryEnv<'_>) -> bool {
        env.is_serving && !(self.is_ring_confirmed(env.membership) && slots.unconfirmed().is_empty())
    }

    /// The other members that have not confirmed the directory.
    fn silent_members(&self, env: &RecoveryEnv<'_>) -> Vec<NodeId> {
        let own = env.membership.own().id;
        let members = claim_order(env.membership.table(), self.last_asked.unwrap_or(own));
        let has_confirmed = |node: &NodeId| self.confirmed_by.contains(node) || env.given_up.contains(node);
        members.filter(|node| !has_confirmed(node)).collect()
    }
}

fn ask_again_after(env: &RecoveryEnv<'_>) -> Duration {
    env.config.membership.period / 2
}
