//! `starling::node`, in the process of the tests.

use std::net::UdpSocket;
use std::sync::LazyLock;
use std::time::Duration;

use starling::client::{AdminRequest, Authority, Level, Name};
use starling::node::{ErrorKind, Node, Options};

use super::assert_says;
use super::machine::Machine;
use crate::program::{PATIENCE, Place, eventually, is_in_own_network, wait};

static AUTHORITY: LazyLock<Authority> = LazyLock::new(|| Authority::create("test").unwrap());

fn options(place: &Place, name: &str) -> Options {
    let credentials = AUTHORITY.issue_node("embedded", name).unwrap().credentials().unwrap();
    Options::new(place.path(name)).listen("127.0.0.1:0").credentials(credentials)
}

async fn start(options: Options) -> Node {
    let node = Node::start(options).await.unwrap();
    node.ready(PATIENCE).await.unwrap();
    node
}

/// Whether the process has a handler for SIGHUP, SIGINT or SIGTERM.
fn handles_signals() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap().trim();
    u64::from_str_radix(mask, 16).unwrap() & 0b100_0000_0000_0011 != 0
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn nodes_share_a_process_under_tokio_and_release_their_directory_and_port() {
    // Other tests install signal handlers, and could take a released port.
    if !is_in_own_network() {
        return;
    }
    let place = Place::new();
    let n1 = tokio::spawn(Node::start(options(&place, "n1").bootstrap(3))).await.unwrap().unwrap();
    assert_says(&n1.ready(Duration::from_secs(1)).await.unwrap_err().to_string(), "the node is");
    let n2 = Node::start(options(&place, "n2").bootstrap(3).seed(n1.address())).await.unwrap();
    let n3 = start(options(&place, "n3").bootstrap(3).seed(n1.address())).await;
    let client = n3.client().await.unwrap();
    client.set("fruit", "apple").w(Level::All).deadline(PATIENCE).await.unwrap();
    assert!(!handles_signals());
    assert_eq!(Node::start(options(&place, "n1")).await.unwrap_err().kind(), ErrorKind::DirectoryInUse);
    let taken = options(&place, "n4").listen(n1.address());
    assert_eq!(Node::start(taken).await.unwrap_err().kind(), ErrorKind::Listen);

    let address = n3.address();
    n3.stop().await.unwrap();
    drop(UdpSocket::bind(address).unwrap());
    assert_eq!(client.get("fruit").deadline(PATIENCE).await.unwrap().values(), ["apple"]);
    drop(start(options(&place, "n3").listen(address)).await);
    drop(UdpSocket::bind(address).unwrap());

    std::fs::remove_dir_all(place.path("n3")).unwrap();
    let refused = Node::start(options(&place, "n3").seed(n2.address())).await.unwrap();
    assert_says(&refused.failed().await.to_string(), "already has a member named n3");
    assert!(refused.ready(PATIENCE).await.is_err() && refused.stop().await.is_err());
    let n3 = start(options(&place, "n3").seed(n2.address()).recover()).await;
    let client = n3.client().await.unwrap();
    assert_eq!(client.get("fruit").r(Level::All).deadline(PATIENCE).await.unwrap().values(), ["apple"]);

    let _ = client.admin(&Name::new("n2").unwrap(), AdminRequest::Stop).await;
    assert_says(&n2.failed().await.to_string(), "an administrator has stopped the node");
}

#[test]
fn embedded_node_joins_by_invitation_and_learns_that_it_was_removed() {
    let ((first, n1), place) = (Machine::first(), Place::new());
    let options = || Options::new(place.path("data")).listen("127.0.0.1:0").name("inside");
    assert_says(&wait(Node::start(options().invite("starling1-abc"))).unwrap_err().to_string(), "truncated");
    let invite = first.invite(&[]);
    let text = invite.text();
    assert!(!format!("{:?}", options().invite(&text)).contains(&text[10..30]));
    let node = wait(start(options().invite(&text)));
    invite.finish().ok();
    drop(node);

    let node = wait(start(options().invite(&text)));
    wait(wait(node.client()).unwrap().set("fruit", "apple")).unwrap();
    eventually("the node is admitted", || first.place.run(&["members", "add", "inside"]).code == Some(0));
    let mut create = place.command(&["token", "create", "ci"]);
    create.env("STARLING_CONFIG_DIR", place.path("data"));
    let token = Place::run_command(create, "").ok().out;
    assert!(super::machine::accepts(&n1, token.trim()));
    first.run("members leave inside --revoke-issued").ok();
    assert!(!super::machine::accepts(&n1, token.trim()));
    assert!(wait(node.failed()).is_superseded());
    let another = first.invite(&[]);
    assert_says(
        &wait(Node::start(options().invite(&another.text()))).unwrap_err().to_string(),
        "has left the cluster",
    );
    assert_eq!(first.place.run(&["get", "fruit"]).ok().out, "apple\n");
}

#[test]
fn node_keeps_a_relative_directory_and_a_drop_does_not_stall_the_only_executor_thread() {
    // Both settings belong to the whole process, so the test runs again in its own.
    const THREADS: &str = "ASYNC_STD_THREAD_COUNT";
    let place = Place::new();
    if std::env::var(THREADS).as_deref() != Ok("1") {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", std::thread::current().name().unwrap()]).env(THREADS, "1");
        return assert_says(&Place::run_command(command, "").ok().out, "1 passed");
    }
    std::env::set_current_dir(place.path("")).unwrap();
    let credentials = AUTHORITY.issue_node("embedded", "n1").unwrap().credentials().unwrap();
    let options = Options::new("data").listen("127.0.0.1:0").advertise("localhost").credentials(credentials);
    std::env::set_current_dir("/").unwrap();
    wait(async_std::task::spawn(async move {
        let node = start(options.clone()).await;
        node.client().await.unwrap().set("fruit", "apple").await.unwrap();
        let address = node.address();
        drop(node);
        // The node needs this thread in order to stop, so it still has its port if the drop has not waited for that.
        assert!(UdpSocket::bind(address).is_err());
        let node = start(options).await;
        assert_eq!(node.client().await.unwrap().get("fruit").await.unwrap().values(), ["apple"]);
        node.stop().await.unwrap();
    }));
    assert!(place.path("data/format").exists());
}
