//! Tests of whole clusters of [`Membership`](starling_protocol::membership::Membership) in virtual time.

mod addresses;
mod bootstrap;
mod detection;
mod large;
mod network;
mod partitions;
mod traffic;

use starling_core::id::NodeId;

use self::network::Network;

fn ids(numbers: impl IntoIterator<Item = u64>) -> Vec<NodeId> {
    numbers.into_iter().map(Network::id).collect()
}
