//! Anti-entropy: one node is down during writes, and catches up without anyone reading the keys that it
//! missed.

use std::time::Instant;

use async_std::task::{block_on, spawn};
use starling::client::{Client, Level};

use crate::lab::{TestLab, count, poll, unequal};
use crate::program::{runs, signal};

/// Keys that all nodes have before one of them is killed.
const BEFORE: usize = 1_000;

/// Keys written while that node is down: half of the initial keys again, plus new ones.
const MISSED: std::ops::Range<usize> = 500..4_500;

/// Concurrent operations.
const WORKERS: usize = 32;

fn key(number: usize) -> String {
    format!("key-{number}")
}

/// Writes keys with a majority quorum.
fn write(client: &Client, keys: std::ops::Range<usize>, what: &'static str) {
    let worker = |offset: usize| {
        let (client, keys) = (client.clone(), keys.clone());
        spawn(async move {
            for number in keys.skip(offset).step_by(WORKERS) {
                let value = format!("{what} {number}");
                client.put_blind(key(number), value).w(Level::Majority).await.unwrap();
            }
        })
    };
    let workers: Vec<_> = (0..WORKERS).map(worker).collect();
    workers.into_iter().for_each(block_on);
}

fn total(client: &Client, name: &str) -> Option<u64> {
    ["n1", "n2", "n3"].iter().map(|node| count(client, node, name)).sum()
}

#[test]
#[ignore = "runs in .ci/full"]
fn restarted_node_converges_without_reads() {
    let lab = TestLab::start(3);
    let client = lab.client();
    write(&client, 0..BEFORE, "first");
    lab.command("kill n3").ok();
    write(&client, MISSED, "second");
    let held = poll("n1's key count", || count(&client, "n1", "keys"));
    assert_eq!(held, MISSED.end as u64);
    // Every slot has three replicas here, one of which is down. Missed writes are counted once the failure is
    // detected.
    let away = poll("writes that are known to be missed", || {
        write(&client, 600..620, "third");
        Some(whole(&lab)).filter(|whole| whole["slots_dirty"].as_u64() > Some(0))
    });
    assert_eq!((&away["slots_with_quorum"], &away["slots_fully_replicated"]), (&16_384.into(), &0.into()));
    assert_eq!((&away["nodes_answering"], &away["nodes"]), (&2.into(), &3.into()));

    // The node is killed again as soon as it has received some of the missed records.
    lab.command("restart n3").ok();
    poll("n3 receives keys by anti-entropy", || {
        count(&client, "n3", "exchange_keys_received").filter(|keys| *keys > 0)
    });
    let pid = lab.pid_of("n3").expect("n3 is running");
    signal(pid, "-KILL");
    poll("n3 exits", || (!runs(pid)).then_some(()));
    lab.command("status").ok();

    let begun = Instant::now();
    lab.command("restart n3").ok();
    poll("n3 has as many keys as n1", || count(&client, "n3", "keys").filter(|keys| *keys == held));
    poll("the replicas converge", || (unequal(&client, (0..MISSED.end).map(key)) == 0).then_some(()));
    println!("{} missed keys were repaired within {:?}", MISSED.len(), begun.elapsed());
    assert_eq!(poll("the status counters", || total(&client, "untrusted_slots")), 0);

    // Replicas that are in sync send no more records.
    let equal = poll("the status counters", || total(&client, "exchange_rounds_equal"));
    poll("anti-entropy sessions that find no difference", || {
        total(&client, "exchange_rounds_equal").filter(|rounds| *rounds >= equal + 2)
    });
    let sent = poll("the status counters", || total(&client, "exchange_keys_sent"));
    poll("no slots differ", || total(&client, "exchange_slots_differing").filter(|slots| *slots == 0));
    assert_eq!(poll("the status counters", || total(&client, "repair_debt_keys")), 0);
    let rounds = poll("the status counters", || total(&client, "exchange_rounds"));
    poll("another anti-entropy session", || total(&client, "exchange_rounds").filter(|now| *now > rounds));
    assert_eq!(poll("the status counters", || total(&client, "exchange_keys_sent")), sent);
    assert_eq!(unequal(&client, (0..MISSED.end).map(key)), 0);
    let well = poll("no dirty slots", || Some(whole(&lab)).filter(|whole| whole["slots_dirty"] == 0));
    assert_eq!(
        (&well["slots_fully_replicated"], &well["repair_left_ms"]),
        (&16_384.into(), &0.into()),
        "{well}"
    );
}

/// The cluster-wide summary from `starling status`.
fn whole(lab: &TestLab) -> serde_json::Value {
    let lines = lab.run(&["status", "--json"]).ok().json_lines();
    lines.into_iter().find(|line| line["node"].is_null()).expect("the output has a cluster summary")
}

#[test]
fn scrub_reads_count_towards_the_repair_budget() {
    // A single node has no other replica to repair.
    let lab = TestLab::start(1);
    let client = lab.client();
    write(&client, 0..BEFORE, "value");
    // A clean stop flushes all records to the store. The first scrub pass after a start is not charged to the
    // budget.
    lab.command("restart n1").ok();
    poll("the first scrub pass", || count(&client, "n1", "disk_scrub_passes").filter(|passes| *passes > 0));
    let read = || count(&client, "n1", "disk_scrubbed_bytes");
    let before = poll("the status counters", read);
    let read = poll("the second scrub pass", || read().filter(|bytes| *bytes > before)) - before;
    poll("the scrub is charged to the repair budget", || {
        count(&client, "n1", "repair_bytes_charged").filter(|charged| *charged >= read)
    });
}
