//! `starling lab --exec`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::{Child, Stdio};

use super::{lab, run};
use crate::lab::poll;
use crate::program::{Place, eventually, processes_with, runs, signal};
use crate::terminal::AtTerminal;

fn is_clean(place: &Place) -> bool {
    processes_with(&place.text("tmp")).is_empty() && fs::read_dir(place.path("tmp")).unwrap().count() == 0
}

/// Waits for the command to write a process ID to the file `pid`.
fn written_pid(place: &Place) -> u64 {
    poll("the command runs", || fs::read_to_string(place.path("pid")).ok()?.strip_suffix('\n')?.parse().ok())
}

fn start(place: &Place, line: &str) -> Child {
    lab(place, &["--nodes", "1", "--exec", line]).stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

#[test]
fn command_gets_the_variables_and_standard_streams_and_decides_the_exit_code() {
    let place = Place::new();
    let line = "env > variables; cat; starling lab kill n3; starling set k v > /dev/null; starling lab get k > read; \
                starling lab pause n2; sleep 600 > /dev/null 2>&1 & echo $! > pid; echo oops >&2; exit 7";
    let mut command = lab(&place, &["--nodes", "3", "--web", "--exec", line]);
    command
        .stdin(File::open(place.write("input", b"hello\n")).unwrap())
        .env("STARLING_CONNECT", "127.0.0.1:1");
    let ran = run(&mut command).failed(7, "oops");
    assert_eq!(ran.out, "hello\nn3: killed\nn2: paused\n");
    assert!(ran.err.contains("lab: in a browser: http://127.0.0.1:"), "{ran:?}");
    assert!(fs::read_to_string(place.path("read")).unwrap().contains(": v"));
    let variables = fs::read_to_string(place.path("variables")).unwrap();
    let variables = BTreeMap::from_iter(variables.lines().filter_map(|line| line.split_once('=')));
    for (name, part) in [
        ("STARLING_LAB", "/tmp/starling-lab-"),
        ("STARLING_SEEDS", ",127.0.0.1:"),
        ("REDIS_URL", "redis://default:starling_"),
        ("TOKEN", "starling_"),
        ("CA", "/ca.pem"),
        ("N1", "http://127.0.0.1:"),
        ("N3_H3", "https://127.0.0.1:"),
    ] {
        assert!(variables[name].contains(part), "{name}={}", variables[name]);
    }
    assert!(!runs(written_pid(&place)) && is_clean(&place));
}

#[test]
fn data_in_a_given_directory_survives_and_a_killed_command_reports_its_signal() {
    let place = Place::new();
    let exec =
        |line| run(&mut lab(&place, &["--dir", "kept", "--nodes", "1", "--replicas", "1", "--exec", line]));
    assert_eq!(exec("cd / && starling set k v && kill -KILL $$").code, Some(137));
    assert_eq!(exec("starling get k && starling lab stop").ok().out, "v\nstopped the lab\n");
    let mut resized = lab(&place, &["--dir", "kept", "--nodes", "2", "--exec", "touch ran"]);
    run(&mut resized).failed(1, "has 1 node;");
    assert!(!place.path("ran").exists() && processes_with(&place.text("kept")).is_empty());
}

#[test]
fn sigterm_reaches_the_command_which_can_still_use_the_lab() {
    let place = Place::new();
    let script = b"trap 'starling set k v > teardown; exit' TERM; echo $$ > pid; sleep 600 & wait";
    place.write("runner", script);
    let mut child = start(&place, "sh runner; touch continued");
    let runner = written_pid(&place);
    signal(child.id().into(), "-TERM");
    assert_eq!(child.wait().unwrap().code(), Some(143));
    assert!(fs::read_to_string(place.path("teardown")).unwrap().contains("committed"));
    assert!(!place.path("continued").exists() && !runs(runner) && is_clean(&place));
}

#[test]
fn command_reads_the_terminal_and_handles_ctrl_c() {
    let place = Place::new();
    let teardown = format!("{} set k v; exit 9", env!("CARGO_BIN_EXE_starling"));
    let line =
        format!("trap '{teardown}' INT; echo ready; read word; echo got $word; while :; do sleep 1; done");
    let mut terminal = AtTerminal::run(&place, &["lab", "--nodes", "1", "--exec", &line]);
    terminal.see("ready");
    terminal.type_keys("apple\r");
    terminal.see("got apple");
    terminal.type_keys("\x03");
    terminal.see("committed");
    assert_eq!(terminal.ends().code(), Some(9));
    assert!(is_clean(&place));
}

/// Under `ssh -t` or `docker run -t`, the lab is the session leader, and no shell passes the hangup on.
#[test]
fn closing_the_terminal_ends_the_command_and_the_lab() {
    let place = Place::new();
    let mut terminal = AtTerminal::run(&place, &["lab", "--nodes", "1", "--exec", "echo ready; sleep 600"]);
    terminal.see("ready");
    let mut child = terminal.hang_up();
    assert_eq!(poll("the lab exits", || child.try_wait().unwrap()).code(), Some(129));
    assert!(is_clean(&place));
}

#[test]
fn lab_cleans_up_after_sigkill() {
    let place = Place::new();
    let mut child = start(&place, "echo $$ > pid; exec sleep 600");
    let command = written_pid(&place);
    assert!(!is_clean(&place));
    child.kill().unwrap();
    child.wait().unwrap();
    signal(command, "-KILL");
    eventually("the lab cleans up", || is_clean(&place));
}

#[test]
fn usage_errors_start_nothing() {
    let place = Place::new();
    for (arguments, why) in [
        (&["--exec", " "][..], "--exec needs a command"),
        (&["--exec", "pytest", "-x"], "cannot be used with"),
        (&["--exec", "true", "--detach", "--dir", "tmp/lab"], "cannot be used with"),
        (&["--exec", "true", "--chaos", "many"], "invalid value"),
        (&["kill", "n2"], "pass --dir <DIR> or set STARLING_LAB"),
    ] {
        run(lab(&place, arguments).env_remove("STARLING_LAB")).failed(2, why);
    }
    assert!(is_clean(&place));
}
