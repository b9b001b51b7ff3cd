//! Runs the `starling` binary. Every test has its own configuration directory.
#![allow(dead_code, reason = "not every test file uses all of it")]

use std::cell::RefCell;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use starling::transport::reservation::{RESERVED_PORT_VARIABLE, ReservedPort};

/// A temporary directory for all files of a test.
pub(crate) struct Place {
    dir: tempfile::TempDir,
}

/// The timeout for every wait.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

impl Place {
    pub(crate) fn new() -> Place {
        Place { dir: tempfile::tempdir().unwrap() }
    }

    /// A temporary directory whose parent directories anyone can enter, unlike the default temporary
    /// directory on macOS.
    pub(crate) fn public() -> Place {
        Place { dir: tempfile::tempdir_in("/tmp").unwrap() }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    pub(crate) fn write(&self, name: &str, content: &[u8]) -> String {
        std::fs::write(self.path(name), content).unwrap();
        self.text(name)
    }

    /// Creates the development CA, as the first node would.
    pub(crate) fn create_ca(&self) {
        self.run(&["cert", "authority", "--dir", &self.text("config/authority")]).ok();
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        self.command_of(Path::new(env!("CARGO_BIN_EXE_starling")), arguments)
    }

    /// A command that runs `program`, for example an earlier release.
    pub(crate) fn command_of(&self, program: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .env("STARLING_CONFIG_DIR", self.path("config"))
            .env(RESERVED_PORT_VARIABLE, "1");
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Ran {
        self.run_with(arguments, "")
    }

    pub(crate) fn run_with(&self, arguments: &[&str], input: &str) -> Ran {
        Place::run_command(self.command(arguments), input)
    }

    /// Like `run`, but the program does not share its port with a [reservation](free_address) or another node.
    pub(crate) fn run_unreserved(&self, arguments: &[&str]) -> Ran {
        let mut command = self.command(arguments);
        command.env_remove(RESERVED_PORT_VARIABLE);
        Place::run_command(command, "")
    }

    pub(crate) fn run_command(mut command: Command, input: &str) -> Ran {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let input = input.to_owned();
        // A write error only means that the child does not read its input, which is fine here.
        let writer = std::thread::spawn(move || drop(stdin.write_all(input.as_bytes())));
        let Output { status, stdout, stderr } = child.wait_with_output().unwrap();
        writer.join().unwrap();
        Ran {
            code: status.code(),
            out: String::from_utf8(stdout).unwrap(),
            err: String::from_utf8_lossy(&stderr).into_owned(),
        }
    }

    /// Starts a node, which is killed when dropped.
    pub(crate) fn node(&self, arguments: &[&str]) -> Node {
        self.node_of(Path::new(env!("CARGO_BIN_EXE_starling")), arguments)
    }

    /// Like `node`, but runs `program`.
    pub(crate) fn node_of(&self, program: &Path, arguments: &[&str]) -> Node {
        Node::spawn(self.command_of(program, &[&["node"], arguments].concat()))
    }

    /// Compiles `tests/support/NAME.c` for `LD_PRELOAD`, and returns the path of the library.
    pub(crate) fn preload_library(&self, name: &str) -> String {
        let source = format!("{}/tests/support/{name}.c", env!("CARGO_MANIFEST_DIR"));
        let library = self.text(&format!("{name}.so"));
        let arguments = ["-Wall", "-shared", "-fPIC", "-pthread", "-o", &library, &source, "-ldl"];
        assert!(Command::new("cc").args(arguments).status().unwrap().success());
        library
    }

    /// Starts a single-node cluster, and returns the node and its address once it is serving.
    pub(crate) fn lone_node(&self) -> (Node, String) {
        let address = free_address().to_string();
        let data = self.text("data");
        let node = self.node(&["--data", &data, "--name", "n1", "--listen", &address, "--faults"]);
        eventually("the node serves", || {
            let status = self.run(&["status", "--json", "--connect", &address]);
            status.out.contains(r#""serving":true"#)
        });
        (node, address)
    }
}

/// The result of a command.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Ran {
    #[track_caller]
    pub(crate) fn ok(self) -> Ran {
        assert_eq!(self.code, Some(0), "{self:#?}");
        self
    }

    #[track_caller]
    pub(crate) fn failed(self, code: i32, why: &str) -> Ran {
        assert_eq!(self.code, Some(code), "{self:#?}");
        assert!(self.err.contains(why), "{why:?} is not in {self:#?}");
        self
    }

    #[track_caller]
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(self.out.trim_end()).unwrap_or_else(|error| panic!("{error}: {self:#?}"))
    }

    #[track_caller]
    pub(crate) fn json_lines(&self) -> Vec<serde_json::Value> {
        let lines = self.out.lines();
        lines
            .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}")))
            .collect()
    }
}

/// A process that is killed when dropped.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Blocks on a client request.
pub(crate) fn wait<F: IntoFuture>(request: F) -> F::Output {
    futures_lite::future::block_on(request.into_future())
}

pub(crate) struct Node {
    pub(crate) child: Child,
    log: Arc<Mutex<String>>,
    /// Reads the log until the node exits.
    reader: JoinHandle<()>,
}

impl Node {
    pub(crate) fn spawn(mut command: Command) -> Node {
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let log = child.stderr.take().unwrap();
        let kept = Arc::new(Mutex::new(String::new()));
        let log_so_far = Arc::clone(&kept);
        // Keep reading, so that the pipe never fills up.
        let reader = std::thread::spawn(move || {
            for line in BufReader::new(log).lines().map_while(Result::ok) {
                *kept.lock().unwrap() += &(line + "\n");
            }
        });
        Node { child, log: log_so_far, reader }
    }

    /// The node's log so far, or all of it if the node has exited.
    pub(crate) fn log(&self) -> String {
        if !runs(u64::from(self.child.id())) {
            eventually("the log is read", || self.reader.is_finished());
        }
        self.log.lock().unwrap().clone()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let (true, Ok(log)) = (std::thread::panicking(), self.log.lock()) {
            eprintln!("-- last log lines of process {}, newest first:", self.child.id());
            log.lines().rev().take(8).for_each(|line| eprintln!("{line}"));
        }
    }
}

pub(crate) fn environment_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

thread_local! {
    /// The ports of the test that runs in this thread.
    static RESERVED_PORTS: RefCell<Vec<ReservedPort>> = const { RefCell::new(Vec::new()) };
}

fn keep_until_the_test_ends(port: ReservedPort) -> SocketAddr {
    let address = port.address();
    RESERVED_PORTS.with_borrow_mut(|ports| ports.push(port));
    address
}

/// A UDP address for a node, which no other process is given until the test ends.
pub(crate) fn free_address() -> SocketAddr {
    keep_until_the_test_ends(ReservedPort::udp(0).unwrap())
}

/// A UDP address that is free now, for earlier releases, which cannot bind a reserved port.
pub(crate) fn unreserved_address() -> SocketAddr {
    ReservedPort::udp(0).unwrap().address()
}

/// Like [`free_address`], for TCP.
pub(crate) fn free_tcp_address() -> SocketAddr {
    keep_until_the_test_ends(ReservedPort::tcp().unwrap())
}

#[track_caller]
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out after {PATIENCE:?} waiting for: {what}");
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

/// Whether a process is running. Zombies do not count.
pub(crate) fn runs(pid: u64) -> bool {
    if !cfg!(target_os = "linux") {
        return printed_by("ps", &["-o", "stat=", "-p", &pid.to_string()])
            .trim()
            .chars()
            .next()
            .is_some_and(|state| state != 'Z');
    }
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat"));
    stat.is_ok_and(|stat| !stat.rsplit(')').next().unwrap_or_default().trim_start().starts_with('Z'))
}

/// The ids of the child processes of a process.
pub(crate) fn children(pid: u32) -> Vec<u64> {
    printed_by("pgrep", &["-P", &pid.to_string()]).lines().map(|pid| pid.parse().unwrap()).collect()
}

/// All running processes whose command line contains `words`.
pub(crate) fn processes_with(words: &str) -> Vec<u64> {
    let table = printed_by("ps", &["-A", "-ww", "-o", "pid=", "-o", "args="]);
    let found = table.lines().filter(|line| line.contains(words));
    found.filter_map(|line| line.split_whitespace().next()?.parse().ok()).filter(|pid| runs(*pid)).collect()
}

fn printed_by(program: &str, arguments: &[&str]) -> String {
    String::from_utf8_lossy(&Command::new(program).args(arguments).output().unwrap().stdout).into_owned()
}

pub(crate) fn signal(pid: u64, signal: &str) {
    assert!(Command::new("kill").args([signal, &pid.to_string()]).status().unwrap().success());
}

/// Whether an external tool is available, judged by running `command`. If not, the caller skips its test.
/// With `STARLING_TOOLS=required`, a missing tool fails the test instead.
pub(crate) fn is_installed(command: &[&str], remedy: &str) -> bool {
    let works = Command::new(command[0]).args(&command[1..]).output().is_ok_and(|ran| ran.status.success());
    is_available(works, command[0], remedy)
}

/// Whether the current test runs in a network namespace that has only loopback, where it may use wildcard addresses. If
/// not, this runs the test again in one, and the caller should return.
pub(crate) fn is_in_own_network() -> bool {
    const VARIABLE: &str = "STARLING_TEST_HAS_OWN_NETWORK";
    if std::env::var_os(VARIABLE).is_some() {
        return true;
    }
    let unshare = ["unshare", "--map-root-user", "--net", "sh", "-c", r#"ip link set lo up && "$0" "$@""#];
    if is_installed(&[&unshare[..], &["true"]].concat(), "apt install iproute2, and allow user namespaces") {
        let mut command = Command::new(unshare[0]);
        command.args(&unshare[1..]).arg(std::env::current_exe().unwrap()).env(VARIABLE, "1");
        command.args(["--exact", std::thread::current().name().unwrap()]);
        assert!(Place::run_command(command, "").ok().out.contains("1 passed"));
    }
    false
}

/// Returns `works`. If it is false, reports that a test is skipped, or fails the test if all tools are required.
pub(crate) fn is_available(works: bool, what: &str, remedy: &str) -> bool {
    if !works {
        let why = format!("a test needs {what}: {remedy}");
        assert!(!std::env::var("STARLING_TOOLS").is_ok_and(|value| value == "required"), "{why}");
        // The test runner would hide `eprintln!`.
        writeln!(std::io::stderr().lock(), "NOT RUN: {why}").unwrap();
    }
    works
}
