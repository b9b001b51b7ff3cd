//! Real nodes that lose their disk recover with the same identity while clients write, and no acknowledged write is
//! lost.

use std::collections::BTreeSet;
use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_std::task::{JoinHandle, block_on, sleep, spawn};
use starling::client::{Client, Level};

use crate::lab::{TestLab, count, poll, unequal};

/// Number of keys that are written before the disk is lost.
const INITIAL_KEYS: usize = 3_000;

/// Number of concurrent writers.
const WORKERS: usize = 16;

/// The pause between a writer's puts. A rebuild yields to clients, so they must not saturate the machine.
const PAUSE: Duration = Duration::from_millis(100);

fn key(number: usize) -> String {
    format!("key-{number}")
}

/// The id, incarnation and amnesia generation of a node, according to the node that the client is connected to.
fn member_entry(client: &Client, node: &str) -> Option<(u64, u64, u32)> {
    let topology = block_on(client.topology()).ok()?;
    let member = topology.members.into_iter().find(|member| member.entry.name.as_str() == node)?;
    Some((member.entry.id.0, member.entry.incarnation.0, member.entry.amnesia))
}

/// Writes new keys until `stop` is set, and records the acknowledged ones.
fn keep_writing(
    client: &Client,
    worker: usize,
    acknowledged: &Arc<Mutex<BTreeSet<usize>>>,
    stop: &Arc<AtomicBool>,
) -> JoinHandle<()> {
    let (client, acknowledged, stop) = (client.clone(), Arc::clone(acknowledged), Arc::clone(stop));
    spawn(async move {
        let mut number = INITIAL_KEYS + worker;
        while !stop.load(Ordering::Relaxed) {
            let value = format!("value {number}");
            if client.put_blind(key(number), value).w(Level::Majority).await.is_ok() {
                acknowledged.lock().unwrap().insert(number);
            }
            number += WORKERS;
            sleep(PAUSE).await;
        }
    })
}

#[test]
#[ignore = "runs in .ci/full"]
fn node_with_a_lost_disk_recovers_its_identity_and_no_write_is_lost() {
    let lab = TestLab::start(3);
    let client = lab.client();
    let writers: Vec<_> = (0..WORKERS)
        .map(|worker| {
            let client = client.clone();
            spawn(async move {
                for number in (worker..INITIAL_KEYS).step_by(WORKERS) {
                    let value = format!("value {number}");
                    client.put_blind(key(number), value).w(Level::Majority).await.unwrap();
                }
            })
        })
        .collect();
    writers.into_iter().for_each(block_on);

    let (acknowledged, stop) = (Arc::default(), Arc::new(AtomicBool::new(false)));
    let writers: Vec<_> =
        (0..WORKERS).map(|worker| keep_writing(&client, worker, &acknowledged, &stop)).collect();
    let before = poll("n2", || member_entry(&client, "n2"));
    lab.command("wipe n2").ok();
    let begun = Instant::now();
    lab.command("restart n2").ok();
    poll("n2 finishes rebuilding", || count(&client, "n2", "slots_refilling").filter(|slots| *slots == 0));
    println!("all of n2's slots were readable again {:?} after its restart", begun.elapsed());
    stop.store(true, Ordering::Relaxed);
    writers.into_iter().for_each(block_on);

    let after = poll("n2", || member_entry(&client, "n2").filter(|after| after.2 > before.2));
    assert_eq!(after.0, before.0, "n2 keeps its identity");
    assert!(after.1 > before.1, "a new incarnation");
    assert!(poll("the status counters", || count(&client, "n2", "records_refilled")) > 0);

    let written = acknowledged.lock().unwrap().clone();
    println!("{} writes were acknowledged meanwhile", written.len());
    let keys: Vec<usize> = (0..INITIAL_KEYS).chain(written).collect();
    poll("the replicas converge", || (unequal(&client, keys.iter().copied().map(key)) == 0).then_some(()));

    // n2 counts towards read quorums again: with n1 down, majority reads depend on it.
    lab.command("kill n1").ok();
    let client = lab.client();
    for number in keys.iter().step_by(keys.len() / 100) {
        let wanted = format!("value {number}");
        let reading = poll("a read succeeds", || {
            block_on(async { client.get(key(*number)).r(Level::Majority).await.ok() })
        });
        assert_eq!(reading.values(), [wanted.as_bytes()], "{number}");
    }
}

/// The node's secret for QUIC stateless resets was on the lost disk, so the node cannot tell the client that
/// the previous process's connections are gone.
#[test]
fn client_pinned_to_a_node_reconnects_after_its_disk_was_lost() {
    let lab = TestLab::start(3);
    let client = lab.client_via("n2");
    block_on(async { client.put_blind(key(1), "before").await }).unwrap();
    for command in ["wipe n2", "restart n2", "wait"] {
        lab.command(command).ok();
    }
    // The write's deadline is half of the idle timeout after which QUIC closes a silent connection.
    block_on(async { client.put_blind(key(1), "after").await }).unwrap();
}

/// A paused node is presumed lost and recovered on another disk. Then the old process resumes.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn outdated_process_of_a_recovered_node_stops_when_it_resumes() {
    let lab = TestLab::start(3);
    let client = lab.client_via("n1");
    block_on(async { client.put_blind(key(1), "before").w(Level::All).await }).unwrap();
    lab.command("pause n2").ok();
    let mut recovered = lab.start_beside("n2", &lab.dir().join("n2/other"), &["--recover"]);
    // A lab's node stops when its standard input is closed.
    let stdin = recovered.stdin.take();
    poll("n2 recovers", || member_entry(&client, "n2").filter(|(_, _, amnesia)| *amnesia > 0));
    poll("n2 finishes rebuilding", || count(&client, "n2", "slots_refilling").filter(|slots| *slots == 0));

    lab.command("resume n2");
    poll("the old process exits", || lab.pid_of("n2").is_none().then_some(()));
    assert_eq!(recovered.try_wait().unwrap(), None, "the recovered process keeps running");
    let log = std::fs::read_to_string(lab.dir().join("n2/log")).unwrap();
    assert!(log.contains("stop the other process and restart this one with --recover"), "{log}");
    poll("a write with w=all", || {
        block_on(async { client.put_blind(key(2), "after").w(Level::All).await }).ok()
    });
    drop(stdin);
    recovered.wait().unwrap();
}

/// n3's volume is not mounted, so its process finds an empty directory.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn node_without_its_disk_cannot_join_as_a_new_member() {
    let lab = TestLab::start(3);
    let client = lab.client_via("n1");
    block_on(async { client.put_blind(key(1), "before").w(Level::All).await }).unwrap();
    let empty = lab.dir().join("n3/empty");
    let command_line = lab.command_line_of("n3");
    lab.command("kill n3").ok();

    let mut refused = command_line.start(&empty, &[]);
    let mut log = String::new();
    refused.stderr.take().unwrap().read_to_string(&mut log).unwrap();
    assert!(!refused.wait().unwrap().success());
    assert!(log.contains("already has a member named n3") && log.contains("--recover"), "{log}");
    assert_eq!(
        block_on(client.topology()).unwrap().members.len(),
        3,
        "the node must not join as a new member"
    );

    // Files left by the failed start do not prevent recovery.
    let mut recovered = command_line.start(&empty, &["--recover"]);
    let stdin = recovered.stdin.take();
    poll("n3 recovers", || member_entry(&client, "n3").filter(|(_, _, amnesia)| *amnesia > 0));
    poll("a write with w=all", || {
        block_on(async { client.put_blind(key(2), "after").w(Level::All).await }).ok()
    });
    drop(stdin);
    recovered.wait().unwrap();
}

#[test]
fn recovery_fails_without_enough_other_members() {
    let lab = TestLab::start(3);
    lab.command("wipe n2").ok();
    lab.command("kill n3").ok();
    let refused = lab.command("restart n2");
    let said = format!("{refused:?}");
    assert!(said.contains("2 of the other 2 members"), "{said}");
    // With both other members running, recovery succeeds.
    lab.command("restart n3").ok();
    lab.command("restart n2").ok();
}
