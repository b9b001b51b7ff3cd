//! Peers behind home routers, in network namespaces.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::hosts::{Host, NFT, Network};
use super::machine::exit_code;
use super::{Invite, assert_says, wait_for_log};
use crate::program::{Node, Place, Ran, eventually, is_installed};

fn network() -> Option<Network> {
    Network::new().filter(|_| is_installed(&[NFT, "--version"], "apt install nftables"))
}

fn first_peer(host: &Host, name: &str) -> Node {
    let peer = host.start(&format!("starling node --new --name {name}"));
    host.run("starling status --wait 1m").ok();
    peer
}

fn join(host: &Host, inviter: &Host, name: &str) -> (Node, Ran) {
    let invite = Invite::start(inviter.command(&format!("starling invite --name {name}")));
    (host.start(&invite.line), invite.finish().ok())
}

/// Reads a key over HTTP/3 with the host's login, and returns the value or the error.
fn fetch(laptop: &Host, address: &str, folder: &str, name: &str) -> String {
    let script = format!(
        "import curl_cffi
print(curl_cffi.get('https://{address}:7400/v1/value?key=fruit', http_version='v3only', timeout=30,
    verify='.config/starling/ca.pem', cert=('{folder}/{name}.pem', '{folder}/{name}.key')).text)"
    );
    let mut command = laptop.program("python3");
    command.args(["-c", &script]);
    let ran = Place::run_command(command, "");
    ran.out + &ran.err
}

/// Sets a flag when it is dropped, so that a failed assertion also ends the load.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn cluster_of_two_homes_and_two_servers_replaces_its_first_peer_under_load() {
    let has_python = is_installed(&["python3", "-c", "import curl_cffi"], "pip install curl_cffi");
    let Some(network) = network().filter(|_| has_python) else { return };
    let [first, server, replacement, laptop] = [1, 2, 5, 6].map(|number| network.host(number));
    let [(home_a, _router_a), (home_b, _router_b)] = [3, 4].map(|number| network.home(number, false));
    let mut first_node = first_peer(&first, "first");
    let (server_node, _) = join(&server, &first, "server");
    let (_a, _) = join(&home_a, &first, "home-a");
    let (_b, invited) = join(&home_b, &server, "home-b");
    assert_says(&invited.out, "4 nodes store the data, and the cluster survives the loss of any one");
    assert_says(&server.run("starling status --wait 2m").ok().out, "4 of 4 nodes up");

    let invite = Invite::start(server.command("starling invite --client laptop"));
    laptop.run(&invite.line).ok();
    laptop.run("starling set fruit apple").ok();
    assert_eq!(fetch(&laptop, "192.0.2.2", ".config/starling", "login"), "apple\n");

    let (stops, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    let _replacement = std::thread::scope(|scope| {
        let _stop = Stop(&stops);
        let load = scope.spawn(|| {
            for number in (0..).take_while(|_| !stops.load(Ordering::SeqCst)) {
                let [writer, reader] =
                    [number, number + 1].map(|at: usize| [&server, &home_a, &home_b][at % 3]);
                writer.run(&format!("starling set key{} {number}", number % 16)).ok();
                assert_eq!(
                    reader.run(&format!("starling get key{}", number % 16)).ok().out,
                    format!("{number}\n")
                );
                rounds.fetch_add(1, Ordering::SeqCst);
            }
        });
        let load_goes_on = || {
            let wanted = rounds.load(Ordering::SeqCst) + 3;
            eventually("the load goes on", || load.is_finished() || rounds.load(Ordering::SeqCst) >= wanted);
        };
        load_goes_on();
        let removed = home_a.run("starling members remove first").ok();
        assert!(!removed.err.contains("not confirmed"), "{removed:?}");
        assert_eq!(exit_code(&mut first_node), Some(3));
        first.run("starling get fruit --connect 192.0.2.2").failed(1, "the key has been revoked");
        let former = first.home.text(".local/share/starling/peer");
        assert_says(&fetch(&laptop, "192.0.2.2", &former, "peer"), "unauthorized");
        for home in [&home_a, &home_b] {
            assert!(
                !home.run("starling access list").ok().out.lines().any(|line| line.starts_with("first "))
            );
        }
        let (node, _) = join(&replacement, &server, "replacement");
        assert_says(&replacement.run("starling status --wait 2m").ok().out, "4 of 4 nodes up");
        load_goes_on();
        node
    });

    // One ca.pem verifies every peer, also after a move. The homes need no server to reach each other.
    replacement.move_to(55);
    eventually("the certificate follows", || {
        fetch(&laptop, "192.0.2.55", ".config/starling", "login") == "apple\n"
    });
    // The other peers may not have found the new address yet, and only a home can open its link to that address.
    let refusals = ["is unreachable, so it cannot hand over", "a ring change needs 3 members to agree"];
    eventually("the moved peer leaves", || {
        let left = replacement.run("starling members leave replacement");
        !refusals.iter().any(|refusal| left.err.contains(refusal)) && left.ok().code == Some(0)
    });
    drop(server_node);
    eventually("the homes serve alone", || home_a.run("starling set fruit pear").code == Some(0));
    assert_eq!(home_b.run("starling get fruit").ok().out, "pear\n");
}

#[test]
fn missing_link_between_two_homes_is_named() {
    let Some(network) = network() else { return };
    let server = network.host(1);
    let [(home_a, _router_a), (home_b, _router_b)] = [2, 3].map(|number| network.home(number, true));
    let _server = first_peer(&server, "server");
    let ((a, _), (_b, invited)) = (join(&home_a, &server, "a"), join(&home_b, &server, "b"));
    wait_for_log(&a, "192.0.2.2:");
    let missing = "a cannot reach b, so the cluster does not survive the loss of server";
    assert_says(&invited.out, missing);
    let status = home_a.run("starling status").ok().out;
    assert_says(&status, missing);
    assert_says(&status, "degraded - 3 of 3 nodes up");
}
