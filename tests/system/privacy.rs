//! What the other users of the machine can read under the usual umask, and which commands create private keys.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use starling::client::Authority;
use starling::node::{Node, Options};

use crate::deployment::{Cluster, Http};
use crate::lab::{TestLab, poll};
use crate::program::{PATIENCE, Place, Process, free_address, wait};

fn is_private(path: &Path) -> bool {
    fs::metadata(path).map_or(true, |metadata| metadata.permissions().mode() & 0o077 == 0)
}

/// A path and everything below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(path).into_iter().flatten().flat_map(|entry| tree(&entry.unwrap().path()));
    children.chain([path.to_owned()]).collect()
}

#[track_caller]
fn assert_private(paths: impl IntoIterator<Item = PathBuf>) {
    let (private, open): (Vec<_>, Vec<_>) = paths.into_iter().partition(|path| is_private(path));
    assert!(open.is_empty() && !private.is_empty(), "{open:#?}");
}

#[test]
fn data_directory_and_saved_value_are_private() {
    let place = Place::new();
    let (node, address) = place.lone_node();
    place.run(&["set", "password", "hunter2", "--connect", &address]).ok();
    place.run(&["get", "password", "--file", &place.text("value"), "--connect", &address]).ok();
    assert_private(["data", "value"].iter().flat_map(|name| tree(&place.path(name))));

    drop(node);
    let folders = ["data", "data/log", "data/store"].map(|name| place.path(name));
    folders.iter().for_each(|path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap());
    let _node = place.lone_node();
    assert_private(folders);
}

#[test]
fn lab_is_private_but_its_command_keeps_the_umask() {
    let lab = TestLab::start(1);
    lab.run(&["set", "password", "hunter2"]).ok();
    lab.command("backup n1").ok();
    assert_private(tree(&lab.dir()));

    let place = Place::new();
    let umask = Command::new("/bin/sh").args(["-c", "umask"]).output().unwrap().stdout;
    let ran = place.run(&["lab", "--nodes", "1", "--dir", &place.text("lab"), "--exec", "umask"]).ok();
    assert_eq!(ran.out.as_bytes(), umask);
    assert_private(tree(&place.path("lab")));
}

#[test]
fn embedded_node_keeps_its_data_private_without_a_umask() {
    let place = Place::new();
    let credentials =
        Authority::create("test").unwrap().issue_node("c", "n1").unwrap().credentials().unwrap();
    let options = Options::new(place.path("data")).listen("127.0.0.1:0").credentials(credentials);
    let node = wait(Node::start(options)).unwrap();
    wait(node.ready(PATIENCE)).unwrap();
    wait(wait(node.client()).unwrap().set("password", "hunter2").deadline(PATIENCE)).unwrap();
    wait(node.stop()).unwrap();
    let has_value =
        |path: &PathBuf| fs::read(path).is_ok_and(|bytes| bytes.windows(7).any(|part| part == b"hunter2"));
    assert_private(tree(&place.path("data")).into_iter().filter(has_value));
    assert_private(["", "log", "store", "store-index"].map(|name| place.path("data").join(name)));
}

#[test]
fn only_a_node_creates_the_ca_and_status_waits_for_it() {
    let (place, address) = (Place::new(), free_address().to_string());
    let mut waiting = place.command(&["status", "--wait", "2m", "--connect", &address]);
    let mut waiting = Process(waiting.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    for command in [&["get", "k"][..], &["set", "k", "v"], &["status"], &["status", "--wait", "500ms"]] {
        place.run(&[command, &["--connect", &address]].concat()).failed(1, "there is no development CA");
    }
    assert!(!place.path("config").exists());
    let _node = place.node(&["--data", &place.text("data"), "--listen", &address]);
    assert!(waiting.0.wait().unwrap().success());
}

#[test]
fn metrics_port_of_a_node_serves_no_keys_even_with_a_token() {
    let cluster = Cluster::start(1, "[http]\nlisten_metrics = '127.0.0.1:0'\npublic_metrics = false");
    let url = poll("the node logs the port", || {
        let log = cluster.nodes[0].log();
        Some(log.split_once("probes and metrics")?.1.split('"').nth(1)?.to_owned())
    });
    let (anonymous, writer) = (Http { url: url.clone(), token: None }, Http { url, ..cluster.http(0) });
    cluster.http(0).send("PUT /v1/keys/k", &[], "v").is(200, "committed");
    for (path, part) in [("/metrics", "starling_requests_total"), ("/health", "alive"), ("/ready", "ready")] {
        anonymous.get(path).is(200, part);
    }
    for line in ["GET /v1/keys/k", "DELETE /v1/keys/k", "GET /v1/status", "POST /v1/batch"] {
        writer.send(line, &[], "").is(404, "serves only");
    }
}
