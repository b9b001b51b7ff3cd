//! Backups and restores, with writes and kills in the middle.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use serde_json::json;
use starling::client::{Acquired, Bytes, Client, Condition, Reading};

use super::Writer;
use crate::deployment::Cluster;
use crate::lab::{TestLab, poll};
use crate::program::{PATIENCE, Place, Process, eventually, is_installed, signal, wait};

/// Every key with its values and their expiry.
fn contents(client: &Client) -> BTreeMap<Bytes, (Vec<Bytes>, Option<SystemTime>)> {
    let keys = wait(client.list("").limit(usize::MAX).deadline(PATIENCE)).unwrap().keys;
    let entry = |reading: Reading| {
        let mut values = reading.values().to_vec();
        values.sort();
        (reading.key().clone(), (values, reading.expires()))
    };
    wait(client.batch(keys.iter().map(|key| client.get(key).deadline(PATIENCE))))
        .into_iter()
        .map(Result::unwrap)
        .map(entry)
        .collect()
}

#[test]
#[ignore = "runs in .ci/full"]
fn backup_restores_fully_to_a_different_cluster_size_despite_writes_and_kills() {
    let (source, target, place) = (TestLab::start(3), TestLab::start(2), Place::new());
    let (client, dir) = (source.client(), &place.text("backups"));
    let plain = (0..4_000).map(|number| client.put_blind(format!("k{number}"), format!("v{number}")));
    let special = [
        client.put_blind("k1", "concurrent"),
        client.put_blind([0xff, 0], vec![0xfe; 1 << 20]),
        client.put_blind("empty", ""),
        client.put_blind("session", "s").ttl(Duration::from_secs(3_600)),
        client.increment("visits", 7),
    ];
    assert!(
        wait(client.batch(plain.chain(special).map(|put| put.deadline(PATIENCE)))).iter().all(Result::is_ok)
    );
    wait(client.put_if("leader", Condition::Absent, "n1").deadline(PATIENCE)).unwrap();
    let writing = client.clone();
    let writer = Writer::start(move |number| {
        drop(wait(writing.put_blind(format!("w{number}"), "w").deadline(PATIENCE)).unwrap())
    });
    let start =
        |verb, lab: &TestLab| Process(place.command(&[verb, dir, "--lab"]).arg(lab.dir()).spawn().unwrap());

    // Without a majority, the first backup blocks and is killed. The second proceeds once two nodes are
    // running.
    let written_before = writer.goes_on();
    let signal_to = |node, name| signal(source.pid_of(node).unwrap(), name);
    signal_to("n2", "-STOP");
    signal_to("n3", "-STOP");
    let partial = place.path("backups/000001-full.jsonl.gz.partial");
    let killed = start("backup", &source);
    eventually("the backup has begun", || partial.exists());
    drop(killed);
    target.run(&["restore", dir]).failed(1, "no complete backup");
    let mut second = start("backup", &source);
    signal_to("n2", "-CONT");
    signal_to("n3", "-CONT");
    eventually("the backup has written data", || !partial.metadata().is_ok_and(|about| about.len() == 0));
    source.command("kill n1").ok();
    assert!(second.0.wait().unwrap().success());
    writer.stop();

    let (restored, killed) = (target.client(), start("restore", &target));
    eventually("the restore has begun", || {
        wait(restored.get("k1")).is_ok_and(|reading| !reading.is_absent())
    });
    drop(killed);
    target.run(&["restore", dir, "--prune"]).failed(1, "--other-cluster");
    target.run(&["restore", dir, "--overwrite"]).ok();
    let (mut expected, found) = (contents(&client), contents(&restored));
    let is_later = |key: &[u8]| {
        key.strip_prefix(b"w")
            .is_some_and(|number| str::from_utf8(number).unwrap().parse::<u64>().unwrap() > written_before)
    };
    expected.retain(|key, _| !is_later(key) || found.contains_key(key));
    assert!(found == expected && found.len() > 4_010);
    wait(restored.increment("visits", 1)).unwrap();
    assert_eq!(wait(restored.get("visits")).unwrap().values(), ["8"]);
    assert!(wait(restored.put_if("leader", Condition::Value("n1".into()), "n2")).unwrap().is_done());
    target.run(&["backup", dir]).failed(1, "different cluster");
    target.run(&["restore", dir, "--overwrite"]).ok();
    assert!(contents(&restored) == expected);
}

#[test]
fn restore_rolls_back_only_as_requested_and_rejects_corrupt_backups() {
    let cluster = Cluster::start(1, "");
    let client = cluster.client();
    let set = |key, value: Option<&'static str>| drop(wait(client.update(key, |_| value)).unwrap());
    for key in ["changed", "deleted", "same"] {
        set(key, Some("1"));
    }
    cluster.run("backup @b").ok();
    let first = contents(&client);
    for (key, value) in [("changed", Some("2")), ("deleted", None), ("new", Some("2"))] {
        set(key, value);
    }
    assert!(cluster.run("backup @b").ok().out.contains("3 keys; incremental, 3 changed"));
    assert_eq!(cluster.run("backup @b --json").ok().json()["records"], 0);
    let third = contents(&client);

    let planned = cluster.run("restore @b --number 1 --overwrite --prune --dry-run").ok().out;
    assert!(planned.contains("1 equal, 1 added, 1 overwritten, 1 deleted"), "{planned}");
    cluster.run("backup @part --prefix s").ok();
    cluster.run("restore @part --prune").ok();
    assert_eq!(contents(&client), third);
    cluster.run("restore @b --number 1").failed(1, "changed: differs from the backup");
    assert_eq!(contents(&client), first.clone().into_iter().chain(third.clone()).collect());
    for (number, expected) in [(3, &third), (1, &first)] {
        cluster.run(&format!("restore @b --number {number} --overwrite --prune")).ok();
        assert_eq!(contents(&client), *expected);
    }

    assert_eq!(cluster.local("backup @b --check").lines().count(), 3);
    let second = cluster.place.path("b/000002-incremental.jsonl.gz");
    fs::write(&second, fs::read(&second).unwrap().split_last().unwrap().1).unwrap();
    for line in ["restore @b --overwrite", "backup @b --check"] {
        cluster.run(line).failed(1, "000002-incremental.jsonl.gz is corrupt");
    }
    fs::remove_file(second).unwrap();
    cluster.run("restore @b --overwrite").failed(1, "backup 2, which is missing");
    assert_eq!(contents(&client), first);
}

#[test]
fn backup_is_full_after_any_damage_to_its_chain() {
    let cluster = Cluster::start(1, "");
    cluster.run("put k v").ok();
    let damages: [fn(&Path); 3] = [
        |file| fs::remove_file(file).unwrap(),
        |file| fs::write(file, "").unwrap(),
        |file| fs::write(file, fs::read(file).unwrap().split_last().unwrap().1).unwrap(),
    ];
    for (case, damage) in damages.into_iter().enumerate() {
        for (age, name) in [("old", "000001-full"), ("new", "000002-incremental")].into_iter().take(case + 1)
        {
            let backup = || cluster.run(&format!("backup @{age}{case}")).ok();
            assert_eq!([backup().err, backup().err], ["", ""]);
            damage(&cluster.place.path(&format!("{age}{case}/{name}.jsonl.gz")));
            let ran = backup();
            assert!(
                ran.err.contains("taking a full backup") && ran.out.contains("; full"),
                "{}{}",
                ran.err,
                ran.out
            );
            assert!(backup().out.contains("; incremental"));
            assert!(cluster.run(&format!("restore @{age}{case}")).ok().out.contains("1 equal"));
        }
    }
}

#[test]
fn keep_deletes_only_whole_chains_that_enough_intact_backups_replace() {
    let cluster = Cluster::start(1, "");
    let numbers_after = |options: &str| {
        cluster.run(&format!("backup @b {options}")).ok();
        let names = fs::read_dir(cluster.place.path("b")).unwrap().map(|file| file.unwrap().file_name());
        Vec::from_iter(BTreeSet::<u32>::from_iter(
            names.filter_map(|name| name.to_str()?.split('-').next()?.parse().ok()),
        ))
    };
    // The first backup is of another prefix, and must stay.
    for options in ["--prefix other", "--full", ""] {
        numbers_after(options);
    }
    assert_eq!(numbers_after("--full --keep 2"), [1, 2, 3, 4]);
    let fourth = cluster.place.path("b/000004-full.jsonl.gz");
    fs::write(&fourth, fs::read(&fourth).unwrap().split_last().unwrap().1).unwrap();
    assert_eq!(numbers_after("--keep 2"), [1, 2, 3, 4, 5]);
    assert_eq!(numbers_after("--keep 2"), [1, 5, 6]);
    assert_eq!(numbers_after("--keep 1"), [1, 5, 6, 7]);
    cluster.local("backup @b --check");
    // Nothing shows whose backup an unreadable file is.
    cluster.write("b/000001-full.jsonl.gz", "corrupt");
    cluster.run("backup @b --full --keep 1").failed(0, "keeping it");
    assert_eq!(numbers_after("--full --keep 1"), [1, 9]);
    for wrong in ["0", "30d"] {
        cluster.run(&format!("backup @b --keep {wrong}")).failed(2, "a number of backups");
    }
}

#[test]
fn keep_makes_room_on_a_full_disk_but_spares_the_newest_backups() {
    let unshare = ["--map-root-user", "--mount", "sh", "-c"];
    if !is_installed(&[&["unshare"], &unshare[..], &["true"]].concat(), "allow user namespaces") {
        return;
    }
    let place = Place::new();
    let (_node, address) = place.lone_node();
    // The value does not compress, so a disk of 400 KiB holds three backups.
    let mut noise = vec![0; 110 << 10];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    place.run(&["put", "k", "--file", &place.write("noise", &noise), "--connect", &address]).ok();
    let script = r#"mkdir "$1" && mount -t tmpfs -o size=400k none "$1" && for keep in 9 9 9 3 2; do
        "$0" backup "$1" --full --keep $keep --connect "$2" >&2; echo $? $(ls "$1" | cut -c 6); done"#;
    let (program, disk) = (env!("CARGO_BIN_EXE_starling"), place.text("disk"));
    let arguments = [&unshare[..], &[script, program, &disk, &address]].concat();
    let ran = Place::run_command(place.command_of(Path::new("unshare"), &arguments), "");
    assert_eq!(ran.out, "0 1\n0 1 2\n0 1 2 3\n1 1 2 3\n0 3 4\n", "{}", ran.err);
    assert!(ran.err.contains("keep fewer backups with --keep"), "{}", ran.err);
}

#[test]
fn scheduled_backup_outlasts_a_cluster_that_starts_node_by_node() {
    let (lab, place) = (TestLab::start(3), Place::new());
    lab.command("put k v").ok();
    lab.command("kill all").ok();
    let unit = include_str!("../../../deploy/starling-backup@.service");
    let flags = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart=starling backup "))
        .unwrap()
        .split(' ')
        .skip(1);
    let mut command = place.command(&["backup", &place.text("b"), "--lab"]);
    command
        .stdout(std::process::Stdio::null())
        .arg(lab.dir())
        .args(flags)
        .env("STARLING_BACKUP_METRICS_FILE", place.path("b.prom"));
    let mut backup = Process(command.stderr(fs::File::create(place.path("log")).unwrap()).spawn().unwrap());
    let read = |file| fs::read_to_string(place.path(file)).unwrap();
    let last_success = || read("b.prom").split_whitespace().last().unwrap().parse::<u64>().unwrap();
    eventually("it waits for a node", || read("log").contains("waiting for the cluster"));
    lab.command("restart n1").ok();
    eventually("it waits for a quorum", || place.path("b/000001-full.jsonl.gz.partial").exists());
    assert_eq!(last_success(), 0);
    lab.command("restart n2").ok();
    assert!(poll("the backup ends", || backup.0.try_wait().unwrap()).success(), "{}", read("log"));
    assert!(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs().abs_diff(last_success()) < 600);
    assert!(place.run(&["backup", &place.text("b"), "--check"]).ok().out.contains("1 keys"));
}

#[test]
fn concurrent_values_keep_their_expiries_and_do_not_undo_a_merge() {
    let cluster = Cluster::start(1, "");
    for line in ["put k brief --ttl 1h", "put k lasting", "put z v", "backup @b", "delete k", "restore @b"] {
        cluster.run(line).ok();
    }
    assert_eq!(cluster.run("backup @b --json").json()["records"], 0);
    let file = fs::File::open(cluster.place.path("b/000001-full.jsonl.gz")).unwrap();
    assert!(std::io::read_to_string(flate2::read::GzDecoder::new(file)).unwrap().contains(",null]}"));

    wait(cluster.client().update("k", |_| "brief")).unwrap();
    cluster.run("restore @b").failed(1, "k: differs from the backup");
    for line in ["put k x --if-value brief", "delete z"] {
        cluster.run(line).ok();
    }
    assert!(
        cluster
            .run("restore @b --overwrite")
            .failed(1, "uses conditional writes")
            .out
            .contains("1 added, 1 refused")
    );
}

#[test]
fn more_siblings_than_puts_may_add_are_restored_in_order() {
    let (source, target) = (Cluster::start(1, ""), Cluster::start(1, "limits.siblings_max = 2"));
    let large = (0..3).map(|number| ("large", vec![number; 700 << 10]));
    for (key, value) in b"edcba".iter().map(|letter| ("k", vec![*letter])).chain(large) {
        wait(source.client().put_blind(key, value).deadline(PATIENCE)).unwrap();
    }
    source.run("backup @b").ok();
    target.run("put k other").ok();
    target.run(&format!("restore {} --overwrite", source.place.text("b"))).ok();
    for key in ["k", "large"] {
        let [saved, restored] = [&source, &target].map(|cluster| wait(cluster.client().get(key)).unwrap());
        assert!(restored.values() == saved.values() && restored.latest() == saved.latest(), "{key}");
        assert_eq!(restored.siblings().len(), saved.siblings().len());
        assert_eq!(restored.is_deleted(), saved.is_deleted());
    }
    target.run("set k merged").ok();
    assert_eq!(target.run("get k").ok().out, "merged\n");
}

#[test]
fn export_is_private_and_drops_siblings_only_on_request() {
    let cluster = Cluster::start(1, "");
    for line in ["put k old --ttl 1h", "put k new", "put z v"] {
        cluster.run(line).ok();
    }
    let partial = cluster.place.write("all.jsonl.partial", b"left by an earlier run");
    fs::set_permissions(partial, fs::Permissions::from_mode(0o644)).unwrap();
    for name in ["all.jsonl", "new.jsonl"] {
        cluster.run(&format!("export @{name}")).ok();
        assert_eq!(cluster.place.path(name).metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
    let expiry = wait(cluster.client().get("k")).unwrap().items()[0].expires.unwrap().0;
    let lines = |flags: &str| cluster.run(&format!("export - {flags}")).ok().json_lines();
    let single = json!({"key": "z", "value": "v"});
    let siblings = json!({"key": "k", "values": ["old", "new"], "expires_at_ms": [expiry, null]});
    assert_eq!(lines("--siblings")[0]["expires_at_ms"], siblings["expires_at_ms"]);
    assert_eq!(lines(""), [siblings, single.clone()]);
    assert_eq!(lines("--newest"), [json!({"key": "k", "value": "new"}), single]);

    assert!(!cluster.run("export - --format resp").failed(1, "--newest").out.contains("new"));
    let commands = cluster.run("export - --format resp --newest").ok().out;
    assert!(commands.contains("new") && !commands.contains("old"), "{commands}");
}

#[test]
#[ignore = "runs in .ci/full"]
fn new_keys_are_restored_in_bulk_next_to_existing_and_deleted_ones() {
    let (source, target) = (Cluster::start(1, ""), Cluster::start(1, ""));
    source.write("keys.tsv", &String::from_iter((0..10_000).map(|number| format!("k{number}\t{number}\n"))));
    source.run("import @keys.tsv").ok();
    source.run("backup @b").ok();
    for line in ["put k1 1", "put k2 other", "put k3 gone", "delete k3"] {
        target.run(line).ok();
    }
    let ran = target.run(&format!("restore {}", source.place.text("b"))).failed(1, "k2: differs");
    assert!(ran.out.contains("1 equal, 9998 added"), "{}", ran.out);
    // Not even the deleted key needs a put.
    target.http(0).get("/metrics").is(200, "starling_requests_total{operation=\"put\",result=\"ok\"} 3\n");
    wait(target.client().update("k2", |_| "2")).unwrap();
    assert!(contents(&target.client()) == contents(&source.client()));
}

#[test]
fn backup_of_format_1_is_restored() {
    let cluster = Cluster::start(1, "");
    cluster.run("restore tests/golden/backup-format-1").ok();
    assert_eq!(cluster.run("get fruit --json").ok().json()["values"], serde_json::json!(["apple", "pear"]));
}

#[test]
fn unmarked_leases_are_skipped_only_in_backups_of_format_1() {
    let cluster = Cluster::start(1, "");
    wait(cluster.client().put_blind("k", "web-1 4711 0123456789abcdef").ttl(Duration::from_secs(3_600)))
        .unwrap();
    for line in ["backup @b", "delete k"] {
        cluster.run(line).ok();
    }
    assert_eq!(cluster.run("restore @b --dry-run --json").ok().json()["added"], 1);

    let path = cluster.place.path("b/000001-full.jsonl.gz");
    let text = std::io::read_to_string(flate2::read::GzDecoder::new(fs::File::open(&path).unwrap())).unwrap();
    let lines =
        text[..text.find(r#"{"end""#).unwrap()].replace(r#""starling_backup":2"#, r#""starling_backup":1"#);
    let checksum = format!("{:032x}", xxhash_rust::xxh3::xxh3_128(lines.as_bytes()));
    let mut file = flate2::write::GzEncoder::new(fs::File::create(&path).unwrap(), Default::default());
    writeln!(file, "{lines}{}", json!({"end": {"keys": 1, "records": 1, "checksum": checksum}})).unwrap();
    file.finish().unwrap();
    assert_eq!(cluster.run("restore @b --json").ok().json()["leases"], 1);
}

#[test]
fn bulk_commands_neither_create_nor_release_leases() {
    let cluster = Cluster::start(1, "");
    let (client, hour) = (cluster.client(), Duration::from_secs(3_600));
    let acquire = |name| match wait(client.acquire(name, "n1", hour)).unwrap() {
        Acquired::Held(lease) => lease,
        Acquired::Taken(found) => panic!("{name} is held: {found:?}"),
    };
    let register = |key, value: Bytes| {
        assert!(wait(client.put_if(key, Condition::Absent, value).ttl(hour)).unwrap().is_done());
    };
    let released = acquire("released");
    let marked = wait(client.get("released")).unwrap().values()[0].clone();
    // Copies of a lease's value are data.
    register("session", marked.clone());
    wait(client.set("last-run", marked)).unwrap();
    cluster.run("put reused data").ok();
    assert!(cluster.run("backup @b").ok().out.contains("3 keys"));
    cluster.run("export @all.jsonl").failed(0, "3 keys exported; 1 leases skipped");
    let session = contents(&client).remove(&b"session"[..]).unwrap();

    wait(released.release()).unwrap();
    for key in ["session", "reused"] {
        cluster.run(&format!("delete {key}")).ok();
    }
    let held = [acquire("held"), acquire("reused")];
    let mut expected = contents(&client);
    expected.insert("session".into(), session);
    for options in ["", "--overwrite", "--prune", "--overwrite --prune", "--overwrite --prune --dry-run"] {
        let ran = cluster.run(&format!("restore @b --json {options}"));
        assert_eq!(ran.failed(1, "reused: the key holds a lease").json()["leases"], 1, "{options}");
        assert_eq!(contents(&client), expected, "{options}");
    }
    cluster.run("delete --prefix session --yes").ok();
    assert!(wait(client.get("session")).unwrap().is_absent());
    cluster.run("import @all.jsonl").failed(1, "holds a lease");
    assert_eq!(contents(&client), expected);
    register("token", "bob 0123456789abcdef".into());
    assert_eq!(cluster.run("restore @b --prune --json").failed(1, "holds a lease").json()["deleted"], 1);
    for mut lease in held {
        assert!(wait(lease.renew()).unwrap());
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn memory_of_bulk_commands_does_not_grow_with_large_values() {
    const MIB: usize = 160;
    let cluster = Cluster::start(1, "");
    let (client, value) = (cluster.client(), Bytes::from(vec![b'v'; 1 << 20]));
    for number in 0..MIB {
        wait(client.put_blind(format!("k{number}"), value.clone()).deadline(PATIENCE)).unwrap();
    }
    // An import reads hundreds of keys at once, regardless of the size of the values that it replaces.
    cluster.write("small.tsv", &String::from_iter((0..MIB).map(|number| format!("k{number}\tv\n"))));
    for command in ["backup @b", "restore @b", "export -", "list --values --json", "import @small.tsv"] {
        let line = format!(
            "{command} --connect {} --ca @ops.ca --cert @ops.pem --key @ops.key",
            cluster.addresses[0]
        );
        let out = fs::File::create(cluster.place.path("out")).unwrap();
        let mut child =
            cluster.with_words(&line, |words| cluster.place.command(words)).stdout(out).spawn().unwrap();
        let mut peak_kib = 0;
        eventually("the command exits", || {
            let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
            let peak = status.split_once("VmHWM:").and_then(|(_, rest)| rest.split_whitespace().next());
            peak_kib = peak.map_or(peak_kib, |kib| kib.parse().unwrap());
            child.try_wait().unwrap().is_some()
        });
        assert!(child.wait().unwrap().success() && peak_kib >> 10 < MIB, "{command}: {peak_kib} KiB");
        if command.starts_with("export") || command.starts_with("list") {
            assert_eq!(fs::metadata(cluster.place.path("out")).unwrap().len() >> 20, MIB as u64, "{command}");
        }
    }
}
