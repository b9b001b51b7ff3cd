//! Majorities are counted per key, in a cluster with more nodes than replicas.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::program::{Place, Ran, eventually};

/// The number of packages in the index.
const PACKAGES: usize = 1_000;

/// A detached five-node lab that is stopped however the test ends.
struct Lab {
    place: Place,
    dir: String,
}

impl Drop for Lab {
    fn drop(&mut self) {
        let _ = self.command("stop");
    }
}

impl Lab {
    fn start() -> Lab {
        let place = Place::new();
        let dir = place.text("lab");
        place.run(&["lab", "--dir", &dir, "--detach"]).ok();
        Lab { place, dir }
    }

    fn command(&self, line: &str) -> Ran {
        self.place.run(&["lab", "--dir", &self.dir, "--json", line])
    }

    fn get(&self, key: &str, via: &str, r: &str) -> Value {
        let arguments =
            ["get", key, "--via", via, "--r", r, "--deadline", "1s", "--json", "--lab", &self.dir];
        self.place.run(&arguments).json()
    }

    /// The total number of keys on all nodes, counting each record once per replica.
    fn copies(&self) -> u64 {
        self.command("status").ok().json_lines().iter().filter_map(|node| node["keys"].as_u64()).sum()
    }

    fn replicas_of(&self, key: &str) -> Vec<String> {
        let ring = self.command(&format!("ring {key}")).ok().json();
        ring["owners"].as_array().unwrap().iter().map(|name| name.as_str().unwrap().to_owned()).collect()
    }
}

/// Package-index paragraphs by package name. Each has about 800 bytes and includes the characters that JSON
/// must escape.
fn index() -> BTreeMap<String, String> {
    let paragraph = |number: usize| {
        let name = format!("package-{number}");
        let mut text = format!(
            "Package: {name}\nVersion: 1.{number}\nMaintainer: Zoë \"the packager\" <z@example.org>\n"
        );
        for part in 0..12 {
            writeln!(text, "Depends: lib{part}-{number} (>= 0.{part}), \\\tβeta | γamma-{}", number * part)
                .unwrap();
        }
        (name, text)
    };
    (0..PACKAGES).map(paragraph).collect()
}

/// Imports the index, killing n2 halfway through. Returns the summary.
fn import_and_kill(lab: &Lab, index: &BTreeMap<String, String>) -> Value {
    let lines: Vec<String> =
        index.iter().map(|(key, value)| format!("{}\n", json!({"key": key, "value": value}))).collect();
    let arguments = ["import", "-", "--format", "jsonl", "--json", "--lab", &lab.dir];
    let mut child = lab
        .place
        .command(&arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    let (before, after) = lines.split_at(lines.len() / 2);
    before.iter().for_each(|line| input.write_all(line.as_bytes()).unwrap());
    eventually("half of the records are written", || lab.copies() > PACKAGES as u64 / 2);
    lab.command("kill n2").ok();
    after.iter().for_each(|line| input.write_all(line.as_bytes()).unwrap());
    drop(input);
    let ended = child.wait_with_output().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    serde_json::from_slice(&ended.stdout).unwrap()
}

/// The kill happens during the import. Then keys with zero, one
/// and two of their three replicas on the small side of a partition must be served on the side with a
/// majority of their replicas, and only there.
#[test]
fn import_survives_a_kill_and_each_key_is_served_on_its_majority_side() {
    let lab = Lab::start();
    let index = index();
    let summary = import_and_kill(&lab, &index);
    assert_eq!((&summary["written"], &summary["failed"]), (&json!(PACKAGES), &json!(0)), "{summary}");
    lab.command("restart n2").ok();
    lab.command("wait").ok();
    // A read at consistency level `one` may go to n2.
    eventually("n2 has caught up", || lab.copies() == 3 * PACKAGES as u64);

    // Pick a key for each number of replicas among n1 and n2. A few keys suffice to find all three cases.
    let mut cases: BTreeMap<usize, &String> = BTreeMap::new();
    let mut keys = index.keys();
    while cases.len() < 3 {
        let key = keys.next().expect("1,000 keys cover every case");
        let on_small_side =
            lab.replicas_of(key).iter().filter(|replica| ["n1", "n2"].contains(&replica.as_str())).count();
        cases.entry(on_small_side).or_insert(key);
    }
    lab.command("partition n1,n2 | n3,n4,n5").ok();
    for (on_small_side, key) in cases {
        let value = json!([index[key]]);
        let (served, refused) = if on_small_side == 2 { ("n1", "n3") } else { ("n3", "n1") };
        // Until the nodes detect the partition, the error is just a timeout.
        eventually("the minority side reports the cause", || {
            let answer = lab.get(key, refused, "majority");
            assert_eq!(answer["outcome"], "unavailable", "{answer}");
            answer["error"]["message"].as_str().unwrap().contains("need 2 of the key's 3 replicas")
        });
        // A busy machine may miss the short deadline, but a response must never be wrong.
        let is_served = |via, r| {
            let answer = lab.get(key, via, r);
            assert!(answer["outcome"] == "unavailable" || answer["values"] == value, "{answer}");
            answer["values"] == value
        };
        eventually("the majority serves", || is_served(served, "majority"));
        match on_small_side {
            0 => assert!(!is_served(refused, "one"), "this side has no replica of the key"),
            _ => eventually("a single replica serves r=one", || is_served(refused, "one")),
        }
    }
}
