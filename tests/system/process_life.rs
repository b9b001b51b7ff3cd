//! Real processes that are stopped, killed, paused, or cut off from the network.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::lab::{TestLab, poll};
use crate::program::{eventually, runs, signal};
use async_std::task::{block_on, spawn};
use starling::client::{Client, Level};
use starling::protocol::wire::client::Health;

const SHORT: Duration = Duration::from_millis(300);

/// Duration of pauses and partitions. `STARLING_TROUBLE` sets it in seconds (default 6; use 20 for published figures).
fn outage() -> Duration {
    Duration::from_secs(std::env::var("STARLING_TROUBLE").map_or(6, |text| text.parse().unwrap()))
}

fn wait_for(span: Duration) {
    let begun = Instant::now();
    eventually("time to pass", || begun.elapsed() >= span);
}

/// Finds a key whose replicas' names satisfy `holds`.
fn key_with(client: &Client, what: &str, holds: impl Fn(&[String]) -> bool) -> String {
    let names = |key: &String| -> Vec<String> {
        let replicas = client.owners(key);
        replicas.iter().filter_map(|id| client.name_of(*id)).map(|name| name.to_string()).collect()
    };
    (0..10_000).map(|n| format!("{what}-{n}")).find(|key| holds(&names(key))).unwrap()
}

/// Reads the key, and writes it with the context of that read.
fn rewrite(client: &Client, key: &str, value: &str, level: Level) -> Option<()> {
    let seen = block_on(client.get(key).deadline(SHORT).into_future()).ok()?.into_context();
    let put = client.put_with(&seen, value.to_owned()).w(level).deadline(SHORT);
    block_on(put.into_future()).ok().map(|_| ())
}

#[test]
#[ignore = "runs in .ci/full"]
fn node_stopped_under_load_loses_no_write_and_announces_its_departure() {
    let lab = TestLab::start(3);
    let client = lab.client();
    let stop = Arc::new(AtomicBool::new(false));
    let workers: Vec<_> = (0..4)
        .map(|worker| {
            let (client, stop) = (client.clone(), Arc::clone(&stop));
            spawn(async move {
                let mut acknowledged = Vec::new();
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let key = format!("w{worker}-{number}");
                    if client.put_blind(&key, key.clone()).await.is_ok() {
                        acknowledged.push(key);
                    }
                }
                acknowledged
            })
        })
        .collect();
    for node in ["n2", "n3", "n2"] {
        let pid = lab.pid_of(node).unwrap();
        let watcher = lab.client_via("n1");
        let stopped_at = Instant::now();
        signal(pid, "-TERM");
        poll("n1 learns of the shutdown", || {
            let topology = block_on(watcher.topology()).ok()?;
            let member = topology.members.iter().find(|member| member.entry.name.as_str() == node)?;
            assert_ne!(
                member.health,
                Health::Down,
                "the node was marked down before it announced its shutdown"
            );
            (member.health == Health::Stopped).then_some(())
        });
        let announced_after = stopped_at.elapsed();
        eventually("the node exits", || !runs(pid));
        println!(
            "{node} was marked stopped after {announced_after:?}, and exited after {:?}",
            stopped_at.elapsed()
        );
        let log = std::fs::read_to_string(lab.dir().join(node).join("log")).unwrap();
        assert!(log.trim_end().ends_with("stopped"), "{log}");
        lab.command("status").ok();
        lab.command(&format!("restart {node}")).ok();
        lab.command("wait").ok();
    }
    stop.store(true, Ordering::Relaxed);
    let mut count = 0;
    for worker in workers {
        for key in block_on(worker) {
            let reading = block_on(client.get(&key).r(Level::All).into_future()).unwrap();
            assert_eq!(reading.values(), std::slice::from_ref(&key), "{key}");
            count += 1;
        }
    }
    println!("{count} acknowledged writes, none lost");
    assert!(count > 100, "only {count} writes were acknowledged");
}

#[test]
fn killed_lab_leaves_no_process_even_with_a_paused_node() {
    let mut lab = TestLab::start(3);
    lab.command("pause n2").ok();
    let processes = lab.processes();
    assert!(processes.len() >= 5, "the lab, its guardian and three nodes: {processes:?}");
    lab.kill_the_lab();
    eventually("all processes exit", || processes.iter().all(|pid| !runs(*pid)));
}

#[test]
fn client_pinned_to_a_node_reconnects_right_after_its_restart() {
    let lab = TestLab::start(3);
    let pinned = lab.client_via("n2");
    let key = key_with(&pinned, "k", |replicas| replicas.contains(&"n2".to_owned()));
    for round in ["first", "second"] {
        // The client's connection is in use, and the killed process does not close it.
        poll("a write through the pinned node", || rewrite(&pinned, &key, round, Level::Majority));
        lab.command("kill n2").ok();
        lab.command("restart n2").ok();
        let begun = Instant::now();
        // The deadline ends before the old connection's idle timeout.
        let reading = block_on(pinned.get(&key).deadline(Duration::from_secs(5)).into_future()).unwrap();
        println!("the {round} read through a restarted node took {:?}", begun.elapsed());
        assert_eq!(reading.values(), [round]);
    }
}

#[test]
fn paused_node_is_used_again_after_it_resumes() {
    let lab = TestLab::start(5);
    let client = lab.client();
    let key = key_with(&client, "k", |replicas| replicas.contains(&"n4".to_owned()));
    poll("a first write", || rewrite(&client, &key, "before", Level::All));
    lab.command("pause n4").ok();
    let begun = Instant::now();
    poll("a write while n4 is paused", || rewrite(&client, &key, "meanwhile", Level::Majority));
    println!("with one replica paused, a write took {:?}", begun.elapsed());
    wait_for(outage());
    lab.command("resume n4").ok();
    let begun = Instant::now();
    let own = lab.client_via("n4");
    let value = poll("a read through the resumed node", || {
        block_on(own.get(&key).deadline(SHORT).into_future()).ok().map(|reading| reading.values().to_vec())
    });
    assert_eq!(value, ["meanwhile"]);
    let reads = begun.elapsed();
    poll("a write with w=all", || rewrite(&client, &key, "afterwards", Level::All));
    println!(
        "a resumed node serves reads after {reads:?} and acknowledges w=all writes after {:?}",
        begun.elapsed()
    );
}

#[test]
fn both_sides_of_a_healed_partition_serve_again() {
    let lab = TestLab::start(5);
    let client = lab.client();
    let is_in_minority = |node: &String| ["n1", "n2"].contains(&node.as_str());
    let majority_key = key_with(&client, "three", |replicas| {
        replicas.iter().filter(|node| is_in_minority(node)).count() == 0
    });
    let minority_key =
        key_with(&client, "two", |replicas| replicas.iter().filter(|node| is_in_minority(node)).count() == 2);
    for key in [&majority_key, &minority_key] {
        poll("a first write", || rewrite(&client, key, "before", Level::All));
    }
    let (one, five) = (lab.client_via("n1"), lab.client_via("n5"));
    lab.command("partition n1,n2 | n3,n4,n5").ok();
    poll("the partition takes effect", || {
        block_on(one.get(&majority_key).deadline(SHORT).into_future()).is_err().then_some(())
    });
    poll("the large side serves", || rewrite(&five, &majority_key, "cut", Level::Majority));
    poll("the small side serves", || rewrite(&one, &minority_key, "cut", Level::Majority));
    wait_for(outage());
    assert!(
        block_on(one.get(&majority_key).deadline(SHORT).into_future()).is_err(),
        "the partition is still in place"
    );
    lab.command("heal").ok();
    let healed = Instant::now();
    poll("the small side reads a key from the large side", || {
        block_on(one.get(&majority_key).deadline(SHORT).into_future()).ok()
    });
    let small_side = healed.elapsed();
    poll("the large side reads a key from the small side", || {
        block_on(five.get(&minority_key).deadline(SHORT).into_future()).ok()
    });
    let large_side = healed.elapsed();
    for key in [&majority_key, &minority_key] {
        poll("a write with w=all", || rewrite(&client, key, "after", Level::All));
    }
    println!(
        "after a partition of {:?}: the small side serves after {small_side:?}, the large side after {large_side:?}, w=all \
         writes succeed after {:?}",
        outage(),
        healed.elapsed()
    );
    lab.command("wait").ok();
}
