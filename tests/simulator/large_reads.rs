//! Reads of large values, whose replies compete for the nodes' reply budgets and for their clients' links.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::planted::{self, Planted};
use starling_sim::HealthyCluster;

const KEYS: usize = 24;
const MEGABYTE: usize = 1_000_000;

/// A cluster with values of 1 MB and of 6 KB. Client 0 has written them.
fn cluster(client_bytes_per_second: usize) -> HealthyCluster {
    let mut cluster = HealthyCluster::new(1, 3);
    cluster.set_client_bandwidth(client_bytes_per_second as u64);
    cluster.start_client(|client, _| async move {
        for bytes in [MEGABYTE, 6_000] {
            for number in 0..KEYS {
                client.put_blind(format!("{bytes} {number}"), Bytes::from(vec![7; bytes])).await.unwrap();
            }
        }
    });
    cluster.run_for(Duration::from_secs(2));
    cluster
}

/// Starts a client whose `workers` each read one value after another. Collects how long each read took, if it succeeded.
fn start_reads(
    cluster: &mut HealthyCluster,
    workers: usize,
    bytes: usize,
) -> Rc<RefCell<Vec<Option<Duration>>>> {
    let reads = Rc::<RefCell<Vec<_>>>::default();
    let results = Rc::clone(&reads);
    cluster.start_client(move |client, clock| async move {
        let work = async |worker| loop {
            let started = clock.now();
            let reading = client.get(format!("{bytes} {}", worker % KEYS)).await;
            results.borrow_mut().push(reading.ok().map(|_| clock.now().since(started)));
        };
        let mut tasks = Vec::from_iter((0..workers).map(|worker| Box::pin(work(worker))));
        std::future::poll_fn(|context| {
            tasks.iter_mut().for_each(|task| _ = task.as_mut().poll(context));
            std::task::Poll::Pending
        })
        .await
    });
    reads
}

#[test]
fn dead_clients_do_not_delay_the_reads_of_others() {
    // The number of reads in one second, and the slowest.
    let after_deaths = |dead: usize, bug| {
        let (mut cluster, _planted) = (cluster(125 * MEGABYTE), planted::plant(bug));
        (0..dead).for_each(|_| drop(start_reads(&mut cluster, 48, MEGABYTE)));
        cluster.run_for(Duration::from_millis(500));
        (1..=dead).for_each(|client| cluster.kill_client(client));
        let reads = start_reads(&mut cluster, 2, 6_000);
        cluster.run_for(Duration::from_secs(1));
        let reads = Vec::from_iter(reads.take().into_iter().map(|took| took.expect("no read fails")));
        (reads.len(), reads.into_iter().max())
    };
    let (alone, fixed, broken) = (
        after_deaths(0, None),
        after_deaths(8, None),
        after_deaths(8, Some(Planted::DeadClientsHoldTheBudget)),
    );
    println!("{alone:?} {fixed:?} {broken:?}");
    assert!(fixed.0 > alone.0 * 3 / 4 && broken.0 < alone.0 / 4);
}

#[test]
fn saturated_link_carries_replies_that_are_still_wanted() {
    // The share of the link that successful reads have used. Most of the rest goes to the duplicates of hedged reads.
    let goodput = |megabytes_per_second: usize, workers, bug| {
        let (mut cluster, _planted) = (cluster(megabytes_per_second * MEGABYTE), planted::plant(bug));
        let reads = start_reads(&mut cluster, workers, MEGABYTE);
        cluster.run_for(Duration::from_secs(10));
        reads.take();
        cluster.run_for(Duration::from_secs(30));
        let share = reads.take().iter().flatten().count() as f64 / (30 * megabytes_per_second) as f64;
        println!("{megabytes_per_second} MB/s, {workers} workers, {bug:?}: {share:.2}");
        share
    };
    for (rate, workers) in [(2, 64), (4, 8), (12, 256)] {
        assert!(goodput(rate, workers, None) > 0.33);
    }
    assert!(goodput(4, 8, Some(Planted::LateRepliesSent)) < 0.05);
}
