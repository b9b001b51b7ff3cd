//! A node started on a restored or copied data directory is detected before it counts towards read quorums.

use async_std::task::block_on;
use starling::client::{Client, Level};

use crate::lab::{TestLab, count, poll};

/// The incarnation and amnesia generation of a node, according to the node that the client is connected to.
fn incarnation_and_generation(client: &Client, node: &str) -> Option<(u64, u32)> {
    let topology = block_on(client.topology()).ok()?;
    let member = topology.members.into_iter().find(|member| member.entry.name.as_str() == node)?;
    Some((member.entry.incarnation.0, member.entry.amnesia))
}

/// Writes a key to all of its replicas, which in a three-node cluster means every node.
fn put(client: &Client, key: &str) {
    poll("a write with w=all", || {
        block_on(async { client.put_blind(key, &b"value"[..]).w(Level::All).await }).ok()
    });
}

fn values(client: &Client, key: &str) -> usize {
    poll("a read", || block_on(async { client.get(key).r(Level::Majority).await }).ok()).values().len()
}

/// Starts three nodes, and restores a backup of n2's disk that is missing an acknowledged write. Returns the
/// lab, with n2 stopped, and a client connected to n1.
fn lab_with_restored_backup() -> (TestLab, Client) {
    let lab = TestLab::start(3);
    let client = lab.client_via("n1");
    put(&client, "before");
    lab.command("backup n2").ok();
    // n2 restarts and acknowledges a write that is not in the backup.
    lab.command("restart n2").ok();
    put(&client, "after");
    lab.command("restore n2").ok();
    (lab, client)
}

#[test]
fn restored_backup_is_detected_and_rebuilt_from_other_replicas() {
    let (lab, client) = lab_with_restored_backup();
    let before = incarnation_and_generation(&client, "n2").unwrap();
    lab.command("restart n2").ok();
    let after = poll("n2's amnesia generation increases", || {
        incarnation_and_generation(&client, "n2").filter(|after| after.1 > before.1)
    });
    assert!(after.0 > before.0, "a new incarnation");
    poll("n2 finishes rebuilding", || count(&client, "n2", "slots_refilling").filter(|slots| *slots == 0));
    let log = std::fs::read_to_string(lab.dir().join("n2/log")).unwrap();
    assert!(log.contains("the data directory is stale"), "{log}");
    let aside = lab.dir().join("n2/data.lost-1");
    assert!(aside.is_dir(), "the restored data is set aside, not deleted");

    // With n1 down, majority reads depend on the recovered node.
    lab.command("kill n1").ok();
    let client = lab.client_via("n2");
    for key in ["before", "after"] {
        assert_eq!(values(&client, key), 1, "{key}");
    }
}

/// The stale copy is detected even if no heartbeat has been sent since the write: n1 learned n2's log
/// position from the acknowledgement.
#[test]
fn restored_backup_is_detected_right_after_an_acknowledged_write() {
    let lab = TestLab::start(3);
    let client = lab.client_via("n1");
    for round in 0..3 {
        put(&client, &format!("before {round}"));
        lab.command("backup n2").ok();
        let before = incarnation_and_generation(&client, "n2").unwrap();
        put(&client, &format!("after {round}"));
        lab.command("restore n2").ok();
        lab.command("restart n2").ok();
        poll("n2's amnesia generation increases", || {
            incarnation_and_generation(&client, "n2").filter(|after| after.1 > before.1)
        });
        poll("n2 finishes rebuilding", || {
            count(&client, "n2", "slots_refilling").filter(|slots| *slots == 0)
        });
    }
    lab.command("kill n1").ok();
    let client = lab.client_via("n2");
    for round in 0..3 {
        assert_eq!(values(&client, &format!("after {round}")), 1, "{round}");
    }
}

#[test]
fn backup_from_before_a_recovery_is_discarded_and_rebuilt() {
    let lab = TestLab::start(3);
    let client = lab.client_via("n1");
    put(&client, "before");
    let mut generation = incarnation_and_generation(&client, "n2").unwrap().1;
    lab.command("backup n2").ok();
    for lose in ["wipe n2", "restore n2"] {
        lab.command(lose).ok();
        lab.command("restart n2").ok();
        let is_newer = |after: &(u64, u32)| after.1 > generation;
        let after = poll("n2's amnesia generation increases", || {
            incarnation_and_generation(&client, "n2").filter(is_newer)
        });
        generation = after.1;
        poll("n2 finishes rebuilding", || {
            count(&client, "n2", "slots_refilling").filter(|slots| *slots == 0)
        });
        put(&client, lose);
    }
    let log = std::fs::read_to_string(lab.dir().join("n2/log")).unwrap();
    assert!(log.contains("was recovered by another process"), "{log}");
}

#[test]
fn restored_backup_without_recover_flag_fails_and_changes_nothing() {
    let (lab, client) = lab_with_restored_backup();
    std::fs::remove_file(lab.dir().join("n2/lost-its-disk")).unwrap();
    let _ = lab.command("restart n2");
    let log = lab.dir().join("n2/log");
    let error = poll("n2 logs a fatal error", || {
        let log = std::fs::read_to_string(&log).unwrap();
        log.lines().find(|line| line.contains("has seen a later state of this node")).map(str::to_owned)
    });
    assert!(error.contains("--recover"), "{error}");
    poll("n2 exits", || lab.pid_of("n2").is_none().then_some(()));
    assert!(lab.dir().join("n2/data").is_dir() && !lab.dir().join("n2/data.lost-1").exists());
    // The other nodes still serve.
    assert_eq!(values(&client, "after"), 1);
}

/// Starts a second process on a copy of the node's directory while the original is running. Only n1 is sure
/// to know of a write that the copy is missing. n3 may accept the clone, but must not then mistake the
/// original for the older process.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn cloned_process_is_denied_and_the_original_continues() {
    let lab = TestLab::start(3);
    let client = lab.client_via("n1");
    put(&client, "before");
    lab.command("backup n2").ok();
    put(&client, "after");

    let original = lab.pid_of("n2").unwrap();
    let mut clone = lab.start_beside("n2", &lab.dir().join("n2/backup"), &[]);
    // A lab's node stops when its standard input is closed.
    let _stdin = clone.stdin.take();
    poll("the clone exits", || clone.try_wait().unwrap());
    let clone = clone.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&clone.stdout) + String::from_utf8_lossy(&clone.stderr);
    assert!(said.contains("has seen a later state of this node"), "{said}");
    assert_eq!(clone.status.code(), Some(3), "the exit code must stop systemd from restarting the clone");

    assert_eq!(lab.pid_of("n2"), Some(original));
    put(&client, "beside it");
    let (_, amnesia) = poll("n2", || incarnation_and_generation(&client, "n2"));
    assert_eq!(amnesia, 0, "the original must not be mistaken for the clone");
    lab.command("kill n1").ok();
    let client = lab.client_via("n2");
    for key in ["before", "after", "beside it"] {
        assert_eq!(values(&client, key), 1, "{key}");
    }
}

#[test]
fn ordinary_restarts_are_accepted() {
    let lab = TestLab::start(3);
    let client = lab.client_via("n1");
    for round in 0..3 {
        put(&client, &format!("key {round}"));
        lab.command("kill n2").ok();
        lab.command("restart n2").ok();
        lab.command("restart all").ok();
    }
    put(&client, "last");
    let (_, amnesia) = poll("n2", || incarnation_and_generation(&client, "n2"));
    assert_eq!(amnesia, 0, "a restart must not be treated as data loss");
}
