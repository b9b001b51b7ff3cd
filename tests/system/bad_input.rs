//! Sends all kinds of invalid input to real nodes. Each must be rejected with a message that says what to do,
//! no data may be lost, and the same process must keep serving.

mod authority;
mod directories;
mod keys;
mod profile;
mod requests;
mod starting;
mod strangers;
mod validity;

use std::net::SocketAddr;

use crate::program::{Node, Place, Ran, eventually};
use futures_lite::future::block_on;
use starling::client::{Client, ConnectOptions};
use starling::transport::{Authority, Credentials, Role};

/// A running node with one stored value, which must survive the test's input.
struct TestNode {
    place: Place,
    node: Node,
    address: String,
}

impl TestNode {
    fn start() -> TestNode {
        let place = Place::new();
        let (node, address) = place.lone_node();
        let target = TestNode { place, node, address };
        target.run(&["put", "kept", "as it was"]).ok();
        target
    }

    /// Runs a command that connects to this node.
    fn run(&self, arguments: &[&str]) -> Ran {
        self.place.run(&[arguments, &["--connect", &self.address]].concat())
    }

    fn address(&self) -> SocketAddr {
        self.address.parse().unwrap()
    }

    /// The CA that the node and its clients trust.
    fn authority(&self) -> Authority {
        Authority::load_or_create(&self.place.path("config/authority")).unwrap()
    }

    fn credentials(&self, role: Role) -> Credentials {
        self.authority().issue_client("test", role).unwrap().credentials().unwrap()
    }

    fn client(&self) -> Client {
        let options = ConnectOptions::new([self.address()], self.credentials(Role::Admin));
        block_on(Client::connect(options)).unwrap()
    }

    /// Asserts that the process has not exited or panicked, still has its value, and accepts writes.
    #[track_caller]
    fn assert_unharmed(&mut self) {
        assert_eq!(self.node.child.try_wait().unwrap(), None, "the node exited:\n{}", self.node.log());
        assert_eq!(self.run(&["get", "kept"]).ok().out, "as it was\n");
        self.run(&["put", "afterwards", "v"]).ok();
        assert!(!self.node.log().contains("panicked"), "{}", self.node.log());
    }

    /// Waits until the node's log contains `words`.
    #[track_caller]
    fn wait_for_log(&self, words: &str) {
        wait_for_log(&self.node, words);
    }
}

#[track_caller]
fn wait_for_log(node: &Node, words: &str) {
    eventually(words, || node.log().contains(words));
}
