//! The control socket in a lab's directory. Each connection carries one request and one reply.
//!
//! Commands have no timeout, and the lab runs them one at a time. Until the reply is ready, the lab sends an
//! empty line every [`KEEP_ALIVE_INTERVAL`]. If the keep-alives stop, the client assumes that the lab process
//! is suspended.

use std::fs;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::record::{LabError, holder};

/// How often the lab sends an empty line while a reply is pending.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// After this long without any output, the lab process is assumed to be suspended.
const SILENCE_MAX: Duration = Duration::from_secs(10);

const SOCKET: &str = "control.sock";

/// The largest request: a put of the largest value, in its longest encoding.
const REQUEST_BYTES_MAX: u64 = 16 << 20;

/// The longest path that fits in a Unix socket address on every platform.
const PATH_BYTES_MAX: usize = 100;

/// A command for the lab.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlRequest {
    pub line: String,
    /// Whether to reply in JSON.
    pub json: bool,
    /// Whether keys and values are base64.
    pub base64: bool,
    /// Whether a person is waiting at a terminal.
    #[serde(default)]
    pub is_interactive: bool,
}

impl ControlRequest {
    /// A command from a program that wants the reply as text.
    #[must_use]
    pub fn plain(line: &str) -> ControlRequest {
        ControlRequest { line: line.to_owned(), json: false, base64: false, is_interactive: false }
    }
}

/// The result of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlReply {
    /// Text for stdout.
    pub out: String,
    /// Text for stderr.
    pub err: String,
    /// Whether it succeeded.
    pub ok: bool,
}

/// The address of a lab's socket.
///
/// Unix socket paths are limited in length, here to [`PATH_BYTES_MAX`]. A longer path is reached through a
/// short alias for the directory, which exists until the address is dropped.
enum Address {
    Direct(PathBuf),
    /// The directory is reached through this descriptor in `/proc/self/fd`, on Linux.
    Descriptor(fs::File),
    /// The directory is reached through this symbolic link.
    Link(PathBuf),
}

impl Address {
    fn of(dir: &Path) -> std::io::Result<Address> {
        if dir.join(SOCKET).as_os_str().len() <= PATH_BYTES_MAX {
            Ok(Address::Direct(dir.to_owned()))
        } else if cfg!(target_os = "linux") {
            fs::File::open(dir).map(Address::Descriptor)
        } else {
            Address::link_to(dir)
        }
    }

    fn link_to(dir: &Path) -> std::io::Result<Address> {
        // Use `/tmp`, because `$TMPDIR` may itself be too long.
        let number = getrandom::u64().map_err(|error| std::io::Error::other(error.to_string()))?;
        let link = PathBuf::from(format!("/tmp/starling-{number:016x}"));
        std::os::unix::fs::symlink(dir.canonicalize()?, &link)?;
        Ok(Address::Link(link))
    }

    fn path(&self) -> PathBuf {
        match self {
            Address::Direct(dir) | Address::Link(dir) => dir.join(SOCKET),
            Address::Descriptor(dir) => format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()).into(),
        }
    }
}

impl Drop for Address {
    fn drop(&mut self) {
        if let Address::Link(link) = self {
            let _ = fs::remove_file(link);
        }
    }
}

/// Listens in a lab's directory, replacing any stale socket. The caller must hold the lab's lock.
pub fn listen(dir: &Path) -> Result<UnixListener, LabError> {
    let failed = |error| LabError::File { path: dir.join(SOCKET), error };
    let _ = fs::remove_file(dir.join(SOCKET));
    let address = Address::of(dir).map_err(failed)?;
    UnixListener::bind(address.path()).map_err(failed)
}

/// Removes the socket.
pub fn close(dir: &Path) {
    let _ = fs::remove_file(dir.join(SOCKET));
}

/// Sends a command to the lab in `dir` and waits for the reply. Fails if the lab sends neither a reply nor a
/// keep-alive for [`SILENCE_MAX`].
pub fn ask(dir: &Path, request: &ControlRequest) -> Result<ControlReply, LabError> {
    ask_within(SILENCE_MAX, dir, request)
}

fn ask_within(silence_max: Duration, dir: &Path, request: &ControlRequest) -> Result<ControlReply, LabError> {
    let not_running = || {
        LabError::Process(format!(
            "no lab is running in {dir}; start one with `starling lab --dir {dir}`, adding --detach to run \
             it in the background",
            dir = dir.display()
        ))
    };
    let address = Address::of(dir).map_err(|_| not_running())?;
    let mut stream = UnixStream::connect(address.path()).map_err(|_| not_running())?;
    drop(address);
    let broken = |error: std::io::Error| {
        LabError::Process(match error.kind() {
            // The error kind for a timeout depends on the platform.
            ErrorKind::WouldBlock | ErrorKind::TimedOut => silent(dir, silence_max),
            _ => format!("lost the connection to the lab in {}: {error}", dir.display()),
        })
    };
    stream.set_read_timeout(Some(silence_max)).map_err(broken)?;
    stream.set_write_timeout(Some(silence_max)).map_err(broken)?;
    write_line(&mut stream, request).map_err(broken)?;
    let mut answer = BufReader::new(&stream);
    loop {
        let mut line = String::new();
        answer.read_line(&mut line).map_err(broken)?;
        if line != "\n" {
            return serde_json::from_str(&line).map_err(|error| broken(error.into()));
        }
    }
}

/// The error message for an unresponsive lab.
fn silent(dir: &Path, silence: Duration) -> String {
    let dir_shown = dir.display();
    let said = format!(
        "the lab in {dir_shown} has not responded for {silence:?}; the command may or may not have run"
    );
    match holder(dir) {
        Some(process) => format!(
            "{said}. Its process {process} is suspended, or the machine is very busy. Resume it with \
             `kill -CONT {process}`, or kill it and its nodes with `kill -KILL {process}` and restart it \
             with `starling lab --dir {dir_shown}`"
        ),
        None => format!("{said}. Its process is suspended, or the machine is very busy"),
    }
}

pub fn read_request(stream: &UnixStream) -> std::io::Result<ControlRequest> {
    read_line(stream)
}

/// Sends an empty line to show that the command is still running.
pub fn write_keep_alive(stream: &mut UnixStream) -> std::io::Result<()> {
    stream.write_all(b"\n")
}

pub fn write_reply(stream: &mut UnixStream, reply: &ControlReply) -> std::io::Result<()> {
    write_line(stream, reply)
}

fn write_line(stream: &mut UnixStream, message: &impl Serialize) -> std::io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line)
}

fn read_line<T: for<'a> Deserialize<'a>>(stream: &UnixStream) -> std::io::Result<T> {
    let mut line = String::new();
    BufReader::new(stream.take(REQUEST_BYTES_MAX)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serve_one(listener: UnixListener) -> std::thread::JoinHandle<ControlRequest> {
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let request = read_request(&stream).unwrap();
            let reply = ControlReply { out: request.line.clone(), err: String::new(), ok: true };
            write_reply(&mut stream, &reply).unwrap();
            request
        })
    }

    #[test]
    fn temporary_link_reaches_a_socket_under_a_very_long_path() {
        let root = tempfile::tempdir().unwrap();
        let deep = root.path().join("d".repeat(120));
        fs::create_dir(&deep).unwrap();
        let address = Address::link_to(&deep).unwrap();
        let (_listener, path) = (UnixListener::bind(address.path()).unwrap(), address.path());
        drop(address);
        assert!(deep.join(SOCKET).exists() && !path.exists());
        UnixStream::connect(Address::link_to(&deep).unwrap().path()).unwrap();
    }

    #[test]
    fn control_socket_works_under_a_very_long_path() {
        let root = tempfile::tempdir().unwrap();
        let deep = root.path().join("d".repeat(120)).join("e".repeat(120));
        fs::create_dir_all(&deep).unwrap();
        for dir in [root.path(), deep.as_path()] {
            let served = serve_one(listen(dir).unwrap());
            let request = ControlRequest {
                line: "put k 'a b'\nc".to_owned(),
                json: true,
                base64: false,
                is_interactive: true,
            };
            assert_eq!(ask(dir, &request).unwrap().out, request.line);
            assert_eq!(served.join().unwrap(), request);
        }
    }

    #[test]
    fn waits_only_while_the_lab_sends_keep_alives() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("lab.lock"), "4711").unwrap();
        let listener = listen(dir.path()).unwrap();
        let request =
            ControlRequest { line: "status".to_owned(), json: false, base64: false, is_interactive: false };
        let error = ask_within(Duration::from_millis(50), dir.path(), &request).unwrap_err().to_string();
        assert!(error.contains("not responded for 50ms") && error.contains("kill -CONT 4711"), "{error}");
        // The client also times out if the lab does not even read the request.
        let long = ControlRequest { line: "x".repeat(8 << 20), ..request.clone() };
        let error = ask_within(Duration::from_millis(50), dir.path(), &long).unwrap_err().to_string();
        assert!(error.contains("not responded for 50ms"), "{error}");
        let lab = std::thread::spawn(move || {
            // Skip the two connections that timed out.
            let (mut stream, _) = listener.incoming().map(|stream| (stream.unwrap(), ())).nth(2).unwrap();
            read_request(&stream).unwrap();
            (0..3).for_each(|_| write_keep_alive(&mut stream).unwrap());
            write_reply(
                &mut stream,
                &ControlReply { out: "all is well".to_owned(), ..ControlReply::default() },
            )
        });
        assert_eq!(ask(dir.path(), &request).unwrap().out, "all is well");
        lab.join().unwrap().unwrap();
    }

    #[test]
    fn error_without_a_lab_explains_how_to_start_one() {
        let dir = tempfile::tempdir().unwrap();
        let request =
            ControlRequest { line: "status".to_owned(), json: false, base64: false, is_interactive: false };
        let error = ask(dir.path(), &request).unwrap_err().to_string();
        assert!(error.contains("no lab is running in") && error.contains("--detach"), "{error}");
    }
}
