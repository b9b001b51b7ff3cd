//! `starling lab`: a cluster on this machine, with commands to inject faults.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::SigId;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use starling_lab::cluster::{Lab, NodeReport};
use starling_lab::control::{self, ControlReply, ControlRequest};
use starling_lab::events::{Event, Origin};
use starling_lab::interpreter::{Interpreter, command_names};
use starling_lab::record::LabRecord;
use starling_lab::web;
use starling_scenario::zones::ZoneList;

use crate::args::local_path::local_path;
use crate::args::redis::AllowArgs;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, OutputOptions};
use crate::private;
use crate::prompt::completion::Completion;
use crate::prompt::editor::say;
use crate::prompt::terminal::Terminal;

mod chaos;
mod detached;
mod exec;
mod frontend;
mod input;
mod status;

use chaos::Chaos;
pub(crate) use detached::{COMMAND as DETACHED_LAB_COMMAND, DetachedLabArgs};
use frontend::CommandLine;
use input::Input;

/// Run a local cluster and inject faults into it
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Starts real node processes on loopback, waits until they can all reach each other, and then reads commands \
from the terminal or from stdin. Type `help` to list the commands.

The nodes exit with the lab, even if the lab is killed. With --dir their data is kept, and starting a lab \
in the same directory brings the cluster back. Without --dir the lab uses a temporary directory and \
deletes it on exit.

A running lab, detached or not, also accepts commands from other processes: starling lab --dir DIR \
COMMAND.

--exec tests an application. Its shell command gets the variables STARLING_LAB, STARLING_SEEDS and \
REDIS_URL, and for HTTP, TOKEN, CA, N1, N1_H3, N2 and so on. It can inject faults with starling lab COMMAND.

Examples:
  # Five nodes and a prompt, without and with the web page
  starling lab
  starling lab --web

  # Three nodes, with their data kept in ./small
  starling lab --nodes 3 --dir ./small

  # Six nodes at three sites. Then try `rtt 40ms` and `partition east`
  starling lab --nodes 6 --zones east,west,north

  # Run in the background. Quote commands that contain pipes or arrows
  starling lab --dir ./lab --detach
  starling lab --dir ./lab 'partition n1,n2 | n3,n4,n5'
  starling lab --dir ./lab kill n2
  starling lab --dir ./lab stop

  # Test an application, without and with random faults
  starling lab --exec 'pytest -x'
  starling lab --exec 'pytest -x' --chaos 7

  # Run a scenario
  starling lab --scenario tests/scenarios/split_brain.scenario

  # Run a script. The exit code is 1 if any command fails
  printf 'set k v\\nkill n1\\nget k\\n' | starling lab")]
pub(crate) struct LabArgs {
    /// Number of nodes in a new lab [default: 5]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=200))]
    nodes: Option<u16>,
    /// Replicas per key in a new lab [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    replicas: Option<u8>,
    /// Zones of a new lab, such as east,west,north, or their number. Nodes are assigned to them in turn
    #[arg(long, value_name = "NAMES", value_parser = ZoneList::parse)]
    zones: Option<ZoneList>,
    /// Directory for the lab's data and logs [default: a temporary directory]
    #[arg(long, visible_alias = "lab", value_name = "DIR", value_parser = local_path())]
    dir: Option<PathBuf>,
    /// Leave the lab running in the background
    #[arg(long, requires = "dir", conflicts_with = "command")]
    detach: bool,
    /// Serve the lab's web page on 127.0.0.1, on PORT or on any free port
    #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "0", conflicts_with_all = ["command", "scenario"])]
    web: Option<u16>,
    /// Run the scenario in this file on a lab of the size that it specifies, then exit
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nodes", "replicas", "zones", "detach", "command"])]
    scenario: Option<PathBuf>,
    /// Run this shell command against the lab, then stop the lab and exit with the command's exit code
    #[arg(long, value_name = "SHELL_COMMAND", conflicts_with_all = ["detach", "scenario", "command"])]
    exec: Option<OsString>,
    /// Inject random faults, and print each one to stderr. The same seed gives the same schedule
    #[arg(long, value_name = "SEED", conflicts_with_all = ["detach", "scenario", "command"])]
    chaos: Option<u64>,
    /// Whether a Redis connection's commands on different keys may overlap: ordered or concurrent
    #[arg(long, value_name = "MODE", default_value_t, conflicts_with = "command")]
    pipelines: starling_redis::Pipelines,
    #[command(flatten)]
    allow: AllowArgs,
    #[command(flatten)]
    shown: OutputOptions,
    /// Command to send to the lab that is running in --dir, or else in $STARLING_LAB
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, conflicts_with_all = ["nodes", "replicas", "zones", "AllowArgs"])]
    command: Vec<String>,
}

impl LabArgs {
    pub(crate) fn run(self) -> CommandResult {
        match (&self.exec, &self.dir) {
            _ if !self.command.is_empty() => ask(&self.running_lab()?, &self.command, self.shown),
            // An unset variable in a CI script must not look like a test suite that passed.
            (Some(line), _) if line.as_encoded_bytes().trim_ascii().is_empty() => {
                Err(Failure::Usage("--exec needs a command, such as --exec 'pytest -x'".to_owned()))
            }
            (Some(line), _) => exec::run(&self, line),
            (None, Some(dir)) if self.detach => detached::detach(dir, &self),
            (None, _) => self.run_here(),
        }
    }

    /// The directory of the lab that a command is sent to.
    fn running_lab(&self) -> Result<PathBuf, Failure> {
        let of_environment = || std::env::var_os("STARLING_LAB").filter(|dir| !dir.is_empty());
        self.dir.clone().or_else(|| of_environment().map(PathBuf::from)).ok_or_else(|| {
            let command = &self.command[0];
            Failure::Usage(format!(
                "to send {command:?} to a running lab, pass --dir <DIR> or set STARLING_LAB"
            ))
        })
    }

    fn run_here(mut self) -> CommandResult {
        private::set_umask();
        let scenario = self.scenario.as_deref().map(super::scenario::read).transpose()?;
        if let Some(scenario) = &scenario {
            scenario.check_for_lab().map_err(Failure::Failed)?;
            self.nodes = Some(scenario.nodes);
            self.zones = Some(scenario.zones.clone());
            self.replicas = u8::try_from(scenario.replicas.get()).ok();
        }
        let listener = self.web.map(web::listen).transpose().map_err(Failure::Failed)?;
        let temporary;
        let dir = match &self.dir {
            Some(dir) => dir.clone(),
            None => {
                temporary = TemporaryDirectory::new("starling-lab")?;
                temporary.path().to_owned()
            }
        };
        let interrupted = Arc::new(AtomicBool::new(false));
        let by_ctrl_c = catch_signal(SIGINT, &interrupted)?;
        catch_signal(SIGTERM, &interrupted)?;
        catch_signal(SIGHUP, &interrupted)?;
        let mut lab =
            Lab::open(&dir, self.nodes, self.replicas, self.zones.as_ref(), Arc::clone(&interrupted))
                .map_err(Failure::failed)?;
        lab.choose_ids(scenario.as_ref().map_or(&[], |scenario| &scenario.ids));
        let progress = output::spinner("starting");
        let started = lab.start(&mut |message| progress.set_message(message.to_owned()));
        progress.finish_and_clear();
        if let Err(error) = started {
            lab.shutdown();
            return Err(Failure::failed(error));
        }
        if let Some(scenario) = scenario {
            let done = super::scenario::play_in(&mut lab, &scenario, self.shown.json);
            lab.shutdown();
            return done;
        }
        let terminal = Terminal::of_standard_input(&interrupted);
        let (dir, record, refusals) = (lab.dir().to_owned(), lab.record().clone(), refusals(&mut lab));
        let mut input = Input::new(&dir)?;
        let frontend = Box::new(CommandLine {
            interrupted: terminal.is_some().then_some(interrupted),
            allowed: self.allow.allowed(),
        });
        let mut interpreter = Interpreter::new(lab, frontend, input.queue.clone(), self.pipelines);
        let page =
            listener.map(|listener| interpreter.serve_web(listener)).transpose().map_err(Failure::Failed)?;
        let greeting = greeting(&dir, &record, page.as_deref());
        if terminal.is_some() {
            output::line(&greeting);
            // From here on, Ctrl-C interrupts the current command instead of stopping the lab.
            signal_hook::low_level::unregister(by_ctrl_c);
        } else {
            eprintln!("{greeting}");
        }
        refusals.iter().for_each(|refusal| eprintln!("{refusal}"));
        let _chaos = self.chaos.map(|seed| Chaos::start(&dir, seed, record.names()));
        input.read_standard_input(terminal, self.shown, Completion::new(command_names(), record.names()))?;
        if serve(interpreter, &mut input) { Err(Failure::AlreadyReported) } else { Ok(()) }
    }
}

/// Runs commands until `stop`, the end of stdin or a signal, and then stops all nodes. Returns true if a
/// script command failed or a result could not be written to stdout.
fn serve(mut interpreter: Interpreter, input: &mut Input) -> bool {
    let mut failed = false;
    let last = loop {
        match input.events.wait() {
            Event::Command(command) => {
                let reply = interpreter.run(&command.request, command.origin);
                interpreter.publish_layout();
                if interpreter.is_stopping() {
                    break Some((command, reply));
                }
                let origin = command.origin;
                failed |= origin == Origin::Script && !reply.ok;
                failed |= !command.answer(reply) && origin.is_standard_input();
            }
            Event::Tick => interpreter.tick(),
            Event::EndOfScript if interpreter.serves_web() => {
                say("end of input; the lab keeps serving its web page until Ctrl-C or `stop`")
            }
            Event::EndOfScript => break None,
            Event::End { failed: by_panic } => {
                failed |= by_panic;
                break None;
            }
        }
    };
    if input.has_prompt() {
        input.close_prompt();
        // A second Ctrl-C exits without waiting for the nodes.
        let _ = catch_signal(SIGINT, &Arc::new(AtomicBool::new(false)));
    }
    let lab = interpreter.into_lab();
    let dir = lab.dir().to_owned();
    let killed = lab.shutdown();
    control::close(&dir);
    let mut warning = String::new();
    if !killed.is_empty() {
        warning = format!("{} did not stop in time and had to be killed", killed.join(", "));
    }
    match last {
        Some((command, reply)) => {
            let origin = command.origin;
            failed |= !command.answer(ControlReply { err: warning, ..reply }) && origin.is_standard_input();
        }
        None if !warning.is_empty() => say(&warning),
        None => {}
    }
    failed
}

/// Sends a command to a lab running in another process, and prints the reply.
fn ask(dir: &std::path::Path, command: &[String], shown: OutputOptions) -> CommandResult {
    // A single argument is a whole quoted command line. Several arguments were already split by the user's
    // shell.
    let (line, words) = match command {
        [line] => (line.clone(), starling_text::words::split(line).unwrap_or_default()),
        words => (shell_words::join(words), words.to_vec()),
    };
    let line = starling_text::request::with_full_path(&words).unwrap_or(line);
    let is_interactive = std::io::stdout().is_terminal();
    let request = ControlRequest { line, json: shown.json, base64: shown.base64, is_interactive };
    let mut reply = control::ask(dir, &request).map_err(Failure::failed)?;
    if !std::io::stdout().is_terminal() {
        // The reply is coloured if the lab itself runs on a terminal.
        reply.out = crate::output::escape::without_styles(&reply.out);
    }
    if print(&reply) && reply.ok { Ok(()) } else { Err(Failure::AlreadyReported) }
}

/// Prints a reply. Returns false if standard output is closed.
fn print(reply: &ControlReply) -> bool {
    let is_read = reply.out.is_empty() || output::try_line(&reply.out);
    if !reply.err.is_empty() {
        eprintln!("{}", reply.err);
    }
    is_read
}

/// Returns a flag that is set by the first SIGINT, SIGTERM or SIGHUP, so that the caller can shut down
/// gracefully. A second signal exits immediately, and the supervisor then kills the nodes.
pub(super) fn catch_signals() -> Result<Arc<AtomicBool>, Failure> {
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        catch_signal(signal, &interrupted)?;
    }
    Ok(interrupted)
}

/// Like `catch_signals`, for one signal. The returned ID belongs to the handler that exits on a second
/// signal; unregister it to keep the process alive.
fn catch_signal(signal: i32, interrupted: &Arc<AtomicBool>) -> Result<SigId, Failure> {
    let end = signal_hook::flag::register_conditional_shutdown(signal, 128 + signal, Arc::clone(interrupted));
    let end = end.map_err(Failure::failed)?;
    signal_hook::flag::register(signal, Arc::clone(interrupted)).map_err(Failure::failed)?;
    Ok(end)
}

/// Lists the nodes that are rejecting writes, and why.
fn refusals(lab: &mut Lab) -> Vec<String> {
    let refusal = |report: NodeReport| {
        let short = crate::cluster::status::disk_full_note(report.status.as_ref().ok()?)?;
        Some(format!("{} {short}", report.name))
    };
    lab.report().into_iter().filter_map(refusal).collect()
}

/// The startup message: node addresses, the URL of the web page, and example commands.
fn greeting(dir: &std::path::Path, record: &LabRecord, page: Option<&str>) -> String {
    let addresses: Vec<_> =
        record.nodes.iter().map(|node| format!("  {}  {}", node.name, node.address)).collect();
    let dir = dir.display();
    let page = page.map_or_else(|| format!("starling lab --dir {dir} web"), str::to_owned);
    format!(
        "{running} in {dir}\n{addresses}\n\
         store data:    starling set KEY VALUE --lab {dir}\n\
         \x20              starling get KEY --lab {dir}\n\
         add faults:    starling lab --dir {dir} '{fault}'      (`help` lists more)\n\
         in a browser:  {page}",
        running = running(record.nodes.len()),
        fault = if record.nodes.len() < 3 { "kill n1" } else { "partition n1,n2 | n3" },
        addresses = addresses.join("\n"),
    )
}

fn running(nodes: usize) -> String {
    if nodes == 1 { "1 node is running".to_owned() } else { format!("{nodes} nodes are running") }
}

/// A temporary directory that is removed when dropped.
pub(super) struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    /// Creates a directory whose name begins with `prefix`.
    pub(super) fn new(prefix: &str) -> Result<TemporaryDirectory, Failure> {
        let name = format!("{prefix}-{:016x}", getrandom::u64().map_err(Failure::failed)?);
        let path = std::env::temp_dir().join(name);
        std::fs::DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .map_err(|error| Failure::Failed(format!("{}: {error}", path.display())))?;
        Ok(TemporaryDirectory(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Keeps the directory instead of removing it.
    pub(super) fn keep(self) {
        std::mem::forget(self);
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        // Best effort: any leftovers are in the system's temporary directory.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
