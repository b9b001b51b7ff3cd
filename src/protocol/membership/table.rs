//! The member table: every known member's entry and gossiped health.

mod index;

use std::collections::{BTreeMap, BTreeSet};

use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::ring::entry::{Entry, Name, Stage};
use starling_core::wire::client::Health;
use starling_core::wire::gossip::{ADDRESSES_MAX, BUCKETS, InitialMembers, MemberUpdate};
use xxhash_rust::xxh3::xxh3_64;

use self::index::MemberIndex;

/// With more members than this, a node avoids contacting all of them at once.
pub(super) const SMALL_CLUSTER_MAX: usize = 32;

/// The table's capacity. Once it is full, new members are ignored unless they are in the ring.
const MEMBERS_MAX: usize = 16_384;

/// One member of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) update: MemberUpdate,
    /// The hash of `update`. Two nodes compare these hashes to find out whether their rows for this member
    /// differ.
    hash: u64,
}

/// The result of merging one update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MergeResult {
    /// The table changed.
    pub(super) changed: bool,
    /// The member was not in the table before.
    pub(super) is_new: bool,
    /// The member's health changed, or its entry has a newer (incarnation, version).
    pub(super) health_changed: bool,
    /// A field that the ring is computed from changed.
    pub(super) ring_changed: bool,
    /// The table held something newer than the update in at least one field.
    pub(super) was_newer_here: bool,
    /// Two different entries have the same (incarnation, version), so two processes are running under one
    /// identity.
    pub(super) has_conflict: bool,
}

/// The durable member table (Gossip Dissemination, *Patterns of Distributed Systems*), including this node.
///
/// Entries merge as a CRDT, so tables converge regardless of the order of updates. Down members stay in the
/// table: a node that forgot them could never find the other side of a partition again. Ring members and
/// initial members are never evicted, and when other members have to be evicted, all nodes choose the same
/// ones.
#[derive(Clone, Debug)]
pub struct MemberTable {
    own: NodeId,
    members: BTreeMap<NodeId, Row>,
    index: MemberIndex,
    /// Members added or evicted since the last [`take_added_or_evicted`](MemberTable::take_added_or_evicted).
    added_or_evicted: Vec<NodeId>,
    /// Sums of the row hashes, bucketed by the leading bits of the member id.
    buckets: [u64; BUCKETS],
    initial_members: Option<InitialMembers>,
    gone_max: usize,
    /// Members with unsaved changes.
    unsaved: BTreeSet<NodeId>,
    /// A change counter, starting at 1.
    version: u64,
}

/// Ranks health values for the same (incarnation, version); the higher one wins. *Stopped* ranks highest,
/// because only the member itself announces it.
fn severity(health: Health) -> u8 {
    match health {
        Health::Alive => 0,
        Health::Suspect => 1,
        Health::Down => 2,
        Health::Stopped => 3,
    }
}

fn bucket_of(id: NodeId) -> usize {
    (id.0 >> (u64::BITS - BUCKETS.ilog2())) as usize
}

/// The first and the last id of a bucket.
pub(super) fn bucket_range(bucket: usize) -> (NodeId, NodeId) {
    let width = u64::BITS - BUCKETS.ilog2();
    let low = (bucket as u64) << width;
    (NodeId(low), NodeId(low | ((1 << width) - 1)))
}

impl MemberTable {
    /// Creates a table from this node's entry and the entries recovered from disk.
    pub(super) fn new(
        own: Entry,
        initial_members: Option<InitialMembers>,
        recovered: Vec<MemberUpdate>,
        gone_max: usize,
    ) -> MemberTable {
        let mut table = MemberTable {
            own: own.id,
            members: BTreeMap::new(),
            index: MemberIndex::default(),
            added_or_evicted: Vec::new(),
            buckets: [0; BUCKETS],
            initial_members,
            gone_max,
            unsaved: BTreeSet::new(),
            version: 1,
        };
        for update in recovered {
            table.merge(update);
        }
        table.unsaved.clear();
        table.write_own(own);
        table
    }

    pub(super) fn own(&self) -> &Entry {
        // The constructor inserts this node's entry, and nothing removes it.
        &self.members[&self.own].update.entry
    }

    /// Replaces this node's entry and sets its health to *alive*.
    pub(super) fn write_own(&mut self, mut entry: Entry) {
        assert_eq!(entry.id, self.own, "a node can only write its own entry");
        self.pin(&mut entry);
        self.set(MemberUpdate { entry, health: Health::Alive });
    }

    /// Changes this node's entry and raises its version.
    pub(super) fn update_own(&mut self, change: impl FnOnce(&mut Entry)) {
        let mut own = self.own().clone();
        change(&mut own);
        own.version = own.version.saturating_add(1);
        self.write_own(own);
    }

    /// Marks this node as stopped.
    pub(super) fn mark_own_stopped(&mut self) {
        let entry = self.own().clone();
        self.set(MemberUpdate { entry, health: Health::Stopped });
    }

    /// Records the initial members once they are known, and resets their place, zone and weight to the values
    /// agreed at bootstrap.
    pub(super) fn pin_initial_members(&mut self, initial_members: InitialMembers) {
        self.initial_members = Some(initial_members);
        let lines: Vec<MemberUpdate> = self.members.values().map(|member| member.update.clone()).collect();
        for mut update in lines {
            self.pin(&mut update.entry);
            self.set(update);
        }
    }

    /// Resets the place, zone and weight of an initial member to the values agreed at bootstrap.
    pub(super) fn pin(&self, entry: &mut Entry) {
        if let Some(initial_members) = &self.initial_members {
            initial_members.pin(entry);
        }
    }

    fn set(&mut self, update: MemberUpdate) {
        let id = update.entry.id;
        let hash = xxh3_64(&codec::encode(&update));
        let bucket = &mut self.buckets[bucket_of(id)];
        let old = self.members.get(&id).map_or(0, |member| member.hash);
        if old == hash {
            return;
        }
        *bucket = bucket.wrapping_sub(old).wrapping_add(hash);
        if id != self.own {
            let before = self.members.get(&id).map(|member| &member.update);
            self.index.replace(before, Some(&update));
            self.added_or_evicted.extend(before.is_none().then_some(id));
        }
        self.members.insert(id, Row { update, hash });
        self.unsaved.insert(id);
        self.version += 1;
    }

    /// Merges an update from another node. Gossip handles updates about this node itself separately.
    pub(super) fn merge(&mut self, mut theirs: MemberUpdate) -> MergeResult {
        let id = theirs.entry.id;
        if theirs.entry.addresses.len() > ADDRESSES_MAX {
            return MergeResult::default();
        }
        let sent = theirs.clone();
        self.pin(&mut theirs.entry);
        let Some(Row { update: mine, .. }) = self.members.get(&id) else {
            return self.insert_new(theirs);
        };
        let (mine, mut merged) = (mine.clone(), mine.clone());
        let mut result = MergeResult::default();
        if theirs.entry.age() == mine.entry.age() {
            if severity(theirs.health) > severity(mine.health) {
                merged.health = theirs.health;
            }
            // Two processes are writing under one identity. Any tie-break will do, as long as all nodes use
            // the same one and their tables still converge.
            let mut same = theirs.entry.clone();
            same.phase = mine.entry.phase;
            if same != mine.entry {
                result.has_conflict = true;
                if codec::encode(&same) > codec::encode(&mine.entry) {
                    merged.entry = same;
                }
            }
        } else if theirs.entry.age() > mine.entry.age() {
            merged.health = theirs.health;
        }
        merged.entry.merge(&theirs.entry);

        result.changed = merged != mine;
        result.health_changed = merged.health != mine.health || merged.entry.age() != mine.entry.age();
        result.ring_changed = ring_fields(&merged.entry) != ring_fields(&mine.entry);
        result.was_newer_here = merged != sent;
        if result.changed {
            self.set(merged);
            self.evict_gone_members();
        }
        result
    }

    fn is_initial_member(&self, id: NodeId) -> bool {
        self.initial_members.as_ref().is_some_and(|initial_members| initial_members.contains(id))
    }

    fn insert_new(&mut self, update: MemberUpdate) -> MergeResult {
        let is_in_ring = update.entry.phase.stage == Stage::Active;
        if self.members.len() >= MEMBERS_MAX && !is_in_ring {
            return MergeResult::default();
        }
        let (id, amnesia) = (update.entry.id, update.entry.amnesia);
        // An initial member's entry always counts as a ring change, even if that member has since left,
        // because a node serves only once it has stored the entries of all initial members.
        let is_initial_member = self.is_initial_member(id);
        self.set(update);
        self.evict_gone_members();
        if !self.members.contains_key(&id) {
            return MergeResult::default();
        }
        MergeResult {
            changed: true,
            is_new: true,
            health_changed: true,
            // If a member lost its disk before joining the ring, its amnesia generation still applies once it
            // joins.
            ring_changed: is_in_ring || amnesia > 0 || is_initial_member,
            ..MergeResult::default()
        }
    }

    /// Bounds the number of members that are down or stopped and outside the ring. Those with the lowest ids are
    /// evicted, so that all nodes evict the same ones and their tables stay equal.
    fn evict_gone_members(&mut self) {
        if self.members.len() <= self.gone_max {
            return;
        }
        let is_gone = |update: &&MemberUpdate| {
            update.entry.id != self.own
                && !self.is_initial_member(update.entry.id)
                && update.entry.phase.stage != Stage::Active
                && matches!(update.health, Health::Down | Health::Stopped)
        };
        let gone: Vec<NodeId> = self.iter().filter(is_gone).map(|update| update.entry.id).collect();
        for id in gone.iter().take(gone.len().saturating_sub(self.gone_max)) {
            if let Some(member) = self.members.remove(id) {
                let bucket = &mut self.buckets[bucket_of(*id)];
                *bucket = bucket.wrapping_sub(member.hash);
                self.index.replace(Some(&member.update), None);
                self.added_or_evicted.push(*id);
                self.unsaved.insert(*id);
                self.version += 1;
            }
        }
    }

    /// Worsens a member's health at its current (incarnation, version). Returns false if `health` is no worse
    /// than the current value.
    pub(super) fn worsen_health(&mut self, id: NodeId, health: Health) -> bool {
        let Some(member) = self.members.get(&id) else { return false };
        if severity(health) <= severity(member.update.health) {
            return false;
        }
        let entry = member.update.entry.clone();
        self.set(MemberUpdate { entry, health });
        true
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&MemberUpdate> {
        self.members.get(&id).map(|member| &member.update)
    }

    pub(super) fn entry(&self, id: NodeId) -> Option<&Entry> {
        self.get(id).map(|update| &update.entry)
    }

    /// The entries of all members, including this node, sorted by id.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.iter().map(|update| &update.entry)
    }

    /// The entries with this name, sorted by id.
    pub(crate) fn named(&self, name: &Name) -> impl Iterator<Item = &Entry> {
        let mut ids: Vec<NodeId> = self.index.possibly_named(name).chain([self.own]).collect();
        ids.sort_unstable();
        ids.into_iter().filter_map(|id| self.entry(id)).filter(move |entry| entry.name == *name)
    }

    pub(super) fn health(&self, id: NodeId) -> Option<Health> {
        self.get(id).map(|update| update.health)
    }

    /// All members, including this node, sorted by id.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &MemberUpdate> {
        self.members.values().map(|member| &member.update)
    }

    /// The ids and hashes of the members in `low..=high`.
    pub(super) fn hashes(&self, low: NodeId, high: NodeId) -> Vec<(NodeId, u64)> {
        if low > high {
            return Vec::new();
        }
        self.members.range(low..=high).map(|(&id, member)| (id, member.hash)).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn is_large(&self) -> bool {
        self.len() > SMALL_CLUSTER_MAX
    }

    pub(super) fn index(&self) -> &MemberIndex {
        &self.index
    }

    pub(super) fn take_added_or_evicted(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.added_or_evicted)
    }

    pub(super) fn buckets(&self) -> &[u64; BUCKETS] {
        &self.buckets
    }

    /// One hash over the whole table.
    pub(super) fn hash(&self) -> u64 {
        xxh3_64(&codec::encode(&self.buckets[..]))
    }

    /// Changes whenever the table does.
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Takes up to `count_max` members with unsaved changes. The update is `None` for an evicted member.
    pub(super) fn take_unsaved(&mut self, count_max: usize) -> Vec<(NodeId, Option<MemberUpdate>)> {
        let ids: Vec<NodeId> = std::iter::from_fn(|| self.unsaved.pop_first()).take(count_max).collect();
        ids.into_iter().map(|id| (id, self.get(id).cloned())).collect()
    }

    /// Marks a member as saved, because another write already includes its current state.
    pub(super) fn mark_saved(&mut self, id: NodeId) {
        self.unsaved.remove(&id);
    }

    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }
}

/// The fields of an entry that the ring and the slot digests are computed from.
fn ring_fields(entry: &Entry) -> impl PartialEq + '_ {
    (entry.phase, entry.amnesia, entry.place, &entry.zone, entry.weight)
}

#[cfg(test)]
mod tests {
    use starling_core::id::Incarnation;
    use starling_core::ring::entry::Phase;
    use starling_core::rng::Rng;

    use super::super::testing::{entry, update};
    use super::*;

    fn table() -> MemberTable {
        MemberTable::new(entry(1), None, Vec::new(), 4)
    }

    #[test]
    fn only_a_newer_entry_refutes_a_health_report() {
        let mut table = table();
        table.merge(update(2, Health::Alive));
        assert!(table.worsen_health(NodeId(2), Health::Suspect));
        assert!(!table.merge(update(2, Health::Alive)).changed, "a stale update does not clear a suspicion");
        assert_eq!(table.health(NodeId(2)), Some(Health::Suspect));
        let mut refutation = update(2, Health::Alive);
        refutation.entry.version += 1;
        assert!(table.merge(refutation).health_changed);
        assert_eq!(table.health(NodeId(2)), Some(Health::Alive));
        let late = table.merge(update(2, Health::Down));
        assert!(!late.changed && late.was_newer_here, "a late report about an older entry is ignored");
    }

    #[test]
    fn merge_keeps_the_highest_phase_regardless_of_incarnation() {
        let mut table = table();
        let active = Phase { generation: 1, stage: Stage::Active };
        let mut old = update(2, Health::Alive);
        old.entry.phase = active;
        table.merge(old);
        let mut restarted = update(2, Health::Alive);
        restarted.entry.incarnation = Incarnation(9);
        let result = table.merge(restarted);
        assert!(result.changed && !result.ring_changed);
        assert_eq!(table.get(NodeId(2)).unwrap().entry.phase, active);
    }

    #[test]
    fn tables_converge_in_every_order_of_updates() {
        let mut rng = Rng::from_number(5);
        for _ in 0..200 {
            let mut all: Vec<MemberUpdate> = (0..12)
                .map(|_| {
                    let healths = [Health::Alive, Health::Suspect, Health::Down, Health::Stopped];
                    let mut update = update(2 + rng.below(3), *rng.pick(&healths).unwrap());
                    update.entry.version = rng.below(3) as u32;
                    update.entry.amnesia = rng.below(2) as u32;
                    update.entry.phase.generation = rng.below(3) as u32;
                    update
                })
                .collect();
            let (mut left, mut right) = (table(), table());
            all.iter().for_each(|update| {
                left.merge(update.clone());
            });
            rng.shuffle(&mut all);
            all.iter().for_each(|update| {
                right.merge(update.clone());
            });
            assert_eq!(left.hash(), right.hash());
            assert_eq!(left.members, right.members);
        }
    }

    #[test]
    fn only_surplus_down_members_outside_the_ring_are_evicted() {
        let mut table = table();
        let mut initial_member = update(2, Health::Down);
        initial_member.entry.phase = Phase { generation: 1, stage: Stage::Active };
        table.merge(initial_member);
        (3..20).for_each(|id| {
            table.merge(update(id, Health::Down));
        });
        let left: Vec<u64> = table.iter().map(|update| update.entry.id.0).collect();
        assert_eq!(left, [1, 2, 16, 17, 18, 19]);
        assert!(!table.merge(update(3, Health::Down)).changed, "an evicted entry is not added again");
        let removed = table.take_unsaved(usize::MAX);
        assert!(removed.contains(&(NodeId(3), None)));
    }

    #[test]
    fn the_table_hash_changes_with_its_entries() {
        let mut a = table();
        let before = a.hash();
        a.merge(update(2, Health::Alive));
        assert_ne!(a.hash(), before);
        let mut b = table();
        b.merge(update(2, Health::Alive));
        assert_eq!(a.hash(), b.hash());
        b.worsen_health(NodeId(2), Health::Suspect);
        assert_ne!(a.hash(), b.hash());
    }
}
