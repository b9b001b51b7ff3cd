//! Runs the commands in `docs/start/tutorial.md` on a real lab, and compares their output with the page.
//!
//! The commands run in a single `sh`, as a reader would type them.
//! [`shape`] defines which words may differ between runs.

use std::io::{BufRead, BufReader, Write as _};
use std::os::unix::fs::symlink;
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use crate::program::{PATIENCE, Place, is_installed};

const PAGE: &str = include_str!("../../docs/start/tutorial.md");
const FILES: [&str; 4] = ["one_node.py", "db.py", "shop.py", "rush.py"];

/// How long to retry a read-only command until its output matches the page.
const SETTLING: Duration = Duration::from_secs(60);

/// The page's marker for omitted lines.
const OMITTED: &str = "[…]";

/// The sentinel printed after each command's output.
const END: &str = "=== end of the command ===";

/// Runs the command after it on a pseudo-terminal.
const ON_TERMINAL: &str = "python3 -c 'import pty, sys; pty.spawn(sys.argv[1:])' ";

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
            step.shown.push(text.to_owned());
        }
    }
    steps
}

fn source(file: &str) -> String {
    std::fs::read_to_string(format!("{}/tests/examples/shop/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// Reduces a line to the words that are the same in every run. They are sorted, because nodes and siblings
/// are ordered by random ids. Paths, and words with a sign or at least two digits (counts, times, sizes,
/// addresses and ids), become `#`. JSON is cut after its first field.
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
    let fields = if line.starts_with("{\"") { 1 } else { usize::MAX };
    let words = line.split([' ', '\t', ',']).take(fields).map(word);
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
    command.starts_with("starling get ")
}

/// A shell in its own directory, with `starling` and the shop.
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
        FILES.iter().for_each(|file| drop(place.write(file, source(file).as_bytes())));
        let path = format!("{}:{}", place.text("bin"), std::env::var("PATH").unwrap());
        let mut child = std::process::Command::new("sh")
            .current_dir(place.path(""))
            .env("PATH", path)
            .env("no_proxy", "*")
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
    if !["python3", "curl"].iter().all(|tool| is_installed(&[tool, "--version"], "apt install python3 curl"))
    {
        return;
    }
    let steps = steps(PAGE);
    let with_lost_reply = steps.last().unwrap().command.clone();
    assert!(steps.len() > 25, "only {} commands found: the test would prove nothing", steps.len());
    let mut shell = Shell::new();
    for Step { line, command, shown } in steps {
        let deadline = Instant::now() + SETTLING;
        loop {
            // `get` shows siblings only on a terminal.
            let prefix = if only_reads(&command) { ON_TERMINAL } else { "" };
            let printed = shell.run(&format!("{prefix}{command}"));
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
    shell.place.write("db.py", source("db.py").replace("Idempotency-Key", "Unknown").as_bytes());
    let printed = shell.run(&with_lost_reply);
    assert!(printed.contains(&"2".to_owned()), "{printed:#?}");
}

#[test]
fn python_on_the_page_is_taken_from_the_tested_files() {
    let source = FILES.map(source).concat();
    let blocks = Vec::from_iter(PAGE.split("```").filter_map(|block| block.strip_prefix("python\n")));
    assert!(blocks.len() >= 5 && blocks.iter().all(|block| source.contains(block)));
}
