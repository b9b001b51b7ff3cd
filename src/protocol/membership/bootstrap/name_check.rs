//! Before a new node joins a cluster, checks that no member already has its name.
//!
//! A node whose disk is lost or not mounted starts up as a new node. If it joined under its old name, two
//! members would share that name, and nobody would notice that the node's data is missing.
//!
//! ```text
//! member   ──Bootstrapped { cluster }──▶ new node
//! member   ◀──Listing { empty }──── new node      the members do not learn of it until it joins
//! member   ◀──Request { initial members } new node
//! member   ──Items { entries }────▶ new node      if one of them has its name, the new node exits
//! ```

use std::collections::BTreeMap;

use starling_core::id::{ClusterId, NodeId};
use starling_core::ring::entry::{Entry, Phase, Stage};
use starling_core::time::Moment;
use starling_core::wire::gossip::{Body, Cluster, MemberUpdate};

/// The state of the check against one cluster.
#[derive(Debug)]
pub(super) struct NameCheck {
    cluster: Cluster,
    /// The entries received so far for initial members and other ring members.
    members: BTreeMap<NodeId, Entry>,
    asked_at: Option<Moment>,
}

/// The outcome of the check so far.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NameStatus {
    /// This node does not have the entries of all initial members yet: send these two messages. One requests
    /// those entries. The other is an empty listing, which makes the peer send the rest of its table, or part
    /// of it in a large cluster. The [ring change leader](crate::ring_change) checks names again.
    Ask([Body; 2]),
    /// The entries of some initial members are still missing, but were requested recently.
    Wait,
    /// This member already has the name.
    Taken(Box<Entry>),
    /// This node has the entries of all initial members, and none of the entries that it received has its
    /// name.
    Free,
}

impl NameCheck {
    pub(super) fn new(cluster: Cluster) -> NameCheck {
        NameCheck { cluster, members: BTreeMap::new(), asked_at: None }
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Records the entries sent by a member of this cluster.
    pub(super) fn on_items(&mut self, from: Option<ClusterId>, updates: Vec<MemberUpdate>) {
        if from == Some(self.cluster.id) {
            let members = updates.into_iter().map(|update| update.entry).filter(|entry| {
                entry.phase.stage == Stage::Active || self.cluster.initial_members.contains(entry.id)
            });
            self.members.extend(members.map(|entry| (entry.id, entry)));
        }
    }

    /// Checks whether another member has this node's name. Requests missing entries at most once per period.
    pub(super) fn status(&mut self, own: &Entry, now: Moment, period: std::time::Duration) -> NameStatus {
        // A node that was recovered after losing its disk is already a member, so skip its own entry.
        let is_other =
            |entry: &&Entry| entry.name == own.name && entry.id != own.id && entry.phase < Phase::RETIRED;
        if let Some(entry) = self.members.values().find(is_other) {
            return NameStatus::Taken(Box::new(entry.clone()));
        }
        let initial_members: Vec<NodeId> =
            self.cluster.initial_members.ids().filter(|id| !self.members.contains_key(id)).collect();
        if initial_members.is_empty() {
            return NameStatus::Free;
        }
        if self.asked_at.is_some_and(|asked| now.since(asked) < period) {
            return NameStatus::Wait;
        }
        self.asked_at = Some(now);
        let all = Body::Listing { low: NodeId(0), high: NodeId(u64::MAX), members: Vec::new() };
        NameStatus::Ask([all, Body::Request { members: initial_members }])
    }
}
