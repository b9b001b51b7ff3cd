//! Measures how fast a node that missed writes catches up, and the effect on clients. Uses three real nodes
//! with many keys, under continuous load.
//!
//! `cargo test --release --test long_divergence -- --nocapture` prints the figures. `STARLING_KEYS` sets the
//! number of keys (default 1,000,000); the node misses one in a hundred.
#![cfg(feature = "cli")]
#![allow(clippy::disallowed_methods, reason = "it measures, and waits with real deadlines")]
#![allow(clippy::unwrap_used, reason = "a test that panics has failed, which is what it is for")]

#[path = "../support/lab.rs"]
#[allow(dead_code, reason = "each test uses its part")]
mod lab;
#[path = "../support/program.rs"]
mod program;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_std::task::{JoinHandle, block_on, spawn};
use lab::{TestLab, count, poll, unequal};
use starling::client::Client;
use starling::protocol::rng::Rng;

const VALUE_BYTES: usize = 100;

/// Every nth key is rewritten while the node is down.
const MISSED_EACH: usize = 100;

/// Clients that read and write continuously.
const CLIENTS: u64 = 8;

/// Concurrent writes during the initial load.
const WORKERS: usize = 64;

/// How long to measure the baseline before the node is killed.
const CALM: Duration = Duration::from_secs(30);

/// How many of the missed keys to sample until all replicas agree. Under write load some slots may always
/// differ, so the nodes' own counters do not show when the missed writes have been repaired. Sampling adds
/// hardly any load.
const LOOKED_AT: usize = 200;

/// The interval between samples.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long the replicas may take to converge.
const PATIENCE: Duration = Duration::from_secs(900);

fn all_keys() -> usize {
    std::env::var("STARLING_KEYS")
        .map_or(1_000_000, |text| text.parse().expect("STARLING_KEYS must be a number"))
}

fn key(number: usize) -> String {
    format!("key-{number:08}")
}

fn value(rng: &mut Rng) -> Vec<u8> {
    (0..VALUE_BYTES).map(|_| rng.bits() as u8).collect()
}

/// Writes every `step`th key.
fn write(client: &Client, step: usize) {
    let worker = |offset: usize| {
        let client = client.clone();
        spawn(async move {
            let mut rng = Rng::from_number(offset as u64);
            for number in (offset * step..all_keys()).step_by(WORKERS * step) {
                let value = value(&mut rng);
                let put = match step {
                    1 => client.put_blind(key(number), value),
                    _ => client.put_with(client.get(key(number)).await.unwrap().context(), value),
                };
                put.await.unwrap();
            }
        })
    };
    let workers: Vec<_> = (0..WORKERS).map(worker).collect();
    workers.into_iter().for_each(block_on);
}

/// One operation of a client.
struct Done {
    is_put: bool,
    began: Instant,
    took: Duration,
    is_ok: bool,
}

/// Reads and rewrites random keys until `stop` is set.
fn keep_busy(client: Client, number: u64, stop: &Arc<AtomicBool>) -> JoinHandle<Vec<Done>> {
    let stop = Arc::clone(stop);
    spawn(async move {
        let (mut rng, mut all) = (Rng::from_number(number), Vec::new());
        while !stop.load(Ordering::Relaxed) {
            let began = Instant::now();
            let reading = client.get(key(rng.index(all_keys()))).await;
            all.push(Done { is_put: false, began, took: began.elapsed(), is_ok: reading.is_ok() });
            let Ok(reading) = reading else { continue };
            let (value, began) = (value(&mut rng), Instant::now());
            let is_ok = client.put_with(reading.context(), value).await.is_ok();
            all.push(Done { is_put: true, began, took: began.elapsed(), is_ok });
        }
        all
    })
}

/// Prints the latencies of the operations that started in each window.
fn tell(what: &str, all: &[Done], is_put: bool, windows: [(Instant, Instant); 2]) {
    let columns = windows.map(|(from, until)| {
        let is_in = |done: &&Done| done.is_put == is_put && (from..until).contains(&done.began);
        let failed = all.iter().filter(is_in).filter(|done| !done.is_ok).count();
        let mut took: Vec<Duration> = all.iter().filter(is_in).map(|done| done.took).collect();
        took.sort_unstable();
        let at = |percent: usize| {
            took.get(took.len() * percent / 100).map_or(0.0, |took| took.as_secs_f64() * 1e3)
        };
        format!("{:>8} {:>6} {:>8.1} {:>8.1}", took.len(), failed, at(50), at(99))
    });
    println!("{what:<5} {} | {}", columns[0], columns[1]);
}

#[test]
fn restarted_node_converges_under_load() {
    let lab = TestLab::start(3);
    let client = lab.client();
    let began = Instant::now();
    write(&client, 1);
    println!("{} keys written in {:.0} s", all_keys(), began.elapsed().as_secs_f64());

    let stop = Arc::new(AtomicBool::new(false));
    let busy: Vec<_> = (0..CLIENTS).map(|number| keep_busy(lab.client(), number, &stop)).collect();
    std::thread::sleep(CALM);
    let killed = Instant::now();
    lab.command("kill n3").ok();
    write(&client, MISSED_EACH);
    let restarted = Instant::now();
    lab.command("restart n3").ok();
    let serves = restarted.elapsed();
    let missed = || (0..all_keys()).step_by(MISSED_EACH);
    let some = || missed().step_by((missed().count() / LOOKED_AT).max(1)).map(key);
    while unequal(&client, some()) > 0 {
        assert!(restarted.elapsed() < PATIENCE, "the replicas have not converged after {PATIENCE:?}");
        std::thread::sleep(LOOK_EVERY);
    }
    let equal = Instant::now();
    let received = poll("the status counters", || count(&client, "n3", "exchange_keys_received"));
    stop.store(true, Ordering::Relaxed);
    let all: Vec<Done> = busy.into_iter().flat_map(block_on).collect();

    let beside = all.iter().filter(|done| done.is_put && (killed..restarted).contains(&done.began)).count();
    let took = equal - restarted;
    println!(
        "n3 missed {} keys and {beside} client writes in {:.1} s; it served {:.1} s after its restart, and the replicas \
         converged after {:.1} s; anti-entropy sent it {received} records",
        missed().count(),
        (restarted - killed).as_secs_f64(),
        serves.as_secs_f64(),
        took.as_secs_f64(),
    );
    let before = took.min(CALM);
    println!(
        "the last {:.1} s before the kill | the {:.1} s of the repair",
        before.as_secs_f64(),
        took.as_secs_f64()
    );
    let head = format!("{:>8} {:>6} {:>8} {:>8}", "all", "failed", "p50 ms", "p99 ms");
    println!("{:<5} {head} | {head}", "");
    let windows = [(killed - before, killed), (restarted, equal)];
    tell("gets", &all, false, windows);
    tell("puts", &all, true, windows);

    // Writes that were in progress when the clients stopped may still arrive.
    poll("the replicas converge", || (unequal(&client, missed().map(key)) == 0).then_some(()));
}
