//! Opens a stopped cluster of each released data format. `tests/golden/labs/README.md` describes the samples.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::UNIX_EPOCH;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::{Value, json};
use starling::client::{Client, Condition, Level, Reading};

use crate::lab::{TestLab, count};
use crate::program::{PATIENCE, Place, eventually, is_installed, wait};
use crate::redis::Gateway;

/// The commands whose replies are in `expected-redis.txt`. The second set needs format 11.
const REDIS_READS: [&str; 2] = [
    "get r:string\nget r:count\nhmget r:hash a b\nexpiretime r:hash\nget r:escaped\nselect 3\nget r:string\n",
    "select 0\nlrange r:list 0 -1\nsmismember r:set x y q\nzrange r:zset 0 -1 withscores\n",
];

/// A line of `expected.jsonl`: a key as its release read or exported it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Expected {
    key: Value,
    /// All concurrent values, oldest first.
    values: Option<Vec<Value>>,
    /// An export has only the newest one.
    value: Option<Value>,
    fields: Option<Vec<Field>>,
    expires_at_ms: Option<u64>,
    version: Option<String>,
    context: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Field {
    name: Value,
    value: Value,
    expires_at_ms: Option<u64>,
}

fn bytes(text: &Value) -> Vec<u8> {
    match text.as_str() {
        Some(plain) => plain.into(),
        None => BASE64_STANDARD.decode(text["base64"].as_str().unwrap()).unwrap(),
    }
}

fn millis(time: Option<std::time::SystemTime>) -> Option<u64> {
    Some(time?.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64)
}

impl Expected {
    fn exists(&self) -> bool {
        self.values.as_ref().is_none_or(|values| !values.is_empty())
    }

    fn check(&self, reading: &Reading) {
        let key = &self.key;
        if let Some(fields) = &self.fields {
            let mut found = Vec::new();
            for (name, values) in reading.fields() {
                found.extend(
                    values.iter().map(|one| (name.to_vec(), one.value.to_vec(), millis(one.expires))),
                );
            }
            let expected = fields.iter().map(|one| (bytes(&one.name), bytes(&one.value), one.expires_at_ms));
            assert_eq!(found, Vec::from_iter(expected), "{key}");
        } else {
            assert_eq!(millis(reading.expires()), self.expires_at_ms, "{key}");
            match (&self.values, &self.value) {
                (Some(values), _) => {
                    assert_eq!(reading.values(), Vec::from_iter(values.iter().map(bytes)), "{key}");
                }
                (None, value) => {
                    assert_eq!(reading.latest().unwrap(), &bytes(value.as_ref().unwrap()), "{key}")
                }
            }
        }
        if let Some(version) = &self.version {
            assert_eq!(reading.version(), version.parse().ok(), "{key}");
        }
    }
}

type Contents = BTreeMap<Vec<u8>, Expected>;

fn list_keys(client: &Client) -> BTreeSet<Vec<u8>> {
    let (mut keys, mut after) = (BTreeSet::new(), Some(bytes::Bytes::new()));
    while let Some(last) = after {
        let page = wait(client.list("").after(last).deadline(PATIENCE)).unwrap();
        keys.extend(page.keys.iter().map(|key| key.to_vec()));
        after = page.next;
    }
    keys
}

fn read<'a>(client: &Client, keys: impl Iterator<Item = &'a Vec<u8>>) -> impl Iterator<Item = Reading> {
    let keys = Vec::from_iter(keys);
    let chunks = keys.chunks(64).map(|keys| {
        wait(client.batch(keys.iter().map(|key| client.get(key).r(Level::All).deadline(PATIENCE))))
    });
    Vec::from_iter(chunks.flatten().map(Result::unwrap)).into_iter()
}

/// Checks that the cluster has exactly these contents.
fn compare(client: &Client, contents: &Contents) {
    let existing = contents.iter().filter(|(_, expected)| expected.exists()).map(|(key, _)| key.clone());
    let (existing, listed) = (BTreeSet::from_iter(existing), list_keys(client));
    let differing =
        Vec::from_iter(existing.symmetric_difference(&listed).map(|key| key.escape_ascii().to_string()));
    assert!(differing.is_empty(), "missing or unexpected keys: {differing:?}");
    contents
        .values()
        .zip(read(client, contents.keys()))
        .for_each(|(expected, reading)| expected.check(&reading));
}

struct Sample {
    format: u32,
    /// Whether this is one of the repository's samples, about whose keys the tests know more.
    is_golden: bool,
    lab: TestLab,
    client: Client,
    contents: Contents,
}

impl Sample {
    fn open(format: u32) -> Sample {
        let other_folder = std::env::var_os("STARLING_SAMPLES").map(PathBuf::from);
        let is_golden = other_folder.is_none();
        let archive = match other_folder {
            Some(folder) => folder.join(format!("lab-format-{format}.tar.zst")),
            None => {
                format!("{}/tests/golden/labs/lab-format-{format}.tar.gz", env!("CARGO_MANIFEST_DIR")).into()
            }
        };
        let place = Place::new();
        let mut unpack = Command::new("tar");
        assert!(unpack.arg("-xf").arg(archive).arg("-C").arg(place.path("")).status().unwrap().success());
        // The samples have no certificates. The lab creates a CA in this directory, and issues new ones.
        let mut record: Value =
            serde_json::from_slice(&fs::read(place.path("lab/lab.json")).unwrap()).unwrap();
        record["config_dir"] = place.text("config").into();
        place.write("lab/lab.json", record.to_string().as_bytes());

        let expected = place.path("expected.jsonl");
        let lab = TestLab::start_in(place, &[]);
        lab.run(&["status", "--wait", "10m"]).ok();
        let client = lab.client();
        let lines = match is_golden || expected.exists() {
            true => fs::read_to_string(expected).unwrap(),
            false => lab.run(&["export", "-"]).ok().out,
        };
        let lines = lines.lines().map(|line| serde_json::from_str::<Expected>(line).unwrap());
        let contents = Contents::from_iter(lines.map(|line| (bytes(&line.key), line)));
        assert!(contents.len() > 300);
        Sample { format, is_golden, lab, client, contents }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.lab.dir().with_file_name(name)
    }

    fn sum(&self, counter: &str) -> u64 {
        let members = self.client.members();
        members.iter().map(|member| count(&self.client, member.entry.name.as_str(), counter).unwrap()).sum()
    }

    fn check_directories(&self) {
        for member in self.client.members() {
            let data = self.lab.dir().join(member.entry.name.as_str()).join("data");
            assert!(fs::read_to_string(data.join("format")).unwrap().starts_with("starling-data 15 "));
            // The other replicas would hide that a node has lost records.
            assert!(!data.join("corrupt-store").exists(), "{data:?}");
            let log = fs::read_to_string(data.with_file_name("log")).unwrap();
            assert!(!log.contains("corrupt") && !log.contains("ERROR"), "{log}");
            assert_eq!(log.contains("migrating the store"), self.format < 13, "{log}");
        }
    }

    fn check_redis(&self) {
        if self.format < 10 || !is_installed(&["redis-cli", "--version"], "apt install redis-tools") {
            return;
        }
        let gateway = Gateway::start(&self.lab, &[]);
        let mut cli = Command::new("redis-cli");
        cli.args(["--no-raw", "-u", &gateway.url]);
        let commands = REDIS_READS[..if self.format < 11 { 1 } else { 2 }].concat();
        let replies = Place::run_command(cli, &commands).ok().out;
        // After a slow command, redis-cli adds a line such as `(0.74s)`.
        let is_timing = |line: &str| line.starts_with('(') && line.ends_with("s)\n");
        // The samples differ in how often they have used `select`.
        let data = |text: &str| {
            String::from_iter(text.split_inclusive('\n').filter(|line| !is_timing(line) && *line != "OK\n"))
        };
        assert_eq!(data(&replies), data(&fs::read_to_string(self.path("expected-redis.txt")).unwrap()));
    }

    fn edit_a_new_map(&mut self) {
        for line in ["map put basket figs 3", "map put basket nuts 4", "map remove basket figs"] {
            self.lab.run(&Vec::from_iter(line.split(' '))).ok();
        }
        let line = json!({"key": "basket", "fields": [{"name": "nuts", "value": "4"}]});
        self.contents.insert("basket".into(), serde_json::from_value(line).unwrap());
    }

    fn replace_a_node(&self) {
        self.lab.command("replace n1").ok();
        self.lab.command("wait 30m").ok();
        let ring = self.lab.run(&["ring", "--json"]).ok().json_lines();
        assert!(ring.len() >= 3 && ring.iter().all(|line| line["node"] != "n1"), "{ring:?}");
    }

    /// Writes to each kind of key.
    fn update_old_keys(&self) {
        let values = |key: &str| wait(self.client.get(key)).unwrap().values().to_vec();
        if let Some(context) = self.contents.get(&b"fruit"[..]).and_then(|fruit| fruit.context.as_ref()) {
            self.lab.run(&["put", "fruit", "plum", &format!("--context={context}")]).ok();
            assert_eq!(values("fruit"), ["plum"]);
        }
        if self.format >= 8 {
            wait(self.client.increment("visits", 1)).unwrap();
            assert_eq!(values("visits"), ["13"]);
            let put_if = |condition| wait(self.client.put_if("leader", condition, "n3")).unwrap().is_done();
            assert!(!put_if(Condition::Absent) && put_if(Condition::Value(values("leader").remove(0))));
        }
        if self.format >= 8 && self.is_golden {
            let lab = self.lab.dir();
            let lease = ["lease", "job", "--wait", "0s", "--lab", lab.to_str().unwrap(), "--", "true"];
            // The lease of format 8 has no marker. It still keeps others out until it expires.
            let (code, why) = if self.format == 8 { (125, "not a lease") } else { (4, "held by worker") };
            Place::new().run(&lease).failed(code, why);
        }
        if self.format >= 10 && self.is_golden {
            let is_lease = |key| wait(self.client.get(key)).unwrap().is_lease();
            assert!(is_lease("job") && !is_lease("job-copy"));
        }
        if self.format >= 11 {
            wait(self.client.map("cart").put("eggs", "6")).unwrap();
            wait(self.client.map("cart").remove("salt")).unwrap();
            assert_eq!(values("cart"), ["eggs=6"]);
        }
        if self.format >= 13 && self.is_golden {
            wait(self.client.increment("hits", 1)).unwrap();
            assert_eq!(values("hits"), ["8"]);
        }
    }

    fn restore_into_a_new_cluster(&mut self) {
        let lab = TestLab::start(1);
        lab.run(&["restore", self.path("backup").to_str().unwrap()]).ok();
        // The map is newer than the backup, a lease is not restored, and a restore creates new versions.
        self.contents.retain(|key, _| key != b"basket" && key != b"job");
        self.contents.values_mut().for_each(|expected| expected.version = None);
        compare(&lab.client(), &self.contents);
    }
}

fn cluster_opens_whole(format: u32) {
    let mut sample = Sample::open(format);
    if sample.is_golden {
        eventually("the stored hints are delivered", || sample.sum("hints_delivered") >= 10);
    }
    compare(&sample.client, &sample.contents);
    sample.check_directories();
    sample.check_redis();
    sample.edit_a_new_map();
    sample.replace_a_node();
    compare(&sample.client, &sample.contents);
    sample.update_old_keys();
    if format >= 8 {
        sample.restore_into_a_new_cluster();
    }
}

#[test]
fn cluster_of_format_1_opens_whole() {
    cluster_opens_whole(1);
}

#[test]
#[ignore = "runs in .ci/full"]
fn cluster_of_formats_5_6_and_8_opens_whole() {
    cluster_opens_whole(8);
}

#[test]
#[ignore = "runs in .ci/full"]
fn cluster_of_format_10_opens_whole() {
    cluster_opens_whole(10);
}

#[test]
#[ignore = "runs in .ci/full"]
fn cluster_of_format_11_opens_whole() {
    cluster_opens_whole(11);
}

#[test]
fn cluster_of_format_13_opens_whole() {
    cluster_opens_whole(13);
}

#[test]
fn cluster_of_format_14_opens_whole() {
    cluster_opens_whole(14);
}

#[test]
fn cluster_of_format_15_opens_whole() {
    cluster_opens_whole(15);
}
