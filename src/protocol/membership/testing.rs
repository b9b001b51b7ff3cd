//! Fixtures for the membership tests.
#![allow(clippy::unwrap_used, reason = "test support")]

use starling_core::id::{Incarnation, NodeId, Place};
use starling_core::ring::entry::{Entry, Name, Phase, Stage};
use starling_core::ring::member::{Weight, Zone};
use starling_core::wire::client::Health;
use starling_core::wire::gossip::MemberUpdate;

/// The address of a node in tests.
pub fn address_of(id: NodeId) -> std::net::SocketAddr {
    let [.., b, c, d] = id.0.to_be_bytes();
    std::net::SocketAddr::from(([127, b, c, d], 7_000))
}

pub fn entry_at(id: NodeId) -> Entry {
    Entry {
        id,
        place: Place(id.0),
        name: Name::new(format!("n{}", id.0)).unwrap(),
        addresses: vec![address_of(id)],
        zone: Zone::default(),
        weight: Weight::default(),
        incarnation: Incarnation(1),
        version: 0,
        amnesia: 0,
        phase: Phase::default(),
    }
}

pub fn entry(id: u64) -> Entry {
    entry_at(NodeId(id))
}

/// The entry of a member of the ring, without addresses.
pub fn active_entry(id: NodeId) -> Entry {
    Entry { addresses: Vec::new(), phase: Phase { generation: 0, stage: Stage::Active }, ..entry_at(id) }
}

pub fn update_at(id: NodeId, health: Health) -> MemberUpdate {
    MemberUpdate { entry: entry_at(id), health }
}

pub fn update(id: u64, health: Health) -> MemberUpdate {
    update_at(NodeId(id), health)
}
