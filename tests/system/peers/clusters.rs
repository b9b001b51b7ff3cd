//! Which cluster a command reaches on a machine that has several, and clients whose cluster has given way to another.

use std::fs;
use std::process::Command;
use std::time::Duration;

use starling::client::{Authority, Client, ConnectOptions, Role};

use super::machine::Machine;
use super::{assert_says, wait_for_log};
use crate::lab::TestLab;
use crate::program::{Node, Place, eventually, wait};

/// A machine whose peer has started the cluster `name`, and has stored that name as the key `owner`.
fn owner_of(name: &str) -> (Machine, Node) {
    let machine = Machine::new();
    let node = machine.start(&["--new", "--name", "n1", "--cluster", name]);
    wait_for_log(&node, "now use this peer");
    machine.run(&format!("set owner {name} --deadline 1m")).ok();
    (machine, node)
}

/// Starts another peer on this machine, with the line that `invite` printed.
fn join(machine: &Machine, inviter: &Machine, data: &str) -> Node {
    let invite = inviter.invite(&[]);
    let mut command = machine.paste(&invite.line);
    command.args(["--data", &machine.place.text(data), "--listen", "127.0.0.1:0"]);
    let node = Node::spawn(command);
    invite.finish().ok();
    node
}

fn owner(machine: &Machine, flags: &str) -> String {
    machine.run(&format!("get owner --deadline 1m {flags}")).ok().out.trim().to_owned()
}

fn owner_by_library(machine: &Machine) -> Result<String, String> {
    let options = wait(ConnectOptions::from_login_in(&machine.place.path("config")));
    let client = wait(Client::connect(options.map_err(|error| error.to_string())?)).unwrap();
    Ok(String::from_utf8_lossy(&wait(client.get("owner")).unwrap().values()[0]).into_owned())
}

#[test]
fn default_cluster_changes_only_when_the_user_switches() {
    let ((home, own), (friend, _friend), (shop, _shop)) =
        (owner_of("home"), owner_of("friend"), owner_of("shop"));
    let guest = join(&home, &friend, "shared");
    wait_for_log(&guest, "switch with `starling cluster use friend`");
    let invite = shop.invite(&["--client", "laptop"]);
    assert_says(&Place::run_command(home.paste(&invite.line), "").ok().out, "`starling cluster use shop`");
    let owners = ["", "--cluster friend", "--cluster shop"].map(|flags| owner(&home, flags));
    assert_eq!(owners, ["home", "friend", "shop"]);
    assert_eq!(owner_by_library(&home).unwrap(), "home");
    assert_eq!(home.run("cluster list").ok().out.lines().count(), 4);
    home.run("get owner --cluster typo").failed(1, "home, friend, shop");

    let with = |variables: &[(&str, &str)], flags: &[&str]| {
        let mut command = home.place.command(&[&["get", "owner"], flags].concat());
        command.envs(variables.iter().copied());
        Place::run_command(command, "")
    };
    let (named, lab) = (("STARLING_CLUSTER", "shop"), ("STARLING_LAB", "none"));
    assert_eq!(with(&[named], &[]).ok().out, "shop\n");
    assert_eq!(with(&[named, lab], &["--cluster", "friend"]).ok().out, "friend\n");
    with(&[named, lab], &[]).failed(2, "cannot be combined");

    home.run("cluster forget home").failed(1, "stop it first");
    drop(own);
    fs::remove_dir_all(home.place.path("data")).unwrap();
    home.run("set diary secret").failed(1, "default cluster home is gone").failed(1, "friend, shop");
    assert_says(&owner_by_library(&home).unwrap_err(), "friend, shop");

    home.run("cluster forget home").ok();
    home.run("cluster use shop").ok();
    assert_eq!([owner(&home, ""), owner_by_library(&home).unwrap()], ["shop"; 2]);
    home.run("logout").ok();
    assert!(!home.place.path("config/logins/shop").exists());
    home.run("set diary secret").failed(1, "`starling cluster use friend`");
}

#[test]
fn client_that_becomes_a_peer_administers_with_the_peers_key() {
    let (first, _n1) = owner_of("home");
    let laptop = first.invite_client(&["laptop", "--role", "reader"]);
    let n2 = join(&laptop, &first, "data");
    wait_for_log(&n2, "until you run `starling logout`");
    laptop.run("invite --port 0 --ttl 1s").failed(1, "expired unused");
    laptop.run("set owner laptop").failed(1, "role is reader");
    laptop.run("access revoke laptop").ok();
    laptop.run("get owner").failed(1, "`starling logout home`");
    laptop.run("logout").ok();
    laptop.run("set owner laptop").ok();
}

#[test]
fn upgrade_keeps_the_login_or_the_peer_that_0_7_0_used() {
    let (friend, _friend) = owner_of("friend");
    for has_login in [false, true] {
        let machine = Machine::new();
        let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/labs/peer-format-14.tar.gz");
        assert!(
            Command::new("tar")
                .args(["-xzf", archive, "-C", &machine.place.text("")])
                .status()
                .unwrap()
                .success()
        );
        if has_login {
            fs::rename(machine.place.path("shop"), machine.place.path("config")).unwrap();
            let login = fs::read_to_string(machine.place.path("config/client.toml")).unwrap();
            machine
                .place
                .write("config/client.toml", login.replace("127.0.0.1:7400", &machine.address).as_bytes());
        }
        fs::create_dir_all(machine.place.path("config")).unwrap();
        std::os::unix::fs::symlink(machine.place.path("data"), machine.place.path("config/peer")).unwrap();

        wait_for_log(&join(&machine, &friend, "shared"), "is not this machine's default cluster");
        let node = machine.place.node(&["--listen", &machine.address]);
        wait_for_log(&node, "now use this peer");
        assert_eq!(machine.run("get shop/fruit --deadline 1m").ok().out, "apple\n");
        assert_eq!(machine.run("set other 1").err.contains("limited to keys"), has_login);
        assert_eq!(machine.listed(), ["first", "shop", "kept"]);
    }
}

/// Starts a cluster of one node, which has the same name, certificate and address as any earlier one there.
fn plain_node(place: &Place, data: &str, address: &str) -> Node {
    let node =
        place.node(&["--data", &place.text(data), "--name", "n1", "--listen", address, "--found", "1"]);
    wait_for_log(&node, "serving");
    node
}

#[test]
fn stopped_lab_is_not_confused_with_a_cluster_on_its_port() {
    let lab = TestLab::start(1);
    let address = lab.options().seeds[0].to_string();
    lab.command("kill n1").ok();
    let _other = plain_node(&lab.place, "other", &address);
    lab.place.run(&["set", "diary", "monday", "--connect", &address]).ok();
    lab.run(&["delete", "--all", "--yes"]).failed(1, "belongs to another cluster: starling, not lab-");
    assert_eq!(lab.place.run(&["get", "diary", "--connect", &address]).ok().out, "monday\n");
}

#[test]
fn client_reconnects_only_to_its_own_cluster() {
    let Machine { place, address } = Machine::new();
    let own = plain_node(&place, "own", &address);
    let issued =
        Authority::load(&place.path("config/authority")).unwrap().issue_client("app", Role::Writer).unwrap();
    let options = ConnectOptions::new([address.parse().unwrap()], issued.credentials().unwrap());
    let client = wait(Client::connect(options)).unwrap();
    drop(own);

    let other = plain_node(&place, "other", &address);
    eventually("the client is refused", || {
        let written = wait(client.put_blind("diary", "secret").deadline(Duration::from_secs(2)));
        written.unwrap_err().to_string().contains("belongs to another cluster")
    });
    assert_eq!(place.run(&["list", "--connect", &address]).ok().out, "");
    drop(other);

    let _own = plain_node(&place, "own", &address);
    eventually("the client is back", || wait(client.set("diary", "secret")).is_ok());
}
