//! The access list: clients, tokens, certificates, and what a peer does without its list.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use starling::client::{Client, ConnectOptions, Identity, Issued, Role, Scope};
use starling::server::access::files::load_list;
use starling::transport::authority::cluster_ca::generate_key;
use starling::transport::{Endpoint, EndpointOptions, Protocol};

use super::machine::{Machine, accepts, address_of, http};
use super::{assert_says, wait_for_log};
use crate::program::{Node, eventually, wait};

#[test]
fn client_logs_in_and_gets_only_what_the_list_says() {
    let (peer, _n1) = Machine::first();
    peer.run("set shop/a 1").ok();
    let shop = peer.invite_client(&["shop", "--role", "reader", "--prefix", "shop/"]);
    assert_eq!(shop.run("get shop/a").ok().out, "1\n");
    shop.run("get other").failed(1, "limited to keys");
    eventually("the cluster is healthy", || shop.run("status").ok().out.contains("healthy"));
    assert_eq!(
        fs::metadata(shop.place.path("config/login.key")).unwrap().permissions().mode() & 0o777,
        0o600
    );
    assert_eq!(shop.listed(), ["n1"], "only admins see clients and tokens");
    peer.run("invite --client shop").failed(1, "the name shop is taken");
    peer.run("invite --role reader").failed(2, "--client");

    // A program uses the same login. Its certificate may say anything.
    let folder = shop.place.path("config");
    let client = wait(Client::connect(wait(ConnectOptions::from_login_in(&folder)).unwrap())).unwrap();
    assert_eq!(wait(client.get("shop/a")).unwrap().values(), ["1"]);
    let [ca, key] = ["ca.pem", "login.key"].map(|file| fs::read_to_string(folder.join(file)).unwrap());
    let admin =
        Issued::self_signed(ca, key, &Identity::client(Role::Admin, "root").unwrap(), &Scope::default())
            .unwrap();
    let by_name = [peer.address.replace("127.0.0.1", "localhost")];
    let posing =
        wait(Client::connect(wait(ConnectOptions::resolve(by_name, admin.credentials().unwrap())).unwrap()))
            .unwrap();
    assert_says(&wait(posing.put_blind("shop/a", "2")).unwrap_err().to_string(), "role is reader");
    assert_says(&wait(posing.get("other")).unwrap_err().to_string(), "limited to keys");

    let operator = peer.invite_client(&["ops", "--role", "admin"]);
    assert_eq!(operator.listed(), ["n1", "ops", "shop"]);
    for line in ["token create ci", "access revoke shop", "access rotate-ca", "invite --port 0"] {
        operator.run(line).failed(1, "run this on a peer's machine");
    }
    let again = peer.invite(&["--client", "again"]);
    Machine::new().fail_to_start(&["--invite", &again.text()]).failed(1, "the invitation is for a client");
    shop.run(&format!("login {}", again.text())).failed(1, "add --replace");
    shop.run("login").failed(2, "no invitation");

    assert_says(&peer.run("access revoke shop").ok().out, "revoked the client shop");
    assert!(wait(client.get("shop/a").deadline(std::time::Duration::from_secs(1))).is_err());
    shop.run("get shop/a").failed(1, "the key has been revoked");
    peer.run("access revoke shop").failed(1, "has no peer, client or token named");
    peer.run("access revoke n1").failed(1, "members leave n1");
    shop.place.run_with(&["login", "-", "--replace"], &again.line).ok();
    shop.run("set other 1").ok();
}

#[test]
fn token_is_created_and_revoked_on_different_peers() {
    let ((first, n1), second) = (Machine::first(), Machine::new());
    let (n2, _) = second.join_with(&first, "n2", &["--redis", "127.0.0.1:0"]);
    let (token, brief) = (first.create_token("ci --prefix ci/"), first.create_token("brief --ttl 1s"));
    first.run("token create ci").failed(1, "the name ci is taken");
    eventually("the token spreads", || accepts(&n2, &token));
    http(&n2, &token).send("PUT /v1/keys/ci/a", &[], "1").is(200, "committed");
    http(&n1, &token).get("/v1/keys/other").is(403, "limited to keys");
    assert_says(&second.run("token list").ok().out, "ci/");
    assert!(!second.read("access.toml").contains(&token));

    let mut redis = BufReader::new(TcpStream::connect(address_of(&n2, "redis")).unwrap());
    let mut send = |line: &str| {
        let mut reply = String::new();
        let _ = redis
            .get_mut()
            .write_all(format!("{line}\r\n").as_bytes())
            .and_then(|()| redis.read_line(&mut reply));
        reply
    };
    assert_eq!([send(&format!("AUTH {token}")), send("SET ci/b 2")], ["+OK\r\n"; 2]);
    assert_eq!(second.run("token revoke ci").ok().err, "");
    assert!(!accepts(&n1, &token) && !accepts(&n2, &token));
    assert_ne!(send("SET ci/b 3"), "+OK\r\n");
    eventually("the other token expires", || !accepts(&n1, &brief));
    eventually("it leaves both lists", || {
        [&first, &second].iter().all(|peer| !peer.read("access.toml").contains("brief"))
    });
    second.create_token("brief --ttl 1h");
}

#[test]
fn certificate_from_the_clusters_ca_grants_nothing() {
    let ((first, n1), second) = (Machine::first(), Machine::new());
    drop(second.join(&first, "n2"));
    let list = load_list(&first.place.path("data")).unwrap().unwrap();
    let identities = [Identity::node(&list.cluster, "n2"), Identity::client(Role::Admin, "root")];
    let [node, admin] = identities.map(|identity| {
        Issued::by_peer(list.ca().unwrap(), generate_key().unwrap(), &identity.unwrap(), &[])
            .unwrap()
            .credentials()
            .unwrap()
    });
    for (credentials, protocol) in
        [(&node, Protocol::Peer), (&node, Protocol::Client), (&admin, Protocol::Client)]
    {
        let endpoint =
            Endpoint::bind("127.0.0.1:0".parse().unwrap(), credentials, EndpointOptions::dialling_only())
                .unwrap();
        let refused = wait(endpoint.connect(first.address.parse().unwrap(), protocol)).unwrap_err();
        assert_says(&refused.to_string(), "not in the cluster's access list");
    }

    // The first peer dials its old member at an address that another key now has.
    let own = crate::program::unreserved_address();
    let impostor = Endpoint::bind(own, &node, EndpointOptions::default()).unwrap();
    drop(n1);
    let n1 = first.start(&["--seed", &own.to_string()]);
    wait_for_log(&n1, "its key is not in this peer's access list");
    assert!(wait(futures_lite::future::poll_once(impostor.accept())).is_none());
}

#[test]
fn peer_does_not_start_without_its_list() {
    let ((first, _n1), second) = (Machine::first(), Machine::new());
    drop(second.join(&first, "n2"));
    let list = second.read("access.toml");
    assert_eq!(fs::metadata(second.file("access.toml")).unwrap().permissions().mode() & 0o777, 0o600);
    second.place.write("data/access.toml", list.replacen("n1", "n7", 1).as_bytes());
    let refused = second.fail_to_start(&[]).failed(1, "access.toml is corrupt");
    assert!(!refused.err.contains("PRIVATE"));
    fs::remove_file(second.file("access.toml")).unwrap();
    second.fail_to_start(&[]).failed(1, "starling invite --name n2");
    fs::remove_file(second.file("peer.toml")).unwrap();
    second.fail_to_start(&[]).failed(1, "access list");
    let _n2 = second.join(&first, "n2");
    second.run("set fruit apple").ok();
}

#[test]
fn only_member_keeps_what_it_issued_when_its_key_is_replaced() {
    let ((first, n1), second) = (Machine::first(), Machine::new());
    let (n2, _) = second.join(&first, "n2");
    let token = first.create_token("ci");
    eventually("the token spreads", || accepts(&n2, &token));
    drop(n1);
    fs::remove_file(first.file("access.toml")).unwrap();
    let (n1, _) = first.join(&second, "n1");
    eventually("the old key is revoked", || second.listed() == ["n1", "n2", "ci"]);
    assert!(accepts(&n1, &token) && accepts(&n2, &token));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn peer_rejoins_with_any_clock_and_renews_its_certificate() {
    let ([first, second, _third], [_n1, n2, _n3]) = Machine::three();
    drop(n2);
    let (library, offset) = (second.place.preload_library("wrong_clock"), second.place.path("days"));
    let is_trusted = || {
        first
            .run(&format!("get fruit --connect {}", second.address))
            .err
            .lines()
            .all(|line| !line.contains("trusted"))
    };
    for days in ["-200", "200"] {
        symlink(days, &offset).unwrap();
        let mut command = second.node(&[]);
        command.env("LD_PRELOAD", &library).env("CLOCK_FILE", &offset);
        let _n2 = Node::spawn(command);
        eventually("the peers reach it, although its certificate is not valid for them", || {
            first.run("members --json").out.matches(r#""reachable":true"#).count() == 3 && !is_trusted()
        });
        fs::remove_file(&offset).unwrap();
        eventually("the certificate is renewed", is_trusted);
    }
}

#[test]
fn restart_never_bootstraps_by_accident() {
    let machine = Machine::new();
    machine.run("node").failed(1, "use --new to start a cluster");
    let peer = machine.place.node(&["--new", "--listen", &machine.address]);
    machine.run("status --wait 1m").ok();
    machine.run("set fruit apple").ok();
    drop(peer);

    let mut elsewhere = machine.place.command(&["node", "--data", "cluster"]);
    elsewhere.current_dir(machine.place.path(""));
    crate::program::Place::run_command(elsewhere, "").failed(1, "To start that peer, leave out --data");
    assert!(!machine.place.path("cluster").exists());
    for flags in [&[][..], &["--new"]] {
        let _peer = machine.place.node(flags);
        machine.run("status --wait 1m").ok();
        assert_eq!(machine.run("get fruit").ok().out, "apple\n");
    }

    fs::remove_dir_all(machine.place.path("config/data")).unwrap();
    machine.run("node").failed(1, "If its disk is not mounted");
    assert!(!machine.place.path("config/data").exists());
}

/// See `tests/golden/labs/README.md`.
#[test]
fn peer_of_format_14_opens_whole() {
    let machine = Machine::new();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/labs/peer-format-14.tar.gz");
    assert!(
        Command::new("tar")
            .args(["-xzf", archive, "-C", &machine.place.text("")])
            .status()
            .unwrap()
            .success()
    );
    let node = machine.start(&[]);
    wait_for_log(&node, "now use this peer");
    assert_eq!(machine.run("get shop/fruit --deadline 1m").ok().out, "apple\n");
    assert_eq!(machine.listed(), ["first", "shop", "kept"]);
    let token = |name| fs::read_to_string(machine.place.path(name)).unwrap().trim().to_owned();
    assert!(accepts(&node, &token("kept.token")) && !accepts(&node, &token("revoked.token")));
    let files = ["ca.pem", "login.pem", "login.key"].map(|file| machine.place.text(&format!("shop/{file}")));
    let as_shop =
        format!("--connect {} --ca {} --cert {} --key {}", machine.address, files[0], files[1], files[2]);
    assert_eq!(machine.run(&format!("get shop/fruit {as_shop}")).ok().out, "apple\n");
    machine.run(&format!("get other {as_shop}")).failed(1, "limited to keys");
}
