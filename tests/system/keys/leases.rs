//! `starling lease` as a process supervisor.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use starling_job::process_table::Process;

use crate::program::{Node, Place, eventually, runs, signal};
use crate::terminal::AtTerminal;

/// Records its PID in the file `$1`, and runs until the test removes the script.
const WORKER: &str = "echo $$ > $1; while [ -e worker ]; do sleep 0.05; done";

/// Logs each signal. After SIGTERM or SIGINT, it finishes shutting down only once the file `proceed` exists.
const SERVICE: &str = r#"
for name in HUP USR1 USR2; do trap "echo $name >> log" $name; done
for name in TERM INT; do trap "echo $name >> log; stopping=1" $name; done
echo $$ > service.pid
while [ -e service ] && ! [ "$stopping" -a -e proceed ]; do sleep 0.05; done
echo saved >> log"#;

/// A test run in the background or under `nohup` ignores SIGINT or SIGHUP, and so would every process it
/// starts. A handler that does nothing has the same effect on this process, but `exec` resets it.
fn stop_passing_on_ignored_signals() {
    let this = Process::find(Pid::this()).unwrap();
    for signal in [Signal::SIGINT, Signal::SIGHUP] {
        if cfg!(target_os = "linux") && this.may_ignore(signal) {
            signal_hook::flag::register(signal as i32, Arc::new(AtomicBool::new(false))).unwrap();
        }
    }
}

struct Jobs {
    place: Place,
    address: String,
    _node: Node,
}

impl Jobs {
    fn new() -> Jobs {
        stop_passing_on_ignored_signals();
        let place = Place::new();
        let (_node, address) = place.lone_node();
        place.write("worker", WORKER.as_bytes());
        place.write("service", SERVICE.as_bytes());
        Jobs { place, address, _node }
    }

    /// `options` starts with the lease's name.
    fn start(&self, options: &str, script: &str) -> Child {
        for file in ["log", "proceed", "service.pid", "a", "b", "parent"] {
            let _ = fs::remove_file(self.place.path(file));
        }
        let mut command = self.place.command(&["lease", "--connect", &self.address]);
        command.args(options.split(' ')).args(["--", "sh", "-c", script]).current_dir(self.place.path(""));
        let errors = fs::File::create(self.place.path("errors")).unwrap();
        command.process_group(0).stdin(Stdio::null()).stderr(errors).spawn().unwrap()
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.place.path(file)).unwrap_or_default()
    }

    #[track_caller]
    fn see(&self, file: &str, text: &str) {
        eventually(&format!("{text:?} in {file}"), || self.read(file).contains(text));
    }

    fn pid(&self, file: &str) -> u64 {
        self.see(file, "\n");
        self.read(file).trim().parse().unwrap()
    }

    fn is_held(&self, name: &str) -> bool {
        self.place.run(&["lease", name, "--wait", "0s", "--connect", &self.address, "--", "true"]).code
            == Some(4)
    }
}

#[track_caller]
fn exit_code(mut lease: Child) -> Option<i32> {
    eventually("starling lease exits", || lease.try_wait().unwrap().is_some());
    lease.wait().unwrap().code()
}

/// One worker is an orphan in its own session; the other is in the process group that `timeout` creates.
const ESCAPING: &str = "echo $PPID > parent; (setsid sh worker a &); timeout 100 sh worker b; true";

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs subreapers")]
fn no_descendant_outlives_the_lease() {
    let jobs = Jobs::new();
    for (options, name, code) in [
        ("term", "-TERM", Some(143)),
        ("foreground --foreground", "-TERM", Some(143)),
        ("int", "-INT", Some(130)),
        ("hup", "-HUP", Some(129)),
        ("kill", "-KILL", None),
    ] {
        let lease = jobs.start(options, ESCAPING);
        let workers = ["a", "b"].map(|file| jobs.pid(file));
        signal(lease.id().into(), name);
        assert_eq!(exit_code(lease), code, "{options}");
        assert!(code.is_none() || !workers.into_iter().any(runs), "{options}");
        eventually("the workers are killed", || !workers.into_iter().any(runs));
    }
    assert!(!jobs.is_held("term") && jobs.is_held("kill"));

    let lease = jobs.start("watchdog", ESCAPING);
    let workers = ["a", "b"].map(|file| jobs.pid(file));
    signal(jobs.pid("parent"), "-KILL");
    assert_eq!(exit_code(lease), Some(125));
    assert!(!workers.into_iter().any(runs));

    let lease = jobs.start("suspended --ttl 4s", ESCAPING);
    let workers = ["a", "b"].map(|file| jobs.pid(file));
    signal(lease.id().into(), "-STOP");
    eventually("the lease expires", || !jobs.is_held("suspended"));
    let has_survivor = workers.into_iter().any(runs);
    signal(lease.id().into(), "-CONT");
    assert_eq!((has_survivor, exit_code(lease)), (false, Some(125)));

    let lease = jobs.start("daemon", "(setsid sh worker a &); exit 7");
    let daemon = jobs.pid("a");
    jobs.see("errors", &format!("sh (pid {daemon})"));
    assert!(jobs.is_held("daemon"));
    signal(daemon, "-TERM");
    assert_eq!(exit_code(lease), Some(7));
    assert!(!jobs.is_held("daemon"));
}

/// The orphans that can be found without a subreaper too: those that stay in the command's process group.
#[test]
fn orphan_in_the_process_group_keeps_the_lease_and_is_stopped_with_it() {
    let jobs = Jobs::new();
    for (name, code) in [("-TERM", Some(7)), ("-KILL", None)] {
        let lease = jobs.start(&name[1..], "(sh worker a &); exit 7");
        let orphan = jobs.pid("a");
        jobs.see("errors", &format!("(pid {orphan})"));
        assert!(jobs.is_held(&name[1..]));
        signal(lease.id().into(), name);
        assert_eq!(exit_code(lease), code);
        eventually("the orphan is stopped", || !runs(orphan));
    }
}

#[test]
fn service_gets_each_signal_once_and_time_to_shut_down() {
    let jobs = Jobs::new();
    let lease = jobs.start("job", "sh service; true");
    jobs.pid("service.pid");
    signal(lease.id().into(), "-TERM");
    jobs.see("errors", "the command has exited");
    assert!(jobs.is_held("job"));
    jobs.place.write("proceed", b"");
    assert_eq!((exit_code(lease), jobs.read("log").as_str()), (Some(143), "TERM\nsaved\n"));

    // The service never finishes its shutdown.
    let lease = jobs.start("job --grace 1s", "exec sh service");
    jobs.pid("service.pid");
    for name in ["HUP", "USR1", "USR2", "TERM"] {
        signal(lease.id().into(), &format!("-{name}"));
        jobs.see("log", name);
    }
    assert_eq!((exit_code(lease), jobs.read("log").as_str()), (Some(137), "HUP\nUSR1\nUSR2\nTERM\n"));

    // A command in the foreground reads from the terminal, which also sends it Ctrl-C.
    let script =
        format!("cd {}; rm log service.pid; read line; sh worker a & exec sh service", jobs.place.text(""));
    let arguments = ["lease", "job", "--foreground", "--connect", &jobs.address, "--", "sh", "-c", &script];
    let mut terminal = AtTerminal::run(&jobs.place, &arguments);
    terminal.type_keys("go\r");
    let [worker, _] = ["a", "service.pid"].map(|file| jobs.pid(file));
    terminal.type_keys("\x03");
    jobs.see("log", "INT");
    jobs.place.write("proceed", b"");
    assert!(terminal.ends().success() && !runs(worker));
    assert_eq!(jobs.read("log"), "INT\nsaved\n");
}
