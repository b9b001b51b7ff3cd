//! Kills real nodes with SIGKILL, one at a time, while clients write. No acknowledged write may be lost, and every
//! killed node must start and serve again.
//!
//! `STARLING_KILLS` is the number of kills (default 5); `STARLING_SEED` determines which nodes are killed, and when. A
//! long run: `STARLING_KILLS=50 cargo test --release --test smoke kill9:: -- --nocapture`

use std::time::{Duration, Instant};

use crate::lab::{TestLab, poll};
use crate::program::{environment_number, runs, signal};
use async_std::task::block_on;
use starling::check::history::{Ending, History, Seen};
use starling::check::invariants;
use starling::client::{Client, Level};
use starling::lab::soak::event_recorder::EventRecorder;
use starling::lab::soak::load;
use starling::protocol::rng::Rng;
use starling::sim::live::LiveOptions;

/// Finds a key of which `node` is a replica.
fn key_with_replicas(client: &Client, node: &str) -> String {
    let mut keys = (0..).map(|number| format!("owned-{number}"));
    let owned = |key: &String| {
        let replicas = client.owners(key);
        replicas.iter().any(|id| client.name_of(*id).is_some_and(|name| name.as_str() == node))
    };
    keys.find(owned).unwrap()
}

/// Restarts a node. Returns how long it took to coordinate a majority read, and how long to take part in a
/// write to all replicas.
fn restart(lab: &TestLab, client: &Client, node: &str) -> (Duration, Duration) {
    let begun = Instant::now();
    lab.command(&format!("restart {node}")).ok();
    let own = lab.client_via(node);
    let key = key_with_replicas(client, node);
    let short = Duration::from_millis(300);
    poll("the node serves", || block_on(own.get(&key).deadline(short).into_future()).ok());
    let serving = begun.elapsed();
    // Written with the context of a read, so that the values of many restarts do not accumulate as siblings.
    poll("a write with w=all", || {
        let seen = block_on(client.get(&key).deadline(short).into_future()).ok()?.into_context();
        let put = client.put_with(&seen, "probe").w(Level::All).deadline(short);
        block_on(put.into_future()).ok()
    });
    let full = begun.elapsed();
    block_on(own.close());
    (serving, full)
}

#[test]
fn no_acknowledged_write_is_lost_when_nodes_are_killed() {
    let (kills, seed) = (environment_number("STARLING_KILLS", 5), environment_number("STARLING_SEED", 1));
    println!("{kills} kills, seed {seed}");
    let mut rng = Rng::from_number(seed);
    let lab = TestLab::start(5);
    let client = lab.client();
    let recorder = EventRecorder::begin(&client);
    let options =
        LiveOptions { clients: 8, keys: 200, value_size: 0, think_max: Duration::ZERO, has_features: false };
    let history = History { replicas: 3, ..History::default() };
    let acknowledged = || recorder.counts().committed;

    let mut recovery_times = Vec::new();
    let mut workload = load::run_during(&client, options, history, rng.fork(), &recorder, || {
        for kill in 0..kills {
            let node = format!("n{}", rng.between(1, 5));
            let pid = lab.pid_of(&node).expect("the node is running");
            let before = acknowledged();
            lab.command(&format!("kill {node}")).ok();
            assert!(!runs(pid));
            // Wait for writes to the remaining nodes, or the next kill would test little.
            let more = rng.between(20, 200);
            poll("writes while the node is down", || (acknowledged() >= before + more).then_some(()));
            if kill % 4 == 3 {
                kill_during_start(&lab, &node, &mut rng);
            }
            recovery_times.push(restart(&lab, &client, &node));
            let before = acknowledged();
            let more = rng.between(20, 200);
            poll("writes after the node restarts", || (acknowledged() >= before + more).then_some(()));
        }
    });
    block_on(workload.stop());
    let (history, mut violations) = block_on(workload.finish());
    let ended = |wanted: fn(&Ending) -> bool| history.operations.iter().filter(|o| wanted(&o.ending)).count();
    println!(
        "{kills} kills, {} operations: {} writes acknowledged, {} of unknown outcome, {} not applied; {} keys read from \
         all replicas at the end",
        history.operations.len(),
        ended(|ending| matches!(ending, Ending::Committed(_))),
        ended(|ending| *ending == Ending::Unknown),
        ended(|ending| *ending == Ending::NotApplied),
        history.final_reads.len(),
    );
    let (mut serving, mut full): (Vec<_>, Vec<_>) = recovery_times.into_iter().unzip();
    for (what, recovery_times) in [("serves", &mut serving), ("acknowledges w=all writes", &mut full)] {
        recovery_times.sort();
        let (median, max) = (recovery_times.get(recovery_times.len() / 2), recovery_times.last());
        println!("a restarted node {what} again after {median:?} (median), {max:?} (max)");
    }
    violations.extend(invariants::check(&history));
    let messages: Vec<String> = violations.iter().map(ToString::to_string).collect();
    assert!(messages.is_empty(), "seed {seed}: {}", messages.join("\n"));
    assert!(ended(|ending| matches!(ending, Ending::Committed(_))) > 40 * kills as usize);
    assert_checker_detects_a_lost_value(history);
}

/// Asserts that the checker would notice a loss: the same history without one of the final values must violate the
/// invariants. Otherwise an incomplete history would pass unnoticed.
fn assert_checker_detects_a_lost_value(mut history: History) {
    assert!(history.final_reads.len() > 100, "most keys were read at the end");
    // Only a delete could excuse the loss of all values.
    let must_have_a_value = |operations: &Vec<usize>| {
        let mut writes = operations.iter().filter_map(|index| history.operations[*index].as_write(*index));
        writes.clone().all(|write| !write.deletes) && writes.any(|write| history.is_at_majority(&write))
    };
    let (key, _) =
        history.by_key().into_iter().find(|(_, operations)| must_have_a_value(operations)).unwrap();
    let read = history.final_reads[key].read;
    history.operations[read].ending = Ending::Answered(Seen::default());
    assert!(!invariants::no_lost_write::check(&history).is_empty());
    assert!(!invariants::regular_reads::check(&history).is_empty());
}

/// Kills a node while it recovers after a restart.
fn kill_during_start(lab: &TestLab, node: &str, rng: &mut Rng) {
    let delay = Duration::from_millis(rng.between(1, 150));
    std::thread::scope(|scope| {
        let restarted = scope.spawn(|| lab.command(&format!("restart {node}")));
        let pid = poll("the node's process starts", || lab.pid_of(node));
        let begun = Instant::now();
        poll("the moment to kill", || (begun.elapsed() >= delay).then_some(()));
        signal(pid, "-KILL");
        // The restart may have succeeded before the kill.
        restarted.join().unwrap();
        poll("the node exits", || (!runs(pid)).then_some(()));
    });
    // Let the lab notice that the process has exited.
    lab.command("status").ok();
}
