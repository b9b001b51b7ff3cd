//! The rates of `get_many`, of a batch of the same gets, and of compare-and-set, with values of 1 KiB.
//!
//! `cargo bench --bench requests -- ADDRESS`, with the address of a node in a running lab.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a benchmark may panic, and reads the clock"
)]

use std::time::{Duration, Instant};

use async_std::task::{block_on, spawn};
use starling::client::{Authority, Client, Condition, ConnectOptions, Decided, Role};

const KEYS: usize = 6_400;
const VALUE: &[u8] = &[7; 1_024];
const SPAN: Duration = Duration::from_secs(3);

/// The keys of one read.
const READ_KEYS: usize = 100;

/// Each writer has its own keys.
const WRITERS: usize = 64;

fn key(number: usize) -> String {
    format!("plain/{:08}", number % KEYS)
}

/// Calls `read` with different keys, one call at a time. Returns the keys per second.
async fn read_rate(read: impl AsyncFn(Vec<String>)) -> f64 {
    let (started, mut done) = (Instant::now(), 0);
    while started.elapsed() < SPAN {
        read((done..done + READ_KEYS).map(key).collect()).await;
        done += READ_KEYS;
    }
    done as f64 / started.elapsed().as_secs_f64()
}

/// Writes each key of one writer in turn, and returns the writes per second after the first pass.
async fn compare_and_set(client: Client, writer: usize) -> f64 {
    let mut conditions = vec![Condition::Absent; KEYS / WRITERS];
    let mut pass = async || {
        for (number, condition) in conditions.iter_mut().enumerate() {
            let key = format!("register/{}/{writer}/{number}", std::process::id());
            let Decided::Done(receipt) = client.put_if(key, condition.clone(), VALUE).await.unwrap() else {
                panic!("another client has written the key");
            };
            *condition = Condition::Version(receipt.version().unwrap());
        }
    };
    pass().await;
    let (started, mut done) = (Instant::now(), 0);
    while started.elapsed() < SPAN {
        pass().await;
        done += KEYS / WRITERS;
    }
    done as f64 / started.elapsed().as_secs_f64()
}

async fn measure(client: &Client) {
    let sets = Vec::from_iter((0..KEYS).map(|number| client.set(key(number), VALUE)));
    assert!(client.batch(sets).await.iter().all(Result::is_ok));
    let batch = read_rate(async |keys| {
        let gets = Vec::from_iter(keys.iter().map(|key| client.get(key)));
        assert!(client.batch(gets).await.iter().all(Result::is_ok));
    });
    println!("batch {:.0}", batch.await);
    let get_many = read_rate(async |keys| assert!(client.get_many(keys).await.iter().all(Result::is_ok)));
    println!("get_many {:.0}", get_many.await);
    let mut rate = 0.0;
    for writer in Vec::from_iter((0..WRITERS).map(|writer| spawn(compare_and_set(client.clone(), writer)))) {
        rate += writer.await;
    }
    println!("compare-and-set {rate:.0}");
}

fn main() {
    let Some(address) = std::env::args().find_map(|argument| argument.parse().ok()) else {
        return println!("start `starling lab --nodes 3`, and run: cargo bench --bench requests -- ADDRESS");
    };
    let issued =
        Authority::load_or_create_development().unwrap().issue_client("bench", Role::Writer).unwrap();
    let options = ConnectOptions::new([address], issued.credentials().unwrap());
    block_on(async { measure(&Client::connect(options).await.unwrap()).await });
}
