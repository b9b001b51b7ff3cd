//! Checks that deleting keys frees disk space on real nodes. Takes several minutes.
//!
//! `cargo test --release --test long_deletes -- --nocapture` prints the figures. `STARLING_KEYS` sets the
//! number of keys (default 200,000).
#![cfg(feature = "cli")]
#![allow(clippy::disallowed_methods, reason = "tests wait with real deadlines")]
#![allow(clippy::unwrap_used, reason = "a test that panics has failed, which is what it is for")]

#[path = "../support/lab.rs"]
#[allow(dead_code, reason = "each test uses its part")]
mod lab;
#[path = "../support/program.rs"]
mod program;

use std::path::Path;
use std::time::{Duration, Instant};

use async_std::task::{block_on, spawn};
use lab::{TestLab, count};
use starling::client::{Client, Level};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const VALUE_BYTES: usize = 1_024;

/// Concurrent operations.
const WORKERS: usize = 64;

/// The limit of an idle node's log, as in `docs/operations/disk-space.md`: the current segment, a spare, and up
/// to two closed segments that hold the history for watches.
const LOG_BYTES_MAX: u64 = 256 << 20;

/// The default `compact_floor_bytes`: smaller stores are not compacted. Even a compacted store keeps a few
/// sled segments.
const FLOOR_BYTES: u64 = 64 << 20;

/// The interval between measurements.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// How long the replicas may take to garbage-collect all tombstones and compact their stores.
const PATIENCE: Duration = Duration::from_secs(900);

fn all_keys() -> usize {
    std::env::var("STARLING_KEYS")
        .map_or(200_000, |text| text.parse().expect("STARLING_KEYS must be a number"))
}

/// Calls `act` for every key, concurrently.
fn each(client: &Client, what: &str, act: fn(Client, usize) -> async_std::task::JoinHandle<()>) {
    let began = Instant::now();
    let worker = |offset: usize| {
        let client = client.clone();
        spawn(async move {
            for number in (offset..all_keys()).step_by(WORKERS) {
                act(client.clone(), number).await;
            }
        })
    };
    let workers: Vec<_> = (0..WORKERS).map(worker).collect();
    workers.into_iter().for_each(block_on);
    println!("{} keys {what} in {:.0} s", all_keys(), began.elapsed().as_secs_f64());
}

fn key(number: usize) -> String {
    format!("key-{number:08}")
}

/// The size of a directory on disk.
fn bytes_in(folder: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(folder) else { return 0 };
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        Ok(found) => std::os::unix::fs::MetadataExt::blocks(&found) * 512,
        // The file has just been removed.
        Err(_) => 0,
    });
    sizes.sum()
}

/// The keys of all nodes, and the largest log and the largest store of any node.
#[derive(Debug)]
struct Usage {
    keys: u64,
    log_bytes: u64,
    store_bytes: u64,
}

/// Measures and prints the usage.
fn look(lab: &TestLab, client: &Client, when: &str) -> Usage {
    let keys = NODES.iter().map(|node| count(client, node, "keys").unwrap()).sum();
    let (mut log_bytes, mut store_bytes) = (0, 0);
    for node in NODES {
        let data = lab.dir().join(node).join("data");
        let log = bytes_in(&data.join("log"));
        log_bytes = log_bytes.max(log);
        store_bytes = store_bytes.max(bytes_in(&data).saturating_sub(log));
    }
    let (log, store) = (log_bytes >> 20, store_bytes >> 20);
    println!("{when}: {keys} keys including tombstones; log {log} MiB, store {store} MiB");
    Usage { keys, log_bytes, store_bytes }
}

#[test]
fn deleting_keys_frees_disk_space() {
    let lab = TestLab::start(3);
    let client = lab.client();
    for round in 1..=2 {
        each(&client, "written", |client, number| {
            spawn(async move {
                let value = vec![number as u8; VALUE_BYTES];
                client.put_blind(key(number), value).w(Level::Majority).await.unwrap();
            })
        });
        let usage = look(&lab, &client, &format!("round {round}, full"));
        let full = usage.log_bytes + usage.store_bytes;
        let held = (all_keys() * VALUE_BYTES) as u64;
        assert!(
            full > held,
            "a node that stores every key uses only {full} bytes for {held} bytes of values"
        );
        each(&client, "deleted", |client, number| {
            spawn(async move {
                client.delete(key(number)).w(Level::Majority).await.unwrap();
            })
        });
        let began = Instant::now();
        loop {
            let when = format!("round {round}, {:.0} s after the last delete", began.elapsed().as_secs_f64());
            let usage = look(&lab, &client, &when);
            if usage.keys == 0 && usage.log_bytes <= LOG_BYTES_MAX && usage.store_bytes <= 2 * FLOOR_BYTES {
                break;
            }
            assert!(began.elapsed() < PATIENCE, "the space was not freed: {usage:?}");
            // A fixed sleep, so that the printed measurements are evenly spaced.
            std::thread::sleep(LOOK_EVERY);
        }
    }
}
