//! Clusters whose nodes join by invitation, move between addresses, or run inside a program.

mod access;
mod clusters;
mod conversion;
mod embedded;
mod given;
mod homes;
mod hosts;
mod https;
mod invitations;
mod lost_list;
mod machine;
mod network;
mod removal;
mod revoked_clients;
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
        assert!(invite.line.starts_with("STARLING_INVITE="), "{:?}", invite.finish());
        invite
    }

    fn text(&self) -> String {
        self.line.split(['=', ' ']).nth(1).unwrap().to_owned()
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

/// Adds the arguments of a command line to a command that runs `starling`, and sets the variable that may precede them.
fn with_line(mut command: Command, line: &str) -> Command {
    let mut words = line.split_whitespace().peekable();
    command.envs(words.next_if(|word| word.contains('=')).and_then(|word| word.split_once('=')));
    assert_eq!(words.next(), Some("starling"), "{line}");
    command.args(words);
    assert!(
        !line.contains('=') || command.get_args().all(|word| !word.to_string_lossy().contains("starling1-"))
    );
    command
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
