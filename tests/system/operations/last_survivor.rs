//! Backups and exports with `--r one`, from a cluster that has lost its quorums.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use starling::client::{Condition, Name};

use crate::lab::TestLab;
use crate::program::{PATIENCE, eventually, wait};

#[test]
fn backup_with_r_one_stands_outside_chains_retention_and_pruning() {
    let lab = TestLab::start(1);
    let dir = lab.place.text("backups");
    let backup = |value: &str, flags: &[&str]| {
        lab.run(&["set", value, value]).ok();
        lab.run(&[&["backup", &dir, "--json"], flags].concat()).ok().json()
    };
    backup("a", &[]);
    let alone = backup("b", &["--r", "one", "--keep", "1"]);
    assert!(
        alone["r_one"] == true && alone["keys"] == 2 && alone["unread_slots"] == serde_json::json!([]),
        "{alone}"
    );
    lab.run(&["restore", &dir, "--prune"]).failed(1, "leave out --prune");
    lab.run(&["restore", &dir]).ok();

    let incremental = backup("c", &[]);
    assert!(incremental["full"] == false && incremental["records"] == 2, "{incremental}");
    assert_eq!(lab.run(&["restore", &dir, "--prune", "--json"]).ok().json()["equal"], 3);
    let numbers = || {
        let checked = lab.place.run(&["backup", &dir, "--check", "--json"]).ok().json_lines();
        Vec::from_iter(checked.iter().map(|backup| backup["number"].as_u64().unwrap()))
    };
    assert_eq!(numbers(), [1, 2, 3]);
    backup("d", &["--full", "--keep", "1"]);
    assert_eq!(numbers(), [2, 4]);
    lab.run(&["backup", &dir, "--r", "all"]).failed(2, "expected one or majority");
}

#[test]
#[ignore = "runs in .ci/full"]
fn last_survivor_saves_its_slots_and_names_the_others() {
    let lab = TestLab::start(5);
    let (client, dir, file) = (lab.client(), lab.place.text("backups"), lab.place.text("all.jsonl"));
    let keys = Vec::from_iter((0..2_500).map(|number| format!("k{number}")));
    let put = |(number, key): (usize, &String)| match number % 3 {
        0 => client.increment(key, 1),
        1 => client.put_blind(key, "v").ttl(Duration::from_secs(3_600)),
        _ => client.put_blind(key, "v"),
    };
    let puts = keys.iter().enumerate().skip(20).map(|numbered| put(numbered).deadline(PATIENCE));
    assert!(wait(client.batch(puts)).iter().all(Result::is_ok));
    for key in &keys[..20] {
        wait(client.put_if(key, Condition::Absent, "v").deadline(PATIENCE)).unwrap();
    }
    let survivor =
        client.members().into_iter().find(|member| member.entry.name.as_str() == "n1").unwrap().entry.id;
    let own = BTreeSet::from_iter(keys.iter().filter(|key| client.owners(key).contains(&survivor)).cloned());
    eventually("all replicas are equal", || crate::lab::unequal(&client, keys.clone()) == 0);
    lab.command("kill n2 n3 n4 n5").ok();

    lab.run(&["backup", &dir, "--patience", "3s"]).failed(1, "--r one saves what is left");
    let saved = lab.run(&["backup", &dir, "--r", "one", "--json"]).failed(1, "unread slots: ");
    assert_eq!(saved.json()["keys"], own.len());
    let slots = |range: &serde_json::Value| range[1].as_u64().unwrap() - range[0].as_u64().unwrap() + 1;
    let unread: u64 = saved.json()["unread_slots"].as_array().unwrap().iter().map(slots).sum();
    let name = Name::new("n1").unwrap();
    assert_eq!(unread, 16_384 - u64::from(wait(client.status(&name)).unwrap().slots_owned));
    lab.run(&["export", &file, "--r", "one"]).failed(1, &format!("missing from {unread} of 16384 slots"));
    let key_of =
        |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["key"].as_str().unwrap().to_owned();
    assert_eq!(BTreeSet::from_iter(fs::read_to_string(&file).unwrap().lines().map(key_of)), own);

    lab.command("kill n1").ok();
    lab.command("restart n1");
    eventually("the backup fails", || {
        lab.run(&["backup", &dir, "--r", "one"]).err.contains("no slot can be read")
    });
    assert_eq!(lab.place.run(&["backup", &dir, "--check", "--json"]).ok().json_lines().len(), 1);
}
