//! Pins on real nodes.

use std::time::Instant;

use starling_core::causality::{OperationId, PINS_MAX};

use crate::cluster::Cluster;
use crate::program::{eventually, wait};

/// Concurrent writes.
const AT_ONCE: usize = 4;

/// After a restart, a replica suspects every write with an idempotency key of being a duplicate. No pin can be released
/// while another replica is away.
#[test]
#[ignore = "runs in .ci/full"]
fn hot_key_takes_idempotent_writes_with_one_replica_away_and_another_restarting() {
    let mut cluster = Cluster::found();
    let client = cluster.client();
    cluster.nodes.pop();
    for round in 0..3 {
        cluster.restart(1);
        eventually("a majority is back", || wait(client.delete("hot")).is_ok());
        let began = Instant::now();
        for first in (0..PINS_MAX as u64).step_by(AT_ONCE) {
            let write = |number| {
                let operation = OperationId { started: client.node_time(), nonce: round << 32 | number };
                client.delete("hot").idempotency_key(operation)
            };
            for written in wait(client.batch((first..).take(AT_ONCE).map(write))) {
                assert!(written.is_ok(), "write {first} of round {round}: {written:?}");
            }
        }
        println!("round {round}: {:.0} writes per second", PINS_MAX as f64 / began.elapsed().as_secs_f64());
    }
}
