//! A cluster's identity and initial members, both fixed at bootstrap.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::causality::ClusterSecret;
use crate::codec;
use crate::id::{ClusterId, NodeId, Place};
use crate::ring::entry::{Entry, Phase};
use crate::ring::member::{RingMember, Weight, Zone};
use crate::ring::replicas::Replicas;
use crate::ring::version::{BadRingChange, RingMembers, VersionedRing};

/// A cluster's identity. The proposer creates it once every initial member has confirmed. Each initial member
/// persists it before serving, and nodes that join later receive a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Chosen at random.
    pub id: ClusterId,
    /// The key that signs context tokens. Only holders of a node certificate ever receive this message.
    pub secret: ClusterSecret,
    /// The replication factor at bootstrap. A later ring version may state another.
    pub replicas: Replicas,
    pub initial_members: InitialMembers,
}

impl Cluster {
    /// The first version of the cluster's ring. Fails if there are no initial members.
    pub fn first_ring(&self) -> Result<VersionedRing, BadRingChange> {
        Ok(VersionedRing::bootstrapped(self.initial_members.ring_members()?))
    }
}

/// The initial members of a cluster, with the attributes that determine placement.
///
/// Every node has all initial members in its ring from the start. If the initial members had to discover each
/// other first, the first one to start would own every slot and commit writes alone. The placement attributes
/// are therefore part of the proposal that the initial members confirm. To fit in one message, each zone name
/// is stored once and places are omitted, since an initial member's place is its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Packed", into = "Packed")]
pub struct InitialMembers(Packed);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Packed {
    zones: Vec<Zone>,
    /// Sorted by id. The last field is an index into `zones`.
    members: Vec<(NodeId, Weight, u8)>,
}

/// The list of initial members does not fit in one message. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "the initial members and their zones do not fit in one message; bootstrap the cluster with fewer nodes, \
     and add the others later"
)]
pub struct TooManyInitialMembers;

impl InitialMembers {
    /// The size limit of the encoded list.
    pub const BYTES_MAX: usize = 1_080;

    /// Builds the list from `entries`, sorted by id and without duplicates.
    pub fn new<'a>(
        entries: impl IntoIterator<Item = &'a Entry>,
    ) -> Result<InitialMembers, TooManyInitialMembers> {
        let mut entries: Vec<&Entry> = entries.into_iter().collect();
        entries.sort_by_key(|entry| entry.id);
        entries.dedup_by_key(|entry| entry.id);
        let mut zones: Vec<Zone> = Vec::new();
        let mut members = Vec::with_capacity(entries.len());
        for entry in entries {
            let known = zones.iter().position(|zone| *zone == entry.zone);
            let index = known.unwrap_or_else(|| {
                zones.push(entry.zone.clone());
                zones.len() - 1
            });
            members.push((entry.id, entry.weight, u8::try_from(index).map_err(|_| TooManyInitialMembers)?));
        }
        let packed = Packed { zones, members };
        if codec::encode(&packed).len() > Self::BYTES_MAX {
            Err(TooManyInitialMembers)
        } else {
            Ok(InitialMembers(packed))
        }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.members.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.members.is_empty()
    }

    /// The ids in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.0.members.iter().map(|&(id, _, _)| id)
    }

    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        self.0.members.binary_search_by_key(&id, |&(member, _, _)| member).is_ok()
    }

    /// The initial members as ring members. Fails if the list is empty, which is possible if it was received
    /// from another node.
    pub fn ring_members(&self) -> Result<RingMembers, BadRingChange> {
        RingMembers::new(self.ids().filter_map(|id| self.get(id)).collect())
    }

    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<RingMember> {
        let at = self.0.members.binary_search_by_key(&id, |&(member, _, _)| member).ok()?;
        let (node, weight, zone) = self.0.members[at];
        let zone = self.0.zones[usize::from(zone)].clone();
        Some(RingMember { node, place: Place(node.0), zone, weight })
    }

    /// Resets an initial member's entry to the place, zone and weight agreed at bootstrap, and marks it as
    /// being in the ring. Only a ring change can alter these attributes; a restart with a different
    /// configuration cannot.
    pub fn pin(&self, entry: &mut Entry) {
        if let Some(member) = self.get(entry.id) {
            entry.place = member.place;
            entry.zone = member.zone;
            entry.weight = member.weight;
            entry.phase = entry.phase.max(Phase::FOUNDED);
        }
    }
}

impl TryFrom<Packed> for InitialMembers {
    type Error = String;

    fn try_from(packed: Packed) -> Result<InitialMembers, String> {
        let rising = packed.members.windows(2).all(|pair| pair[0].0 < pair[1].0);
        let named = packed.members.iter().all(|&(_, _, zone)| usize::from(zone) < packed.zones.len());
        if rising && named {
            Ok(InitialMembers(packed))
        } else {
            Err("invalid list of initial members".to_owned())
        }
    }
}

impl From<InitialMembers> for Packed {
    fn from(initial_members: InitialMembers) -> Packed {
        initial_members.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Incarnation;
    use crate::ring::entry::Name;

    fn entry(id: u64, zone: &str) -> Entry {
        Entry {
            id: NodeId(id),
            place: Place(id),
            name: Name::new(format!("n{id}")).unwrap(),
            addresses: Vec::new(),
            zone: Zone::new(zone).unwrap(),
            weight: Weight::new(2).unwrap(),
            incarnation: Incarnation(1),
            version: 0,
            amnesia: 0,
            phase: Phase::default(),
        }
    }

    #[test]
    fn initial_members_survive_a_round_trip() {
        let initial_members = InitialMembers::new(&[entry(3, "b"), entry(1, "a"), entry(2, "a")]).unwrap();
        assert_eq!(initial_members.ids().collect::<Vec<_>>(), [NodeId(1), NodeId(2), NodeId(3)]);
        assert_eq!(initial_members.get(NodeId(3)).unwrap().zone.as_str(), "b");
        assert!(initial_members.get(NodeId(4)).is_none());
        assert_eq!(codec::decode::<InitialMembers>(&codec::encode(&initial_members)), Ok(initial_members));
    }

    #[test]
    fn initial_member_keeps_its_zone_when_restarted_in_another_zone() {
        let initial_members = InitialMembers::new(&[entry(1, "a")]).unwrap();
        let mut moved = entry(1, "b");
        initial_members.pin(&mut moved);
        assert_eq!((moved.zone.as_str(), moved.phase), ("a", Phase::FOUNDED));
        let mut other = entry(2, "b");
        initial_members.pin(&mut other);
        assert_eq!(other, entry(2, "b"));
    }

    #[test]
    fn initial_members_that_would_not_fit_in_a_message_are_refused() {
        let many: Vec<Entry> = (0..90).map(|id| entry(id, "default")).collect();
        assert!(InitialMembers::new(&many).is_ok());
        let zones: Vec<Entry> = (0..20).map(|id| entry(id, &format!("{id:064}"))).collect();
        assert_eq!(InitialMembers::new(&zones), Err(TooManyInitialMembers));
    }

    #[test]
    fn claim_without_initial_members_yields_no_ring() {
        let none = InitialMembers::new([]).unwrap();
        assert_eq!(codec::decode::<InitialMembers>(&codec::encode(&none)), Ok(none.clone()));
        assert_eq!(none.ring_members(), Err(BadRingChange::Empty));
    }

    #[test]
    fn initial_members_with_a_missing_zone_do_not_decode() {
        let bytes =
            codec::encode(&Packed { zones: Vec::new(), members: vec![(NodeId(1), Weight::default(), 0)] });
        assert!(codec::decode::<InitialMembers>(&bytes).is_err());
    }
}
