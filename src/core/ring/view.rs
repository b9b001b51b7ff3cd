//! A node's view of the ring: the replicas of every slot, and the digests that let two nodes check that they
//! agree on them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::entry::{Entry, Stage};
use super::member::RingMember;
use super::placement::Ring;
use super::replica_sets::ReplicaSets;
use super::replicas::Replicas;
use super::shared_slots::SharedSlots;
use super::slot::Slot;
use super::slot_groups::{SlotGroup, SlotGroups};
use super::slot_set::SlotSet;
use super::version::{RingStage, RingVersion, VersionedRing};
use crate::id::{ClusterId, NodeId};

/// A hash of a slot's configuration (not of its data). Requests between nodes carry it, and a node whose own
/// digest differs refuses the request.
///
/// Hashing only the replica list would not be enough, because a replica may have lost its data since it
/// acknowledged a write. The hash therefore covers the cluster id, the replica sets, and each replica's
/// amnesia generation, a number that increases whenever the replica loses data. In ring version 1 it also
/// covers the replicas' phases; in later versions it covers the version number instead.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SlotDigest(pub u64);

impl fmt::Debug for SlotDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SlotDigest({:016x})", self.0)
    }
}

/// The ring as this node knows it, with the digest of every slot. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RingView(Arc<RingState>);

#[derive(Debug)]
struct RingState {
    cluster: ClusterId,
    version: RingVersion,
    /// Shared by all views with the same members: raising an amnesia generation changes digests but not
    /// placement.
    ring: Arc<Ring>,
    /// Present during a ring change.
    change: Option<ReplicaChange>,
    /// The bytes that each member contributes to slot digests.
    replica_bytes: BTreeMap<NodeId, ReplicaBytes>,
    groups: SlotGroups,
    /// One digest per group.
    digests: Vec<SlotDigest>,
    /// For each member, the slots that it shares with every other member. Computed on first use.
    shared_slots: BTreeMap<NodeId, OnceLock<SharedWithOthers>>,
    /// The distinct replica sets, computed on first use.
    replica_sets: OnceLock<Arc<ReplicaSets>>,
    /// A hash of all slot digests, computed on first use.
    digest: OnceLock<SlotDigest>,
    /// Lost members that the current ring change does not wait for.
    given_up: Vec<NodeId>,
    past: RingPast,
}

/// The facts about earlier rings that one version of the ring records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RingPast {
    pub has_former_members: bool,
    /// Whether a change of the replication factor has ever begun.
    pub has_changed_replicas: bool,
}

/// Placement during a ring change.
#[derive(Debug)]
struct ReplicaChange {
    /// The ring after the change.
    next: Arc<Ring>,
    /// The slots whose replica set changes.
    changed: SlotSet,
    /// Whether requests also need a quorum of the new replica set.
    is_joint: bool,
}

impl ReplicaChange {
    fn new(present: &Ring, next: Arc<Ring>, is_joint: bool) -> ReplicaChange {
        let mut changed = SlotSet::new();
        for member in present.members().iter().chain(next.members()) {
            let (before, after) = (present.slots_of(member.node), next.slots_of(member.node));
            changed = changed | &(before.clone() - &after) | &(after - &before);
        }
        ReplicaChange { next, changed, is_joint }
    }
}

/// The bytes that a replica contributes to slot digests: its id, its amnesia generation and, in ring version
/// 1, its phase.
type ReplicaBytes = Vec<u8>;

/// The slots that a node shares with each other node.
type SharedWithOthers = Vec<(NodeId, Arc<SharedSlots>)>;

thread_local! {
    /// The live views on this thread. A view is a pure function of its inputs, so the nodes of a simulation
    /// can share one instead of each building its own.
    static VIEWS_IN_USE: RefCell<Vec<Weak<RingState>>> = const { RefCell::new(Vec::new()) };
}

/// The routing information for one slot.
#[derive(Clone, Copy, Debug)]
pub struct SlotView<'a> {
    /// The slot described.
    pub slot: Slot,
    /// See [`SlotDigest`].
    pub digest: SlotDigest,
    /// All replicas, in preference order.
    replicas: &'a [NodeId],
    /// The replica sets that must each provide a quorum. The second exists only in the joint stage.
    quorum_sets: (&'a [NodeId], Option<&'a [NodeId]>),
}

impl<'a> SlotView<'a> {
    /// The replicas that a read may use, in preference order. In the joint stage this covers both replica
    /// sets.
    #[must_use]
    #[inline]
    pub fn read_set(&self) -> &'a [NodeId] {
        self.replicas
    }

    /// The replica sets that must each provide a quorum for a request: normally one, but two in the joint
    /// stage if the change affects this slot.
    pub fn quorum_sets(&self) -> impl Iterator<Item = &'a [NodeId]> + use<'a> {
        let (present, next) = self.quorum_sets;
        std::iter::once(present).chain(next)
    }

    /// Whether `node` is a replica.
    #[must_use]
    #[inline]
    pub fn is_replica(&self, node: NodeId) -> bool {
        self.replicas.contains(&node)
    }
}

/// The members and the replication factor after the current change, and whether it is in the joint stage.
type NextMembers<'a> = (&'a [RingMember], Replicas, bool);

impl RingView {
    /// Builds the view of ring version 1 from the entries of the initial members. Returns `None` if no entry
    /// is active.
    #[must_use]
    pub fn build<'a>(
        cluster: ClusterId,
        replicas: Replicas,
        entries: impl IntoIterator<Item = &'a Entry>,
    ) -> Option<RingView> {
        let (members, replica_bytes) = ring_members(entries)?;
        Some(RingView::assemble(cluster, replicas, (RingVersion::FIRST, &members, None), replica_bytes, None))
    }

    /// Builds the view of a later ring version. `amnesia` returns each member's amnesia generation as stored
    /// durably on this node. `initial` is the replication factor at bootstrap.
    #[must_use]
    pub fn of_version(
        cluster: ClusterId,
        initial: Replicas,
        ring: &VersionedRing,
        amnesia: impl Fn(NodeId) -> u32,
    ) -> RingView {
        let (replicas, next_replicas) = (ring.replicas(initial), ring.next_replicas(initial));
        let next = match ring.stage() {
            RingStage::Stable => None,
            RingStage::Preparing { next } => Some((next.as_slice(), next_replicas, false)),
            RingStage::Joint { next } => Some((next.as_slice(), next_replicas, true)),
        };
        let replica_bytes = |node: NodeId| [&node.0.to_le_bytes()[..], &amnesia(node).to_le_bytes()].concat();
        let replica_bytes = ring.all_members().map(|node| (node, replica_bytes(node))).collect();
        let members = ring.members().as_slice();
        RingView::assemble(cluster, replicas, (ring.version(), members, next), replica_bytes, Some(ring))
    }

    /// Builds a view, reusing a live view on this thread, or at least its rings, where possible.
    fn assemble(
        cluster: ClusterId,
        replicas: Replicas,
        (version, members, next): (RingVersion, &[RingMember], Option<NextMembers<'_>>),
        replica_bytes: BTreeMap<NodeId, ReplicaBytes>,
        versioned: Option<&VersionedRing>,
    ) -> RingView {
        let past = versioned.map_or_default(|ring| RingPast {
            has_former_members: ring.retired().next().is_some(),
            has_changed_replicas: ring.stated_replicas().is_some(),
        });
        let in_use: Vec<Arc<RingState>> = VIEWS_IN_USE.with_borrow_mut(|views| {
            views.retain(|view| view.strong_count() > 0);
            views.iter().filter_map(Weak::upgrade).collect()
        });
        let is_same = |view: &&Arc<RingState>| {
            // The version determines the stage, so the stage need not be compared.
            let next_of = |change: &ReplicaChange| {
                next.is_some_and(|(next, replicas, _)| {
                    change.next.replicas() == replicas && change.next.is_of(next)
                })
            };
            (view.cluster, view.version, view.ring.replicas()) == (cluster, version, replicas)
                && view.past == past
                && view.replica_bytes == replica_bytes
                && view.ring.is_of(members)
                && view.change.as_ref().map_or(next.is_none(), next_of)
        };
        if let Some(view) = in_use.iter().find(is_same) {
            return RingView(Arc::clone(view));
        }
        let ring_of = |members: &[RingMember], replicas: Replicas| {
            let rings = in_use.iter().flat_map(|view| {
                std::iter::once(&view.ring).chain(view.change.as_ref().map(|change| &change.next))
            });
            let same = rings.into_iter().find(|ring| ring.replicas() == replicas && ring.is_of(members));
            same.map_or_else(|| Arc::new(Ring::build(members, replicas)), Arc::clone)
        };
        let ring = ring_of(members, replicas);
        let change = next
            .map(|(next, replicas, is_joint)| ReplicaChange::new(&ring, ring_of(next, replicas), is_joint));
        let joint = change.as_ref().filter(|change| change.is_joint).map(|change| &*change.next);
        let groups = SlotGroups::new(&ring, change.as_ref().map_or(&ring, |change| &change.next));
        let digests = digests(cluster, version, &ring, joint, &groups, &replica_bytes);
        let shared_slots = replica_bytes.keys().map(|node| (*node, OnceLock::new())).collect();
        let given_up = versioned.map_or_default(|ring| ring.given_up().to_vec());
        let view = Arc::new(RingState {
            cluster,
            version,
            ring,
            change,
            replica_bytes,
            groups,
            digests,
            shared_slots,
            replica_sets: OnceLock::new(),
            digest: OnceLock::new(),
            given_up,
            past,
        });
        VIEWS_IN_USE.with_borrow_mut(|views| views.push(Arc::downgrade(&view)));
        RingView(view)
    }

    /// Whether [`of_version`](RingView::of_version) would return this view again. Much cheaper than calling it.
    #[must_use]
    pub fn is_current(&self, version: RingVersion, amnesia: impl Fn(NodeId) -> u32) -> bool {
        self.0.version == version
            && self.0.replica_bytes.iter().all(|(node, bytes)| bytes.ends_with(&amnesia(*node).to_le_bytes()))
    }

    #[must_use]
    pub fn version(&self) -> RingVersion {
        self.0.version
    }

    /// The ring. During a change, this is the old one.
    #[must_use]
    #[inline]
    pub fn ring(&self) -> &Ring {
        &self.0.ring
    }

    /// The number of replicas per slot. During a change, the smaller of the old and the new number.
    #[must_use]
    pub fn fewest_replicas(&self) -> usize {
        let next = self.0.change.as_ref().map(|change| &change.next);
        let replicas = |ring: &Arc<Ring>| ring.members().len().min(ring.replicas().get());
        std::iter::once(&self.0.ring).chain(next).map(replicas).min().unwrap_or_default()
    }

    /// The union of the members before and after the current change.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.0.replica_bytes.keys().copied()
    }

    /// The lost members that the current change removes without waiting for them.
    #[must_use]
    pub fn given_up(&self) -> &[NodeId] {
        &self.0.given_up
    }

    #[must_use]
    pub fn past(&self) -> RingPast {
        self.0.past
    }

    /// Whether the ring is changing.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.0.change.is_some()
    }

    /// Whether requests need a quorum of both the old and the new replica set.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        self.0.change.as_ref().is_some_and(|change| change.is_joint)
    }

    /// The replicas of a slot after the current change, or its current replicas if the ring is stable.
    #[must_use]
    #[inline]
    pub fn next_replicas(&self, slot: Slot) -> &[NodeId] {
        self.0
            .change
            .as_ref()
            .map_or_else(|| self.0.ring.replicas_of(slot), |change| change.next.replicas_of(slot))
    }

    /// The slots whose replica set the current change modifies.
    #[must_use]
    pub fn changed_slots(&self) -> SlotSet {
        self.0.change.as_ref().map(|change| change.changed.clone()).unwrap_or_default()
    }

    /// The slots for which requests use `node` as a replica; see [`SlotView::is_replica`].
    #[must_use]
    pub fn replicated_slots(&self, node: NodeId) -> SlotSet {
        if self.is_joint() { self.held_slots(node) } else { self.0.ring.slots_of(node) }
    }

    /// The slots that `node` stores after the current change; see [`next_replicas`](RingView::next_replicas).
    #[must_use]
    pub fn next_slots(&self, node: NodeId) -> SlotSet {
        self.0.change.as_ref().map_or(&self.0.ring, |change| &change.next).slots_of(node)
    }

    /// The slots that `node` stores before or after the current change; see [`holders`](RingView::holders).
    #[must_use]
    pub fn held_slots(&self, node: NodeId) -> SlotSet {
        self.0.ring.slots_of(node) | &self.next_slots(node)
    }

    /// One slot from each group of slots that have the same old and new replicas.
    pub fn representative_slots(&self) -> impl Iterator<Item = Slot> {
        self.0.groups.all().iter().map(|group| group.first)
    }

    /// The subset of `slots` that satisfies `predicate`. The predicate must depend only on a slot's replicas,
    /// because it is called once for all slots that have the same ones.
    #[must_use]
    pub fn filter_by_replicas(&self, mut slots: SlotSet, predicate: impl Fn(Slot) -> bool) -> SlotSet {
        let mut results = vec![None; self.0.groups.all().len()];
        slots.retain(|slot| *results[self.0.groups.index_of(slot)].get_or_insert_with(|| predicate(slot)));
        slots
    }

    /// The replicas and digest of a slot.
    #[must_use]
    #[inline]
    pub fn slot(&self, slot: Slot) -> SlotView<'_> {
        // The ring has the replicas too, but its table would be a second miss in the CPU cache.
        let SlotGroup { holders, old_count, .. } = &self.0.groups.all()[self.0.groups.index_of(slot)];
        let (digest, present) = (self.digest_of(slot), &holders[..*old_count]);
        let Some(change) = self.0.change.as_ref().filter(|change| change.is_joint) else {
            return SlotView { slot, digest, replicas: present, quorum_sets: (present, None) };
        };
        let quorum_sets = (present, change.changed.contains(slot).then_some(change.next.replicas_of(slot)));
        SlotView { slot, digest, replicas: holders, quorum_sets }
    }

    #[inline]
    pub(super) fn digest_of(&self, slot: Slot) -> SlotDigest {
        self.0.digests[self.0.groups.index_of(slot)]
    }

    /// A combined digest of all slots, for requests that span the whole ring.
    #[must_use]
    pub fn digest(&self) -> SlotDigest {
        *self.0.digest.get_or_init(|| {
            let digests: Vec<_> = Slot::all().map(|slot| self.digest_of(slot).0.to_le_bytes()).collect();
            SlotDigest(xxh3_64(digests.as_flattened()))
        })
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.0.cluster
    }

    /// The distinct replica sets. A request that spans all slots needs a quorum in each of them.
    #[must_use]
    pub fn replica_sets(&self) -> Arc<ReplicaSets> {
        let of_all =
            || ReplicaSets::of(self.representative_slots().flat_map(|slot| self.slot(slot).quorum_sets()));
        Arc::clone(self.0.replica_sets.get_or_init(|| Arc::new(of_all())))
    }

    /// The nodes that store a slot: its replicas, plus any nodes that become replicas in the current change.
    /// Such a node copies the slot before requests start to depend on it. Not to be confused with hint
    /// holders.
    #[must_use]
    #[inline]
    pub fn holders(&self, slot: Slot) -> &[NodeId] {
        &self.0.groups.all()[self.0.groups.index_of(slot)].holders
    }

    /// Whether `node` is one of the [holders](RingView::holders) of a slot.
    #[must_use]
    #[inline]
    pub fn is_holder(&self, node: NodeId, slot: Slot) -> bool {
        self.holders(slot).contains(&node)
    }

    /// The nodes that may hold hints for a slot: all members that are not replicas, in preference order.
    pub fn fallback_nodes(&self, slot: Slot) -> impl Iterator<Item = NodeId> + use<'_> {
        let replicas = self.slot(slot).read_set();
        let others = self.0.ring.preference(slot).into_iter().filter(|preference| !preference.replica);
        others.map(|preference| preference.node).filter(|node| !replicas.contains(node))
    }

    /// The slots that `own` shares with each other [holder](RingView::holders); empty if it is not in the ring.
    #[must_use]
    pub fn shared_slots(&self, own: NodeId) -> &[(NodeId, Arc<SharedSlots>)] {
        let Some(shared_slots) = self.0.shared_slots.get(&own) else { return &[] };
        shared_slots.get_or_init(|| {
            SharedSlots::of(own, self).map(|(node, common)| (node, Arc::new(common))).collect()
        })
    }
}

impl PartialEq for RingView {
    /// Whether both views have the same replicas and digests.
    fn eq(&self, other: &RingView) -> bool {
        let (a, b) = (&*self.0, &*other.0);
        Arc::ptr_eq(&self.0, &other.0)
            || ((a.cluster, a.version, &a.replica_bytes) == (b.cluster, b.version, &b.replica_bytes)
                && a.ring == b.ring
                && a.change.as_ref().map(|change| &change.next)
                    == b.change.as_ref().map(|change| &change.next))
    }
}

impl Eq for RingView {}

impl From<&Entry> for RingMember {
    fn from(entry: &Entry) -> RingMember {
        RingMember { node: entry.id, place: entry.place, zone: entry.zone.clone(), weight: entry.weight }
    }
}

/// Computes the digest of each group.
fn digests(
    cluster: ClusterId,
    version: RingVersion,
    ring: &Ring,
    joint: Option<&Ring>,
    groups: &SlotGroups,
    replica_bytes: &BTreeMap<NodeId, ReplicaBytes>,
) -> Vec<SlotDigest> {
    let mut bytes = cluster.0.to_le_bytes().to_vec();
    bytes.push(u8::from(ring.replicas()));
    if version > RingVersion::FIRST {
        bytes.extend(version.0.to_le_bytes());
    }
    let common = bytes.len();
    let digest = |group: &SlotGroup| {
        let (present, next) =
            (ring.replicas_of(group.first), joint.map_or(&[][..], |next| next.replicas_of(group.first)));
        bytes.truncate(common);
        // No separator is needed: the ring version determines where the first set ends.
        present
            .iter()
            .chain(next)
            .filter_map(|replica| replica_bytes.get(replica))
            .for_each(|of| bytes.extend(of));
        SlotDigest(xxh3_64(&bytes))
    };
    groups.all().iter().map(digest).collect()
}

/// Converts the active entries to ring members and their contributions to slot digests.
fn ring_members<'a>(
    entries: impl IntoIterator<Item = &'a Entry>,
) -> Option<(Vec<RingMember>, BTreeMap<NodeId, ReplicaBytes>)> {
    let active = |entry: &&Entry| entry.phase.stage == Stage::Active;
    let replica_bytes: BTreeMap<NodeId, &Entry> =
        entries.into_iter().filter(active).map(|entry| (entry.id, entry)).collect();
    let members: Vec<RingMember> = replica_bytes.values().map(|entry| RingMember::from(*entry)).collect();
    let replica_bytes = replica_bytes.into_iter().map(|(node, entry)| (node, digest_bytes(entry))).collect();
    (!members.is_empty()).then_some((members, replica_bytes))
}

fn digest_bytes(entry: &Entry) -> ReplicaBytes {
    let (id, phase, amnesia) = (entry.id.0.to_le_bytes(), entry.phase, entry.amnesia.to_le_bytes());
    [&id[..], &phase.generation.to_le_bytes(), &[phase.stage as u8], &amnesia].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Incarnation, Place};
    use crate::ring::entry::{Name, Phase};
    use crate::ring::version::RingMembers;
    use crate::ring::{Weight, Zone};

    fn entry(id: u64) -> Entry {
        Entry {
            id: NodeId(id),
            place: Place(id),
            name: Name::new(format!("n{id}")).unwrap(),
            addresses: Vec::new(),
            zone: Zone::default(),
            weight: Weight::default(),
            incarnation: Incarnation(1),
            version: 0,
            amnesia: 0,
            phase: Phase { generation: 0, stage: Stage::Active },
        }
    }

    fn build(cluster: u64, replicas: Replicas, entries: &[Entry]) -> RingView {
        RingView::build(ClusterId(cluster), replicas, entries).unwrap()
    }

    /// Builds a view on another thread, where no view can be reused.
    fn built_elsewhere(cluster: u64, replicas: Replicas, entries: &[Entry]) -> RingView {
        std::thread::scope(|scope| scope.spawn(|| build(cluster, replicas, entries)).join()).unwrap()
    }

    fn digests(view: &RingView) -> Vec<SlotDigest> {
        Slot::all().map(|slot| view.slot(slot).digest).collect()
    }

    #[test]
    fn version_1_digests_hash_the_same_bytes_as_the_first_release() {
        let mut entries: Vec<Entry> = (1..=5).map(entry).collect();
        (entries[1].amnesia, entries[1].phase.generation) = (9, 8);
        let view = build(7, Replicas::THREE, &entries);
        for slot in Slot::all() {
            let mut bytes = [&ClusterId(7).0.to_le_bytes()[..], &[3]].concat();
            for replica in view.ring().replicas_of(slot) {
                let Entry { id, phase, amnesia, .. } = &entries[replica.0 as usize - 1];
                bytes.extend(id.0.to_le_bytes());
                bytes.extend(phase.generation.to_le_bytes());
                bytes.push(phase.stage as u8);
                bytes.extend(amnesia.to_le_bytes());
            }
            assert_eq!(view.slot(slot).digest, SlotDigest(xxh3_64(&bytes)), "{slot:?}");
        }
    }

    #[test]
    fn a_shared_view_equals_a_newly_built_one() {
        let plain: Vec<Entry> = (1..=5).map(entry).collect();
        let changed = |change: fn(&mut Entry)| {
            let mut entries = plain.clone();
            change(&mut entries[1]);
            entries
        };
        let beliefs = [
            (7, Replicas::THREE, plain.clone()),
            (8, Replicas::THREE, plain.clone()),
            (7, Replicas::new(5).unwrap(), plain.clone()),
            (7, Replicas::THREE, plain[..4].to_vec()),
            (7, Replicas::THREE, changed(|entry| entry.amnesia = 1)),
            (7, Replicas::THREE, changed(|entry| entry.phase.generation = 1)),
            (7, Replicas::THREE, changed(|entry| entry.place = Place(77))),
        ];
        let views: Vec<RingView> =
            beliefs.iter().map(|(cluster, replicas, entries)| build(*cluster, *replicas, entries)).collect();
        for (at, (cluster, replicas, entries)) in beliefs.iter().enumerate() {
            let alone = built_elsewhere(*cluster, *replicas, entries);
            assert_eq!(digests(&views[at]), digests(&alone), "{at}");
            assert!(views[at] == alone && views[at].ring() == alone.ring(), "{at}");
            assert!(Arc::ptr_eq(&views[at].0, &build(*cluster, *replicas, entries).0), "{at}");
            assert!(views[at + 1..].iter().all(|other| *other != views[at]), "{at}");
        }
        let again = changed(|entry| (entry.incarnation, entry.version) = (Incarnation(2), 9));
        assert!(
            build(7, Replicas::THREE, &again) == views[0],
            "incarnation and version do not affect the view"
        );
        assert!(Arc::ptr_eq(&views[0].0.ring, &views[4].0.ring), "the views share one ring");
    }

    #[test]
    fn shared_slots_are_symmetric_and_computed_once() {
        let entries: Vec<Entry> = (1..=5).map(entry).collect();
        let view = build(7, Replicas::THREE, &entries);
        let node = |id| NodeId(id);
        for own in (1..=5).map(node) {
            let mut others: Vec<NodeId> = view.shared_slots(own).iter().map(|(other, _)| *other).collect();
            others.sort_unstable();
            assert!(others.iter().copied().eq((1..=5).map(node).filter(|id| *id != own)));
            for (other, common) in view.shared_slots(own) {
                let both = |slot: &Slot| [own, *other].iter().all(|node| view.slot(*slot).is_replica(*node));
                assert!(common.slots().iter().eq(Slot::all().filter(both)), "{own} {other}");
                let theirs = view.shared_slots(*other).iter().find(|(node, _)| *node == own).unwrap();
                assert_eq!(theirs.1, *common);
            }
        }
        let again = build(7, Replicas::THREE, &entries);
        assert!(Arc::ptr_eq(&view.shared_slots(NodeId(1))[0].1, &again.shared_slots(NodeId(1))[0].1));
        assert!(view.shared_slots(NodeId(9)).is_empty(), "a non-member shares no slots");
        let mut raised = entries.clone();
        raised[4].amnesia = 1;
        let other = build(7, Replicas::THREE, &raised);
        let digest = |view: &RingView, of: u64| {
            let of_pair =
                |(node, common): &(NodeId, Arc<SharedSlots>)| (*node == NodeId(of)).then(|| common.digest());
            view.shared_slots(NodeId(1)).iter().find_map(of_pair).unwrap()
        };
        assert_ne!(digest(&view, 5), digest(&other, 5), "a data loss changes the digest");
    }

    #[test]
    fn joint_stage_needs_both_quorums_where_replicas_differ() {
        let bootstrapped = VersionedRing::bootstrapped(RingMembers::of_ids(1..=5));
        let preparing = bootstrapped.prepare(RingMembers::of_ids(1..=6)).unwrap();
        let joint = preparing.enter_joint().unwrap();
        let of = |ring: &VersionedRing| RingView::of_version(ClusterId(7), Replicas::THREE, ring, |_| 0);
        let (before, present, after) = (of(&preparing), of(&joint), of(&joint.finish().unwrap()));
        let mut gained = 0;
        for slot in Slot::all() {
            let (old, new) = (before.slot(slot), after.slot(slot));
            assert!(
                old.quorum_sets().eq([old.read_set()]),
                "the old replicas form the quorum while the new ones copy"
            );
            let view = present.slot(slot);
            if new.is_replica(NodeId(6)) {
                gained += 1;
                assert!(view.quorum_sets().eq([old.read_set(), new.read_set()]));
                assert!(view.read_set().starts_with(old.read_set()) && view.is_replica(NodeId(6)));
            }
            assert!(view.read_set().iter().all(|node| old.is_replica(*node) || new.is_replica(*node)));
            assert!(present.fallback_nodes(slot).all(|node| !view.is_replica(node)));
            let digests = [old.digest, view.digest, new.digest];
            assert!(digests.iter().collect::<std::collections::BTreeSet<_>>().len() == 3, "{slot:?}");
        }
        assert!(gained > 0);
        assert!(before != present && present != after && of(&joint) == present);
        assert!(Arc::ptr_eq(&of(&joint).0, &present.0));
    }

    #[test]
    fn unused_views_are_dropped() {
        let entries: Vec<Entry> = (1..=3).map(entry).collect();
        let view = build(7, Replicas::THREE, &entries);
        let left = Arc::downgrade(&view.0);
        drop(view);
        assert!(left.upgrade().is_none());
        build(8, Replicas::THREE, &entries);
        assert_eq!(VIEWS_IN_USE.with_borrow(Vec::len), 1);
    }

    #[test]
    fn slot_sets_agree_with_the_replicas_of_each_slot_in_every_stage() {
        let members = |ids: &[u64]| RingMembers::of_ids(ids.iter().copied());
        let slots_where = |predicate: &dyn Fn(Slot) -> bool| {
            Slot::all().filter(|slot| predicate(*slot)).collect::<SlotSet>()
        };
        for (old, new) in
            [(&[1, 2, 3, 4, 5][..], &[2, 3, 4, 5, 6][..]), (&[1], &[1, 2, 3]), (&[1, 2, 3], &[1, 2])]
        {
            let preparing = VersionedRing::bootstrapped(members(old)).prepare(members(new)).unwrap();
            let joint = preparing.enter_joint().unwrap();
            for ring in [joint.finish().unwrap(), joint, preparing] {
                let view = RingView::of_version(ClusterId(1), Replicas::THREE, &ring, |_| 0);
                let is_old = |node, slot| view.ring().replicates(node, slot);
                let is_new = |node, slot| view.next_replicas(slot).contains(&node);
                let nodes = || (1..=7).map(NodeId);
                for node in nodes() {
                    let held = slots_where(&|slot| is_old(node, slot) || is_new(node, slot));
                    assert_eq!(view.held_slots(node), held);
                    assert_eq!(
                        view.filter_by_replicas(SlotSet::all(), |slot| view.is_holder(node, slot)),
                        held
                    );
                    assert_eq!(view.next_slots(node), slots_where(&|slot| is_new(node, slot)));
                    assert_eq!(
                        view.replicated_slots(node),
                        slots_where(&|slot| view.slot(slot).is_replica(node))
                    );
                }
                let changed =
                    slots_where(&|slot| nodes().any(|node| is_old(node, slot) != is_new(node, slot)));
                assert_eq!(view.changed_slots(), changed);
            }
        }
    }
}
