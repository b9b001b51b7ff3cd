//! The state that the parts of membership share, and how they send messages, start rumours and warn operators.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::entry::Entry;
use starling_core::rng::Rng;
use starling_core::time::{Moment, Now};
use starling_core::wire::gossip::{Body, Cluster, Gossip};

use super::effect::Effect;
use super::table::MemberTable;
use super::time::NodeClock;
use crate::output::{Destination, Notice};

/// The size of the random sample from which a node picks gossip partners and helpers.
const SAMPLE_MAX: usize = 16;

/// Time before the same warning is repeated.
const WARN_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// The maximum number of distinct warnings within [`WARN_AGAIN_AFTER`].
const WARNINGS_MAX: usize = 64;

/// Owned by `Membership`, which lends it to a part for the duration of a call.
#[derive(Debug)]
pub(super) struct Env {
    pub(super) id: NodeId,
    /// The gossip period.
    pub(super) period: Duration,
    pub(super) now: Now,
    pub(super) rng: Rng,
    pub(super) cluster: Option<Cluster>,
    pub(super) table: MemberTable,
    pub(super) clock: NodeClock,
    /// The members whose changes gossip has yet to push, and when it must do so.
    rumours: BTreeSet<NodeId>,
    pub(super) rumours_due: Moment,
    /// Recent warnings, and when each was last logged.
    warned_at: BTreeMap<String, Moment>,
}

impl Env {
    pub(super) fn new(period: Duration, cluster: Option<Cluster>, table: MemberTable, rng: Rng) -> Env {
        Env {
            id: table.own().id,
            period,
            now: Now::default(),
            rng,
            cluster,
            table,
            clock: NodeClock::default(),
            rumours: BTreeSet::new(),
            rumours_due: Moment::NEVER,
            warned_at: BTreeMap::new(),
        }
    }

    pub(super) fn send(&self, to: NodeId, body: Body, out: &mut Vec<Effect>) {
        let address = self.table.entry(to).and_then(|entry| entry.addresses.first().copied());
        self.send_to(Destination::Node { id: to, address }, body, out);
    }

    pub(super) fn send_to(&self, to: Destination, body: Body, out: &mut Vec<Effect>) {
        let cluster = self.cluster.as_ref().map(|cluster| cluster.id);
        let is_heartbeat = matches!(body, Body::Ping { .. } | Body::Ack { .. });
        let time = self.clock.time(self.now).if_known().filter(|_| is_heartbeat);
        out.push(Effect::Send { to, message: Gossip { time, ..Gossip::new(cluster, body) } });
    }

    pub(super) fn send_own_entry(&self, to: NodeId, out: &mut Vec<Effect>) {
        self.send(to, Body::Items { updates: Vec::from_iter(self.table.get(self.id).cloned()) }, out);
    }

    /// Schedules a member's state to be gossiped shortly, batched with other changes.
    pub(super) fn spread(&mut self, id: NodeId) {
        self.rumours.insert(id);
        self.rumours_due = self.rumours_due.min(self.now.monotonic + self.period / 20);
    }

    pub(super) fn take_rumours(&mut self) -> BTreeSet<NodeId> {
        self.rumours_due = Moment::NEVER;
        std::mem::take(&mut self.rumours)
    }

    /// Changes this node's entry, and gossips it under a higher version.
    pub(super) fn publish(&mut self, change: impl FnOnce(&mut Entry)) {
        self.table.update_own(change);
        self.spread(self.id);
    }

    /// Refutes a suspicion of this node. A new version of an entry starts as *alive*, whatever health the old
    /// version had.
    pub(super) fn refute(&mut self) {
        self.publish(|_| ());
    }

    /// Warns operators. The same text is logged at most once a minute.
    pub(super) fn warn(&mut self, text: String, out: &mut Vec<Effect>) {
        let now = self.now.monotonic;
        self.warned_at.retain(|_, logged| now.since(*logged) < WARN_AGAIN_AFTER);
        if self.warned_at.len() < WARNINGS_MAX && !self.warned_at.contains_key(&text) {
            self.warned_at.insert(text.clone(), now);
            out.push(Effect::Notice(Notice::Trouble(text)));
        }
    }

    /// Up to [`SAMPLE_MAX`] random other members whose gossiped health is alive or suspect.
    pub(super) fn sample_live_members(&mut self) -> Vec<NodeId> {
        let live = self.table.index().live();
        if live.len() <= SAMPLE_MAX {
            return live.to_vec();
        }
        let mut sample: Vec<NodeId> = (0..SAMPLE_MAX).filter_map(|_| self.rng.pick(live).copied()).collect();
        sample.sort_unstable();
        sample.dedup();
        sample
    }
}
