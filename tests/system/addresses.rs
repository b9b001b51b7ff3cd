//! Nodes with several, unreachable or changing addresses: they connect whenever one address works, and report the
//! problem if none does. Uses real processes on loopback.

use std::net::SocketAddr;

use crate::cluster::Cluster;
use crate::program::{Node, PATIENCE, Place, eventually, free_address, is_in_own_network, runs, signal};
use futures_lite::future::block_on;
use starling::client::{Client, ConnectOptions, Level};
use starling::protocol::ring::entry::Name;
use starling::protocol::wire::client::{AdminRequest, Fault};
use starling::transport::{Authority, Credentials, Role};

fn free_address_text() -> String {
    free_address().to_string()
}

/// Starts one of a cluster's three initial members.
fn start_initial_member(place: &Place, name: &str, listen: &str, more: &[&str]) -> Node {
    let data = place.text(&format!("data-{name}-{}", listen.replace(':', "-")));
    let node = ["--data", &data, "--name", name, "--listen", listen, "--found", "3"];
    place.node(&[&node, more].concat())
}

#[track_caller]
fn wait_for_log(node: &Node, words: &str) {
    eventually(words, || node.log().contains(words));
}

/// Whether the node at this address reaches at least this many members.
fn reaches_members(place: &Place, at: &str, others: usize) -> bool {
    let members = place.run(&["members", "--json", "--connect", at]);
    members.out.matches(r#""reachable":true"#).count() >= others
}

#[test]
fn cluster_forms_when_first_advertised_addresses_are_unreachable() {
    let place = Place::new();
    let addresses = [free_address_text(), free_address_text(), free_address_text()];
    let nodes: Vec<Node> = (0..3)
        .map(|index| {
            let advertise = format!("{},{}", free_address_text(), addresses[index]);
            let name = format!("n{}", index + 1);
            start_initial_member(
                &place,
                &name,
                &addresses[index],
                &["--seed", &addresses[0], "--advertise", &advertise],
            )
        })
        .collect();
    for address in &addresses {
        eventually("every node reaches all members", || reaches_members(&place, address, 3));
    }
    for address in &addresses {
        place.run(&["put", "k", "v", "--w", "all", "--connect", address]).ok();
    }
    drop(nodes);
}

fn credentials(place: &Place) -> Credentials {
    let authority = Authority::load_or_create(&place.path("config/authority")).unwrap();
    authority.issue_client("test", Role::Admin).unwrap().credentials().unwrap()
}

/// Makes a node drop, or stop dropping, its traffic with an address. The node must have been started with
/// `--faults`.
fn set_cut(place: &Place, (name, at): (&str, &str), peer: &str, is_cut: bool) {
    let credentials = credentials(place);
    let seeds: [SocketAddr; 1] = [at.parse().unwrap()];
    let fault = Fault { cut: is_cut, ..Fault::default() };
    let request = AdminRequest::SetFault { peer: peer.parse().unwrap(), outbound: fault, inbound: fault };
    block_on(async {
        let client = Client::connect(ConnectOptions::new(seeds, credentials)).await.unwrap();
        client.admin(&Name::new(name).unwrap(), request).await.unwrap();
        client.close().await;
    });
}

fn waiting_for(place: &Place, at: &str) -> String {
    let status = place.run(&["status", "--json", "--connect", at]);
    status.json_lines().first().map_or_else(String::new, |line| line["waiting_for"].to_string())
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs loopback addresses other than 127.0.0.1")]
fn node_is_reached_at_another_address_when_the_first_is_lost() {
    if !is_in_own_network() {
        return;
    }
    let place = Place::new();
    let port = free_address().port();
    let (lost, working) = (format!("127.0.0.2:{port}"), format!("127.0.0.3:{port}"));
    let (one, two) = (free_address_text(), free_address_text());
    let seed = ["--seed", &one, "--faults"];
    let _n1 = start_initial_member(&place, "n1", &one, &seed);
    let _n2 = start_initial_member(&place, "n2", &two, &seed);
    let advertise = format!("{lost},{working}");
    let listen = format!("0.0.0.0:{port}");
    let n3 = start_initial_member(&place, "n3", &listen, &[&seed[..], &["--advertise", &advertise]].concat());
    eventually("all members are reachable", || {
        reaches_members(&place, &one, 3) && reaches_members(&place, &two, 3)
    });
    for (name, at) in [("n1", &one), ("n2", &two)] {
        set_cut(&place, (name, at), &lost, true);
        // Links that n3 dials come from this address. Drop those too, or they would keep n3 reachable.
        set_cut(&place, (name, at), &format!("127.0.0.1:{port}"), true);
    }
    signal(u64::from(n3.child.id()), "-STOP");
    eventually("n3 is reported unreachable", || {
        !reaches_members(&place, &one, 3) && !reaches_members(&place, &two, 3)
    });
    signal(u64::from(n3.child.id()), "-CONT");
    eventually("n3 is reachable again", || {
        reaches_members(&place, &one, 3) && reaches_members(&place, &two, 3)
    });
    place.run(&["put", "k", "v", "--w", "all", "--connect", &one]).ok();
}

#[test]
fn initial_members_with_the_same_name_are_reported_by_all_waiting_nodes() {
    let place = Place::new();
    let addresses = [free_address_text(), free_address_text(), free_address_text()];
    let nodes: Vec<Node> = ["n1", "n2", "n1"]
        .into_iter()
        .zip(&addresses)
        .map(|(name, listen)| start_initial_member(&place, name, listen, &["--seed", &addresses[0]]))
        .collect();
    for (node, address) in nodes.iter().zip(&addresses) {
        eventually("the node logs the duplicate name", || {
            node.log().contains("two nodes are called n1 (at 127.0.0.1:")
        });
        let waiting_for = waiting_for(&place, address);
        assert!(
            waiting_for.contains("give one of them a different --name")
                && waiting_for.contains(&addresses[2]),
            "{waiting_for}"
        );
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn initial_members_that_cannot_reach_each_other_are_reported() {
    let place = Place::new();
    let addresses = [free_address_text(), free_address_text(), free_address_text()];
    let [one, two, three] = &addresses;
    let n1 = start_initial_member(&place, "n1", one, &["--seed", two, "--faults"]);
    eventually("n1 responds", || place.run(&["status", "--connect", one]).code.is_some_and(|code| code < 2));
    set_cut(&place, ("n1", one), three, true);
    let n3 = start_initial_member(&place, "n3", three, &["--seed", two, "--faults"]);
    let n2 = start_initial_member(&place, "n2", two, &["--seed", one]);
    // If n2 has the lowest id, it can bootstrap the cluster even though the other two cannot reach each
    // other.
    let words = format!("n1 (at {one}) and n3 (at {three})");
    let is_bootstrapped = || reaches_members(&place, two, 3) && waiting_for(&place, two) == "null";
    eventually("the cluster bootstraps, or the partition is reported", || {
        is_bootstrapped()
            || [&n1, &n2, &n3].iter().all(|node| node.log().contains("nodes cannot reach each other"))
    });
    if !is_bootstrapped() {
        assert!(n2.log().contains(&words) || n2.log().contains("n3 (at"), "{}", n2.log());
    }
    set_cut(&place, ("n1", one), three, false);
    eventually("all nodes serve", || addresses.iter().all(|at| reaches_members(&place, at, 3)));
}

#[test]
fn node_and_client_ignore_an_unresolved_seed_if_they_have_others() {
    let place = Place::new();
    let (_n1, one) = place.lone_node();
    let (two, data) = (free_address_text(), place.text("two"));
    let unknown = "no-such-host.invalid:7400";
    let node = ["--data", &data, "--name", "n2", "--listen", &two, "--seed", unknown, "--seed", &one];
    let n2 = place.node(&node);
    eventually("n2 joins", || reaches_members(&place, &one, 2));
    wait_for_log(&n2, &format!("cannot resolve {unknown}"));
    drop(n2);
    // A node with data needs no seeds.
    let _n2 = place.node(&node[..8]);
    eventually("n2 reconnects", || reaches_members(&place, &one, 2));
    // A client also ignores the unresolved name.
    let both = format!("{unknown},{one}");
    let get = place.run(&["get", "k", "--connect", &both]).ok();
    assert!(get.err.contains(unknown) && get.err.contains("continuing with the other addresses"), "{get:?}");
    place.run(&["get", "k", "--connect", unknown]).failed(2, "as HOST:PORT");
}

#[test]
fn node_with_only_unresolved_seeds_does_not_bootstrap() {
    let place = Place::new();
    let (own, data) = (free_address_text(), place.text("data"));
    let seed = ["--seed", "no-such-host.invalid:7400"];
    let _node = place.node(&[&["--data", &data, "--name", "n1", "--listen", &own], &seed[..]].concat());
    eventually("the node reports its unresolved seeds", || {
        waiting_for(&place, &own).contains("seed host names have not resolved yet")
    });
}

#[test]
fn unreachable_advertised_address_is_reported() {
    let place = Place::new();
    let (own, data, nowhere) = (free_address_text(), place.text("data"), free_address_text());
    let node = place.node(&["--data", &data, "--name", "n1", "--listen", &own, "--advertise", &nowhere]);
    wait_for_log(&node, "this node appears to be unreachable");
    assert!(node.log().contains(&format!("no response from {nowhere}")), "{}", node.log());
}

#[test]
fn diallers_of_a_stopping_node_get_the_reason() {
    let place = Place::new();
    let addresses = [free_address_text(), free_address_text(), free_address_text()];
    let nodes: Vec<Node> = (1..)
        .zip(&addresses)
        .map(|(number, listen)| {
            start_initial_member(&place, &format!("n{number}"), listen, &["--seed", &addresses[0]])
        })
        .collect();
    let one = &addresses[0];
    eventually("all members are reachable", || addresses.iter().all(|at| reaches_members(&place, at, 3)));
    let options = || ConnectOptions::new([one.parse::<SocketAddr>().unwrap()], credentials(&place));
    let client = block_on(Client::connect(options().via(Name::new("n1").unwrap()))).unwrap();
    // A write that waits for the two paused nodes keeps the first node from stopping immediately. Once a
    // later request on the same connection completes, we know that the write has started.
    let pid = |node: &Node| u64::from(node.child.id());
    nodes[1..].iter().for_each(|node| signal(pid(node), "-STOP"));
    let put = client.put_blind("k", "v").w(Level::All).deadline(PATIENCE);
    let put = async_std::task::spawn(put.into_future());
    let _ = block_on(client.get("k").r(Level::One).into_future());
    signal(pid(&nodes[0]), "-TERM");
    eventually("the node tells diallers that it is stopping", || {
        let refused = block_on(Client::connect(options())).err().map(|error| error.to_string());
        refused.is_some_and(|error| error.contains("refused the connection: the node is stopping"))
    });
    nodes[1..].iter().for_each(|node| signal(pid(node), "-CONT"));
    eventually("the node exits", || !runs(pid(&nodes[0])));
    drop(put);
}

/// Runs the preStop hook of the Kubernetes manifest, with shorter times, while pods come back at new addresses.
#[test]
fn pre_stop_hook_holds_a_rollout_while_a_pod_is_down_or_advertises_a_stale_address() {
    let manifest = include_str!("../../deploy/kubernetes.yaml");
    assert!(manifest.contains("--advertise=[$(POD_IP)]:7400"));
    let hook =
        manifest.split_once("command: [/usr/local/bin/starling, ").unwrap().1.split_once(']').unwrap().0;
    let mut cluster = Cluster::found();
    let (authority, out) = (cluster.place.text("config/authority"), cluster.place.text(""));
    let issued =
        cluster.place.run(&["cert", "node", "--name", "n2", "--authority", &authority, "--out", &out]);
    let connection = format!("--connect {} --deadline 1s {}", cluster.addresses[1], issued.ok().out);
    let on_n2 = |cluster: &Cluster, command: &str| {
        cluster.place.run(&Vec::from_iter(format!("{command} {connection}").split_whitespace()))
    };
    let hook = |wait: &str| hook.replace(',', "").replace("1h", wait).replace("=5s", "=300ms");
    let verdict_is = |cluster: &Cluster, verdict: &str| {
        eventually(verdict, || {
            on_n2(cluster, "status").out.lines().last().is_some_and(|line| line.starts_with(verdict))
        });
    };
    assert_eq!(on_n2(&cluster, &hook("2m")).ok().out, "n2 can be stopped\n");
    on_n2(&cluster, "members ok-to-stop n9").failed(1, "no node of that name");
    cluster.members(&["ok-to-stop"]).failed(2, "specify the node");

    cluster.nodes.truncate(2);
    verdict_is(&cluster, "verdict: degraded - 2 of 3 nodes up; n3 is not responding");
    on_n2(&cluster, &hook("1ms")).failed(1, "n3 is not responding");

    // n3 dials its peers, so it is ready. But a restarted peer could not find it.
    let stale = std::mem::replace(&mut cluster.addresses[2], free_address_text());
    let n3 = cluster.start(2, &["--advertise", &stale]);
    eventually("n2 reaches n3", || reaches_members(&cluster.place, &cluster.addresses[1], 3));
    verdict_is(
        &cluster,
        "verdict: degraded - 3 of 3 nodes up; the state of n3 is unknown: its peers reach it",
    );
    on_n2(&cluster, &hook("1ms")).failed(1, "its peers reach it, but this client cannot");

    drop(n3);
    let _n3 = cluster.start(2, &[]);
    on_n2(&cluster, &hook("2m")).ok();
    verdict_is(&cluster, "verdict: healthy - 3 of 3 nodes up");
}

#[test]
fn client_finds_a_cluster_that_moved_to_another_address() {
    let place = Place::new();
    let (node, one) = place.lone_node();
    place.run(&["put", "k", "v", "--connect", &one]).ok();
    let seeds: [SocketAddr; 1] = [one.parse().unwrap()];
    let client = block_on(Client::connect(ConnectOptions::new(seeds, credentials(&place)))).unwrap();
    drop(node);
    let two = free_address_text();
    client.use_names([two.clone()]);
    let _moved = place.node(&["--data", &place.text("data"), "--name", "n1", "--listen", &two]);
    eventually("the client reads from the new address", || {
        block_on(client.get("k").into_future()).is_ok_and(|reading| reading.values() == ["v"])
    });
}
