//! Tests of addresses that change while nodes run.

use std::net::SocketAddr;
use std::time::Duration;

use starling_core::id::NodeId;

use super::ids;
use super::network::Network;

fn address(network: &Network, id: NodeId) -> SocketAddr {
    network.hosts[&id].config.addresses[0]
}

/// Gives a node its current address and those of its seeds, as a fresh DNS lookup would.
fn resolve_names(network: &mut Network, id: NodeId) {
    let seeds: Vec<_> = ids([1, 2]).into_iter().map(|seed| address(network, seed)).collect();
    let own = vec![address(network, id)];
    network.with(id, |membership, now, out| membership.relocate(now, own, seeds, out));
}

fn all_reach_each_other(network: &Network) -> bool {
    let all = network.hosts.keys();
    all.clone().all(|&a| all.clone().all(|&b| network.at(a).is_reachable(b)))
}

#[test]
fn a_cluster_reconnects_after_all_addresses_changed() {
    let mut network = Network::bootstrapped(5, 31);
    let all = ids(1..=5);
    all.iter().for_each(|&id| network.relocate(id));
    network.run_for(Duration::from_secs(120));
    assert!(all.iter().all(|&a| all.iter().all(|&b| a == b || !network.at(a).is_reachable(b))));
    all.iter().for_each(|&id| resolve_names(&mut network, id));
    let healed = network.run_until(30, |network| network.all_agree() && all_reach_each_other(network));
    println!("views converged {healed} ms after the DNS lookup");
    // The new addresses survive a restart.
    network.run_for(Duration::from_secs(10));
    all.iter().for_each(|&id| network.restart(id));
    network.run_until(30, all_reach_each_other);
}

#[test]
fn all_members_learn_a_changed_address() {
    let mut network = Network::bootstrapped(4, 32);
    let moved = Network::id(4);
    network.relocate(moved);
    resolve_names(&mut network, moved);
    let version = network.at(moved).own().version;
    network.run_until(10, |network| network.all_agree() && all_reach_each_other(network));
    for id in ids(1..=4) {
        assert_eq!(network.at(id).addresses(moved), [address(&network, moved)]);
    }
    resolve_names(&mut network, moved);
    assert_eq!(network.at(moved).own().version, version, "the same addresses do not change the entry");
}

#[test]
fn candidates_with_changed_addresses_bootstrap_a_cluster() {
    let mut network = Network::new(33);
    (1..=2).for_each(|number| network.add(number, Network::config(number, Some(3), &[1, 2])));
    network.run_for(Duration::from_secs(5));
    ids(1..=2).into_iter().for_each(|id| network.relocate(id));
    ids(1..=2).into_iter().for_each(|id| resolve_names(&mut network, id));
    let mut late = Network::config(3, Some(3), &[]);
    late.seeds = vec![address(&network, Network::id(1))];
    network.add(3, late);
    network.run_until(60, Network::all_serve);
}

#[test]
fn node_with_unresolved_seeds_does_not_bootstrap() {
    let mut network = Network::bootstrapped(3, 34);
    let mut config = Network::config(4, None, &[]);
    config.awaits_seeds = true;
    network.add(4, config);
    network.run_for(Duration::from_secs(10));
    let late = Network::id(4);
    assert!(network.at(late).cluster().is_none());
    assert_eq!(
        network.at(late).waiting_for().as_deref(),
        Some("no cluster to join: the seed host names have not resolved yet")
    );
    resolve_names(&mut network, late);
    network.run_until(30, |network| network.at(late).cluster().is_some() && network.all_agree());
}
