//! Spawns more instances of the running binary. On Linux, they run the same version even if a build has
//! replaced the file. On macOS they run the new file, because a binary can only be run by its path there.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// On Linux, refers to the running binary even if its file was renamed or deleted.
const HANDLE: &str = "/proc/self/exe";

/// The suffix that Linux adds to the name of a removed or replaced file.
const REMOVED: &str = " (deleted)";

/// Returns a command that runs this binary.
pub fn command() -> io::Result<Command> {
    let path = std::env::current_exe()?;
    if is_running(&path) {
        return Ok(Command::new(path));
    }
    let mut command = Command::new(HANDLE);
    command.arg0(named(&path));
    Ok(command)
}

/// Returns a warning if the running binary has been replaced or deleted on disk.
#[must_use]
pub fn replaced() -> Option<String> {
    let path = std::env::current_exe().ok().filter(|path| !is_running(path))?;
    Some(format!(
        "{} has changed since the lab was started, but the nodes still run the old binary; to use the new \
         one, stop the lab and start it again",
        named(&path).display()
    ))
}

/// Whether the file at `path` is the running binary. Without `/proc`, it is assumed to be.
fn is_running(path: &Path) -> bool {
    let identity = |path: &Path| std::fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    let running = identity(Path::new(HANDLE));
    running.is_none() || identity(path) == running
}

fn named(path: &Path) -> PathBuf {
    path.to_str().and_then(|path| path.strip_suffix(REMOVED)).map_or_else(|| path.to_owned(), PathBuf::from)
}
