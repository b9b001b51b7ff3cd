//! Tests of partitions, of nodes that join later, and of clusters that must not merge.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::entry::Stage;
use starling_core::wire::client::Health;

use super::ids;
use super::network::Network;

fn split(network: &mut Network, left: &[NodeId], right: &[NodeId]) {
    network.cut(left, right);
    network.cut(right, left);
}

#[test]
#[ignore = "runs in .ci/full"]
fn partitioned_halves_declare_each_other_down_and_reconnect() {
    let shapes = [(5, 2, 60), (5, 1, 60), (7, 3, 3_600), (20, 10, 600), (50, 25, 600)];
    for (size, left, seconds) in shapes {
        let mut network = Network::bootstrapped(size, size);
        let (left, right) = (ids(1..=left), ids(left + 1..=size));
        split(&mut network, &left, &right);
        network.run_until(40, |network| {
            let buries = |a: &[NodeId], b: &[NodeId]| {
                a.iter().all(|&a| {
                    b.iter().all(|&b| {
                        let view = network.at(a);
                        view.health(b) == Some(Health::Down) && !view.is_reachable(b)
                    })
                })
            };
            buries(&left, &right) && buries(&right, &left)
        });
        network.run_for(Duration::from_secs(seconds));
        network.cuts.clear();
        let healed = network.run_until(10, Network::all_agree);
        println!("{} | {} for {seconds} s: converged {healed} ms after healing", left.len(), right.len());
    }
}

#[test]
fn views_converge_after_a_one_way_partition() {
    for (size, left) in [(5, 2), (12, 4)] {
        let mut network = Network::bootstrapped(size, size);
        network.cut(&ids(1..=left), &ids(left + 1..=size));
        network.run_for(Duration::from_secs(120));
        network.cuts.clear();
        let healed = network.run_until(10, Network::all_agree);
        println!("one-way {left} of {size}: converged after {healed} ms");
    }
}

#[test]
fn views_converge_after_random_partitions() {
    for seed in 0..12 {
        let mut network = Network::bootstrapped(5, 100 + seed);
        let mut rng = starling_core::rng::Rng::from_number(seed);
        for _ in 0..4 {
            let (a, b) = (ids([1 + rng.below(5)]), ids([1 + rng.below(5)]));
            network.cut(&a, &b);
            network.run_for(Duration::from_secs(rng.below(20)));
            if rng.chance(300) {
                let unlucky = Network::id(1 + rng.below(5));
                network.restart(unlucky);
            }
        }
        network.cuts.clear();
        network.run_until(10, Network::all_agree);
    }
}

/// Two sides that restart during a partition find each other again through their durable member tables.
#[test]
fn halves_restarted_during_a_partition_reunite_from_their_member_tables() {
    let mut network = Network::bootstrapped(4, 21);
    for number in 1..=4 {
        network.hosts.get_mut(&Network::id(number)).unwrap().config.seeds.clear();
    }
    let (left, right) = (ids([1, 2]), ids([3, 4]));
    split(&mut network, &left, &right);
    network.run_for(Duration::from_secs(60));
    for number in 1..=4 {
        network.restart(Network::id(number));
    }
    network.run_for(Duration::from_secs(60));
    network.cuts.clear();
    network.run_until(10, Network::all_agree);
}

#[test]
fn nodes_that_join_later_are_learners_outside_the_ring() {
    let mut network = Network::bootstrapped(3, 30);
    for number in 4..=50 {
        network.add(number, Network::config(number, None, &[1]));
    }
    let joined = network.run_until(20, |network| network.all_serve() && network.all_agree());
    println!("47 nodes joining through one seed: converged after {joined} ms");
    for (id, view) in network.running() {
        assert_eq!(view.ring_entries().active().count(), 3);
        let is_initial_member = ids(1..=3).contains(&id);
        assert_eq!(view.own().phase.stage == Stage::Active, is_initial_member);
        assert_eq!(view.own().phase.generation, 1);
    }
    // A node that is not in the ring is still in the `Learning` stage after a restart.
    network.restart(Network::id(17));
    network.run_until(5, |network| network.all_serve() && network.all_agree());
    assert_eq!(network.at(Network::id(17)).own().phase.stage, Stage::Learning);
}

#[test]
fn node_with_seeds_waits_and_never_bootstraps() {
    let mut network = Network::new(31);
    network.add(2, Network::config(2, None, &[1]));
    network.run_for(Duration::from_secs(60));
    assert!(network.at(Network::id(2)).cluster().is_none());
    assert!(network.at(Network::id(2)).waiting_for().unwrap().contains("none of the seeds"));
    // The node saved its seeds, so it still waits for them after a restart with no seeds configured. Then the
    // seed starts with a cluster of its own.
    network.hosts.get_mut(&Network::id(2)).unwrap().config.seeds.clear();
    network.restart(Network::id(2));
    network.run_for(Duration::from_secs(10));
    assert!(network.at(Network::id(2)).cluster().is_none());
    network.add(1, Network::config(1, None, &[]));
    network.run_until(5, |network| network.all_serve() && network.all_agree());
}

#[test]
fn two_clusters_never_merge() {
    let mut network = Network::new(32);
    network.add(1, Network::config(1, None, &[]));
    network.add(2, Network::config(2, Some(1), &[1]));
    network.run_for(Duration::from_secs(60));
    for (own, other) in [(1, 2), (2, 1)] {
        let view = network.at(Network::id(own));
        assert!(view.entry(Network::id(other)).is_none());
        assert_eq!(view.members().len(), 1);
    }
    let text = network.troubles(Network::id(1)).join("\n");
    for id in [1, 2] {
        let cluster = network.at(Network::id(id)).cluster().unwrap().id;
        assert!(text.contains(&cluster.to_string()), "{text}");
    }
}

#[test]
fn two_learners_with_the_same_name_cause_a_warning() {
    let mut network = Network::bootstrapped(3, 33);
    network.add(4, Network::config(4, None, &[1]));
    let mut config = Network::config(5, None, &[1]);
    config.name = network.hosts[&Network::id(4)].config.name.clone();
    network.add(5, config);
    network.run_until(10, |network| {
        network.troubles(Network::id(1)).iter().any(|text| text.contains("two nodes are called n4"))
    });
}

/// A node restored from an old disk has a lower incarnation than the others remember, and must supersede that
/// entry.
#[test]
fn restored_node_catches_up_with_its_own_later_incarnation() {
    let mut network = Network::bootstrapped(3, 34);
    let backup = network.hosts[&Network::id(2)].disk.clone();
    for _ in 0..5 {
        network.restart(Network::id(2));
        network.run_for(Duration::from_secs(10));
    }
    let before = network.at(Network::id(1)).entry(Network::id(2)).unwrap().incarnation;
    network.crash(Network::id(2));
    network.hosts.get_mut(&Network::id(2)).unwrap().disk = backup;
    network.forget_incarnation(Network::id(2));
    network.start(Network::id(2));
    assert!(network.at(Network::id(2)).own().incarnation < before);
    network.run_until(5, Network::all_agree);
    assert_eq!(network.at(Network::id(2)).own().incarnation, before);
    assert!(network.troubles(Network::id(2)).is_empty());
}
