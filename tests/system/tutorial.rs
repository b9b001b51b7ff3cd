//! Runs the commands in `docs/start/tutorial.md` on a real lab, and compares their output with the page.
//!
//! The commands run in a single `sh`, as a reader would type them. Only `apt-cache` is replaced, by a script
//! that prints a smaller package index. [`shape`] defines which words may differ between runs.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Write as _};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::program::{PATIENCE, Place, Ran, eventually};

/// The number of packages in the index.
const PACKAGES: usize = 1_000;

/// How long to retry a read-only command until its output matches the page.
const SETTLING: Duration = Duration::from_secs(60);

/// The page's marker for omitted lines.
const OMITTED: &str = "[…]";

/// Part of the progress report that an import prints if a busy machine makes nodes miss their heartbeats.
const WAITING: &str = "the others are waiting for the cluster";

/// The sentinel printed after each command's output.
const END: &str = "=== end of the command ===";

/// A command on the page.
struct Step {
    /// The line number on the page.
    line: usize,
    command: String,
    /// The output that the page shows for it.
    shown: Vec<String>,
}

/// The commands in all `console` blocks.
fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut in_console = false;
    for (line, text) in (1..).zip(page.lines()) {
        if text.starts_with("```") {
            in_console = text == "```console";
        } else if let Some(command) = text.strip_prefix("$ ").filter(|_| in_console) {
            steps.push(Step { line, command: command.to_owned(), shown: Vec::new() });
        } else if in_console {
            let step = steps.last_mut().unwrap_or_else(|| panic!("line {line} belongs to no command"));
            if is_open(&step.command) {
                step.command += &format!("\n{text}");
            } else {
                step.shown.push(text.to_owned());
            }
        }
    }
    steps
}

/// Whether a command continues on the next line.
fn is_open(command: &str) -> bool {
    command.matches('\'').count() % 2 == 1 || command.ends_with('|') || command.ends_with('\\')
}

/// Reduces a line to the words that are the same in every run. They are sorted, because nodes and siblings
/// are ordered by random ids. Paths, and words with a sign or at least two digits (counts, times, sizes,
/// addresses and ids), become `#`. Hints are dropped, because a response lists only those that were stored
/// before it was sent.
fn shape(line: &str) -> Vec<String> {
    let word = |word: &str| {
        let word = word.trim_matches([';', ':', '(', ')']);
        match word.split_once("context=") {
            Some(("", _)) => "context=".to_owned(),
            _ if word.starts_with(['+', '-', '/']) && word.len() > 1 => "#".to_owned(),
            _ if word.matches(|c: char| c.is_ascii_digit()).count() > 1 => "#".to_owned(),
            _ => word.to_owned(),
        }
    };
    let (before, hinted) = line.split_once(", hinted at ").unwrap_or((line, ""));
    let behind = hinted.find("  context=").map_or("", |at| &hinted[at..]);
    let words = [before, behind].into_iter().flat_map(|part| part.split([' ', '\t', ','])).map(word);
    let mut words: Vec<String> = words.filter(|word| !word.is_empty()).collect();
    words.sort();
    words
}

/// Whether every line on the page was printed, in any order, and no others unless the page omits lines.
fn is_as_shown(shown: &[String], printed: &[String]) -> bool {
    let shapes = |lines: &[String]| -> Vec<Vec<String>> {
        lines.iter().map(|line| shape(line)).filter(|words| !words.is_empty()).collect()
    };
    let mut left = shapes(printed);
    let found = shapes(shown).iter().filter(|words| **words != [OMITTED]).all(|words| {
        let at = left.iter().position(|printed| printed == words);
        at.map(|at| left.remove(at)).is_some()
    });
    found && (left.is_empty() || shown.iter().any(|line| line == OMITTED))
}

/// Whether a command is read-only, and so can be retried until the cluster has settled.
fn only_reads(command: &str) -> bool {
    let reads = ["get ", "explain ", "members ", "status ", "lab --dir lab status"];
    let arguments = command.strip_prefix("starling ");
    arguments.is_some_and(|arguments| reads.iter().any(|verb| arguments.starts_with(verb)))
}

/// A shell in its own directory, with `starling` and a small package index.
struct Shell {
    place: Place,
    child: Child,
    input: ChildStdin,
    output: Receiver<String>,
}

impl Shell {
    fn new() -> Shell {
        let place = Place::new();
        std::fs::create_dir(place.path("bin")).unwrap();
        symlink(env!("CARGO_BIN_EXE_starling"), place.path("bin/starling")).unwrap();
        let index = place.write("index", (index().into_values().collect::<Vec<_>>().join("\n")).as_bytes());
        let script = place.write("bin/apt-cache", format!("#!/bin/sh\ncat '{index}'\n").as_bytes());
        std::fs::set_permissions(script, PermissionsExt::from_mode(0o755)).unwrap();
        let path = format!("{}:{}", place.text("bin"), std::env::var("PATH").unwrap());
        let mut child = std::process::Command::new("sh")
            .current_dir(place.path(""))
            .env("PATH", path)
            .env("STARLING_CONFIG_DIR", place.path("config"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut input = child.stdin.take().unwrap();
        writeln!(input, "exec 2>&1").unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let (sender, output) = channel();
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Shell { place, child, input, output }
    }

    /// The lines that a command prints on standard output and standard error.
    fn run(&mut self, command: &str) -> Vec<String> {
        writeln!(self.input, "{{ {command}\n}} < /dev/null\nprintf '\\n%s\\n' '{END}'").unwrap();
        let deadline = Instant::now() + PATIENCE;
        let mut printed = Vec::new();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.output.recv_timeout(left) {
                Ok(line) if line == END => return printed,
                Ok(line) if line.contains(WAITING) => {}
                Ok(line) => printed.push(line),
                Err(error) => panic!("{error} at `{command}`, which has printed {printed:#?}"),
            }
        }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = self.place.run(&["lab", "--dir", &self.place.text("lab"), "stop"]);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn tutorial_commands_print_the_documented_output() {
    let steps = steps(include_str!("../../docs/start/tutorial.md"));
    assert!(steps.len() > 30, "only {} commands found: the test would prove nothing", steps.len());
    let mut shell = Shell::new();
    for Step { line, command, shown } in steps {
        let deadline = Instant::now() + SETTLING;
        loop {
            let printed = shell.run(&command);
            if is_as_shown(&shown, &printed) {
                break;
            }
            assert!(
                only_reads(&command) && Instant::now() < deadline,
                "docs/start/tutorial.md, line {line}: $ {command}\nshown:\n{}\n\nprinted:\n{}",
                shown.join("\n"),
                printed.join("\n")
            );
        }
    }
}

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
        let name = if number == 0 { "apt".to_owned() } else { format!("package-{number}") };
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

/// Covers what the page cannot show reliably. The kill happens during the import. Then keys with zero, one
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
