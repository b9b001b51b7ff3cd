//! Membership's durable state, as loaded at startup.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use starling_core::id::{Incarnation, NodeId};
use starling_core::ring::entry::{Entry, Stage};
use starling_core::wire::boot::BootRecord;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::{ADDRESSES_MAX, Cluster, MemberUpdate};
use starling_storage::op::{MetaEntry, MetaKey};

use super::bootstrap::BootstrapVote;
use super::format::{RecoverError, read, write};
use super::runs::OwnBootRecord;

/// The durable state of a node's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The cluster that the node belongs to.
    pub cluster: Option<Cluster>,
    pub bootstrap_vote: BootstrapVote,
    /// The member table, including this node's entry.
    pub members: Vec<MemberUpdate>,
    /// The seeds from the last run that configured any.
    pub seeds: Vec<SocketAddr>,
    /// The boot record of the previous run; `None` if that run predates boot records.
    pub own_boot_record: Option<OwnBootRecord>,
    /// The latest boot records of the other members.
    pub boot_records: BTreeMap<NodeId, BootRecord>,
}

impl Recovered {
    /// Reads the metadata entries of membership; other keys are ignored.
    pub fn parse(meta: &BTreeMap<MetaKey, Bytes>) -> Result<Recovered, RecoverError> {
        let mut recovered = Recovered::default();
        for (key, bytes) in meta {
            match key {
                MetaKey::Cluster => recovered.cluster = Some(read("cluster", bytes)?),
                MetaKey::Bootstrap => recovered.bootstrap_vote = read("bootstrap vote", bytes)?,
                MetaKey::Member(_) => recovered.members.push(read("address book", bytes)?),
                MetaKey::Seed(address) => recovered.seeds.push(*address),
                MetaKey::OwnBootRecord => {
                    let what = "boot record of this node";
                    let of_format_11 = |_| read(what, bytes).map(OwnBootRecord::without_history);
                    recovered.own_boot_record = Some(read(what, bytes).or_else(of_format_11)?);
                }
                MetaKey::BootRecord(member) => {
                    recovered.boot_records.insert(*member, read("boot record of another member", bytes)?);
                }
                MetaKey::Identity
                | MetaKey::Start
                | MetaKey::SlotTable
                | MetaKey::HintHolders(_)
                | MetaKey::HintEpoch(_)
                | MetaKey::HintSuspects
                | MetaKey::GcState(_)
                | MetaKey::Ring(_)
                | MetaKey::RingVote
                | MetaKey::GainedSlots
                | MetaKey::ForgottenVotes
                | MetaKey::HasDecisions
                | MetaKey::Newcomer => {}
            }
        }
        Ok(recovered)
    }

    /// Combines this node's configured entry with its stored one.
    pub(super) fn resume(&self, mut own: Entry) -> Entry {
        own.addresses.truncate(ADDRESSES_MAX);
        if let Some(stored) = self.entry(own.id) {
            // A machine that starts offline will probably get its addresses back.
            if own.addresses.is_empty() {
                own.addresses.clone_from(&stored.addresses);
            }
            own.phase = own.phase.max(stored.phase);
            own.amnesia = own.amnesia.max(stored.amnesia);
            if stored.age() >= own.age() {
                own.incarnation = stored.incarnation;
                own.version = stored.version.saturating_add(1);
            }
        }
        own
    }

    fn entry(&self, id: NodeId) -> Option<&Entry> {
        self.members.iter().map(|update| &update.entry).find(|entry| entry.id == id)
    }

    /// Encodes a member's entry as a metadata entry.
    #[must_use]
    pub fn remember(entry: &Entry) -> MetaEntry {
        let update = MemberUpdate { entry: entry.clone(), health: Health::Alive };
        (MetaKey::Member(entry.id), Some(write(&update)))
    }

    /// Finds a ring member with the same name as this node, provided this node is not in the ring itself. A
    /// match means that this node was started without that member's data.
    #[must_use]
    pub fn namesake(&self, own: NodeId) -> Option<&Entry> {
        let entries = || self.members.iter().map(|update| &update.entry);
        let own = entries().find(|entry| entry.id == own && entry.phase.stage == Stage::Learning)?;
        entries()
            .find(|entry| entry.id != own.id && entry.name == own.name && entry.phase.stage == Stage::Active)
    }

    /// A node's incarnation in the recovered member table. A starting node must choose an incarnation above
    /// this value too, because an earlier run may have raised its incarnation in the table to supersede a
    /// second process with the same identity.
    #[must_use]
    pub fn incarnation_of(&self, id: NodeId) -> Option<Incarnation> {
        self.entry(id).map(|entry| entry.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::super::format::VERSION;
    use super::super::testing::update;
    use super::*;

    #[test]
    fn durable_state_survives_a_round_trip() {
        let line = update(3, Health::Down);
        let meta = BTreeMap::from([
            (MetaKey::Member(NodeId(3)), write(&line)),
            (MetaKey::Bootstrap, write(&BootstrapVote { ballot: 4, bound: None })),
            (MetaKey::Seed("127.0.0.1:9".parse().unwrap()), Bytes::new()),
            (MetaKey::Identity, Bytes::from_static(b"something else")),
        ]);
        let recovered = Recovered::parse(&meta).unwrap();
        assert_eq!(recovered.members, [line]);
        assert_eq!(recovered.bootstrap_vote.ballot, 4);
        assert_eq!(recovered.seeds.len(), 1);
        assert_eq!(recovered.incarnation_of(NodeId(3)), Some(Incarnation(1)));
    }

    #[test]
    fn corruption_and_unknown_versions_are_different_errors() {
        let corrupt = BTreeMap::from([(MetaKey::Cluster, Bytes::from_static(&[VERSION, 2, 3]))]);
        assert!(matches!(Recovered::parse(&corrupt), Err(RecoverError::Corrupt { what: "cluster", .. })));
        let later = BTreeMap::from([(MetaKey::Cluster, Bytes::from_static(&[9]))]);
        assert_eq!(Recovered::parse(&later), Err(RecoverError::Version { what: "cluster", found: 9 }));
        let empty = BTreeMap::from([(MetaKey::Bootstrap, Bytes::new())]);
        assert!(matches!(Recovered::parse(&empty), Err(RecoverError::Empty { .. })));
    }
}
