//! Shutting peers out, and what a removed one can still do. Eve is the peer that is removed.

use std::process::Command;

use starling::client::Credentials;
use starling::server::access::files::load_list;
use starling::transport::{Endpoint, EndpointOptions, Protocol};

use super::machine::{Machine, accepts, exit_code};
use super::{assert_says, wait_for_log};
use crate::program::{Node, eventually, wait};

fn credentials(machine: &Machine) -> Credentials {
    Credentials::from_pem(&machine.read("ca.pem"), &machine.read("peer.pem"), &machine.read("peer.key"))
        .unwrap()
}

fn is_refused(eve: &Machine, by: &Machine) -> bool {
    let [ca, cert, key] =
        [(by, "ca.pem"), (eve, "peer.pem"), (eve, "peer.key")].map(|(machine, file)| machine.file(file));
    let line = format!("members --connect {} --ca {ca} --cert {cert} --key {key}", by.address);
    eve.run(&line).err.contains("the key has been revoked")
}

#[test]
#[ignore = "runs in .ci/full"]
fn cluster_does_everything_without_its_first_peer() {
    let ([eve, second, third], [mut n1, n2, n3]) = Machine::three();
    let (token, shop) = (eve.create_token("ci"), eve.invite_client(&["shop"]));
    shop.run("set fruit apple").ok();
    let endpoint =
        Endpoint::bind("127.0.0.1:0".parse().unwrap(), &credentials(&eve), EndpointOptions::dialling_only())
            .unwrap();
    let session = wait(endpoint.connect(second.address.parse().unwrap(), Protocol::Client)).unwrap();

    second.run("members remove n1").failed(1, "add --keep-issued or --revoke-issued");
    assert_says(&second.run("members remove n1 --dry-run").ok().out, "issued by n1: the ");
    let removed = second.run("members remove n1 --keep-issued").ok();
    assert_says(&removed.err, "starling access rotate-ca");
    assert!(!removed.err.contains("not confirmed"), "{removed:?}");
    assert!(is_refused(&eve, &second) && is_refused(&eve, &third));
    assert_says(&session.sender.close_reason().unwrap().to_string(), "revoked");
    assert!(accepts(&n2, &token));
    eventually("the client forgets Eve", || {
        assert_eq!(shop.run("get fruit").ok().out, "apple\n");
        !std::fs::read_to_string(shop.place.path("config/client.toml")).unwrap().contains(&eve.address)
    });

    // The rotation never reaches Eve, and cuts off only the clients.
    let old_ca = eve.read("ca.pem");
    third.run("access rotate-ca").ok();
    eventually("both peers have the new CA", || {
        second.read("ca.pem") != old_ca && third.read("ca.pem") != old_ca
    });
    assert_eq!(exit_code(&mut n1), Some(3));
    assert_eq!(load_list(&eve.place.path("data")).unwrap().unwrap().ca().unwrap().certificate, old_ca);
    shop.run("get fruit").failed(1, "starling access ca");
    shop.place.write("config/ca.pem", second.run("access ca").ok().out.as_bytes());
    shop.run("set fruit pear").ok();

    // Her name is free again, and the new key is not revoked with the old one.
    let fourth = Machine::new();
    let (_n4, _) = fourth.join(&third, "n1");
    second.wait_for_three();
    let new = fourth.create_token("new");
    eventually("the token spreads", || accepts(&n3, &new));
    drop(n2);
    std::fs::remove_dir_all(second.place.path("data")).unwrap();
    let _n2 = second.join(&fourth, "n2");
    second.wait_for_three();
    assert_eq!(second.run("get fruit --r all").ok().out, "pear\n");
}

#[test]
#[ignore = "runs in .ci/full"]
fn peer_leaves_from_its_own_machine_also_if_the_command_is_interrupted() {
    let ([first, second, third], [_n1, mut n2, mut n3]) = Machine::three();
    let token = third.create_token("ci");
    let left = third.run("members leave n3 --revoke-issued").ok();
    assert_says(&left.err, "can no longer read or write");
    assert_eq!(exit_code(&mut n3), Some(3));
    eventually("n3 and its token are revoked", || is_refused(&third, &first) && !accepts(&n2, &token));

    let leave = Node::spawn(first.place.command(&["members", "leave", "n2"]));
    eventually("the change begins", || n2.log().contains("leaving=\"n2\""));
    drop(leave);
    assert_eq!(exit_code(&mut n2), Some(3));
    eventually("the key is revoked", || is_refused(&second, &first));
}

#[test]
#[ignore = "runs in .ci/full"]
fn only_one_of_two_removals_succeeds_if_both_would_end_the_quorum() {
    let ([first, _second, _third], _nodes) = Machine::three();
    first.run("set fruit apple --w all").ok();
    let removals = std::thread::scope(|scope| {
        let first = &first;
        let remove = |name| scope.spawn(move || first.run(&format!("members remove {name} --keep-issued")));
        ["n2", "n3"].map(remove).map(|removal| removal.join().unwrap())
    });
    assert_eq!(removals.iter().filter(|ran| ran.out.contains("done after")).count(), 1, "{removals:?}");
    assert_eq!(first.listed().len(), 2);
    assert_eq!(first.run("get fruit --r all").ok().out, "apple\n");
}

#[test]
#[ignore = "runs in .ci/full"]
fn peer_without_a_majority_neither_shuts_out_a_peer_nor_rotates_the_ca() {
    let (([first, second, _third], [_n1, n2, n3]), waiting) = (Machine::three(), Machine::new());
    let _n4 = waiting.join_with(&first, "n4", &["--join", "manual"]);
    let ca = first.read("ca.pem");
    drop((n2, n3));
    first.run("access rotate-ca").failed(1, "needs a majority of the members: cannot reach n2, n3");
    first.run("members remove n4").failed(1, "needs 2 members to agree");
    assert!(first.read("ca.pem") == ca && !is_refused(&waiting, &first));

    let _n2 = second.start(&[]);
    eventually("the majority removes n4", || first.run("members remove n4").err.contains("can no longer"));
    assert!(is_refused(&waiting, &first) && is_refused(&waiting, &second));
    first.run("access rotate-ca").ok();
}

#[test]
fn second_peer_is_shut_out_with_or_without_data() {
    let ((first, _n1), waiting, member) = (Machine::first(), Machine::new(), Machine::new());
    first.run("set fruit apple").ok();
    let (mut n2, _) = waiting.join(&first, "n2");
    first.run("members remove n2").ok();
    assert!(is_refused(&waiting, &first));
    assert_eq!(first.member_ids().len(), 1);
    assert_eq!(exit_code(&mut n2), Some(3));
    assert_says(&n2.log(), "its key has been revoked");

    let _n3 = member.join(&first, "n3");
    first.run("members add n3").ok();
    member.run("members remove n3 --data-lost --yes").failed(1, "run this on a peer that stays");
    first.run("members remove n3").failed(1, "members remove n3 --data-lost");
    first.run("members remove n3 --data-lost --yes").ok();
    assert!(is_refused(&member, &first));
    assert_eq!(first.run("get fruit").ok().out, "apple\n");
}

#[test]
#[ignore = "runs in .ci/full"]
fn peer_that_slept_trusts_eve_only_until_it_reaches_another_peer() {
    let (([first, second, eve], [n1, n2, n3]), sleeper) = (Machine::three(), Machine::new());
    let (n4, _) = sleeper.join_with(&first, "n4", &["--join", "manual"]);
    let earlier = first.create_token("earlier");
    eventually("the token spreads", || accepts(&n3, &earlier) && accepts(&n4, &earlier));
    drop((n3, n4));
    let removed = first.run("members remove n3").ok();
    assert_says(&removed.err, "not confirmed by n4");
    let verdict = "degraded - 2 of 2 nodes up; the latest revocation is not confirmed by n4";
    eventually(verdict, || first.run("status").ok().out.contains(verdict));

    // This is the documented limit. The two sides are also a partition, in which each edits its own list.
    drop((n1, n2));
    let (n3, n4) = (eve.start(&[]), sleeper.start(&[]));
    eventually("Eve has a link", || {
        eve.run("members --json").out.matches(r#""reachable":true"#).count() == 2
    });
    let later = eve.create_token("later");
    eve.run("token revoke earlier").ok();
    assert!(accepts(&n4, &later) && !is_refused(&eve, &sleeper));
    let (accomplice, invite) = (Machine::new(), eve.invite(&["--name", "n5"]));
    let mut n5 = accomplice.start(&["--invite", &invite.text()]);
    wait_for_log(&n5, "serving");
    let indirect = accomplice.create_token("indirect");
    // She also tries to displace the first peer's key.
    let (impostor, invite) = (Machine::new(), eve.invite(&["--name", "n1"]));
    let mut posing = impostor.start(&["--invite", &invite.text()]);
    assert_eq!(exit_code(&mut posing), Some(1));
    assert_says(&posing.log(), "cannot be recovered");

    let (n1, _n2) = (first.start(&[]), second.start(&[]));
    eventually("the sleeper is informed", || is_refused(&eve, &sleeper) && is_refused(&accomplice, &sleeper));
    // The two still accept each other, so neither exits while the other runs.
    drop(n3);
    assert_eq!(exit_code(&mut n5), Some(3));
    assert!([later, indirect, earlier].iter().all(|token| !accepts(&n1, token) && !accepts(&n4, token)));
    assert_eq!(first.listed(), ["n1", "n2", "n4"]);
    assert_says(&first.run("status --wait 2m").ok().out, "2 of 2 nodes up");
    assert!(!first.run("status").ok().out.contains("not confirmed"));
}

#[test]
fn eve_can_pose_as_a_peer_to_a_client_until_the_ca_is_rotated() {
    let ((first, _n1), eve) = (Machine::first(), Machine::new());
    let (n2, _) = eve.join(&first, "n2");
    let shop = first.invite_client(&["shop"]);
    drop(n2);
    first.run("members remove n2").ok();
    let address = crate::program::unreserved_address();
    let _posing = Endpoint::bind(address, &credentials(&eve), EndpointOptions::default()).unwrap();
    // Her endpoint accepts only certificates of the CA, so the refusal comes from her side while the client trusts her.
    let is_distrusted = || shop.run(&format!("get k --connect {address}")).err.contains("cannot be trusted");
    assert!(!is_distrusted());
    first.run("access rotate-ca").ok();
    assert_ne!(first.read("ca.pem"), eve.read("ca.pem"), "the command returns once the new CA is saved");
    shop.place.write("config/ca.pem", first.run("access ca").ok().out.as_bytes());
    assert!(is_distrusted());

    // The CA certifies no web site.
    let shown = Command::new("openssl")
        .args(["x509", "-noout", "-text", "-in", &eve.file("ca.pem")])
        .output()
        .unwrap();
    assert_says(&String::from_utf8_lossy(&shown.stdout), "DNS:starling.internal");
}

#[test]
fn revocation_survives_a_crash_and_an_old_copy_of_a_list() {
    let ((first, n1), second) = (Machine::first(), Machine::new());
    let (n2, _) = second.join(&first, "n2");
    let token = first.create_token("ci");
    eventually("the token spreads", || accepts(&n2, &token));
    let old_list = second.read("access.toml");
    first.run("token revoke ci").ok();
    drop((n1, n2));
    second.place.write("data/access.toml", old_list.as_bytes());
    // With only old lists, the revocation is undone, as documented.
    let n2 = second.start(&[]);
    wait_for_log(&n2, "started");
    assert!(accepts(&n2, &token));
    let n1 = first.start(&[]);
    assert!(!accepts(&n1, &token));
    eventually("the old list is merged", || !accepts(&n2, &token));
    assert!(!accepts(&n1, &token));
}
