//! Conditional writes and leases on real nodes, including while nodes are being killed.

use std::process::{Child, Stdio};

use async_std::task::{block_on, spawn};
use serde_json::Value;
use starling::client::{Bytes, Client, Condition, Decided, WriteError};

use crate::cluster::Cluster;
use crate::program::{Ran, eventually};

fn run(cluster: &Cluster, arguments: &[&str]) -> Ran {
    let addresses = cluster.addresses.join(",");
    // The command that `lease` runs must come last.
    let place = arguments.iter().position(|argument| *argument == "--").unwrap_or(arguments.len());
    let (options, command) = arguments.split_at(place);
    cluster.place.run(&[options, &["--deadline", "30s", "--connect", &addresses], command].concat())
}

/// Increments a number with CAS, one step at a time. Returns how many increments succeeded and how many have
/// an unknown outcome.
async fn count(client: Client, increments: u64) -> (u64, u64) {
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let (mut done, mut unknown) = (0, 0);
    while done + unknown < increments {
        let Ok(reading) = client.get("number").await else { continue };
        let next = text(&reading.values()[0]).parse::<u64>().unwrap() + 1;
        let condition = Condition::Version(reading.version().unwrap());
        match client.put_if("number", condition, next.to_string()).await {
            Ok(Decided::Done(_)) => done += 1,
            Ok(Decided::NotDone(_)) | Err(WriteError::NotApplied { .. }) => {}
            // Other clients have changed the key so often that it no longer remembers this operation.
            Err(WriteError::Unknown(_)) => unknown += 1,
        }
    }
    (done, unknown)
}

#[test]
#[ignore = "runs in .ci/full"]
fn concurrent_cas_loses_no_update_while_nodes_are_killed() {
    const CLIENTS: u64 = 4;
    const INCREMENTS: u64 = 250;
    let mut cluster = Cluster::found();
    run(&cluster, &["put", "number", "0", "--if-absent"]).ok();
    let client = cluster.client();
    let mut tasks: Vec<_> = (0..CLIENTS).map(|_| spawn(count(client.clone(), INCREMENTS))).collect();
    for index in [1, 2, 0] {
        let number = || run(&cluster, &["get", "number"]).ok().out.trim().parse::<u64>().unwrap();
        let before = number();
        let is_over = || number() + CLIENTS * 3 >= CLIENTS * INCREMENTS;
        eventually("the clients make progress", || number() >= before + 100 || is_over());
        cluster.restart(index);
        eventually("all nodes serve", || cluster.all(3, "serving", &true.into()));
    }
    let results: Vec<(u64, u64)> = tasks.drain(..).map(block_on).collect();
    let (done, unknown) = results.iter().fold((0, 0), |sum, result| (sum.0 + result.0, sum.1 + result.1));
    let number = run(&cluster, &["get", "number", "--r", "all"]).ok().out.trim().parse::<u64>().unwrap();
    assert!((done..=done + unknown).contains(&number), "{number}: {done} done, {unknown} unknown");
    assert!(done > 10 * unknown, "{done} done, {unknown} unknown");
    println!("{done} done, {unknown} unknown");
}

#[test]
fn conditions_are_enforced_and_registers_reject_stale_plain_writes() {
    let cluster = Cluster::of(1);
    run(&cluster, &["put", "plain", "old"]).ok();
    let refused = run(&cluster, &["put", "plain", "new", "--if-absent"]).failed(4, "not done");
    assert!(refused.err.contains("the current value is old"), "{refused:?}");
    run(&cluster, &["put", "plain", "still plain"]).ok();

    assert!(run(&cluster, &["put", "leader", "n1", "--if-absent"]).ok().out.contains("version="));
    run(&cluster, &["put", "leader", "n2"]).failed(1, "the key is a CAS register");
    run(&cluster, &["increment", "leader"]).failed(1, "not a 64-bit integer");
    run(&cluster, &["put", "leader", "n2", "--if-value", "n3"]).failed(4, "the current value is n1");
    run(&cluster, &["put", "leader", "n2", "--if-value", "n1", "--ttl", "1h"]).ok();
    assert_eq!(run(&cluster, &["get", "leader"]).ok().out, "n2\n");
    let refused: Value = run(&cluster, &["delete", "leader", "--if-value", "n1", "--json"]).json();
    assert_eq!((&refused["outcome"], &refused["values"][0]), (&"not_done".into(), &"n2".into()));
    let version = refused["version"].as_str().unwrap();
    run(&cluster, &["delete", "leader", "--if-version", version]).ok();
    run(&cluster, &["put", "leader", "n4"]).ok();
    run(&cluster, &["delete", "leader"]).ok();
    let gone: Value = run(&cluster, &["get", "leader", "--json"]).json();
    assert_eq!(gone["values"].as_array().map(Vec::len), Some(0), "{gone}");

    let client = cluster.client();
    block_on(async {
        client.put_if("settings", Condition::Absent, "light").await.unwrap();
        let reading = client.get("settings").await.unwrap();
        client.put_with(reading.context(), "dark").await.unwrap();
        let late = client.put_with(reading.context(), "blue").await;
        assert!(matches!(late, Err(WriteError::NotApplied { .. })), "{late:?}");
        let mut seen = Vec::new();
        for updated in [&b"dark+"[..], b"dark++"] {
            client
                .update("settings", |values| {
                    seen.push(values.to_vec());
                    [&values[0][..], b"+"].concat()
                })
                .await
                .unwrap();
            assert_eq!(client.get("settings").await.unwrap().values(), [updated]);
        }
        assert_eq!(seen.len(), 2);

        let mut is_first = true;
        let append = |values: &[Bytes]| {
            if std::mem::take(&mut is_first) {
                block_on(async { client.put_if("new", Condition::Absent, "theirs").await.unwrap() });
            }
            [&values.concat()[..], b", mine"].concat()
        };
        client.update("new", append).await.unwrap();
        assert_eq!(client.get("new").await.unwrap().values(), ["theirs, mine"]);
    });

    run(&cluster, &["increment", "visits"]).ok();
    run(&cluster, &["put", "visits", "0", "--if-value", "1"]).failed(1, "the key is a counter");
    for wrong in
        [&["--if-absent", "--if-value", "x"][..], &["--if-absent", "--w", "all"], &["--if-value", "--json"]]
    {
        assert_eq!(run(&cluster, &[&["put", "k", "v"], wrong].concat()).code, Some(2), "{wrong:?}");
    }
}

#[test]
fn commands_under_one_lease_run_sequentially() {
    let cluster = Cluster::found();
    let log = cluster.place.text("log");
    let script =
        format!("echo \"begin $STARLING_LEASE_TOKEN\" >> {log}; sleep 0.2; echo end >> {log}; exit 7");
    let addresses = cluster.addresses.join(",");
    let start = |options: &[&str], script: &str| -> Child {
        let command =
            [&["lease", "job", "--connect", &addresses], options, &["--", "sh", "-c", script]].concat();
        let mut lease = cluster.place.command(&command);
        lease.stderr(Stdio::null()).spawn().unwrap()
    };
    let mut leases: Vec<Child> = (0..4).map(|_| start(&[], &script)).collect();
    assert!(
        leases.iter_mut().all(|lease| lease.wait().unwrap().code() == Some(7)),
        "`lease` returns its command's exit code"
    );
    let written = std::fs::read_to_string(&log).unwrap();
    let lines: Vec<&str> = written.lines().collect();
    let tokens = lines.chunks(2).map(|pair| {
        assert_eq!(pair[1], "end", "{written}");
        pair[0].strip_prefix("begin ").unwrap().parse::<u64>().unwrap()
    });
    let tokens: Vec<u64> = tokens.collect();
    assert!(tokens.len() == 4 && tokens.windows(2).all(|pair| pair[0] < pair[1]), "{written}");

    // Killing a holder kills its command too, and the next client gets the lease once it expires.
    let alive = cluster.place.text("alive");
    let script = format!("echo $$ > {alive}; echo held >> {log}; (sleep 30); true");
    let mut holder = start(&["--ttl", "3s"], &script);
    eventually("the lease is held", || std::fs::read_to_string(&log).unwrap().contains("held"));
    run(&cluster, &["lease", "job", "--wait", "0s", "--", "true"]).failed(4, "is held by");
    holder.kill().unwrap();
    holder.wait().unwrap();
    run(&cluster, &["lease", "job", "--", "true"]).ok();
    let pid = std::fs::read_to_string(&alive).unwrap().trim().parse().unwrap();
    assert!(!crate::program::runs(pid));

    run(&cluster, &["put", "plain", "x"]).ok();
    run(&cluster, &["lease", "plain", "--", "true"]).failed(125, "is not a lease");
    run(&cluster, &["lease", "job", "--", "/no/such/program"]).failed(127, "cannot run");
}

#[test]
fn command_is_stopped_when_its_lease_cannot_be_renewed() {
    let mut cluster = Cluster::of(1);
    let log = cluster.place.text("log");
    let addresses = cluster.addresses.join(",");
    let script =
        format!("trap 'echo asked >> {log}; exit 0' TERM; echo held >> {log}; while :; do sleep 0.1; done");
    let mut lease = cluster.place.command(&[
        "lease",
        "job",
        "--ttl",
        "3s",
        "--connect",
        &addresses,
        "--",
        "sh",
        "-c",
        &script,
    ]);
    let mut lease = lease.stderr(Stdio::piped()).spawn().unwrap();
    eventually("the lease is held", || std::fs::read_to_string(&log).is_ok_and(|text| text.contains("held")));
    cluster.nodes[0].child.kill().unwrap();
    assert_eq!(lease.wait().unwrap().code(), Some(125));
    assert!(std::fs::read_to_string(&log).unwrap().contains("asked"));
}
