//! Clusters whose nodes join by invitation, move between addresses, or run inside a program.

mod access;
mod conversion;
mod embedded;
mod homes;
mod hosts;
mod invitations;
mod machine;
mod network;
mod removal;
mod service;
mod small_clusters;

use std::io::{BufRead, BufReader, Read};
use std::process::{ChildStdout, Command, Stdio};

use crate::program::{Node, Process, Ran, eventually};

/// A running `starling invite`.
struct Invite {
    process: Process,
    out: BufReader<ChildStdout>,
    /// The command that it printed.
    line: String,
}

impl Invite {
    fn start(mut command: Command) -> Invite {
        let mut process = Process(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
        let out = BufReader::new(process.0.stdout.take().unwrap());
        let mut invite = Invite { process, out, line: String::new() };
        invite.out.read_line(&mut invite.line).unwrap();
        assert!(invite.line.starts_with("starling "), "{:?}", invite.finish());
        invite
    }

    fn text(&self) -> String {
        self.line.split_whitespace().last().unwrap().to_owned()
    }

    /// Waits for the command to exit.
    fn finish(mut self) -> Ran {
        eventually("invite exits", || self.process.0.try_wait().unwrap().is_some());
        let (mut out, mut err) = (String::new(), String::new());
        self.out.read_to_string(&mut out).unwrap();
        self.process.0.stderr.take().unwrap().read_to_string(&mut err).unwrap();
        Ran { code: self.process.0.wait().unwrap().code(), out, err }
    }
}

#[track_caller]
fn wait_for_log(node: &Node, words: &str) {
    let deadline = std::time::Instant::now() + crate::program::PATIENCE / 2;
    eventually(words, || {
        let log = node.log();
        assert!(log.contains(words) || std::time::Instant::now() < deadline, "{words:?} is not in:\n{log}");
        log.contains(words)
    });
}

#[track_caller]
fn assert_says(text: &str, words: &str) {
    assert!(text.contains(words), "{words:?} is not in:\n{text}");
}
