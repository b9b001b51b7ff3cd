//! Runs a detached lab in a process with its own session, until the command `stop` arrives.
//!
//! Users see this process as "the supervisor of the lab". It is not the [supervisor](crate::lab::supervisor) that
//! kills the nodes when the process of a lab was killed.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use super::super::failure::{CommandResult, Failure};
use super::super::output;
use super::events::Events;
use super::interpreter::Interpreter;
use super::web;
use crate::lab::cluster::Lab;
use crate::lab::program;
use crate::lab::record::LabRecord;

/// The hidden command that runs a detached lab.
pub(crate) const COMMAND: &str = "lab-supervisor";

/// The line on the process's standard output that says that all nodes are running.
const READY: &str = "ready";

/// Begins a line that says why the lab could not be started.
const FAILED: &str = "failed ";

/// Begins a line with a warning about a lab that is running.
const NOTE: &str = "note ";

/// Begins the line with the address of the web page.
const PAGE: &str = "page ";

#[derive(Debug, clap::Args)]
pub(crate) struct DetachedLabArgs {
    #[arg(long)]
    dir: PathBuf,
    #[arg(long)]
    nodes: Option<u16>,
    #[arg(long)]
    replicas: Option<u8>,
    #[arg(long)]
    web: Option<u16>,
}

/// Starts a lab in a process of its own, and waits until all of its nodes are running.
pub(super) fn detach(
    dir: &Path,
    nodes: Option<u16>,
    replicas: Option<u8>,
    web: Option<u16>,
) -> CommandResult {
    std::fs::create_dir_all(dir).map_err(Failure::failed)?;
    let log = dir.join("supervisor.log");
    let log = File::options().create(true).append(true).open(&log).map_err(Failure::failed)?;
    let mut command = program::command().map_err(Failure::failed)?;
    command.arg(COMMAND).arg("--dir").arg(dir);
    if let Some(nodes) = nodes {
        command.args(["--nodes", &nodes.to_string()]);
    }
    if let Some(replicas) = replicas {
        command.args(["--replicas", &replicas.to_string()]);
    }
    if let Some(port) = web {
        command.args(["--web", &port.to_string()]);
    }
    // It must not inherit this process's output: a program that reads it to the end would wait for the lab.
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn();
    let mut child = child.map_err(Failure::failed)?;
    let progress = output::spinner("starting");
    let mut error = "the supervisor of the lab ended; see supervisor.log in its directory".to_owned();
    let (mut ready, mut notes, mut page) = (false, Vec::new(), None);
    if let Some(said) = child.stdout.take() {
        for line in BufReader::new(said).lines().map_while(Result::ok) {
            if line == READY {
                ready = true;
                break;
            }
            if let Some(why) = line.strip_prefix(FAILED) {
                error = unescaped(why);
            } else if let Some(note) = line.strip_prefix(NOTE) {
                notes.push(note.to_owned());
            } else if let Some(address) = line.strip_prefix(PAGE) {
                page = Some(address.to_owned());
            } else {
                progress.set_message(line);
            }
        }
    }
    progress.finish_and_clear();
    if !ready {
        let _ = child.wait();
        return Err(Failure::Failed(error));
    }
    let record = LabRecord::load(dir).map_err(Failure::failed)?;
    let dir = dir.canonicalize().map_err(Failure::failed)?;
    output::line(&super::greeting(&dir, &record, page.as_deref()));
    output::line(&format!("end it:        starling lab --dir {} stop", dir.display()));
    notes.iter().for_each(|note| eprintln!("{note}"));
    Ok(())
}

impl DetachedLabArgs {
    /// Runs the lab.
    pub(crate) fn run(self) -> CommandResult {
        // In its own session the lab outlives the terminal. `setsid` fails only for the leader of a process group,
        // which a child that was just spawned is not.
        let _ = nix::unistd::setsid();
        match self.start() {
            Ok((interpreter, mut events)) => {
                tell(READY);
                super::serve(interpreter, &mut events);
                Ok(())
            }
            Err(failure) => {
                if let Failure::Failed(why) | Failure::Usage(why) = &failure {
                    tell(&format!("{FAILED}{}", escaped(why)));
                }
                Err(failure)
            }
        }
    }

    fn start(&self) -> Result<(Interpreter, Events), Failure> {
        let listener = self.web.map(web::listen).transpose().map_err(Failure::Failed)?;
        let interrupted = super::catch_signals()?;
        let mut lab =
            Lab::open(&self.dir, self.nodes, self.replicas, interrupted).map_err(Failure::failed)?;
        if let Err(error) = lab.start(&mut tell) {
            lab.shutdown();
            return Err(Failure::failed(error));
        }
        let events = Events::new(lab.dir())?;
        super::refusals(&mut lab).iter().for_each(|refusal| tell(&format!("{NOTE}{refusal}")));
        let mut interpreter = Interpreter::new(lab, events.web_commands(), None);
        if let Some(listener) = listener {
            tell(&format!("{PAGE}{}", interpreter.serve_web(listener).map_err(Failure::Failed)?));
        }
        Ok((interpreter, events))
    }
}

/// Prints a line for the process that started this one. Errors are ignored, since it may have ended.
fn tell(line: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// Encodes several lines as one.
fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n")
}

fn unescaped(text: &str) -> String {
    let mut plain = String::new();
    let mut characters = text.chars();
    while let Some(c) = characters.next() {
        match c {
            '\\' if characters.next() == Some('n') => plain.push('\n'),
            '\\' => plain.push('\\'),
            other => plain.push(other),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multiline_messages_survive_escaping() {
        for text in ["", "one", "two\nlines", "a \\n that is none", "\\", "\\\n\\"] {
            assert!(!escaped(text).contains('\n'));
            assert_eq!(unescaped(&escaped(text)), text);
        }
    }
}
