//! A peer serves HTTPS over TCP at the number of its UDP port.

use std::net::{TcpListener, TcpStream};

use super::hosts::Network;
use super::machine::Machine;
use super::{assert_says, wait_for_log};
use crate::program::{Place, is_installed};

#[test]
fn example_of_token_create_works_with_curl_and_metrics_need_a_token() {
    let Some(network) = Network::new().filter(|_| is_installed(&["curl", "--version"], "apt install curl"))
    else {
        return;
    };
    let (peer, app) = (network.host(1), network.host(2));
    let _node = peer.start("starling node --new");
    peer.run("starling status --wait 1m").ok();
    peer.run("starling set shop/fruit apple").ok();
    let created = peer.run("starling token create app --role reader --prefix shop/").ok();
    let token = created.out.strip_suffix('\n').unwrap();
    assert!(!token.contains(char::is_whitespace) && !created.err.contains(token), "{created:?}");

    assert_says(&created.err, "starling access ca > ca.pem");
    app.home.write("ca.pem", peer.run("starling access ca").ok().out.as_bytes());
    let shell = |line: &str| {
        let mut command = app.program("sh");
        command.args(["-c", line]).env("TOKEN", token);
        Place::run_command(command, "").ok().out
    };
    assert_says(&shell(created.err.lines().last().unwrap()), "shop/fruit");
    let metrics = "curl --cacert ca.pem https://192.0.2.1:7400/metrics";
    assert_says(&shell(metrics), "unauthorized");
    assert_says(&shell(&format!("{metrics} --oauth2-bearer $TOKEN")), "starling_keys");
}

#[test]
fn peer_runs_without_its_tcp_port_if_that_is_taken_or_http3_is_off() {
    let machine = Machine::new();
    let taken = TcpListener::bind(&machine.address);
    let node = machine.start(&["--new"]);
    wait_for_log(&node, "serving no HTTPS over TCP");
    machine.run("status --wait 1m").ok();
    assert_says(&machine.run("token create app").ok().err, "--https");
    drop(node);

    // Unless another process has the port.
    if taken.map(drop).is_ok() {
        let node = machine.start(&["--config", &machine.place.write("off.toml", b"http.http3 = false")]);
        wait_for_log(&node, "now use this peer");
        assert!(TcpStream::connect(&machine.address).is_err());
    }
}
