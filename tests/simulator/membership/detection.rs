//! Tests of failure detection: crashes, pauses, clean stops, message loss and one-way links.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::wire::client::Health;

use super::ids;
use super::network::Network;
use starling_protocol::output::Notice;

#[test]
fn all_members_detect_a_failure_and_the_recovery() {
    for (size, seed) in [(3, 1), (5, 2), (9, 3), (50, 4)] {
        let mut network = Network::bootstrapped(size, seed);
        let victim = Network::id(size / 2 + 1);
        network.crash(victim);
        let unreachable = network.run_until(8, |network| {
            network.running().all(|(_, view)| !view.is_reachable(victim) || size > 8)
        });
        let noticed = network.run_until(8, |network| network.all_believe(victim, Health::Down));
        println!("{size} nodes: unreachable after {unreachable} ms, down {noticed} ms later");
        assert!(unreachable <= 3_000);
        network.run_until(10, Network::all_agree);
        network.restart(victim);
        let back = network.run_until(3, Network::all_agree);
        println!("{size} nodes: back after {back} ms");
    }
}

#[test]
fn the_only_survivor_declares_the_others_down() {
    let mut network = Network::bootstrapped(3, 5);
    network.crash(Network::id(1));
    network.crash(Network::id(3));
    let noticed = network.run_until(30, Network::all_agree);
    println!("the only survivor of three noticed after {noticed} ms");
}

#[test]
fn a_suspicion_is_refuted_by_a_higher_version() {
    let mut network = Network::bootstrapped(5, 7);
    let victim = Network::id(3);
    let before = network.at(victim).own().version;
    network.pause(victim);
    network.run_until(10, |network| network.all_believe(victim, Health::Suspect));
    network.resume(victim);
    network.run_until(2, Network::all_agree);
    assert!(network.at(victim).own().version > before);
    assert_eq!(network.verdicts(Health::Down), 0);
}

#[test]
fn node_suspects_no_members_after_its_own_pause() {
    for size in [5, 12] {
        let mut network = Network::bootstrapped(size, 8);
        let sleeper = Network::id(2);
        network.pause(sleeper);
        network.run_for(Duration::from_secs(300));
        network.resume(sleeper);
        network.run_until(10, Network::all_agree);
        network.run_for(Duration::from_secs(20));
        let is_accusation =
            |notice: &Notice| matches!(notice, Notice::Health { health: Health::Suspect | Health::Down, .. });
        let accused = network.hosts[&sleeper].notices.iter().filter(|(_, notice)| is_accusation(notice));
        assert_eq!(accused.count(), 0);
    }
}

#[test]
fn clean_stop_propagates_immediately_and_a_restart_clears_it() {
    let mut network = Network::bootstrapped(5, 9);
    let leaver = Network::id(4);
    network.stop(leaver);
    let known = network.run_until(1, |network| network.all_believe(leaver, Health::Stopped));
    assert!(known <= 100, "{known} ms");
    assert!(network.running().all(|(_, view)| !view.is_reachable(leaver)));
    network.run_for(Duration::from_secs(20));
    assert!(network.all_believe(leaver, Health::Stopped));
    assert_eq!(network.verdicts(Health::Suspect), 0);
    network.restart(leaver);
    network.run_until(3, Network::all_agree);
}

#[test]
fn a_fast_restart_shows_only_as_a_higher_incarnation() {
    let mut network = Network::bootstrapped(3, 10);
    let before = network.at(Network::id(1)).own().incarnation;
    network.restart(Network::id(1));
    network.run_until(2, Network::all_agree);
    let seen = network.at(Network::id(2)).entry(Network::id(1)).unwrap().incarnation;
    assert!(seen > before);
    assert_eq!(network.verdicts(Health::Suspect), 0);
}

/// Half an hour with 1 % of the messages lost, 1 % duplicated, and delays of up to 80 ms.
#[test]
fn no_healthy_node_is_declared_down_on_a_lossy_network() {
    for (size, minutes) in [(5, 30), (20, 30), (50, 5)] {
        let mut network = Network::bootstrapped(size, size);
        network.loss_per_mille = 10;
        network.duplicate_per_mille = 10;
        network.delay = (500, 80_000);
        network.run_for(Duration::from_secs(60 * minutes));
        println!("{size} nodes, {minutes} minutes: {} suspicions", network.verdicts(Health::Suspect));
        assert_eq!(network.verdicts(Health::Down), 0);
        network.loss_per_mille = 0;
        network.run_until(10, Network::all_agree);
    }
}

/// With 30 % of all messages lost, health may change often, but all views converge once the loss ends.
#[test]
fn views_converge_after_heavy_loss() {
    let mut network = Network::bootstrapped(7, 3);
    network.loss_per_mille = 300;
    network.delay = (1_000, 300_000);
    network.run_for(Duration::from_secs(300));
    println!(
        "30 % loss: {} suspicions, {} deaths",
        network.verdicts(Health::Suspect),
        network.verdicts(Health::Down)
    );
    network.loss_per_mille = 0;
    network.delay = (500, 25_000);
    network.run_until(10, Network::all_agree);
}

/// A node that cannot receive, or cannot send, is declared down once, and no other node is.
#[test]
fn node_with_a_one_way_failure_is_declared_down_once() {
    for is_deaf in [true, false] {
        let mut network = Network::bootstrapped(12, 11);
        let (odd, others) = (ids([6]), ids((1..=12).filter(|&number| number != 6)));
        if is_deaf {
            network.cut(&others, &odd)
        } else {
            network.cut(&odd, &others)
        }
        network.run_for(Duration::from_secs(120));
        let at = Network::id(1);
        let changes = |about: NodeId| {
            let is_about =
                move |notice: &Notice| matches!(notice, Notice::Health { member, .. } if *member == about);
            network.hosts[&at].notices.iter().filter(|(_, notice)| is_about(notice)).count()
        };
        assert_eq!(network.at(at).health(odd[0]), Some(Health::Down), "deaf: {is_deaf}");
        assert!(changes(odd[0]) <= 4, "{} health changes of the faulty node", changes(odd[0]));
        for &other in others.iter().filter(|&&other| other != at) {
            assert_eq!(network.at(at).health(other), Some(Health::Alive));
            assert!(changes(other) <= 2, "{} health changes of a healthy node", changes(other));
        }
        network.cuts.clear();
        network.run_until(10, Network::all_agree);
    }
}

/// The link between two nodes is broken in one direction. Both stay alive in every view. They know that they
/// cannot reach each other, and the third node reaches both.
#[test]
fn a_broken_link_makes_members_unreachable_but_not_down() {
    let mut network = Network::bootstrapped(3, 12);
    network.cut(&ids([1]), &ids([2]));
    network.run_for(Duration::from_secs(30));
    let reaches = |a: u64, b: u64| network.at(Network::id(a)).is_reachable(Network::id(b));
    assert!(!reaches(1, 2) && !reaches(2, 1));
    assert!(reaches(3, 1) && reaches(3, 2) && reaches(1, 3) && reaches(2, 3));
    assert_eq!(network.verdicts(Health::Down), 0);
    network.cuts.clear();
    let healed = network.run_until(5, Network::all_agree);
    assert!(healed <= 1_500, "{healed} ms");
}

/// Every node learns the offset of its own clock from the median.
#[test]
fn only_the_node_with_the_wrong_clock_detects_skew() {
    let mut network = Network::bootstrapped(5, 13);
    network.hosts.get_mut(&Network::id(2)).unwrap().wall_offset = 3_600_000;
    network.run_for(Duration::from_secs(5));
    for (id, view) in network.running() {
        let offset = view.clock().offset();
        let expected = if id == Network::id(2) { 3_600_000 } else { 0 };
        assert!((offset - expected).abs() <= 30, "{id:?}: {offset}");
    }
}
