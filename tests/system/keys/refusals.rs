//! Writes that must not be refused, and the advice that comes with those that must.

use async_std::task::spawn;
use starling::client::{Level, Put, WriteError};
use starling_core::causality::OperationId;

use crate::cluster::Cluster;
use crate::program::{PATIENCE, eventually, wait};

#[test]
fn writes_that_read_for_their_caller_get_past_the_sibling_limit() {
    let cluster = Cluster::of(1);
    let client = cluster.client();
    let add = || client.map("tags").put("red", "").deadline(PATIENCE).into_future();
    let set = || client.set("page", "home").deadline(PATIENCE).into_future();
    for start in [&add as &dyn Fn() -> _, &set] {
        for write in Vec::from_iter((0..200).map(|_| spawn(start()))) {
            match wait(write) {
                // A busy machine can lose the connection, and a write that is in doubt must not start over.
                Err(WriteError::Unknown(unknown)) => assert!(unknown.attempts > 1, "{unknown:?}"),
                result => drop(result.unwrap()),
            }
        }
    }
    assert_eq!(Vec::from_iter(wait(client.map("tags").get()).unwrap().fields().keys()), ["red"]);
    assert_eq!(wait(client.get("page")).unwrap().values(), ["home"]);
}

#[test]
fn error_suggests_a_lower_consistency_level_only_if_that_would_help() {
    let mut cluster = Cluster::found();
    let client = cluster.client();
    cluster.nodes.truncate(1);
    let message = |put: Put| {
        let error = wait(put.wait_for_owners(std::time::Duration::ZERO)).unwrap_err();
        error.problem().message.clone()
    };
    eventually("the node notices", || {
        message(client.put_blind("cart", "milk")).contains("lower consistency")
    });
    wait(client.put_blind("cart", "milk").w(Level::One)).unwrap();
    let operation = OperationId { started: client.node_time(), nonce: 1 };
    for put in [client.delete("cart"), client.put_blind("cart", "eggs").idempotency_key(operation)] {
        let message = message(put.w(Level::One));
        assert!(message.contains("needs a majority") && !message.contains("lower consistency"), "{message}");
    }
}
