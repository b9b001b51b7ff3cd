//! The durable copies of the member entries that decide placement.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::id::NodeId;
use starling_core::ring::entry::{Entry, Phase, Stage};
use starling_core::wire::gossip::InitialMembers;

/// The durable entries of all ring members, and of some other members. Rings are built from these rather than
/// from the member table, which may include changes that a crash would undo.
#[derive(Debug, Default)]
pub struct RingEntries {
    durable: BTreeMap<NodeId, Entry>,
    /// The members that have ever lost data, usually few.
    amnesiacs: BTreeSet<NodeId>,
    /// Members whose ring-relevant fields changed and whose write has not been requested yet.
    unsaved: BTreeSet<NodeId>,
    is_complete: bool,
}

impl RingEntries {
    pub(super) fn new<'a>(stored: impl Iterator<Item = &'a Entry>) -> RingEntries {
        let mut entries = RingEntries::default();
        stored.for_each(|entry| entries.insert(entry.clone()));
        entries
    }

    /// A member's amnesia generation as stored durably on this node.
    #[must_use]
    pub fn amnesia_of(&self, id: NodeId) -> u32 {
        self.amnesiacs.get(&id).and_then(|id| self.durable.get(id)).map_or(0, |entry| entry.amnesia)
    }

    pub(crate) fn mark_unsaved(&mut self, id: NodeId) {
        self.unsaved.insert(id);
    }

    pub(super) fn take_unsaved(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.unsaved)
    }

    /// Records an entry that has become durable.
    pub(crate) fn insert(&mut self, entry: Entry) {
        self.amnesiacs.extend((entry.amnesia > 0).then_some(entry.id));
        self.durable.insert(entry.id, entry);
    }

    /// Records an amnesia generation that has become durable.
    pub(super) fn raise_amnesia(&mut self, id: NodeId, generation: u32) {
        if let Some(entry) = self.durable.get_mut(&id) {
            entry.amnesia = entry.amnesia.max(generation);
            self.amnesiacs.insert(id);
        }
    }

    /// How many of the initial members have a durable entry.
    pub(crate) fn count_known(&self, initial_members: &InitialMembers) -> usize {
        initial_members.ids().filter(|id| self.durable.contains_key(id)).count()
    }

    /// Whether [`try_complete`](RingEntries::try_complete) has succeeded.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Returns true the first time that all initial members have a durable entry. The node must wait for all
    /// of them: a ring built from only some would place keys differently from the other nodes' rings, and a
    /// node that knew no other member would be a majority by itself.
    pub(super) fn try_complete(&mut self, initial_members: &InitialMembers) -> bool {
        let completes = !self.is_complete && self.count_known(initial_members) == initial_members.len();
        self.is_complete |= completes;
        completes
    }

    /// The entries of the members that store slots, sorted by id; empty until complete.
    pub fn active(&self) -> impl Iterator<Item = &Entry> {
        self.durable.values().filter(|entry| self.is_complete && entry.phase.stage == Stage::Active)
    }

    /// The entries of the initial members, with their phases as of bootstrap; empty until complete. The current
    /// phases cannot be used, because gossip may report that a node has joined or left before this node learns of
    /// the matching ring version.
    pub(crate) fn initial(&self, initial_members: &InitialMembers) -> Vec<Entry> {
        let initial =
            self.durable.values().filter(|entry| self.is_complete && initial_members.contains(entry.id));
        initial.map(|entry| Entry { phase: Phase::FOUNDED, ..entry.clone() }).collect()
    }
}
