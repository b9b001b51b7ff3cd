//! A client whose key is revoked gives up.

use starling::client::{Client, Code, ConnectOptions, ReadError};

use super::machine::{Machine, exit_code};
use super::{assert_says, wait_for_log};
use crate::program::{Node, eventually, wait};

#[test]
fn revoked_client_neither_retries_nor_waits_for_the_cluster() {
    let (peer, _node) = Machine::first();
    let shop = peer.invite_client(&["shop"]);
    let options = wait(ConnectOptions::from_login_in(&shop.place.path("config"))).unwrap();
    let client = wait(Client::connect(options.clone())).unwrap();
    let mut watch = Node::spawn(shop.place.command(&["watch"]));
    wait_for_log(&watch, "watching");

    peer.run("access revoke shop").ok();
    assert_eq!(exit_code(&mut watch), Some(1));
    assert_says(&watch.log(), "revoked");
    // The first request may find the old connection, and later ones dial again.
    for _ in 0..2 {
        eventually(
            "the read is refused",
            || matches!(wait(client.get("fruit")), Err(ReadError::Refused(problem)) if problem.code == Code::Forbidden),
        );
    }
    assert!(wait(Client::connect(options)).unwrap_err().is_revoked());
    shop.run("status --wait 1h").failed(1, "revoked");
    shop.run(&format!("backup {} --patience 1h", shop.place.text("backups"))).failed(1, "revoked");
}
