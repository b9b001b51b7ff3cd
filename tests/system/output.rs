//! When nobody reads a process's output, a node keeps serving and other commands exit without a panic. Also
//! checks that colours are printed only to terminals.

use std::cell::Cell;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};

use crate::program::{Place, Process, eventually, free_address, signal};
use crate::terminal::AtTerminal;

/// The escape character that starts every colour sequence.
const ESCAPE: char = '\x1b';

/// Starts a node that logs to `log`. Returns it with a function that writes a key and returns whether that succeeded.
fn node_logging_to(place: &Place, log: OwnedFd, level: &str) -> (Process, impl Fn() -> bool) {
    let address = free_address().to_string();
    let data = place.text("data");
    let mut command =
        place.command(&["node", "--data", &data, "--name", "n1", "--listen", &address, "--log", level]);
    let node = Process(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap());
    // Uses a new key each time: a key accepts only a limited number of concurrent values.
    let keys = Cell::new(0);
    let put = move || {
        let key = format!("k{}", keys.replace(keys.get() + 1));
        place.run(&["put", &key, "VALUE", "--connect", &address]).code == Some(0)
    };
    (node, put)
}

#[test]
fn node_keeps_serving_when_its_log_pipe_is_closed() {
    let place = Place::new();
    let (read, write) = std::io::pipe().unwrap();
    let (mut node, put) = node_logging_to(&place, write.into(), "debug");
    let mut log = BufReader::new(read);
    let mut line = String::new();
    log.read_line(&mut line).unwrap();
    assert!(!line.is_empty());
    drop(log);
    eventually("the node serves", &put);
    assert!((0..10).all(|_| put()));
    signal(u64::from(node.0.id()), "-TERM");
    assert!(node.0.wait().unwrap().success());
}

#[test]
#[ignore = "runs in .ci/full"]
fn node_keeps_serving_when_its_log_pipe_is_full() {
    /// The default capacity of a pipe on Linux, in bytes.
    const PIPE: usize = 1 << 16;
    let place = Place::new();
    let (mut read, write) = std::io::pipe().unwrap();
    let (mut node, put) = node_logging_to(&place, write.into(), "trace");
    eventually("the node serves", &put);
    assert!((0..100).all(|_| put()));
    signal(u64::from(node.0.id()), "-TERM");
    assert!(node.0.wait().unwrap().success());
    let mut log = Vec::new();
    read.read_to_end(&mut log).unwrap();
    assert!(log.len() > PIPE / 2, "only {} bytes were logged: the pipe was never full", log.len());
    // Even the trace level must not log values. sled would print them as lists of numbers.
    let log = String::from_utf8_lossy(&log);
    assert!(log.contains("TRACE") && !log.contains(&format!("{:?}", b"VALUE").replace(['[', ']'], "")));
}

/// Runs a command whose standard output, standard error or both are pipes that nobody reads.
fn unread(command: &mut Command, out: bool, err: bool) -> Option<i32> {
    let closed = || Stdio::from(std::io::pipe().unwrap().1);
    command.stdin(Stdio::null());
    command.stdout(if out { closed() } else { Stdio::null() });
    command.stderr(if err { closed() } else { Stdio::null() });
    command.status().unwrap().code()
}

#[test]
#[ignore = "runs in .ci/full"]
fn commands_with_closed_output_exit_without_a_panic() {
    /// The exit code of a panic.
    const PANIC: i32 = 101;
    let place = Place::new();
    let data = place.text("nothing");
    for arguments in [
        &["sim", "--seed", "1", "--count", "2"][..],
        &["get", "k", "--lab", &data],
        &["lab", "--dir", &data, "help"],
        &["node", "--config", &data],
        &["frobnicate"],
    ] {
        for (out, err) in [(true, true), (true, false), (false, true)] {
            let code = unread(&mut place.command(arguments), out, err);
            assert!(code.is_some_and(|code| code != PANIC), "{arguments:?}: {code:?}");
        }
    }
    assert_eq!(unread(&mut place.command(&["sim", "--seed", "1", "--count", "2"]), false, true), Some(0));
}

#[test]
fn lab_with_closed_output_exits_and_removes_its_directory() {
    let place = Place::new();
    let temporary = place.path("temporary");
    std::fs::create_dir(&temporary).unwrap();
    let mut lab = place.command(&["lab", "--nodes", "1"]);
    lab.env("TMPDIR", &temporary)
        .stdin(Stdio::piped())
        .stdout(std::io::pipe().unwrap().1)
        .stderr(Stdio::null());
    let mut lab = Process(lab.spawn().unwrap());
    // Standard input stays open, so the lab notices that its output is closed only when it prints its first
    // reply.
    let mut input = lab.0.stdin.take().unwrap();
    input.write_all(b"put k v\nget k\n").unwrap();
    lab.0.wait().unwrap();
    assert_eq!(std::fs::read_dir(&temporary).unwrap().count(), 0);
}

/// Runs a command on a terminal, and returns its output once it exits or prints the string in `last`.
fn on_a_terminal(command: &mut Command, last: &str) -> String {
    let terminal = nix::pty::openpty(None, None).unwrap();
    let side = || Stdio::from(terminal.slave.try_clone().unwrap());
    let child = Process(
        command.env("TERM", "xterm").stdin(Stdio::null()).stdout(side()).stderr(side()).spawn().unwrap(),
    );
    command.stdout(Stdio::null()).stderr(Stdio::null());
    drop(terminal.slave);
    let mut said = String::new();
    let mut lines = BufReader::new(File::from(terminal.master));
    // Reading fails when all processes have closed the terminal.
    while !said.contains(last) && lines.read_line(&mut said).is_ok_and(|read| read > 0) {}
    drop(child);
    said
}

#[test]
fn colours_are_printed_only_to_terminals_that_support_them() {
    let place = Place::new();
    let node = |variable: Option<(&str, &str)>| {
        let (data, address) = (place.text("data"), free_address().to_string());
        let mut command = place.command(&["node", "--data", &data, "--name", "n1", "--listen", &address]);
        for name in ["NO_COLOR", "CLICOLOR", "CLICOLOR_FORCE"] {
            command.env_remove(name);
        }
        command.envs(variable);
        let said = on_a_terminal(&mut command, "starting");
        assert!(said.contains("starting"), "{said}");
        said.contains(ESCAPE)
    };
    assert!(node(None));
    assert!(node(Some(("NO_COLOR", ""))));
    assert!(!node(Some(("NO_COLOR", "1"))));
    assert!(!node(Some(("CLICOLOR", "0"))));

    // Without a terminal there are no colours, whatever the environment says.
    let (lone, address) = place.lone_node();
    assert!(!lone.log().contains(ESCAPE));
    let members = |variable: (&str, &str)| {
        let mut command = place.command(&["members", "--connect", &address]);
        on_a_terminal(command.env_remove("NO_COLOR").env(variable.0, variable.1), "\0")
    };
    let (coloured, plain) = (members(("CLICOLOR", "1")), members(("NO_COLOR", "1")));
    assert!(coloured.contains("n1") && coloured.contains(ESCAPE), "{coloured:?}");
    assert!(plain.contains("n1") && !plain.contains(ESCAPE), "{plain:?}");
}

#[test]
fn control_characters_are_escaped_on_a_terminal_and_kept_in_a_pipe() {
    const TEXT: &str = "<\x1b]0;title\x07\x1b[31m\u{9b}2J\x7f\x08\r\u{202e}>";
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let run = |arguments: &[&str]| place.run(&[arguments, &["--connect", &address]].concat());
    run(&["put", TEXT, TEXT]).ok();
    assert_eq!(run(&["get", TEXT]).ok().out, format!("{TEXT}\n"));
    assert!(run(&["export", "-"]).ok().out.contains("\u{9b}2J\x7f"));
    let csv = place.write("file.csv", format!("a,b,\"{TEXT}\"\n").as_bytes());
    for arguments in [
        &["get", TEXT][..],
        &["get", TEXT, "--json"],
        &["put", TEXT, "v", "--if-absent"],
        &["explain", TEXT],
        &["list", "--values"],
        &["list", "--values", "--json"],
        &["export", "-"],
        &["import", &csv],
        &["watch", "--existing", "--json"],
    ] {
        let mut terminal = AtTerminal::run(&place, &[arguments, &["--connect", &address]].concat());
        terminal.see(">");
        let shown = terminal.all();
        assert!(shown.contains("]0;title") && !shown.contains("\\u001b[0m"), "{arguments:?}: {shown:?}");
        for control in ["\x1b]", "\x07", "\x1b[31m", "\u{9b}", "\x7f", "\x08", "\u{202e}"] {
            assert!(!shown.contains(control), "{arguments:?}: {shown:?}");
        }
        let _ = terminal.child.kill();
        terminal.child.wait().unwrap();
    }
}
