//! Request latency during a bulk transfer on the same link, with the bulk data either on the request stream
//! or on the separate bulk stream.
//!
//! ```text
//! cargo bench --no-default-features --features transport --bench bulk
//! ```
//!
//! One request per millisecond is echoed while 256 KiB of bulk data is sent 64 times per second. That is 16
//! MiB/s, the default limit for repair traffic. One run measures every mode, both on a clean loopback link
//! and on one with 5 ms of delay and 1 % loss.
//!
//! The separate stream makes little difference on loopback, but lowers p99 many times over on the lossy link.
//! There, p99 is even higher with no bulk data than with a separate stream, because QUIC is slow to notice a
//! lost datagram when no other datagram follows it.
#![allow(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_std::task;
use starling::protocol::rng::Rng;
use starling::transport::faults::{Direction, Fault, Faults};
use starling::transport::{Authority, Endpoint, EndpointOptions, Link, LinkSender, Protocol};

const REQUEST_BYTES: usize = 1_024;
const BULK_BYTES: usize = 256 << 10;
const BULK_INTERVAL: Duration = Duration::from_micros(15_625);
const REQUEST_INTERVAL: Duration = Duration::from_millis(1);

/// How the bulk data is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BulkMode {
    None,
    AmongRequests,
    Apart,
}

fn main() {
    // `cargo test --benches` runs this as a short smoke test.
    let is_trial = !std::env::args().any(|argument| argument == "--bench");
    let (measured, rounds) =
        if is_trial { (Duration::from_millis(50), 1) } else { (Duration::from_secs(4), 3) };
    println!("network               bulk              requests   p50 ms   p99 ms   max ms");
    for (name, fault) in [
        ("loopback", None),
        ("5 ms, 1 % lost", Some(Fault { delay_ms: 5, loss_per_mille: 10, ..Fault::default() })),
    ] {
        let modes = [BulkMode::None, BulkMode::AmongRequests, BulkMode::Apart];
        let mut latencies = modes.map(|mode| (mode, Vec::new()));
        for _ in 0..rounds {
            for (mode, latencies) in &mut latencies {
                latencies.extend(task::block_on(run(*mode, fault, measured)));
            }
        }
        for (mode, mut latencies) in latencies {
            latencies.sort();
            let at = |per_mille: usize| {
                latencies[(latencies.len() * per_mille / 1_000).min(latencies.len() - 1)].as_secs_f64() * 1e3
            };
            println!(
                "{name:<21} {:<15} {:>10} {:>8.2} {:>8.2} {:>8.2}",
                format!("{mode:?}"),
                latencies.len(),
                at(500),
                at(990),
                at(1_000)
            );
        }
    }
}

async fn run(mode: BulkMode, fault: Option<Fault>, measured: Duration) -> Vec<Duration> {
    let authority = Authority::create("bench").unwrap();
    let credentials = |name| authority.issue_node("bench", name).unwrap().credentials().unwrap();
    let any_port = "127.0.0.1:0".parse().unwrap();
    let faults = Arc::new(Faults::new(Rng::from_number(1)));
    let options = EndpointOptions { faults: Some(Arc::clone(&faults)), ..EndpointOptions::default() };
    let a = Endpoint::bind(any_port, &credentials("n1"), options).unwrap();
    let b = Endpoint::bind(any_port, &credentials("n2"), EndpointOptions::default()).unwrap();
    if let Some(fault) = fault {
        // Only outgoing datagrams can be delayed; incoming ones get the same loss.
        faults.set(b.local_address(), Direction::Outbound, fault).unwrap();
        let inbound = Fault { delay_ms: 0, ..fault };
        faults.set(b.local_address(), Direction::Inbound, inbound).unwrap();
    }
    let (address, accepting) = (b.local_address(), b.clone());
    task::spawn(async move { answer(accepting.accept().await.unwrap()).await });
    let mut link = a.connect(address, Protocol::Peer).await.unwrap();
    let bulk = link.sender.clone();
    let sending = task::spawn(async move { send_bulk(mode, bulk).await });
    let (mut latencies, mut batch) = (Vec::new(), Vec::new());
    let begun = Instant::now();
    while begun.elapsed() < measured {
        let sent_at = Instant::now();
        link.sender.push(|out| out.resize(out.len() + REQUEST_BYTES, 7)).unwrap();
        link.receiver.next_batch(&mut batch).await.unwrap();
        latencies.push(sent_at.elapsed());
        batch.clear();
        task::sleep(REQUEST_INTERVAL).await;
    }
    sending.cancel().await;
    a.close("measured").await;
    latencies
}

/// Echoes requests and discards bulk data.
async fn answer(mut link: Link) {
    let bulk = link.receiver.bulk();
    task::spawn(async move {
        let Ok(mut bulk) = bulk.await else { return };
        let mut batch = Vec::new();
        while bulk.next_batch(&mut batch).await.is_ok() {
            batch.clear();
        }
    });
    let mut batch = Vec::new();
    while link.receiver.next_batch(&mut batch).await.is_ok() {
        for frame in batch.drain(..).filter(|frame| frame.len() == REQUEST_BYTES) {
            let _ = link.sender.push(|out| out.extend_from_slice(&frame));
        }
    }
}

async fn send_bulk(mode: BulkMode, sender: LinkSender) {
    let bulk = |out: &mut Vec<u8>| out.resize(out.len() + BULK_BYTES, 7);
    loop {
        let _ = match mode {
            BulkMode::None => Ok(()),
            BulkMode::AmongRequests => sender.push(bulk),
            BulkMode::Apart => sender.push_bulk(bulk),
        };
        task::sleep(BULK_INTERVAL).await;
    }
}
