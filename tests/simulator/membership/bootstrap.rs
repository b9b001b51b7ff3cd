//! Tests of bootstrap, with crashes, message loss, partitions and competing proposers.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::id::ClusterId;
use starling_core::ring::replicas::Replicas;

use super::ids;
use super::network::Network;

fn candidates(size: u16, count: u64, seed: u64) -> Network {
    let mut network = Network::new(seed);
    for number in 1..=count {
        network.add(number, Network::config(number, Some(size), &[1, 2]));
    }
    network
}

fn clusters(network: &Network) -> BTreeSet<ClusterId> {
    network.running().filter_map(|(_, node)| node.cluster().map(|cluster| cluster.id)).collect()
}

#[test]
fn three_nodes_bootstrap_a_cluster_and_agree() {
    let network = Network::bootstrapped(3, 1);
    assert_eq!(clusters(&network).len(), 1);
    assert!(network.running().all(|(_, node)| node.ring_entries().active().count() == 3));
    assert!(network.running().all(|(_, node)| node.waiting_for().is_none()));
}

#[test]
fn any_number_of_nodes_can_bootstrap_a_cluster() {
    for size in [1, 2, 5, 7, 20, 50] {
        let mut network = candidates(size, u64::from(size), 2);
        let bootstrapped = network.run_until(20, Network::all_serve);
        println!("{size} nodes bootstrapped a cluster in {bootstrapped} ms");
        network.run_until(10, Network::all_agree);
        assert_eq!(clusters(&network).len(), 1);
    }
}

#[test]
fn node_without_seeds_or_cluster_size_bootstraps_alone() {
    let mut network = Network::new(3);
    network.add(1, Network::config(1, None, &[]));
    network.run_until(1, Network::all_serve);
    assert_eq!(network.at(Network::id(1)).ring_entries().active().count(), 1);
}

/// For each message and write of one node in turn, crashes the node at that step and restarts it from its
/// disk.
#[test]
fn crash_at_any_step_only_delays_bootstrap() {
    let steps = {
        let network = Network::bootstrapped(3, 4);
        network.steps
    };
    assert!(steps > 30);
    for crash_at in 1..=steps.min(150) {
        let mut network = Network::new(4);
        network.crash_at = Some(crash_at);
        for number in 1..=3 {
            network.add(number, Network::config(number, Some(3), &[1, 2]));
        }
        let down_for = crash_at % 7 * 400;
        network.run_until(60, |network| {
            network.crashed.is_some() || (network.all_serve() && network.all_agree())
        });
        let crashed = network.crashed.expect("the crash happens before bootstrap completes");
        network.run_for(Duration::from_millis(down_for));
        network.start(crashed);
        network.run_until(30, |network| network.all_serve() && network.all_agree());
        assert_eq!(clusters(&network).len(), 1, "crash at step {crash_at}");
    }
}

/// All nodes crash repeatedly on a network that loses, duplicates and reorders messages.
#[test]
fn bootstrap_survives_message_loss_duplicates_and_many_crashes() {
    for seed in 0..60 {
        let size = 2 + seed % 4;
        let mut rng = starling_core::rng::Rng::from_number(seed);
        let mut network = candidates(size as u16, size, seed);
        network.loss_per_mille = 200;
        network.duplicate_per_mille = 300;
        network.delay = (500, 400_000);
        for _ in 0..6 {
            network.run_for(Duration::from_millis(rng.below(1_500)));
            let unlucky = Network::id(1 + rng.below(size));
            network.crash(unlucky);
            network.run_for(Duration::from_millis(rng.below(800)));
            network.start(unlucky);
        }
        network.run_until(60, Network::all_serve);
        assert_eq!(clusters(&network).len(), 1, "seed {seed}");
        network.loss_per_mille = 0;
        network.run_until(20, Network::all_agree);
    }
}

/// With more candidates than initial members and some links dropped, proposers must yield so that one cluster
/// results.
#[test]
fn rival_proposers_yield() {
    for seed in 0..60 {
        let mut rng = starling_core::rng::Rng::from_number(1_000 + seed);
        let mut network = candidates(3, 5, seed);
        for _ in 0..8 {
            let (a, b) = (Network::id(1 + rng.below(5)), Network::id(1 + rng.below(5)));
            network.cut(&[a], &[b]);
            network.cut(&[b], &[a]);
        }
        network.loss_per_mille = 100;
        network.run_for(Duration::from_secs(rng.below(15)));
        network.cuts.clear();
        network.loss_per_mille = 0;
        network.run_until(60, |network| !clusters(network).is_empty());
        network.run_for(Duration::from_secs(30));
        let all = clusters(&network);
        assert_eq!(all.len(), 1, "five nodes cannot bootstrap two clusters of three (seed {seed})");
        let members = network.running().filter(|(_, node)| node.cluster().is_some()).count();
        assert_eq!(members, 3, "seed {seed}: {}", network.describe());
        for (id, node) in network.running() {
            if node.cluster().is_none() {
                assert!(
                    network.troubles(id).iter().any(|text| text.contains("without --found")),
                    "seed {seed}: {:?} {:?}",
                    network.troubles(id),
                    node.waiting_for()
                );
            }
        }
    }
}

/// A candidate fails permanently before it confirmed; another one takes its place.
#[test]
fn a_candidate_that_fails_before_confirming_is_replaced() {
    let mut network = Network::new(6);
    for number in 1..=3 {
        network.add(number, Network::config(number, Some(3), &[1, 2]));
        if number == 3 {
            network.run_for(Duration::from_millis(40));
        }
    }
    network.crash(Network::id(3));
    network.run_for(Duration::from_secs(5));
    assert!(clusters(&network).is_empty());
    network.add(4, Network::config(4, Some(3), &[1, 2]));
    network.run_until(60, Network::all_serve);
    let cluster = network.at(Network::id(1)).cluster().unwrap();
    assert!(cluster.initial_members.ids().eq(ids([1, 2, 4])));
}

#[test]
fn candidates_with_different_settings_warn_and_do_not_bootstrap() {
    let mut network = candidates(2, 1, 7);
    let mut config = Network::config(2, Some(3), &[1]);
    config.replicas = Replicas::new(5).unwrap();
    network.add(2, config);
    network.run_for(Duration::from_secs(10));
    assert!(clusters(&network).is_empty());
    for number in [1, 2] {
        let text = network.troubles(Network::id(number)).join("\n");
        assert!(text.contains("the same --found and --replicas"), "{text}");
    }
}

#[test]
fn candidates_with_the_same_name_warn_and_do_not_bootstrap() {
    let mut network = candidates(2, 1, 8);
    let mut config = Network::config(2, Some(2), &[1]);
    config.name = starling_core::ring::entry::Name::new("n1").unwrap();
    network.add(2, config);
    network.run_for(Duration::from_secs(10));
    assert!(clusters(&network).is_empty());
    for id in ids([1, 2]) {
        let text = network.troubles(id).join("\n") + &network.at(id).waiting_for().unwrap();
        assert!(text.contains("two nodes are called n1 (at 127.0.0.1:7000 and at 127.0.0.2:7000)"), "{text}");
    }
}

/// Two of three candidates cannot reach each other. All three report the pair, their addresses and the
/// remedy.
#[test]
fn all_candidates_report_a_disconnected_pair() {
    for (a, b) in [(1, 2), (1, 3)] {
        let mut network = Network::new(11);
        let (left, right) = (ids([a]), ids([b]));
        network.cut(&left, &right);
        network.cut(&right, &left);
        for number in 1..=3 {
            network.add(number, Network::config(number, Some(3), &[1, 2, 3]));
        }
        network.run_for(Duration::from_secs(60));
        assert!(clusters(&network).is_empty());
        let pair = format!("n{a} (at 127.0.0.{a}:7000) and n{b} (at 127.0.0.{b}:7000)");
        for id in ids(1..=3) {
            let waits = network.at(id).waiting_for().unwrap();
            assert!(waits.contains(&format!("cannot reach each other: {pair}; allow UDP")), "{waits}");
            let told: Vec<_> = network.troubles(id).into_iter().filter(|text| text.contains(&pair)).collect();
            assert_eq!(told.len(), 1, "the warning must not be repeated: {told:?}");
        }
        network.cuts.clear();
        network.run_until(30, Network::all_serve);
    }
}

#[test]
fn slow_candidates_cause_no_warning() {
    let mut network = candidates(5, 5, 12);
    network.delay = (500, 900_000);
    network.run_until(60, Network::all_serve);
    for id in ids(1..=5) {
        assert!(network.troubles(id).is_empty(), "{:?}", network.troubles(id));
    }
}

#[test]
fn waiting_message_lists_the_candidates_present() {
    let mut network = candidates(3, 2, 9);
    network.run_for(Duration::from_secs(3));
    let waits = network.at(Network::id(1)).waiting_for();
    assert_eq!(waits.as_deref(), Some("bootstrap: 2 of 3 nodes are present (n1, n2)"));
}

/// A node that has lost its disk starts as a new node, whether or not an initial cluster size is configured.
#[test]
fn new_node_with_a_duplicate_name_exits_and_leaves_no_trace() {
    for found in [None, Some(3)] {
        let mut network = Network::bootstrapped(3, 13);
        network.crash(Network::id(3));
        network.loss_per_mille = 200;
        let mut config = Network::config(4, found, &[1, 2]);
        config.name = network.hosts[&Network::id(3)].config.name.clone();
        network.add(4, config);
        network.run_until(30, |network| network.hosts[&Network::id(4)].name_taken_by == Some(Network::id(3)));
        network.run_for(Duration::from_secs(10));
        assert!(network.running().all(|(_, node)| node.members().len() == 3), "{}", network.describe());
    }
    // With a unique name, it can join.
    let mut network = Network::bootstrapped(3, 14);
    network.add(4, Network::config(4, None, &[1, 2]));
    network.run_until(10, |network| network.all_serve() && network.all_agree());
}

/// Once the cluster exists, a node ignores a changed initial cluster size and keeps the zone it had at
/// bootstrap.
#[test]
fn restart_with_different_settings_keeps_the_existing_cluster() {
    let mut network = Network::bootstrapped(3, 10);
    let id = Network::id(2);
    let cluster = network.at(id).cluster().cloned();
    let host = network.hosts.get_mut(&id).unwrap();
    host.config.found = Some(7);
    host.config.zone = starling_core::ring::member::Zone::new("elsewhere").unwrap();
    network.restart(id);
    network.run_until(5, |network| network.all_serve() && network.all_agree());
    assert_eq!(network.at(id).cluster().cloned(), cluster);
    assert_eq!(network.at(id).own().zone.as_str(), "default");
}
