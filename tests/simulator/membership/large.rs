//! Tests of clusters with more members than a node contacts at once.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::{Body, Gossip};

use super::ids;
use super::network::Network;
use starling_protocol::membership::Effect;

#[test]
fn restarted_node_routes_at_once_and_then_finds_its_broken_links() {
    let mut network = Network::bootstrapped(50, 1);
    network.run_for(Duration::from_secs(6));
    let (node, cut_off) = (Network::id(7), ids(20..30));
    network.cut(&[node], &cut_off);
    network.restart(node);
    assert!(ids(30..=50).into_iter().all(|id| network.at(node).is_reachable(id)));
    network.run_until(5, |network| cut_off.iter().all(|id| !network.at(node).is_reachable(*id)));
}

#[test]
fn unknown_sender_is_asked_only_for_its_own_entry() {
    let stranger = NodeId(12_345);
    Network::bootstrapped(40, 1).with(Network::id(1), |membership, now, _| {
        let (cluster, mut out) = (membership.cluster().map(|cluster| cluster.id), Vec::new());
        membership.handle(now, stranger, Gossip::new(cluster, Body::Unknown { nonce: 0 }), &mut out);
        let [Effect::Send { message, .. }] = &out[..] else { panic!("{out:?}") };
        assert_eq!(message.body, Body::Request { members: vec![stranger] });
    });
}

#[test]
fn nobody_is_suspected_over_long_lossy_links() {
    let mut network = Network::bootstrapped(40, 1);
    (network.delay, network.loss_per_mille) = ((300_000, 310_000), 10);
    network.run_for(Duration::from_secs(300));
    assert_eq!(network.verdicts(Health::Suspect), 0);
}
