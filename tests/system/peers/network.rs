//! Peers on wildcard addresses, in network namespaces.

use std::time::{Duration, Instant};

use serde_json::json;

use super::hosts::{Host, Network};
use super::{Invite, assert_says, wait_for_log};
use crate::program::eventually;

/// The commands that the README has for this host, without comments.
fn readme(host: &str) -> Vec<&'static str> {
    let lines = include_str!("../../../README.md")
        .lines()
        .filter_map(|line| line.strip_prefix(host)?.strip_prefix("$ "));
    lines.map(|line| line.split('#').next().unwrap().trim()).collect()
}

/// Whether `from` knows a member of this host that advertises exactly this address, and can reach it.
fn reaches(from: &Host, host: &str, address: &str) -> bool {
    from.run("starling members --json").json_lines().iter().any(|member| {
        member["node"].as_str().unwrap().starts_with(host)
            && member["addresses"] == json!([address])
            && member["reachable"] == true
    })
}

#[test]
#[ignore = "runs in .ci/full"]
fn cluster_from_the_readme_survives_new_addresses_and_the_loss_of_its_first_peer() {
    let Some(network) = Network::new() else { return };
    let [host1, host2, host3] = [1, 2, 3].map(|number| network.host(number));
    let ([first, invite], [join, set]) = (&readme("host1")[..], &readme("host2")[..]) else {
        panic!("README")
    };
    let peer1 = host1.start(first);
    wait_for_log(&peer1, "serving");
    wait_for_log(&peer1, "now use this peer");

    let invitation = Invite::start(host1.command(invite));
    let (join2, secret) = (invitation.line.clone(), invitation.text());
    assert_eq!(join2.trim(), join.replace("TEXT", &secret));
    let peer2 = host2.start(&join2);
    let invited = invitation.finish().ok();
    assert!(invited.out.starts_with("host2-"), "{invited:?}");
    assert_says(&invited.out, "A third node is needed");
    assert_says(&invited.err, "Every peer is an admin");
    wait_for_log(&peer2, "a third node is needed");
    assert!(!peer2.log().contains(&secret[10..30]) && !invited.err.contains(&secret[10..30]));
    host2.run(set).ok();

    let invitation = Invite::start(host2.command(invite));
    let invited_at = Instant::now();
    let peer3 = host3.start(&invitation.line);
    assert_says(&invitation.finish().ok().out, "survives the loss of any one");
    let status = host3.run("starling status --wait 30s").ok();
    assert_says(&status.out, "healthy - 3 of 3 nodes up");
    assert!(status.err.is_empty() && invited_at.elapsed() < Duration::from_secs(30), "{status:?}");
    assert!(!host2.home.path(".config/starling/authority").exists());

    host2.move_to(22);
    eventually("the running peer has moved", || reaches(&host3, "host2-", "192.0.2.22:7400"));
    host1.run("starling status --wait 2m").ok();

    drop(peer3);
    host3.move_to(33);
    let _peer3 = host3.start("starling node");
    eventually("the stopped peer has moved", || reaches(&host1, "host3-", "192.0.2.33:7400"));
    assert_says(&host2.run("starling members ok-to-stop 192.0.2.1 --wait 2m").ok().out, "can be stopped");

    // The invitation has expired.
    drop((peer1, peer2));
    let _peer2 = host2.start(&join2);
    eventually("two peers serve", || host2.run("starling get fruit").out == "apple\n");
    eventually("two peers accept writes", || host3.run("starling set fruit pear").code == Some(0));
    assert_eq!(host2.run("starling get fruit --connect 192.0.2.33").ok().out, "pear\n");

    let peer1 = host1.start("starling node");
    assert_says(&host1.run("starling status --wait 2m").ok().out, "3 of 3 nodes up");

    let members = host1.run("starling members --json").json_lines();
    drop(peer1);
    std::fs::remove_dir_all(host1.home.path(".local/share/starling/peer")).unwrap();
    host1.run("starling node").failed(1, "starling invite --name NAME");
    let name = members[0]["node"].as_str().unwrap();
    let invitation = Invite::start(host3.command(&format!("{invite} --name {name}")));
    let peer1 = host1.start(&invitation.line);
    wait_for_log(&peer1, "rebuild complete");
    eventually("all replicas respond", || host1.run("starling get fruit --r all --latest").out == "pear\n");
}

#[test]
fn peer_remembers_its_flags_and_yields_to_other_connections() {
    let Some(network) = Network::new() else { return };
    let host = network.host(1);
    let peer = host.start("starling node --data cluster --listen 0.0.0.0:7500 --http 7481 --faults");
    wait_for_log(&peer, "now use this peer");
    host.run("starling set owner peer").ok();
    drop(peer);
    // Flags with which the peer cannot start are not remembered.
    host.run("starling node --data cluster --listen 192.0.2.99").failed(1, "not an address of this machine");
    for (flags, port) in [("", 7_500), ("--listen 0.0.0.0:7600", 7_600), ("", 7_600)] {
        let peer = host.start(&format!("starling node --data cluster {flags}"));
        wait_for_log(&peer, "now use this peer");
        eventually("the peer serves", || reaches(&host, "host1-", &format!("192.0.2.1:{port}")));
        wait_for_log(&peer, "127.0.0.1:7481");
    }
    assert!(!std::fs::read_to_string(host.home.path("cluster/peer.toml")).unwrap().contains("faults"));

    let throwaway = host.start("starling node --new --data test --listen 0.0.0.0:7700");
    wait_for_log(&throwaway, "is not this machine's default cluster");
    wait_for_log(&host.start("starling node"), "now use this peer");
    drop(throwaway);

    host.run("starling node --data plain").failed(1, "--found 1");
    let plain = host.start("starling node --data plain --found 1");
    wait_for_log(&plain, "serving");
    host.run("starling set owner plain --connect 7400").ok();
    assert!(!host.home.path("plain/peer.toml").exists());

    host.home.write(".config/starling/client.toml", b"connect = '7400'");
    let peer = host.start("starling node --data cluster");
    wait_for_log(&peer, "is not this machine's default cluster");
    assert_eq!(host.run("starling get owner").ok().out, "plain\n");
    assert_eq!(host.run("starling get owner --connect :7600").ok().out, "peer\n");
    host.home.write(".config/starling/client.toml", b"connect = '7600'");
    assert_eq!(host.run("starling get owner").ok().out, "peer\n");
}

#[test]
fn peer_of_the_development_ca_does_not_replace_its_ca_or_its_cluster_by_accident() {
    let Some(network) = Network::new() else { return };
    let host = network.host(1);
    let peer = host.start("starling node --data cluster --listen 0.0.0.0 --found 1");
    wait_for_log(&peer, "now use this peer");
    let settings = host.home.path("cluster/peer.toml");
    eventually("the peer has a cluster", || {
        std::fs::read_to_string(&settings).unwrap().contains("cluster_id")
    });
    drop(peer);
    let other = host.start("starling node --data other --found 1");
    wait_for_log(&other, "serving");
    host.run("starling set diary secret").failed(1, "belongs to another cluster");
    drop(other);

    let authority = host.home.path(".config/starling/authority");
    std::fs::remove_dir_all(&authority).unwrap();
    host.run("starling node --data cluster").failed(1, "the CA of this peer is not in");
    assert!(!authority.exists());
    std::fs::remove_file(host.home.path("cluster/ca.pem")).unwrap();
    wait_for_log(&host.start("starling node --data cluster"), "serving");

    std::fs::create_dir(host.home.path("empty")).unwrap();
    std::fs::copy(host.home.path("cluster/peer.toml"), host.home.path("empty/peer.toml")).unwrap();
    host.run("starling node --data empty").failed(1, "add --recover --seed HOST");
}

#[test]
fn first_peer_on_a_wildcard_address_has_a_cluster_of_its_own() {
    let Some(network) = Network::new() else { return };
    let (host1, host2) = (network.host(1), network.host(2));
    let _peer1 = host1.start("starling node --data cluster --listen 0.0.0.0");
    host1.run("starling status --wait 1m").ok();
    let invitation = Invite::start(host1.command("starling invite"));
    let _peer2 = host2.start(&format!("starling node --data cluster --invite {}", invitation.text()));
    assert!(!invitation.finish().ok().err.contains("new credentials"));
    host2.run("starling set fruit apple").ok();
    assert!(!host1.home.path(".config/starling/authority").exists());
}

#[test]
fn node_without_a_route_says_so() {
    let Some(network) = Network::new() else { return };
    let host = network.host(1);
    let lost = host.start("starling node --data lost --listen 0.0.0.0 --seed 198.51.100.1");
    wait_for_log(&lost, "198.51.100.1:7400: this machine has no route to it");
    let local = host.start("starling node --data local --listen 7401 --seed 192.0.2.2");
    wait_for_log(&local, "no route from the loopback address");
    for node in [lost, local] {
        wait_for_log(&node, "not serving yet");
        assert_says(node.log().lines().last().unwrap(), "no route");
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn peer_that_starts_offline_advertises_loopback_only_while_it_is_alone() {
    let Some(network) = Network::new() else { return };
    let (host1, host2) = (network.host(1), network.host(2));
    host1.go_offline();
    let peer1 = host1.start("starling node --new");
    eventually("the lone peer serves", || reaches(&host1, "host1-", "127.0.0.1:7400"));
    drop(peer1);
    host1.move_to(1);
    let _peer1 = host1.start("starling node");
    eventually("the peer has an address", || reaches(&host1, "host1-", "192.0.2.1:7400"));

    let invitation = Invite::start(host1.command("starling invite"));
    let peer2 = host2.start(&invitation.line);
    invitation.finish().ok();
    drop(peer2);
    host2.go_offline();
    let peer2 = host2.start("starling node");
    wait_for_log(&peer2, "now use this peer");
    assert!(reaches(&host2, "host2-", "192.0.2.2:7400"), "{:?}", host2.run("starling members"));
}
