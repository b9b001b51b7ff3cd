//! Hinted handoff: nodes keep hints for a replica that is down and deliver them when it returns, even if they
//! crash in between.

use std::time::{Duration, Instant};

use async_std::task::{block_on, spawn};
use starling::client::{Client, Level};

use crate::lab::{TestLab, count, poll, unequal};
use crate::program::{runs, signal};

const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// Keys written while a replica is down, with strict and sloppy quorums.
const KEYS: usize = 400;

/// Concurrent operations.
const WORKERS: usize = 16;

fn key(number: usize) -> String {
    format!("key-{number}")
}

fn total(client: &Client, nodes: &[&str], name: &str) -> Option<u64> {
    nodes.iter().map(|node| count(client, node, name)).sum()
}

/// Writes all keys, alternating between a sloppy write to all replicas and a strict write to a majority.
/// Returns how many of the sloppy writes used hints; each must have three copies.
fn write(client: &Client) -> usize {
    let worker = |offset: usize| {
        let client = client.clone();
        spawn(async move {
            let mut hinted = 0;
            for number in (offset..KEYS).step_by(WORKERS) {
                let write =
                    client.put_blind(key(number), "while n3 was away").deadline(Duration::from_secs(20));
                if number % 2 == 0 {
                    let receipt = write.w(Level::All).sloppy().await.unwrap();
                    assert!(receipt.acks.len() + receipt.hinted.len() >= 3, "{receipt:?}");
                    hinted += usize::from(!receipt.hinted.is_empty());
                } else {
                    let receipt = write.w(Level::Majority).await.unwrap();
                    assert!(receipt.acks.len() >= 2, "{receipt:?}");
                }
            }
            hinted
        })
    };
    let workers: Vec<_> = (0..WORKERS).map(worker).collect();
    workers.into_iter().map(block_on).sum()
}

#[test]
#[ignore = "runs in .ci/full"]
fn hints_survive_a_kill_and_are_delivered() {
    let lab = TestLab::start(NODES.len() as u16);
    let client = lab.client();
    lab.command("kill n3").ok();
    let hinted = write(&client);
    assert!(hinted > 0, "n3 owns some of the keys");

    // Kill the node with the most hints, which must recover them from disk. Their target is still down, so
    // none can be delivered yet.
    let there = ["n1", "n2", "n4", "n5"];
    let kept = |node: &&str| poll("the node's hint count", || count(&client, node, "hints"));
    let holder = *there.iter().max_by_key(|node| kept(node)).unwrap();
    let before = kept(&holder);
    assert!(before > 0);
    // The counter includes hints that are not synced yet. Some of these writes need the holder's
    // acknowledgement, which forces the earlier hints in its log to disk.
    for number in KEYS..KEYS + 30 {
        let write = client.put_blind(key(number), "later").w(Level::All).sloppy();
        block_on(write.deadline(Duration::from_secs(20)).into_future()).unwrap();
    }
    let pid = lab.pid_of(holder).expect("the hint holder is running");
    signal(pid, "-KILL");
    poll("the hint holder exits", || (!runs(pid)).then_some(()));
    lab.command("status").ok();
    lab.command(&format!("restart {holder}")).ok();
    poll("the holder recovers its hints", || {
        count(&client, holder, "hints").filter(|hints| *hints >= before)
    });

    let begun = Instant::now();
    lab.command("restart n3").ok();
    poll("all hints are delivered", || total(&client, &NODES, "hints").filter(|hints| *hints == 0));
    println!("hints were delivered within {:?}", begun.elapsed());
    assert!(poll("the status counters", || count(&client, holder, "hints_delivered")) >= before);
    assert_eq!(poll("the status counters", || total(&client, &NODES, "hint_bytes")), 0);
    // Writes from before n3's failure was detected have no hint; anti-entropy repairs them.
    poll("the replicas converge", || (unequal(&client, (0..KEYS).map(key)) == 0).then_some(()));
    // The hint-holder lists end up empty.
    poll("the hint-holder lists are empty", || {
        total(&client, &NODES, "hint_holders_registered").filter(|entries| *entries == 0)
    });
}
