//! The cost of a map edit by the size of the map, next to a `set` of a short value. Both read, then write.
//!
//! `cargo bench --bench maps -- ADDRESS`, with the address of a node in a running lab.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a benchmark may panic, and reads the clock"
)]

use std::time::{Duration, Instant};

use async_std::task::block_on;
use starling::client::{Authority, Client, ConnectOptions, Role};

/// Each client writes its own key.
const CLIENTS: usize = 16;
const ROUND: Duration = Duration::from_secs(3);

/// Zero stands for a plain value.
const FIELDS: [usize; 6] = [0, 1, 16, 64, 256, 512];

async fn write(client: &Client, key: usize, fields: usize, number: usize) {
    let (key, value) = (format!("bench/{fields}/{key}"), format!("{number:08}"));
    match number.checked_rem(fields) {
        Some(field) => client.map(key).put(format!("item-{field:07}"), value).await.unwrap(),
        None => client.set(key, value).await.unwrap(),
    };
}

/// Writes for `span`, and at least `writes_min` times per key. Returns the writes per second.
fn rate(client: &Client, fields: usize, span: Duration, writes_min: usize) -> f64 {
    let started = Instant::now();
    let writers = (0..CLIENTS).map(|key| {
        let client = client.clone();
        async_std::task::spawn(async move {
            let mut number = 0;
            while started.elapsed() < span || number < writes_min {
                write(&client, key, fields, number).await;
                number += 1;
            }
            number
        })
    });
    Vec::from_iter(writers).into_iter().map(block_on).sum::<usize>() as f64 / started.elapsed().as_secs_f64()
}

fn main() {
    let Some(address) = std::env::args().find_map(|argument| argument.parse().ok()) else {
        return println!("start `starling lab --nodes 3`, and run: cargo bench --bench maps -- ADDRESS");
    };
    let issued =
        Authority::load_or_create_development().unwrap().issue_client("bench", Role::Writer).unwrap();
    let client =
        block_on(Client::connect(ConnectOptions::new([address], issued.credentials().unwrap()))).unwrap();
    // Fill each map, and each record's list of recent operations.
    for fields in FIELDS {
        rate(&client, fields, Duration::ZERO, fields.max(64));
    }
    let rounds = [(); 3].map(|()| FIELDS.map(|fields| rate(&client, fields, ROUND, 0)));
    println!("fields  record bytes  writes/s: median (range)");
    for (index, fields) in FIELDS.into_iter().enumerate() {
        let mut rates = rounds.map(|round| round[index]);
        rates.sort_by(f64::total_cmp);
        let replica = block_on(client.explain(format!("bench/{fields}/0"))).unwrap().replicas.remove(0);
        let bytes = replica.record.unwrap().unwrap().encoded_len();
        println!("{fields:6}  {bytes:12}  {:.0} ({:.0} to {:.0})", rates[1], rates[0], rates[2]);
    }
}
