//! A node that is outside the ring: it asks to join, and tells its operator what it is waiting for.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::entry::{Entry, Name, Phase, Stage};
use starling_core::ring::version::VersionedRing;
use starling_core::time::Moment;
use starling_core::wire::ring::{RingMessage, RingWait};

use super::env::{Effect, RingEnv};
use crate::membership::Membership;

/// How often a node outside the ring asks to join, or polls for newer ring versions.
const JOIN_EVERY: Duration = Duration::from_secs(1);

/// How often a node outside the ring reports what it is waiting for.
const WAIT_NOTICE_EVERY: Duration = Duration::from_secs(60);

/// How many members a node outside the ring asks to admit it. The first of them is the leader, unless this
/// node is wrong about which members are down.
const ASKED_TO_JOIN: usize = 3;

/// How long another member must appear to have this node's name before the node gives up. That member may have
/// left already. If the node exited at once, it would never hear of that, however often it was restarted.
const NAME_CONFLICT_MAX: Duration = Duration::from_secs(5);

/// How long the leader's refusal is reported. The leader repeats it in reply to every request.
const REFUSAL_VALID: Duration = Duration::from_secs(5);

/// The timers of a node that is not part of the ring.
#[derive(Debug, Default)]
pub(super) struct Joiner {
    /// Whether the node asks to join. Otherwise it only follows the ring versions.
    pub(super) wants_to_join: bool,
    next_request_at: Moment,
    next_notice_at: Moment,
    name_conflict_since: Option<Moment>,
    /// When the leader last refused this node's disk, and how much free space it asked for.
    refused: Option<(Moment, u64)>,
}

impl Joiner {
    pub(super) fn new(wants_to_join: bool) -> Joiner {
        Joiner { wants_to_join, ..Joiner::default() }
    }

    pub(super) fn next_deadline(&self, own: NodeId, ring: &VersionedRing) -> Moment {
        if ring.concerns(own) { Moment::NEVER } else { self.next_request_at }
    }

    /// Asks some members to let this node join, or for newer ring versions. Returns the member that already
    /// has this node's name, if that prevents it from joining.
    pub(super) fn tick(
        &mut self,
        ring: &VersionedRing,
        has_forgotten_votes: bool,
        env: &RingEnv<'_>,
        out: &mut Vec<Effect>,
    ) -> Option<NodeId> {
        let (now, membership, own) = (env.now, env.membership, env.membership.own());
        self.next_request_at = now + JOIN_EVERY;
        let may_join = !ring.is_retired(own.id);
        let is_candidate = self.wants_to_join && may_join;
        let namesake = namesake(membership, ring, &own.name).filter(|_| is_candidate);
        self.name_conflict_since = namesake.map(|_| self.name_conflict_since.unwrap_or(now));
        if self.name_conflict_since.is_some_and(|since| now.since(since) >= NAME_CONFLICT_MAX) {
            return namesake;
        }
        let asks_to_join = is_candidate && namesake.is_none();
        if !self.wants_to_join && may_join && !has_forgotten_votes {
            self.on_wait(now, &RingWait::Command, membership, out);
        }
        // Use the gossiped entries: the members of this node's ring version may all have left since.
        let is_active = |entry: &&Entry| entry.phase.stage == Stage::Active;
        let active = membership.table().entries().filter(is_active).map(|entry| entry.id);
        let others = active.filter(|node| *node != own.id && !membership.is_gone(*node));
        let (version, disk) = (ring.version(), env.disk);
        let unreached = Vec::from_iter(ring.members().ids().filter(|node| !membership.is_reachable(*node)));
        let message = if asks_to_join {
            RingMessage::Join { version, disk, unreached }
        } else {
            RingMessage::Newest { version }
        };
        out.extend(others.take(ASKED_TO_JOIN).map(|to| Effect::Send { to, message: message.clone() }));
        None
    }

    /// Tells the operator that this node's disk is too small for it to join.
    pub(super) fn on_needs_space(&mut self, needed: u64, env: &RingEnv<'_>, out: &mut Vec<Effect>) {
        if self.refused.replace((env.now, needed)).is_none() || env.now >= self.next_notice_at {
            self.next_notice_at = env.now + WAIT_NOTICE_EVERY;
            out.push(Effect::Warn(format!(
                "this node cannot join: its share of the data needs about {} MiB of free disk space, but only \
                 {} MiB are free. It will join when it has the space",
                needed.div_ceil(1 << 20),
                env.disk.free_bytes >> 20,
            )));
        }
    }

    pub(super) fn space_needed(&self, now: Moment) -> Option<u64> {
        self.refused.filter(|(at, _)| now.since(*at) < REFUSAL_VALID).map(|(_, needed)| needed)
    }

    /// Tells the operator why this node stores no slots yet.
    pub(super) fn on_wait(
        &mut self,
        now: Moment,
        reason: &RingWait,
        membership: &Membership,
        out: &mut Vec<Effect>,
    ) {
        let is_brief = matches!(reason, RingWait::FurtherNewcomers | RingWait::Copying(_));
        if !is_brief && now >= self.next_notice_at {
            // If the operator configured the node to wait for a command, one notice is enough.
            let is_wanted = *reason == RingWait::Command;
            self.next_notice_at = if is_wanted { Moment::NEVER } else { now + WAIT_NOTICE_EVERY };
            let name = |node| membership.name(node).map_or_else(|| node.to_string(), ToString::to_string);
            let text = format!("this node serves requests, but stores no slots yet: {}", reason.text(name));
            out.push(Effect::Warn(text));
        }
    }
}

/// The ring member with this name. Retired entries are skipped, because `ring` may be an old version that
/// still lists members that have since left.
pub(super) fn namesake(membership: &Membership, ring: &VersionedRing, name: &Name) -> Option<NodeId> {
    let present = membership.table().named(name).filter(|entry| entry.phase < Phase::RETIRED);
    present.map(|entry| entry.id).find(|node| ring.members().contains(*node))
}
