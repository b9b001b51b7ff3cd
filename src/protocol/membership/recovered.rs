//! Membership's durable state, as loaded at startup.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::codec::{self, DecodeError};
use starling_core::id::{Incarnation, NodeId};
use starling_core::ring::entry::{Entry, Stage};
use starling_core::wire::boot::BootRecord;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::{Cluster, MemberUpdate};
use thiserror::Error;

use super::boot_records::OwnBootRecord;
use super::bootstrap::BootstrapVote;
use crate::storage::op::MetaKey;

/// The on-disk format version, stored as the first byte of each entry.
const VERSION: u8 = 2;

/// The durable state of a node's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The cluster that the node belongs to.
    pub cluster: Option<Cluster>,
    /// The node's bootstrap vote.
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

/// The durable state cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecoverError {
    /// An entry has an unknown format version, presumably from a later release.
    #[error("the stored {what} has format version {found}, but this release reads version {VERSION}")]
    Version {
        /// Which part of the state.
        what: &'static str,
        /// The version found.
        found: u8,
    },
    /// An entry is corrupt.
    #[error("the stored {what} is corrupt: {error}")]
    Corrupt {
        /// Which part of the state.
        what: &'static str,
        /// The decoding error.
        error: DecodeError,
    },
    /// An entry is empty.
    #[error("the stored {what} is empty")]
    Empty {
        /// Which part of the state.
        what: &'static str,
    },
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
                | MetaKey::Newcomer => {}
            }
        }
        Ok(recovered)
    }

    /// Encodes a member's entry as a metadata entry.
    #[must_use]
    pub fn remember(entry: &Entry) -> (MetaKey, Option<Bytes>) {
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
        let line = self.members.iter().find(|update| update.entry.id == id);
        line.map(|update| update.entry.incarnation)
    }
}

/// Encodes a value with the format version in front.
pub(super) fn write<T: Serialize>(part: &T) -> Bytes {
    let mut bytes = vec![VERSION];
    codec::encode_into(part, &mut bytes);
    bytes.into()
}

fn read<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, RecoverError> {
    match bytes.split_first() {
        None => Err(RecoverError::Empty { what }),
        Some((&VERSION, rest)) => codec::decode(rest).map_err(|error| RecoverError::Corrupt { what, error }),
        Some((&found, _)) => Err(RecoverError::Version { what, found }),
    }
}

#[cfg(test)]
mod tests {
    use starling_core::wire::client::Health;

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
