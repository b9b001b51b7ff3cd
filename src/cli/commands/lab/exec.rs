//! `--exec`: runs a shell command against a lab, and then stops the lab.
//!
//! ```text
//! starling lab --exec ──┬── sh -c COMMAND    shares our terminal and process group
//!                       └── the lab ── nodes  in its own session; stops when our pipe to it closes
//! ```
//!
//! The lab is a separate process so that Ctrl-C reaches only the command, which can then still use the
//! cluster while it shuts down.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use starling_job::signals::Signals;
use starling_lab::control::{self, ControlRequest};
use starling_lab::record::LabRecord;
use starling_redis::Pipelines;

use super::chaos::Chaos;
use super::detached::{self, Lifetime};
use super::{LabArgs, TemporaryDirectory};
use crate::executor::THREADS_VARIABLE;
use crate::failure::{CommandResult, Failure};

pub(super) fn run(args: &LabArgs, line: &OsStr) -> CommandResult {
    let signals = Signals::catch(true).map_err(Failure::failed)?;
    let temporary;
    let (dir, lifetime) = match &args.dir {
        Some(dir) => (dir.as_path(), Lifetime::Attached),
        None => {
            temporary = TemporaryDirectory::new("starling-lab")?;
            (temporary.path(), Lifetime::Temporary)
        }
    };
    let mut lab = detached::start(dir, args, lifetime)?;
    let code = run_in(&lab, args, line, &signals);
    // `wait` first closes the lab's standard input.
    let _ = lab.process.wait();
    match code? {
        0 => Ok(()),
        code => Err(Failure::Command(code)),
    }
}

/// Returns the command's exit code.
fn run_in(lab: &detached::Started, args: &LabArgs, line: &OsStr, signals: &Signals) -> Result<u8, Failure> {
    let mut command = Command::new("/bin/sh");
    command.arg("-c").arg(line).env("STARLING_LAB", &lab.dir).envs(variables(&lab.dir, &lab.record)?);
    // `starling` refuses to run if `STARLING_LAB` is set together with `STARLING_CONNECT` or `STARLING_CLUSTER`.
    command.env_remove("STARLING_CONNECT").env_remove("STARLING_CLUSTER").env_remove(THREADS_VARIABLE);
    let nodes = lab.record.names();
    eprintln!("lab: {} in {}", super::running(nodes.len()), lab.dir.display());
    if let Some(page) = &lab.page {
        eprintln!("lab: in a browser: {page}");
    }
    lab.notes.iter().for_each(|note| eprintln!("lab: {note}"));
    let chaos = args.chaos.map(|seed| Chaos::start(&lab.dir, seed, nodes.clone()));
    if let Some(chaos) = &chaos {
        chaos.wait_for_first_fault();
    }
    let code = starling_job::exec::run(&mut command, signals, lab.process.id()).map_err(Failure::Failed);
    if let Some(chaos) = chaos {
        chaos.stop();
    }
    if let (Ok(code @ 1..), Some(seed)) = (&code, args.chaos) {
        eprintln!(
            "lab: the command exited with code {code}; to rerun it under the same faults:\n  \
             starling lab --nodes {} --replicas {}{}{}{} --chaos {seed} --exec {}",
            nodes.len(),
            lab.record.replicas,
            args.zones.as_ref().map(|zones| format!(" --zones {zones}")).unwrap_or_default(),
            if args.pipelines == Pipelines::Concurrent { " --pipelines concurrent" } else { "" },
            String::from_iter(args.allow.flags().into_iter().flat_map(|flag| [" ", flag])),
            shell_words::quote(&line.to_string_lossy())
        );
    }
    code
}

/// The variables that the lab's `redis` and `http` commands print, and the addresses of all nodes.
fn variables(dir: &Path, record: &LabRecord) -> Result<Vec<(String, String)>, Failure> {
    let mut variables = Vec::new();
    for command in ["redis", "http"] {
        let reply = control::ask(dir, &ControlRequest::plain(command)).map_err(Failure::failed)?;
        if !reply.ok {
            return Err(Failure::Failed(format!("the command was not run: {}", reply.err)));
        }
        for assignment in shell_words::split(&reply.out).map_err(Failure::failed)? {
            variables.extend(assignment.split_once('=').map(|(name, value)| (name.into(), value.into())));
        }
    }
    let seeds = Vec::from_iter(record.addresses().iter().map(ToString::to_string));
    variables.push(("STARLING_SEEDS".to_owned(), seeds.join(",")));
    Ok(variables)
}
