//! Watches through failures, restarts and ring changes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::time::Duration;

use async_std::future::timeout;
use bytes::Bytes;
use serde_json::{Value, json};
use starling::client::{Changes, Condition, Cursor, WatchEvent};

use super::Writer;
use crate::deployment::Cluster;
use crate::lab::{TestLab, poll};
use crate::program::{PATIENCE, Place, Process, eventually, wait};

/// Collects changes (as `key=value`) and resets, up to the first checkpoint after `last`.
fn read_until(changes: &mut Changes, last: Option<&str>) -> (Vec<String>, Cursor) {
    let mut seen = Vec::new();
    let cursor = wait(timeout(PATIENCE, async {
        loop {
            match changes.next_event().await {
                Ok(WatchEvent::Changed(reading)) => {
                    seen.push(format!(
                        "{}={}",
                        reading.key().escape_ascii(),
                        reading.values().join(&b'+').escape_ascii()
                    ));
                }
                Ok(WatchEvent::Reset) => seen.push("reset".to_owned()),
                Ok(WatchEvent::Checkpoint(cursor))
                    if last.is_none_or(|last| seen.iter().any(|one| one == last)) =>
                {
                    return cursor;
                }
                Ok(WatchEvent::Checkpoint(_)) | Err(_) => {}
            }
        }
    }));
    let cursor = cursor.unwrap_or_else(|_| panic!("{last:?} is not among {seen:?}"));
    (seen, cursor)
}

#[test]
#[ignore = "runs in .ci/full"]
fn every_version_is_reported_through_a_kill_a_rolling_restart_and_ring_changes() {
    let (lab, place) = (TestLab::start(3), Place::new());
    let client = lab.client();
    let (_, start) = read_until(&mut poll("the watch starts", || wait(client.watch("k")).ok()), None);
    let command = || {
        let out = File::options().create(true).append(true).open(place.path("out")).unwrap();
        let words = ["watch", "k", "--cursor-file", &place.text("cursor"), "--deadline", "60s", "--lab"];
        Process(place.command(&words).arg(lab.dir()).stdout(out).spawn().unwrap())
    };
    let mut watching = command();
    eventually("the command starts watching", || place.path("cursor").exists());
    let writing = client.clone();
    let writer = Writer::start(move |number| {
        let seen = wait(writing.get(format!("k{}", number % 7)).deadline(PATIENCE)).unwrap();
        wait(writing.put_with(seen.context(), number.to_string()).deadline(PATIENCE)).unwrap();
    });
    for step in [
        "kill n2",
        "restart n2",
        "wait",
        "rolling-restart",
        "rolling-restart",
        "add",
        "wait 2m",
        "leave n1",
        "wait 2m",
    ] {
        lab.command(step).ok();
        writer.goes_on();
        if step == "kill n2" {
            lab.command("rolling-restart").failed(1, "n2 is not running");
        } else if step == "add" {
            drop(watching);
            writer.goes_on();
            watching = command();
        }
    }
    let last = writer.stop();
    wait(client.put_blind("k-end", "x").deadline(PATIENCE)).unwrap();
    let printed = poll("the command prints the last change", || {
        fs::read_to_string(place.path("out")).ok().filter(|out| out.contains("k-end"))
    });
    let mut printed: Vec<String> = printed.lines().map(|line| line.replace(": ", "=")).collect();
    // The killed command may have printed changes beyond its saved cursor.
    let mut known = BTreeSet::new();
    printed.retain(|line| known.insert(line.clone()));
    let (resumed, _) = read_until(
        &mut poll("the watch starts", || wait(client.watch("k").after(start.clone())).ok()),
        Some("k-end=x"),
    );
    for (key, seen) in (0..7).flat_map(|key| [(key, &printed), (key, &resumed)]) {
        let mut seen: Vec<u64> = seen
            .iter()
            .filter_map(|line| line.strip_prefix(&format!("k{key}=")))
            .map(|value| value.parse().unwrap())
            .collect();
        // Two attempts of one write are reported as two changes.
        seen.dedup();
        assert_eq!(seen, Vec::from_iter((1..=last).filter(|number| number % 7 == key)));
    }
}

#[test]
fn every_write_of_concurrent_clients_is_reported_without_a_mark() {
    let cluster = Cluster::start(3, "");
    let client = cluster.client();
    let mut changes = wait(client.watch("k")).unwrap();
    let values = |writer| (0..25).map(move |number| format!("{writer}-{number}"));
    let mut missing = BTreeSet::from_iter((0..6).flat_map(values).map(Bytes::from));
    std::thread::scope(|scope| {
        for writer in 0..6 {
            let client = &client;
            scope.spawn(move || {
                values(writer)
                    .for_each(|value| drop(wait(client.set("k", value).deadline(PATIENCE)).unwrap()))
            });
        }
        let follow = async {
            while !missing.is_empty() {
                match changes.next_event().await {
                    Ok(WatchEvent::Changed(reading)) if !reading.has_skipped() => {
                        missing.retain(|value| !reading.values().contains(value));
                    }
                    Ok(WatchEvent::Checkpoint(_)) | Err(_) => {}
                    Ok(event) => panic!("{event:?}"),
                }
            }
        };
        assert!(wait(timeout(PATIENCE, follow)).is_ok(), "never reported: {missing:?}");
    });
}

#[test]
fn command_says_when_states_may_be_missing() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let client = lab.client();
    let (_, start) = read_until(&mut poll("the watch starts", || wait(client.watch("k")).ok()), None);
    wait(client.increment("k", 1).deadline(PATIENCE)).unwrap();
    // After a restart, the log does not show whether the node had got the increments one at a time.
    for step in ["kill n1", "restart n1", "wait"] {
        lab.command(step).ok();
    }
    let after = format!("--after={start}");
    for (format, expected) in [
        (None, "skipped: some states of k may be missing before the next one\nk: 1\n"),
        (Some("--json"), r#","skipped":true}"#),
    ] {
        let out = File::create(place.path("out")).unwrap();
        let mut command = place.command(&["watch", "k", &after, "--deadline", "60s", "--lab"]);
        command.arg(lab.dir()).args(format).stderr(out.try_clone().unwrap()).stdout(out);
        let _watching = Process(command.spawn().unwrap());
        eventually(expected, || fs::read_to_string(place.path("out")).unwrap().contains(expected));
    }
}

#[test]
fn all_kinds_of_writes_are_reported_and_lost_history_causes_a_reset() {
    let cluster = Cluster::start(1, "disk.history_bytes = 50000");
    let client = cluster.client();
    wait(client.put_blind("k1", "a")).unwrap();
    let mut changes = wait(client.watch("k").with_existing()).unwrap();
    let (seen, cursor) = read_until(&mut changes, None);
    assert_eq!(seen, ["reset", "k1=a"]);
    for write in [
        client.put_blind("k1", "b"),
        client.delete("k1"),
        client.increment("k2", 1),
        client.increment("k2", 2),
    ] {
        wait(write).unwrap();
    }
    for (condition, value) in
        [(Condition::Absent, "x"), (Condition::Absent, "no"), (Condition::Value("x".into()), "y")]
    {
        wait(client.put_if("k3", condition, value)).unwrap();
    }
    let mut seen = read_until(&mut changes, Some("k3=y")).0;
    seen.sort_by_key(|change| change[..2].to_owned());
    assert_eq!(seen, ["k1=a+b", "k1=", "k2=1", "k2=3", "k3=x", "k3=y"]);

    let events =
        cluster.http(0).open("GET /v1/watch?prefix=k1", &[("Last-Event-ID", &cursor.to_string())], b"");
    let lines = BufReader::new(events.into_body().into_reader()).lines();
    let events =
        lines.filter_map(|line| serde_json::from_str::<Value>(line.unwrap().strip_prefix("data: ")?).ok());
    assert_eq!(
        Value::from_iter(events.take(2).map(|event| event["values"].clone())),
        json!([["a", "b"], []])
    );

    wait(client.put_blind("other", vec![0; 60_000])).unwrap();
    assert_eq!(
        read_until(&mut wait(client.watch("k").after(cursor)).unwrap(), None).0,
        ["reset", "k2=3", "k3=y"]
    );
}

#[test]
fn expired_keys_are_reported_by_watches_and_skipped_by_listings() {
    let cluster = Cluster::start(1, "");
    let client = cluster.client();
    let put = |key: &str, value: &'static str, seconds| {
        wait(client.put_blind(key, value).ttl(Duration::from_secs(seconds))).unwrap();
    };
    wait(client.put_blind("k-stays", "x")).unwrap();
    let mut live = wait(client.watch("k")).unwrap();
    put("k-session", "up", 1);
    read_until(&mut live, Some("k-session="));

    // A resumed watch also reports the expiry of values that were written before its cursor.
    put("k-pair", "short", 3);
    wait(client.put_blind("k-pair", "long")).unwrap();
    wait(client.put_if("k-lease", Condition::Absent, "me").ttl(Duration::from_secs(3))).unwrap();
    let (seen, after_writes) = read_until(&mut wait(client.watch("k").with_existing()).unwrap(), None);
    assert!(!seen.iter().any(|change| change.starts_with("k-session")), "{seen:?}");
    read_until(&mut wait(client.watch("k").after(after_writes.clone())).unwrap(), Some("k-lease="));
    read_until(&mut wait(client.watch("k").after(after_writes)).unwrap(), Some("k-pair=long"));

    let dead = (0..200).map(|number| match format!("q{number:03}") {
        key if number < 100 => client.put_blind(key, "x").ttl(Duration::from_secs(1)),
        key => client.put_blind(key, "x"),
    });
    wait(client.batch(dead)).into_iter().for_each(|put| drop(put.unwrap()));
    let deletes = (100..190).map(|number| client.delete(format!("q{number:03}")));
    wait(client.batch(deletes)).into_iter().for_each(|delete| drop(delete.unwrap()));
    eventually("the keys expire", || wait(client.list("q")).unwrap().keys.len() == 10);
    let listings = || -> u64 {
        let metrics = String::from_utf8(cluster.http(0).get("/metrics").body.to_vec()).unwrap();
        let count = metrics.lines().find_map(|line| line.split_once(r#"operation="list",result="ok"} "#));
        count.unwrap().1.parse().unwrap()
    };
    let before = listings();
    let page = wait(client.list("q").limit(1).deadline(PATIENCE)).unwrap();
    assert_eq!((page.keys, page.next), (vec!["q190".into()], Some("q190".into())));
    assert!(listings() - before < 30, "the listing must not send a request per expired or deleted key");
}
