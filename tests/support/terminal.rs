//! Runs the real binary on a pseudo-terminal, as a user would.

use std::io::{ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::process::Child;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::termios::{LocalFlags, Termios, tcgetattr};
use pty_process::blocking::{Command, Pty};
use signal_hook::consts::SIGINT;

use super::program::{PATIENCE, Place, eventually};

/// macOS revokes a terminal when its session leader exits, so its settings cannot be checked afterwards.
const IS_REVOKED_ON_EXIT: bool = cfg!(target_os = "macos");

/// Shells start background jobs with SIGINT ignored, and children inherit that. They do not inherit a handler.
fn let_children_receive_ctrl_c() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        signal_hook::flag::register_conditional_default(SIGINT, Arc::new(true.into())).unwrap();
    });
}

/// A process on a terminal. Dropping this hangs up the terminal, which ends the process.
pub(crate) struct AtTerminal {
    pub(crate) child: Child,
    pty: Pty,
    /// Keeps the terminal open after the process exits, as a shell would.
    _pts: OwnedFd,
    before: Termios,
    shown: Vec<u8>,
    /// How much of `shown` has been consumed by `see`.
    seen: usize,
}

impl AtTerminal {
    pub(crate) fn run(place: &Place, arguments: &[&str]) -> AtTerminal {
        AtTerminal::run_at("xterm", place, arguments)
    }

    /// Runs the binary with `TERM` set to `kind`.
    pub(crate) fn run_at(kind: &str, place: &Place, arguments: &[&str]) -> AtTerminal {
        AtTerminal::spawn(Command::new(env!("CARGO_BIN_EXE_starling")), kind, place, arguments)
    }

    /// Runs the binary so that a hang-up sends it no signal, as under `sudo`.
    pub(crate) fn run_without_sighup(place: &Place, arguments: &[&str]) -> AtTerminal {
        let shell =
            Command::new("sh").args(["-c", r#"trap '' HUP; exec "$0" "$@""#, env!("CARGO_BIN_EXE_starling")]);
        AtTerminal::spawn(shell, "xterm", place, arguments)
    }

    fn spawn(program: Command, kind: &str, place: &Place, arguments: &[&str]) -> AtTerminal {
        let_children_receive_ctrl_c();
        let (pty, pts) = pty_process::blocking::open().unwrap();
        pty.resize(pty_process::Size::new(50, 200)).unwrap();
        fcntl(&pty, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
        let before = tcgetattr(&pty).unwrap();
        let temporary = place.path("tmp");
        std::fs::create_dir_all(&temporary).unwrap();
        let command = program
            .args(arguments)
            .env("STARLING_CONFIG_DIR", place.path("config"))
            .env("TMPDIR", temporary)
            .env("TERM", kind);
        let _pts = pts.as_fd().try_clone_to_owned().unwrap();
        let child = command.spawn(pts).unwrap();
        AtTerminal { child, pty, _pts, before, shown: Vec::new(), seen: 0 }
    }

    pub(crate) fn resize(&self, rows: u16, columns: u16) {
        self.pty.resize(pty_process::Size::new(rows, columns)).unwrap();
    }

    /// Types `keys` all at once.
    pub(crate) fn type_keys(&mut self, keys: impl AsRef<[u8]>) {
        self.pty.write_all(keys.as_ref()).unwrap();
    }

    fn read(&mut self) {
        let mut chunk = [0; 4_096];
        loop {
            match self.pty.read(&mut chunk) {
                Ok(0) => return,
                Ok(count) => self.shown.extend_from_slice(&chunk[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(_) if IS_REVOKED_ON_EXIT => return,
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// All output so far, including control sequences.
    pub(crate) fn all(&mut self) -> String {
        self.read();
        String::from_utf8_lossy(&self.shown).into_owned()
    }

    /// Waits until `text` appears after the previous match.
    #[track_caller]
    pub(crate) fn see(&mut self, text: &str) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            self.read();
            let new = &self.shown[self.seen..];
            if let Some(at) = new.windows(text.len()).position(|window| window == text.as_bytes()) {
                self.seen += at + text.len();
                return;
            }
            assert!(Instant::now() < deadline, "{text:?} is not in {:?}", String::from_utf8_lossy(new));
            std::thread::park_timeout(Duration::from_millis(20));
        }
    }

    /// Waits for the prompt, types a line, and waits for `answer`.
    #[track_caller]
    pub(crate) fn ask(&mut self, line: &str, answer: &str) {
        self.see("> ");
        self.type_keys(format!("{line}\r"));
        // The line editor echoes the input.
        self.see("\n");
        self.see(answer);
    }

    /// Waits for the process to exit, and checks that it restored the terminal settings.
    #[track_caller]
    pub(crate) fn ends(&mut self) -> std::process::ExitStatus {
        let mut status = None;
        eventually("the process exits", || {
            self.read();
            status = self.child.try_wait().unwrap();
            status.is_some()
        });
        if !IS_REVOKED_ON_EXIT {
            let after = tcgetattr(&self.pty).unwrap();
            assert!(after.local_flags.contains(LocalFlags::ECHO | LocalFlags::ICANON | LocalFlags::ISIG));
            assert!(after == self.before, "terminal settings are {after:?}, expected {:?}", self.before);
        }
        let shown = self.all();
        let (on, off) = (shown.matches("\x1b[?2004h").count(), shown.rfind("\x1b[?2004l"));
        assert!(on == 0 || off > shown.rfind("\x1b[?2004h"), "bracketed paste is still on: {shown:?}");
        status.unwrap()
    }

    /// Waits until the terminal has left raw mode, which means that a command is running.
    #[track_caller]
    pub(crate) fn is_at_work(&mut self) {
        eventually("a command runs", || tcgetattr(&self.pty).unwrap() == self.before);
    }

    /// How many times `text` has appeared.
    pub(crate) fn count(&mut self, text: &str) -> usize {
        self.all().matches(text).count()
    }

    /// Hangs up the terminal, like closing its window.
    pub(crate) fn hang_up(self) -> Child {
        self.child
    }
}
