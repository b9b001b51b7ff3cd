//! Generated sessions in a real lab, with ring changes, must replay with the results that the lab printed.

use starling::protocol::rng::Rng;

use crate::lab::TestLab;
use crate::program::{Place, environment_number};

const KEYS: [&str; 4] = ["cart", "hat", "shoes", "socks"];

/// A lab, and what each `explain` has printed there.
struct Session {
    lab: TestLab,
    rng: Rng,
    members: Vec<String>,
    explained: Vec<Vec<(String, String)>>,
    writes: u32,
}

impl Session {
    fn run(&self, line: &str) -> String {
        self.lab.command(line).ok().out
    }

    /// Each replica with its value.
    fn explain(&mut self, key: &str) -> Vec<(String, String)> {
        let copy = |text: &str| {
            let words = Vec::from_iter(text.split_whitespace());
            assert_eq!(words[1], "holds", "{text}");
            (words[0].to_owned(), words[2].to_owned())
        };
        let copies = Vec::from_iter(self.run(&format!("explain {key}")).split("; ").skip(1).map(copy));
        self.explained.push(copies.clone());
        copies
    }

    fn put(&mut self, key: &str, options: &str) -> String {
        self.writes += 1;
        self.run(&format!("put {key} v{} {options} as alice", self.writes));
        format!("v{}", self.writes)
    }

    fn change_ring(&mut self, round: usize) {
        let (old, new) = (self.rng.index(self.members.len()), format!("n{}", 5 + round));
        let command = match if round == 0 { 0 } else { self.rng.below(3) } {
            0 => format!("add {new}"),
            1 => format!("replace {} {new}", self.members.remove(old)),
            _ => {
                self.run(&format!("add {new}"));
                self.run("wait");
                format!("leave {}", self.members.remove(old))
            }
        };
        self.members.push(new);
        self.run(&command);
        self.run("wait");
        for key in KEYS {
            let copies = self.explain(key);
            let is_current =
                |(node, value): &(String, String)| self.members.contains(node) && value != "nothing";
            assert!(copies.len() == 3 && copies.iter().all(is_current), "{key} after {command}: {copies:?}");
        }
    }

    /// Writes to an isolated replica, and reads the stale value from another one.
    fn split_a_key(&mut self) {
        let key = KEYS[self.rng.index(KEYS.len())];
        let mut copies = self.explain(key);
        let (isolated, stale) = copies.remove(self.rng.index(copies.len()));
        self.run(&format!("partition {isolated}"));
        let value = self.put(key, &format!("w=one via {isolated}"));
        assert!(self.explain(key).contains(&(isolated, value)));
        assert!(self.run(&format!("get {key} r=one via {}", copies[0].0)).contains(&stale));
        self.run("heal");
        self.run("wait");
        self.put(key, "w=all");
    }
}

/// The results of the `explain` steps in a scenario's report.
fn explained_in(report: &str) -> Vec<Vec<(String, String)>> {
    let lines = Vec::from_iter(report.lines());
    let results = lines.windows(2).filter(|pair| pair[0].contains("  explain "));
    let copies = |pair: &[&str]| {
        let copies = pair[1].trim_start_matches([' ', '-', '>']).split(" | ").map(|copy| {
            let (node, value) = copy.split_once(' ').unwrap();
            (node.to_owned(), value.split(", after").next().unwrap().to_owned())
        });
        let mut copies = Vec::from_iter(copies);
        copies.sort();
        copies
    };
    results.map(copies).collect()
}

/// `STARLING_SEED` tries another session.
#[test]
#[ignore = "runs in .ci/full"]
fn saved_session_with_ring_changes_replays_with_the_same_replicas_and_results() {
    let mut session = Session {
        lab: TestLab::start(4),
        rng: Rng::from_number(environment_number("STARLING_SEED", 1)),
        members: Vec::from_iter((1..=4).map(|number| format!("n{number}"))),
        explained: Vec::new(),
        writes: 0,
    };
    for key in KEYS {
        session.put(key, "w=all");
    }
    for round in 0..3 {
        session.change_ring(round);
        session.split_a_key();
    }
    let place = Place::new();
    let file = place.text("session.scenario");
    let saved = session.run(&format!("save {file}"));
    assert_eq!(saved.lines().count(), 2, "something is left out or not checked: {saved}");
    for target in [&["sim", "--seed", "77"][..], &["lab"]] {
        let report = place.run(&[target, &["--scenario", &file]].concat()).ok().out;
        assert_eq!(explained_in(&report), session.explained, "{report}");
    }
}
