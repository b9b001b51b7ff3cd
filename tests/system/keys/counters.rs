//! Counters on real nodes, including while nodes are being killed.

use std::fs::File;
use std::process::{Child, Stdio};

use crate::cluster::Cluster;
use crate::program::{Ran, eventually};

fn run(cluster: &Cluster, arguments: &[&str]) -> Ran {
    let addresses = cluster.addresses.join(",");
    cluster.place.run(&[arguments, &["--deadline", "30s", "--connect", &addresses]].concat())
}

fn visits(cluster: &Cluster, options: &[&str]) -> i64 {
    let read = run(cluster, &[&["get", "visits", "--json"], options].concat()).ok().json();
    let values: Vec<i64> = read["values"]
        .as_array()
        .unwrap()
        .iter()
        .map(|value| value.as_str().unwrap().parse().unwrap())
        .collect();
    assert!(values.len() <= 1, "{read}");
    values.iter().sum()
}

#[test]
#[ignore = "runs in .ci/full"]
fn concurrent_increments_sum_exactly_while_nodes_are_killed() {
    const CLIENTS: usize = 6;
    const INCREMENTS: usize = 500;
    let mut cluster = Cluster::found();
    run(&cluster, &["increment", "visits", "7", "--w", "all"]).ok();
    let addresses = cluster.addresses.join(",");
    let lines = cluster.place.write("lines", "increment visits\n".repeat(INCREMENTS).as_bytes());
    let output = |number: usize| cluster.place.path(&format!("answers {number}"));
    let mut clients: Vec<Child> = (0..CLIENTS)
        .map(|number| {
            let mut shell = cluster.place.command(&["shell", "--json", "--connect", &addresses]);
            shell.stdin(File::open(&lines).unwrap()).stdout(File::create(output(number)).unwrap());
            shell.stderr(Stdio::null()).spawn().unwrap()
        })
        .collect();
    for index in [1, 2, 0] {
        let before = visits(&cluster, &[]);
        let mut is_over = || clients.iter_mut().all(|client| client.try_wait().unwrap().is_some());
        eventually("the clients make progress", || visits(&cluster, &[]) > before + 100 || is_over());
        cluster.restart(index);
        eventually("all nodes serve", || cluster.all(3, "serving", &true.into()));
    }
    let mut answers: Vec<serde_json::Value> = Vec::new();
    for (number, client) in clients.iter_mut().enumerate() {
        client.wait().unwrap();
        let lines = std::fs::read_to_string(cluster.place.path(&format!("answers {number}"))).unwrap();
        answers.extend(lines.lines().map(|line| serde_json::from_str(line).unwrap()));
    }
    let count = |outcome: &str| answers.iter().filter(|answer| answer["outcome"] == outcome).count() as i64;
    let (committed, unknown) = (count("committed"), count("unknown"));
    assert_eq!(answers.len(), CLIENTS * INCREMENTS);
    let sum = visits(&cluster, &["--r", "all"]) - 7;
    assert!(
        (committed..=committed + unknown).contains(&sum),
        "{sum}: {committed} committed, {unknown} unknown"
    );
    println!("{committed} committed, {unknown} unknown");
    assert!(committed > unknown, "{committed} committed, {unknown} unknown");
}

#[test]
fn other_commands_treat_a_counter_as_a_number() {
    let cluster = Cluster::of(1);
    run(&cluster, &["put", "visits", "40"]).ok();
    let increment = run(&cluster, &["increment", "visits", "2"]).ok();
    assert!(increment.out.contains("+2 committed"), "{increment:?}");
    assert_eq!(run(&cluster, &["get", "visits"]).ok().out, "42\n");
    run(&cluster, &["put", "visits", "0"]).failed(1, "the key is a counter");
    assert_eq!(run(&cluster, &["list", "--values"]).ok().out.matches("42").count(), 1);

    let file = cluster.place.text("all.jsonl");
    run(&cluster, &["export", &file]).ok();
    run(&cluster, &["delete", "visits"]).ok();
    run(&cluster, &["import", &file]).ok();
    run(&cluster, &["increment", "visits", "-50"]).ok();
    assert_eq!(visits(&cluster, &[]), -8);

    run(&cluster, &["put", "name", "Ada"]).ok();
    run(&cluster, &["increment", "name"]).failed(1, "not an integer");
    run(&cluster, &["put", "token", "1", "--ttl", "1h"]).ok();
    run(&cluster, &["increment", "token"]).failed(1, "expires");
    assert_eq!(run(&cluster, &["increment", "visits", "1.5"]).code, Some(2));
}
