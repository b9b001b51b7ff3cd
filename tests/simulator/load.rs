//! Steady load through the library's own routing, with its default settings, while something goes wrong.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use starling_client::{Client, Condition, Deadlines, Decided, WriteError};
use starling_core::planted::{self, Planted};
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_sim::{Failure, HealthyCluster};

/// A request that has ended.
#[derive(Clone, Debug)]
struct Sample {
    kind: Kind,
    started: Moment,
    took: Duration,
    error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Put,
    Get,
    CompareAndSet,
    /// The atomic update behind a Redis SET.
    AtomicSet,
    /// The atomic update behind a Redis INCR. All of these use one key.
    HotIncrement,
    CounterIncrement,
}

const KINDS: [Kind; 6] =
    [Kind::Put, Kind::Get, Kind::CompareAndSet, Kind::AtomicSet, Kind::HotIncrement, Kind::CounterIncrement];

/// A healthy cluster, and the requests that have ended so far.
struct Load {
    cluster: HealthyCluster,
    samples: Rc<RefCell<Vec<Sample>>>,
    round_trip: Duration,
}

impl Load {
    fn new(seed: u64, nodes: u16) -> Load {
        Load { cluster: HealthyCluster::new(seed, nodes), samples: Rc::default(), round_trip: Duration::ZERO }
    }

    fn across_sites(mut self, round_trip_ms: u32) -> Load {
        self.cluster.set_round_trip(round_trip_ms);
        self.run_for(5);
        Load { round_trip: Duration::from_millis(round_trip_ms.into()), ..self }
    }

    /// Starts a client that sends a request at fixed intervals, whether or not the earlier ones have ended.
    fn start_requests(&mut self, interval: Duration) {
        self.start_requests_at(0, interval);
    }

    /// Clients with different values of `first` meet only on the hot key.
    fn start_requests_at(&mut self, first: u64, interval: Duration) {
        let samples = Rc::clone(&self.samples);
        self.cluster.start_client(move |client, platform| async move {
            let (sender, receiver) = std::sync::mpsc::channel();
            for (number, kind) in (first..).zip(KINDS.into_iter().cycle()) {
                let (client, clock, sender) = (client.clone(), platform.clone(), sender.clone());
                platform.spawn(Box::pin(async move {
                    let (started, error) = (clock.now(), request(&client, kind, number).await.err());
                    let _ = sender.send(Sample { kind, started, took: clock.now().since(started), error });
                }));
                platform.sleep(interval).await;
                samples.borrow_mut().extend(receiver.try_iter());
            }
        });
    }

    fn run_for(&mut self, seconds: u64) {
        self.cluster.run_for(Duration::from_secs(seconds));
    }
}

async fn request(client: &Client, kind: Kind, number: u64) -> Result<(), String> {
    let key = format!("{kind:?} {}", number % 997);
    let written: Result<(), WriteError> = match kind {
        Kind::Get => {
            return client
                .get(format!("Put {}", number % 997))
                .await
                .map(drop)
                .map_err(|error| error.to_string());
        }
        Kind::Put => client.put_blind(key, "v").await.map(drop),
        Kind::CompareAndSet => client.put_if(key, Condition::Absent, "v").await.map(drop),
        Kind::AtomicSet => client.atomic(key).set("v", Some(Duration::from_secs(60))).await,
        Kind::HotIncrement => client.atomic("hot").increment(1, None).await.map(drop),
        Kind::CounterIncrement => client.increment(key, 1).await.map(drop),
    };
    written.map_err(|error| error.to_string())
}

const FAILURES: [Failure; 4] = [Failure::Killed, Failure::Paused, Failure::CutOff, Failure::DiskHangs];

/// Makes a node fail and recover, at 1,000 requests a second. Returns the slowest request, or one that failed.
///
/// A counter increment cannot move to another node, so those that the node received around the time of its
/// failure are left out.
fn worst_request(mut load: Load, host: usize, failure: Failure) -> Sample {
    // Between sites, the hot key could not keep up with two clients that take turns.
    let clients = if load.round_trip.is_zero() { 2 } else { 1 };
    (0..clients).for_each(|client| load.start_requests_at(500 * client, Duration::from_millis(clients)));
    load.run_for(1);
    load.cluster.fail(host, failure);
    let sent_until = load.cluster.now() + Duration::from_millis(100) + 3 * load.round_trip;
    // Longer than a deadline, so that a node that resumes finds every request too old.
    load.run_for(6);
    load.cluster.recover(host);
    load.run_for(5);
    let samples = load.samples.borrow();
    assert!(samples.len() > 11_000);
    let counts = |sample: &&Sample| sample.kind != Kind::CounterIncrement || sample.started > sent_until;
    samples.iter().filter(counts).max_by_key(|sample| (sample.error.is_some(), sample.took)).unwrap().clone()
}

/// By default, only the first replica of the hot key fails, which is the worst case.
fn assert_unnoticed(load: impl Fn() -> Load, limit: Duration) {
    let Load { cluster, .. } = load();
    let (nodes, first) = (cluster.nodes().count(), cluster.first_replica(b"hot"));
    let failing =
        (0..nodes).filter(|host| *host == first || std::env::var_os("STARLING_EVERY_NODE").is_some());
    let cases = failing.flat_map(|host| FAILURES.map(|failure| (host, failure)));
    let worst =
        Vec::from_iter(cases.map(|(host, failure)| (host, failure, worst_request(load(), host, failure))));
    worst.iter().for_each(|case| println!("{nodes} nodes: {case:?}"));
    assert!(worst.iter().all(|(.., worst)| worst.error.is_none() && worst.took < limit));
}

const UNNOTICED: Duration = Duration::from_millis(250);

#[test]
fn failure_of_one_of_three_nodes_goes_unnoticed() {
    assert_unnoticed(|| Load::new(1, 3), UNNOTICED);
}

#[test]
#[ignore = "runs in .ci/full"]
fn failure_of_one_of_five_nodes_goes_unnoticed() {
    assert_unnoticed(|| Load::new(1, 5), UNNOTICED);
}

#[test]
#[ignore = "runs in .ci/full"]
fn failure_of_a_site_costs_a_few_round_trips_more() {
    assert_unnoticed(|| Load::new(1, 3).across_sites(40), UNNOTICED + 6 * Duration::from_millis(40));
}

#[test]
fn without_stall_detection_a_killed_node_delays_requests_for_the_whole_patience() {
    let load = Load::new(1, 3);
    let _planted = planted::plant(Some(Planted::StallsUnnoticed));
    assert!(worst_request(load, 0, Failure::Killed).took >= Deadlines::default().patience);
}

/// Two clients increment 30 keys at random, while each node in turn is paused for longer than a deadline. Returns the
/// slowest increment after a resume.
fn slowest_after_resumes(bug: Option<Planted>) -> Duration {
    let (mut cluster, _planted) = (HealthyCluster::new(1, 3), planted::plant(bug));
    let (sender, times) = std::sync::mpsc::channel();
    for seed in 0..2 {
        let (sender, mut rng) = (sender.clone(), Rng::from_number(seed));
        cluster.start_client(move |client, platform| async move {
            loop {
                let (key, clock, sender) =
                    (client.atomic(rng.below(30).to_string()), platform.clone(), sender.clone());
                platform.spawn(Box::pin(async move {
                    let started = clock.now();
                    key.increment(1, None).await.unwrap();
                    let _ = sender.send(clock.now().since(started));
                }));
                platform.sleep(Duration::from_micros(rng.below(20_000))).await;
            }
        });
    }
    let after_resume = |host| {
        cluster.run_for(Duration::from_secs(2));
        cluster.fail(host, Failure::Paused);
        cluster.run_for(Duration::from_secs(8));
        times.try_iter().for_each(drop);
        cluster.recover(host);
        cluster.run_for(Duration::from_secs(3));
        times.try_iter().max().unwrap()
    };
    (0..3).map(after_resume).max().unwrap()
}

#[test]
fn updates_avoid_a_resumed_node_while_it_refuses_them() {
    let [fixed, broken] = [None, Some(Planted::TimeoutsEndStalls)].map(slowest_after_resumes);
    assert!(fixed < UNNOTICED && broken > UNNOTICED, "{fixed:?}, and {broken:?} with the bug");
}

#[test]
fn late_refusal_does_not_leave_a_write_waiting_for_a_dead_node() {
    for (dead, round_trip_ms) in [1, 2].into_iter().flat_map(|dead| [70, 100, 140, 180].map(|ms| (dead, ms)))
    {
        let mut cluster = HealthyCluster::new(1, 3);
        let (sender, results) = std::sync::mpsc::channel();
        cluster.start_client(move |client, clock| async move {
            client.put_if("hot", Condition::Absent, "v").await.unwrap();
            clock.sleep(Duration::from_secs(1)).await;
            sender.send(client.put_if("hot", Condition::Absent, "w").await).unwrap();
        });
        cluster.run_for(Duration::from_secs(1));
        // The first replica refuses the write only after the client has retried it on the next one.
        cluster.fail((cluster.first_replica(b"hot") + dead) % 3, Failure::Killed);
        cluster.set_round_trip(round_trip_ms);
        cluster.run_for(Duration::from_secs(2));
        let result = results.try_recv();
        assert!(matches!(result, Ok(Ok(Decided::NotDone(_)))), "{round_trip_ms} ms: {result:?}");
    }
}

#[test]
fn client_that_has_only_just_connected_fails_over_too() {
    for (host, failure) in (0..3).flat_map(|host| FAILURES.map(|failure| (host, failure))) {
        let mut load = Load::new(1, 3);
        load.start_requests(Duration::from_millis(5));
        load.cluster.fail(host, failure);
        load.run_for(3);
        for sample in load.samples.borrow().iter().filter(|sample| sample.kind != Kind::CounterIncrement) {
            assert!(sample.error.is_none() && sample.took < UNNOTICED, "{failure:?} of {host}: {sample:?}");
        }
    }
}

/// The p99 of two clients from the third second after the hot key's first replica has failed, or `Duration::MAX` if a
/// request fails. The exception for counter increments is that of [`worst_request`].
fn p99_after(seed: u64, failure: Failure, bug: Option<Planted>) -> Duration {
    let mut load = Load::new(seed, 3);
    let _planted = planted::plant(bug);
    (0..2).for_each(|_| load.start_requests(Duration::from_millis(2)));
    load.run_for(1);
    let (first, failed_at) = (load.cluster.first_replica(b"hot"), load.cluster.now());
    load.cluster.fail(first, failure);
    load.run_for(12);
    let mut samples = load.samples.take();
    samples.retain(|sample| {
        sample.kind != Kind::CounterIncrement || sample.started > failed_at + Duration::from_millis(100)
    });
    if let Some(failed) = samples.iter().find(|sample| sample.error.is_some()) {
        println!("{failure:?}: {failed:?}");
        return Duration::MAX;
    }
    samples.retain(|sample| sample.started >= failed_at + Duration::from_secs(2));
    samples.sort_by_key(|sample| sample.took);
    let p99 = &samples[samples.len() * 99 / 100];
    println!("{failure:?}: p99 {p99:?}, slowest {:?}", samples.last());
    p99.took
}

#[test]
#[ignore = "runs in .ci/full"]
fn slow_node_costs_little_more_than_a_dead_one() {
    let limit = 3 * p99_after(1, Failure::Killed, None);
    let failures =
        [Failure::SlowLink, Failure::SlowDisk, Failure::SlowCpu].map(|slow| [10, 30, 100].map(slow));
    assert!(failures.as_flattened().iter().map(|failure| p99_after(1, *failure, None)).max() <= Some(limit));
    assert!(p99_after(1, Failure::SlowLink(100), Some(Planted::SlowNodesUnnoticed)) > limit);
}

#[test]
fn increments_leave_the_trials_of_a_slow_node_to_other_writes() {
    let mut load = Load::new(1, 3);
    (0..8).for_each(|_| load.start_requests(Duration::from_millis(20)));
    load.run_for(1);
    load.cluster.fail(0, Failure::SlowLink(100));
    load.run_for(5);
    load.samples.take();
    load.run_for(20);
    let increments = load.samples.take().into_iter().filter(|sample| sample.kind == Kind::CounterIncrement);
    let slowest = increments.max_by_key(|sample| sample.took).unwrap();
    assert!(slowest.took < Duration::from_millis(20), "{slowest:?}");
}

/// At these factors the node can just keep up as a replica, and is overloaded whenever it also coordinates.
#[test]
#[ignore = "runs in .ci/full"]
fn node_that_is_short_of_cpu_does_not_win_its_load_back() {
    let limit = 3 * p99_after(1, Failure::Killed, None);
    for (seed, factor) in (1..=3).flat_map(|seed| [17, 20, 25, 30].map(|factor| (seed, factor))) {
        assert!(p99_after(seed, Failure::SlowCpu(factor), None) <= limit, "seed {seed}, factor {factor}");
    }
}

/// Starts a client that makes 300 conditional writes to one key, one at a time. Collects how long each took, and
/// whether it bypassed the first replica.
fn start_conditional_writes(cluster: &mut HealthyCluster) -> Rc<RefCell<Vec<(Duration, bool)>>> {
    let writes = Rc::<RefCell<Vec<_>>>::default();
    let results = Rc::clone(&writes);
    cluster.start_client(move |client, clock| async move {
        for number in 0..300 {
            let condition = if number == 0 { Condition::Absent } else { Condition::Value("v".into()) };
            let started = clock.now();
            let Decided::Done(receipt) = client.put_if("hot", condition, "v").await.unwrap() else {
                panic!("the condition failed")
            };
            writes
                .borrow_mut()
                .push((clock.now().since(started), receipt.coordinator != client.owners("hot")[0]));
        }
    });
    results
}

#[test]
fn healthy_first_replica_keeps_its_writes_through_a_short_delay() {
    let bypasses = |(after_ms, round_trip_ms, for_ms)| {
        let mut cluster = HealthyCluster::new(1, 3);
        let writes = start_conditional_writes(&mut cluster);
        cluster.run_for(Duration::from_millis(after_ms));
        cluster.set_round_trip(round_trip_ms);
        cluster.run_for(Duration::from_millis(for_ms));
        cluster.set_round_trip(0);
        cluster.run_for(Duration::from_secs(5));
        assert_eq!(writes.borrow().len(), 300);
        writes.take().iter().filter(|(_, has_bypassed)| *has_bypassed).count()
    };
    assert_eq!([(0, 0, 0), (0, 40, 20), (500, 6, 80)].map(bypasses), [0; 3]);
}

#[test]
fn new_client_of_a_single_key_leaves_its_slow_first_replica() {
    let p99 = |failure| {
        let mut cluster = HealthyCluster::new(1, 3);
        cluster.fail(cluster.first_replica(b"hot"), failure);
        let writes = start_conditional_writes(&mut cluster);
        cluster.run_for(Duration::from_secs(10));
        let mut settled = writes.take().split_off(100);
        settled.sort();
        settled[197].0
    };
    let limit = 3 * p99(Failure::Killed);
    for slow in [Failure::SlowLink, Failure::SlowDisk, Failure::SlowCpu] {
        for failure in [10, 30, 100].map(slow) {
            assert!(p99(failure) <= limit, "{failure:?}");
        }
    }
}

/// A way to move values of 1 MiB.
#[derive(Clone, Copy, Debug)]
enum Transfer {
    Put,
    /// The atomic update behind a Redis DEL or FLUSHDB, which fetches the value first.
    Delete,
}

/// Saturates links of 8 Mbit/s with large values. Returns whether any node was suspected, and the slowest or
/// failed small request.
fn under_large_values(transfer: Transfer, bug: Option<Planted>) -> (bool, Sample) {
    let keys = |count| (0..count).map(|number| format!("large {number}"));
    let value = || Bytes::from(vec![7; 1 << 20]);
    let mut load = Load::new(1, 3);
    let _planted = planted::plant(bug);
    if let Transfer::Delete = transfer {
        load.cluster.start_client(move |client, _| async move {
            for key in keys(24) {
                client.atomic(key).set(value(), None).await.unwrap();
            }
        });
        load.run_for(2);
    }
    load.cluster.set_bandwidth(1_000_000);
    load.start_requests(Duration::from_millis(20));
    load.cluster.start_client(move |client, _| async move {
        let delete = async |key| client.atomic(key).update(|entry| entry.delete()).await;
        match transfer {
            Transfer::Put => {
                let value = value();
                drop(client.batch(keys(1_000).map(|key| client.put_blind(key, value.clone()))).await);
            }
            Transfer::Delete => drop(client.batch(keys(24).map(&delete)).await),
        }
    });
    let mut is_suspected = false;
    for _ in 0..15 {
        load.run_for(1);
        let mut members = load.cluster.nodes().flat_map(|node| node.membership().members());
        is_suspected |= members.any(|member| !member.reachable);
    }
    let samples = load.samples.borrow();
    (is_suspected, samples.iter().max_by_key(|sample| (sample.error.is_some(), sample.took)).unwrap().clone())
}

#[test]
fn large_values_delay_neither_pings_nor_small_requests() {
    for transfer in [Transfer::Put, Transfer::Delete] {
        let (is_suspected, worst) = under_large_values(transfer, None);
        assert!(!is_suspected && worst.error.is_none() && worst.took < UNNOTICED, "{transfer:?}: {worst:?}");
        let (is_suspected, worst) = under_large_values(transfer, Some(Planted::LargeFramesDelayPings));
        assert!(is_suspected && worst.error.is_some(), "{transfer:?}: {worst:?}");
    }
}
