//! A snapshot of the ring. A [`Placement`], which lists the replicas of all slots, takes 48 KiB, so snapshots
//! refer to it by number.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_core::id::NodeId;
use starling_core::ring::Ring;
use starling_core::ring::replicas::Replicas;
use starling_core::ring::slot::Slot;
use starling_core::ring::version::{RingMembers, VersionedRing};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RingSnapshot {
    pub version: u64,
    stage: &'static str,
    /// The number of the current [`Placement`].
    placement: usize,
    /// The number of the target placement, while a ring change is in progress.
    next: Option<usize>,
}

/// The replicas of every slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Placement {
    members: Vec<String>,
    /// One character per replica, slot by slot: the character `'0'` plus the replica's index in `members`.
    #[serde(rename = "owners")]
    replicas: String,
}

/// A cluster's latest ring version, and every placement it has had.
#[derive(Debug, Default)]
pub struct Rings {
    newest: Option<RingSnapshot>,
    placements: Vec<(RingMembers, Replicas)>,
    names: BTreeMap<NodeId, String>,
}

impl Rings {
    /// Records a node's name.
    pub fn name(&mut self, node: NodeId, name: &str) {
        self.names.entry(node).or_insert_with(|| name.to_owned());
    }

    /// Records a ring version, unless a newer one has already been recorded.
    pub fn update(&mut self, ring: &VersionedRing, initial: Replicas) {
        if ring.version().0 > self.version() {
            self.newest = Some(RingSnapshot {
                version: ring.version().0,
                stage: ring.stage().name(),
                placement: self.number_of(ring.members(), ring.replicas(initial)),
                next: ring.next_members().map(|next| self.number_of(next, ring.next_replicas(initial))),
            });
        }
    }

    fn number_of(&mut self, members: &RingMembers, replicas: Replicas) -> usize {
        self.placements
            .iter()
            .position(|(known, count)| (known, *count) == (members, replicas))
            .unwrap_or_else(|| {
                self.placements.push((members.clone(), replicas));
                self.placements.len() - 1
            })
    }

    /// The latest version number, or 0 if there is none yet.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.newest.as_ref().map_or(0, |ring| ring.version)
    }

    #[must_use]
    pub fn newest(&self) -> Option<RingSnapshot> {
        self.newest.clone()
    }

    /// Computes the placement with this zero-based number.
    #[must_use]
    pub fn placement(&self, number: usize) -> Option<Placement> {
        let (members, replica_count) = self.placements.get(number)?;
        let ring = Ring::build(members.as_slice(), *replica_count);
        let characters: BTreeMap<NodeId, char> = members.ids().zip('0'..).collect();
        let name = |id: NodeId| self.names.get(&id).cloned().unwrap_or_else(|| id.to_string());
        Some(Placement {
            members: members.ids().map(name).collect(),
            replicas: Slot::all()
                .flat_map(|slot| ring.replicas_of(slot))
                .filter_map(|id| characters.get(id))
                .collect(),
        })
    }
}
