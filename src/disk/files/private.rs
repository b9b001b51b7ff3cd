//! Keeps a node's data from the machine's other users.
//!
//! sled and lsm-tree create their files with the process's umask, which an embedded node must not change. The
//! directories around those files protect them.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Marks a directory that is meant for all users, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Creates a directory and its missing parents with mode 0700.
pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Options for writing to a file, which has mode 0600 if they create it.
pub(crate) fn file() -> OpenOptions {
    let mut options = File::options();
    options.write(true).mode(0o600);
    options
}

/// Removes the permissions of the group and of others, if this process's user owns the path.
pub(crate) fn tighten(path: &Path) -> io::Result<()> {
    let metadata = fs::metadata(path)?;
    let (mode, is_ours) = (metadata.mode(), metadata.uid() == rustix::process::geteuid().as_raw());
    if is_ours && mode & 0o077 != 0 && mode & STICKY == 0 {
        fs::set_permissions(path, Permissions::from_mode(mode & !0o077))?;
    }
    Ok(())
}
