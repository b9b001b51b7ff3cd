//! Atomic file replacement: concurrent readers, and readers after a crash, see either the old contents or the
//! new.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

/// The temporary name of a file while it is being written.
pub fn partial(path: &Path) -> PathBuf {
    path.with_added_extension("partial")
}

/// Durably renames a [`partial`] file, which must already be synced, to its final name.
pub fn complete(path: &Path) -> io::Result<()> {
    fs::rename(partial(path), path)?;
    File::open(folder_of(path))?.sync_all()
}

/// The directory that contains a file.
pub fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Atomically writes a small file. An existing file keeps its permissions. It also keeps its owner, if this
/// process is allowed to change ownership.
pub fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let old = fs::metadata(&path).ok();
    if old.as_ref().is_some_and(|old| !old.is_file()) {
        return Err(io::Error::other("not a regular file"));
    }
    let mut file = File::create(partial(&path))?;
    if let Some(old) = old {
        file.set_permissions(old.permissions())?;
        let _ = fchown(&file, Some(old.uid()), Some(old.gid()));
    }
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    complete(&path)
}
