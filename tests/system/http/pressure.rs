//! Many clients at once, some of which do not read their responses.

use std::io::{BufRead, BufReader};
use std::thread;
use std::time::Duration;

use crate::deployment::Cluster;
use crate::program::wait;

#[test]
fn watches_share_the_reads_of_expiring_keys() {
    const KEYS: u64 = 300;
    let cluster = Cluster::start(1, "");
    let (http, client) = (cluster.http(0), cluster.client());
    let puts =
        (0..KEYS).map(|key| client.put_blind(format!("basket/{key}"), "x").ttl(Duration::from_secs(10)));
    assert!(wait(client.batch(puts)).iter().all(Result::is_ok));
    let reads = || http.get("/v1/status").json()["counts"]["reads"].as_u64().unwrap();
    let before = reads();
    let watches =
        [(); 20].map(|()| http.open("GET /v1/watch?prefix=basket/", &[], b"").into_body().into_reader());
    // A watch makes progress only while its events are read.
    thread::scope(|scope| {
        for watch in watches {
            let events = BufReader::new(watch).lines().map(Result::unwrap);
            scope.spawn(|| {
                events.filter(|line| line.contains(r#""values":[]"#)).nth(KEYS as usize - 1).unwrap()
            });
        }
    });
    let reads = reads() - before;
    assert!(reads < 15 * KEYS, "{reads} reads, where each watch on its own needs {}", 2 * KEYS);
}
