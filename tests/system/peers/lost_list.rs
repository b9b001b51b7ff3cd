//! Peers that have lost their access list or their key.

use std::fs;

use super::machine::{Machine, accepts};
use super::wait_for_log;
use crate::program::eventually;

#[test]
#[ignore = "runs in .ci/full"]
fn only_a_lone_peer_replaces_its_lost_access_list() {
    let (machine, mut node) = Machine::first();
    machine.run("set fruit apple").ok();
    for (file, rest) in [("access.toml", None), ("access.toml", Some("corrupt")), ("peer.key", None)] {
        let token = machine.create_token("app");
        drop(node);
        rest.map_or_else(|| fs::remove_file(machine.file(file)), |rest| fs::write(machine.file(file), rest))
            .unwrap();
        machine.fail_to_start(&[]).failed(1, "start it once with --recover");
        node = machine.start(&["--recover"]);
        wait_for_log(&node, "now use this peer");
        eventually("the peer serves its data", || machine.run("get fruit").out == "apple\n");
        assert!(!accepts(&node, &token) && machine.listed() == ["n1"]);
    }

    let second = Machine::new();
    let _n2 = second.join(&machine, "n2");
    eventually("n1 remembers n2", || machine.read("peer.toml").contains(&second.address));
    drop(node);
    fs::remove_file(machine.file("access.toml")).unwrap();
    machine.fail_to_start(&["--recover"]).failed(1, "starling invite --name n1");
}
