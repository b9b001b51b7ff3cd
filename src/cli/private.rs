//! Keeps the files that commands create from the machine's other users.

use std::fs::{DirBuilder, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use nix::sys::stat::{Mode, umask};

use crate::failure::{CommandResult, Failure};

/// Makes every file private that this process, its libraries or its children create from now on.
pub(crate) fn set_umask() {
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
}

/// Creates a directory and its missing parents with mode 0700.
pub(crate) fn create_dir(path: &Path) -> CommandResult {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.map_err(|error| Failure::Failed(format!("cannot create {}: {error}", path.display())))
}

/// Options for writing to a file. A missing one is created with mode 0600.
pub(crate) fn file() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).mode(0o600);
    options
}
