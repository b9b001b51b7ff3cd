//! Restores the terminal's mode, no matter how the process exits.
//!
//! While the line editor is reading, the terminal is in raw mode: echo is off, and Ctrl-C is an ordinary key.
//! The editor restores the mode when it returns a line. If the process exits first, because of a signal, a
//! command from another process or a panic, the editor is still blocked in its read, and [`Terminal::close`]
//! restores the mode instead.
//!
//! If the editor does not support the terminal, it reads without raw mode. We then make Ctrl-C an ordinary
//! key ourselves. If Ctrl-C still raised a signal, the signal might be handled only after the next command
//! has started, and would interrupt that command.

use std::io::{Write, stdin, stdout};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::sys::termios::{_POSIX_VDISABLE, SetArg, SpecialCharacterIndices, Termios, tcgetattr, tcsetattr};
use nix::unistd::{Pid, getpgrp, tcgetpgrp};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use crate::failure::Failure;

/// How long to wait for the editor to switch to raw mode, which it may never do.
const SWITCH_TIMEOUT: Duration = Duration::from_millis(200);

/// Turns off bracketed paste, which the editor enables along with raw mode.
const PASTE_OFF: &[u8] = b"\x1b[?2004l";

/// The terminal on stdin.
#[derive(Clone)]
pub(crate) struct Terminal(Arc<Shared>);

struct Shared {
    terminal: OwnedFd,
    /// Set by Ctrl-C while a command runs, cleared before the next one.
    interrupted: Arc<AtomicBool>,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    phase: Phase,
    /// The mode to restore.
    mode: Termios,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The editor is not reading, and the mode is the original one.
    Idle,
    /// The editor was called and has not reported raw mode yet.
    Switching,
    /// The editor is reading in raw mode.
    Raw,
    /// The editor is reading without raw mode, and Ctrl-C is a key.
    Plain,
    /// The process is exiting, and the editor must not be called again.
    Closed,
}

impl Terminal {
    /// Saves the current mode. Returns `None` if stdin is not a terminal. `interrupted` is set by the SIGINT
    /// handler, polled by running commands, and cleared by this `Terminal` before the next command.
    pub(crate) fn of_standard_input(interrupted: &Arc<AtomicBool>) -> Option<Terminal> {
        Terminal::at(stdin().as_fd(), interrupted)
    }

    fn at(terminal: BorrowedFd<'_>, interrupted: &Arc<AtomicBool>) -> Option<Terminal> {
        let mode = tcgetattr(terminal).ok()?;
        let terminal = terminal.try_clone_to_owned().ok()?;
        let state = Mutex::new(State { phase: Phase::Idle, mode });
        let interrupted = Arc::clone(interrupted);
        Some(Terminal(Arc::new(Shared { terminal, interrupted, state, changed: Condvar::new() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Every change is a single assignment, so the state is consistent even after a panic.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call this before the editor reads. Returns false if the terminal is closed, in which case the editor
    /// must not be called. On an unsupported terminal, the line that is read may contain Ctrl-C.
    pub(crate) fn before_reading(&self, is_supported: bool) -> bool {
        let mut state = self.state();
        if state.phase == Phase::Closed {
            return false;
        }
        state.phase = if is_supported { Phase::Switching } else { Phase::Plain };
        if state.phase == Phase::Plain {
            let mut mode = state.mode.clone();
            mode.control_chars[SpecialCharacterIndices::VINTR as usize] = _POSIX_VDISABLE;
            self.set_mode(&mode);
        }
        true
    }

    fn set_mode(&self, mode: &Termios) {
        // An error means that the terminal is gone.
        let _ = tcsetattr(&self.0.terminal, SetArg::TCSANOW, mode);
    }

    /// Call this when the editor has switched to raw mode.
    pub(crate) fn entered_raw_mode(&self) {
        let mut state = self.state();
        // Any pending interrupt was meant for a command that has already finished.
        self.take_interrupt();
        if state.phase != Phase::Closed {
            state.phase = Phase::Raw;
            self.0.changed.notify_all();
        }
    }

    /// Whether Ctrl-C was pressed since the last command began. Clears the flag.
    pub(crate) fn take_interrupt(&self) -> bool {
        self.0.interrupted.swap(false, Ordering::Relaxed)
    }

    /// Call this after the editor returns. Returns false if the terminal was closed in the meantime.
    pub(crate) fn after_reading(&self) -> bool {
        let mut state = self.state();
        match state.phase {
            Phase::Closed => return false,
            // Keep any pending interrupt. The editor has already left raw mode, so the interrupt may be meant
            // for the command that is about to start.
            Phase::Idle | Phase::Raw => {}
            Phase::Switching | Phase::Plain => {
                self.take_interrupt();
            }
        }
        if state.phase == Phase::Plain {
            self.set_mode(&state.mode);
        }
        state.phase = Phase::Idle;
        true
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state().phase != Phase::Closed
    }

    /// Restores the mode if the editor is reading, and prevents further reads. May be called several times.
    pub(crate) fn close(&self) {
        let state = self.state();
        let switching = |state: &mut State| state.phase == Phase::Switching;
        let waited = self.0.changed.wait_timeout_while(state, SWITCH_TIMEOUT, switching);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if matches!(state.phase, Phase::Raw | Phase::Plain) && self.is_foreground() {
            self.set_mode(&state.mode);
        }
        if state.phase == Phase::Raw && self.is_foreground() {
            let _ = stdout().lock().write_all(PASTE_OFF);
        }
        if matches!(state.phase, Phase::Switching | Phase::Raw | Phase::Plain) {
            // Move past the prompt line.
            let mut out = stdout().lock();
            let _ = out.write_all(b"\n").and_then(|()| out.flush());
        }
        state.phase = Phase::Closed;
    }

    /// Whether this process is in the terminal's foreground. A background job that changed the mode would be
    /// suspended.
    fn is_foreground(&self) -> bool {
        let nobody = Pid::from_raw(0);
        tcgetpgrp(&self.0.terminal).map_or(true, |group| group == nobody || group == getpgrp())
    }

    /// Closes the terminal on any of these signals, and then executes the signal's default action.
    pub(crate) fn close_on(&self, signals: &[i32]) -> Result<(), Failure> {
        let mut signals = Signals::new(signals).map_err(Failure::failed)?;
        let terminal = self.clone();
        std::thread::spawn(move || {
            for signal in signals.forever() {
                terminal.close();
                let _ = emulate_default_handler(signal);
            }
        });
        Ok(())
    }
}

/// Closes the terminal when dropped, so that a panic restores it, too.
pub(crate) struct CloseTerminalOnDrop(pub(crate) Terminal);

impl Drop for CloseTerminalOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::termios::{LocalFlags, cfmakeraw};

    use super::*;

    fn echoes(terminal: impl AsFd) -> bool {
        tcgetattr(terminal).unwrap().local_flags.contains(LocalFlags::ECHO)
    }

    fn make_raw(terminal: impl AsFd) {
        let mut mode = tcgetattr(&terminal).unwrap();
        cfmakeraw(&mut mode);
        tcsetattr(&terminal, SetArg::TCSANOW, &mode).unwrap();
    }

    #[test]
    fn terminal_is_restored_after_a_panic_while_the_editor_reads() {
        let (pty, _program) = pty_process::blocking::open().unwrap();
        let terminal = Terminal::at(pty.as_fd(), &Arc::default()).unwrap();
        assert!(terminal.before_reading(true));
        make_raw(&pty);
        terminal.entered_raw_mode();
        let closes = CloseTerminalOnDrop(terminal.clone());
        let panicked = std::thread::spawn(move || {
            let _closes = closes;
            std::panic::resume_unwind(Box::new("a panic"));
        });
        assert!(panicked.join().is_err());
        assert!(echoes(&pty) && !terminal.is_open());
        assert!(!terminal.before_reading(true), "the editor must not re-enter raw mode");
    }

    #[test]
    fn close_waits_for_the_switch_to_raw_mode() {
        let (pty, _program) = pty_process::blocking::open().unwrap();
        let terminal = Terminal::at(pty.as_fd(), &Arc::default()).unwrap();
        assert!(terminal.before_reading(true));
        let (closing, closed) = (terminal.clone(), terminal.clone());
        let closing = std::thread::spawn(move || closing.close());
        make_raw(&pty);
        closed.entered_raw_mode();
        closing.join().unwrap();
        assert!(echoes(&pty));
    }
}
