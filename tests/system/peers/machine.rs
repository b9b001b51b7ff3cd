//! A machine for tests on loopback: a configuration directory and a port.

use std::fs;
use std::process::Command;

use super::{Invite, assert_says, wait_for_log};
use crate::deployment::Http;
use crate::program::{Node, Place, Ran, eventually, free_address};

pub(super) struct Machine {
    pub(super) place: Place,
    pub(super) address: String,
}

impl Machine {
    pub(super) fn new() -> Machine {
        Machine { place: Place::new(), address: free_address().to_string() }
    }

    /// A machine whose peer n1 has started a cluster.
    pub(super) fn first() -> (Machine, Node) {
        let machine = Machine::new();
        let node = machine.start(&["--new", "--name", "n1"]);
        wait_for_log(&node, "serving");
        wait_for_log(&node, "now use this peer");
        (machine, node)
    }

    /// Peers n1, n2 and n3, which all store data.
    pub(super) fn three() -> ([Machine; 3], [Node; 3]) {
        let ((first, n1), second, third) = (Machine::first(), Machine::new(), Machine::new());
        let (n2, n3) = (second.join(&first, "n2").0, third.join(&second, "n3").0);
        first.wait_for_three();
        ([first, second, third], [n1, n2, n3])
    }

    pub(super) fn run(&self, line: &str) -> Ran {
        self.place.run(&Vec::from_iter(line.split_whitespace()))
    }

    /// The command for a line that `invite` printed.
    pub(super) fn paste(&self, line: &str) -> Command {
        super::with_line(self.place.command(&[]), line)
    }

    pub(super) fn invite(&self, flags: &[&str]) -> Invite {
        Invite::start(self.place.command(&[&["invite", "--port", "0"], flags].concat()))
    }

    /// The command for a node that also serves HTTP.
    pub(super) fn node(&self, flags: &[&str]) -> Command {
        let always =
            ["node", "--data", &self.place.text("data"), "--listen", &self.address, "--http", "127.0.0.1:0"];
        self.place.command(&[&always, flags].concat())
    }

    pub(super) fn start(&self, flags: &[&str]) -> Node {
        Node::spawn(self.node(flags))
    }

    pub(super) fn fail_to_start(&self, flags: &[&str]) -> Ran {
        Place::run_command(self.node(flags), "")
    }

    /// Joins with an invitation for this name, and returns what the inviter printed too.
    pub(super) fn join(&self, inviter: &Machine, name: &str) -> (Node, Ran) {
        self.join_with(inviter, name, &[])
    }

    pub(super) fn join_with(&self, inviter: &Machine, name: &str, flags: &[&str]) -> (Node, Ran) {
        let invite = inviter.invite(&["--name", name]);
        let node = self.start(&[&["--invite", &invite.text()], flags].concat());
        wait_for_log(&node, "serving");
        (node, invite.finish().ok())
    }

    /// A new machine that has logged in as this client.
    pub(super) fn invite_client(&self, flags: &[&str]) -> Machine {
        let (client, invite) = (Machine::new(), self.invite(&[&["--client"], flags].concat()));
        assert_says(&Place::run_command(client.paste(&invite.line), "").ok().out, "logged in as client");
        assert_says(&invite.finish().ok().out, "has logged in");
        client
    }

    pub(super) fn create_token(&self, words: &str) -> String {
        self.run(&format!("token create {words}")).ok().out.trim().to_owned()
    }

    pub(super) fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.place.path("data")).into_iter().flatten();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name != "lock").collect()
    }

    /// The path of a file in the data directory.
    pub(super) fn file(&self, name: &str) -> String {
        self.place.text(&format!("data/{name}"))
    }

    pub(super) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.file(file)).unwrap()
    }

    pub(super) fn wait_for_three(&self) {
        assert_says(&self.run("status --wait 2m").ok().out, "3 of 3 nodes up");
    }

    pub(super) fn member_ids(&self) -> Vec<String> {
        self.run("members --json").ok().json_lines().iter().map(|line| line["id"].to_string()).collect()
    }

    /// The names in `access list`.
    pub(super) fn listed(&self) -> Vec<String> {
        let table = self.run("access list").ok().out;
        table.lines().skip(1).map(|line| line.split_whitespace().next().unwrap().to_owned()).collect()
    }
}

/// The address in the node's log that follows this scheme.
pub(super) fn address_of(node: &Node, scheme: &str) -> String {
    let start = format!("{scheme}://");
    wait_for_log(node, &start);
    node.log().split_once(&start).unwrap().1.split(['"', '\n', ' ']).next().unwrap().to_owned()
}

pub(super) fn http(node: &Node, token: &str) -> Http {
    Http { url: format!("http://{}", address_of(node, "http")), token: Some(token.to_owned()) }
}

/// Whether the node accepts the token.
pub(super) fn accepts(node: &Node, token: &str) -> bool {
    http(node, token).get("/v1/keys/any?deadline=200ms").status != 401
}

pub(super) fn exit_code(node: &mut Node) -> Option<i32> {
    eventually("the node exits", || node.child.try_wait().unwrap().is_some());
    node.child.wait().unwrap().code()
}
