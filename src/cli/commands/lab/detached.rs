//! Runs a detached lab in a background process with its own session, until it receives `stop`. `--exec` runs
//! its lab in the same way, but ties it to its own process.
//!
//! The background process is called the "supervisor" in the names of its hidden command and its log file. Do
//! not confuse it with the [supervisor](starling_lab::supervisor), a separate process that kills the nodes if
//! the lab process is killed.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;

use nix::sys::signal::SigSet;
use starling_lab::cluster::Lab;
use starling_lab::interpreter::Interpreter;
use starling_lab::program;
use starling_lab::record::LabRecord;
use starling_lab::web;
use starling_scenario::zones::ZoneList;

use super::{CommandLine, Input, LabArgs, TemporaryDirectory};
use crate::args::redis::AllowArgs;
use crate::failure::{CommandResult, Failure};
use crate::{output, private};

/// The hidden command that runs a detached lab.
pub(crate) const COMMAND: &str = "lab-supervisor";

/// The line that the background process prints once all nodes are running.
const READY: &str = "ready";

/// The prefix of a line that says why the lab failed to start.
const FAILED: &str = "failed ";

/// The prefix of a line that carries a warning.
const NOTE: &str = "note ";

/// The prefix of the line that carries the URL of the web page.
const PAGE: &str = "page ";

#[derive(Debug, clap::Args)]
pub(crate) struct DetachedLabArgs {
    #[arg(long)]
    dir: PathBuf,
    #[arg(long)]
    nodes: Option<u16>,
    #[arg(long)]
    replicas: Option<u8>,
    #[arg(long, value_parser = ZoneList::parse)]
    zones: Option<ZoneList>,
    #[arg(long)]
    web: Option<u16>,
    #[arg(long, default_value_t)]
    pipelines: starling_redis::Pipelines,
    #[command(flatten)]
    allow: AllowArgs,
    #[arg(long, default_value = "detached")]
    lifetime: Lifetime,
}

/// When a background lab ends, other than by `stop` or a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Lifetime {
    /// Never.
    Detached,
    /// When its standard input is closed.
    Attached,
    /// Likewise, and it then deletes its directory.
    Temporary,
}

/// A background lab whose nodes are running.
pub(super) struct Started {
    pub(super) process: Child,
    /// An absolute path.
    pub(super) dir: PathBuf,
    pub(super) record: LabRecord,
    pub(super) page: Option<String>,
    /// Warnings for the user.
    pub(super) notes: Vec<String>,
}

/// Starts a lab, and leaves it running.
pub(super) fn detach(dir: &Path, args: &LabArgs) -> CommandResult {
    let Started { dir, record, page, notes, .. } = start(dir, args, Lifetime::Detached)?;
    output::line(&super::greeting(&dir, &record, page.as_deref()));
    output::line(&format!("to stop:       starling lab --dir {} stop", dir.display()));
    notes.iter().for_each(|note| eprintln!("{note}"));
    Ok(())
}

/// Starts a lab in a background process, and waits until all of its nodes are running.
pub(super) fn start(dir: &Path, args: &LabArgs, lifetime: Lifetime) -> Result<Started, Failure> {
    let LabArgs { nodes, replicas, zones, web, .. } = args;
    private::create_dir(dir)?;
    let log = dir.join("supervisor.log");
    let log = private::file().append(true).open(&log).map_err(Failure::failed)?;
    let mut command = program::command().map_err(Failure::failed)?;
    command.arg(COMMAND).arg("--dir").arg(dir).arg(format!("--pipelines={}", args.pipelines));
    command.args(args.allow.flags());
    if let Some(nodes) = nodes {
        command.args(["--nodes", &nodes.to_string()]);
    }
    if let Some(replicas) = replicas {
        command.args(["--replicas", &replicas.to_string()]);
    }
    if let Some(zones) = zones {
        command.args(["--zones", &zones.to_string()]);
    }
    if let Some(port) = web {
        command.args(["--web", &port.to_string()]);
    }
    match lifetime {
        Lifetime::Detached => command.stdin(Stdio::null()),
        Lifetime::Attached => command.stdin(Stdio::piped()).arg("--lifetime=attached"),
        Lifetime::Temporary => command.stdin(Stdio::piped()).arg("--lifetime=temporary"),
    };
    // The child must not inherit our stdout or stderr: a caller that reads them to EOF would block until the
    // lab exits.
    let child = command.stdout(Stdio::piped()).stderr(log).spawn();
    let mut child = child.map_err(Failure::failed)?;
    let progress = output::spinner("starting");
    let mut error = "the lab exited during startup; see supervisor.log in its directory".to_owned();
    let (mut ready, mut notes, mut page) = (false, Vec::new(), None);
    if let Some(pipe) = child.stdout.take() {
        for line in BufReader::new(pipe).lines().map_while(Result::ok) {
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
    Ok(Started { process: child, dir, record, page, notes })
}

impl DetachedLabArgs {
    pub(crate) fn run(self) -> CommandResult {
        // A new session lets the lab outlive the terminal. `setsid` fails only for a process group leader,
        // and a newly spawned child is not one.
        let _ = nix::unistd::setsid();
        private::set_umask();
        // `--exec` blocks the signals that it forwards, and the nodes must not inherit that.
        let _ = SigSet::empty().thread_set_mask();
        // The parent deletes the directory too, unless it is killed.
        let _temporary = (self.lifetime == Lifetime::Temporary).then(|| TemporaryDirectory(self.dir.clone()));
        match self.start() {
            Ok((interpreter, mut input)) => {
                send(READY);
                super::serve(interpreter, &mut input);
                Ok(())
            }
            Err(failure) => {
                if let Failure::Failed(why) | Failure::Usage(why) = &failure {
                    send(&format!("{FAILED}{}", escaped(why)));
                }
                Err(failure)
            }
        }
    }

    fn start(&self) -> Result<(Interpreter, Input), Failure> {
        let listener = self.web.map(web::listen).transpose().map_err(Failure::Failed)?;
        let interrupted = super::catch_signals()?;
        let mut lab =
            Lab::open(&self.dir, self.nodes, self.replicas, self.zones.as_ref(), Arc::clone(&interrupted))
                .map_err(Failure::failed)?;
        if let Err(error) = lab.start(&mut send) {
            lab.shutdown();
            return Err(Failure::failed(error));
        }
        let input = Input::new(lab.dir())?;
        if self.lifetime != Lifetime::Detached {
            input.end_with_standard_input(interrupted);
        }
        super::refusals(&mut lab).iter().for_each(|refusal| send(&format!("{NOTE}{refusal}")));
        let frontend = Box::new(CommandLine { interrupted: None, allowed: self.allow.allowed() });
        let mut interpreter = Interpreter::new(lab, frontend, input.queue.clone(), self.pipelines);
        if let Some(listener) = listener {
            send(&format!("{PAGE}{}", interpreter.serve_web(listener).map_err(Failure::Failed)?));
        }
        Ok((interpreter, input))
    }
}

/// Sends a line to the parent process. Errors are ignored, since the parent may have exited.
fn send(line: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// Escapes newlines, so that a multi-line message fits on one line.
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
