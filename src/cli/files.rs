//! Replaces files so that readers and crashes see the old contents or the new ones.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

/// The name under which a file is written until it is complete.
pub(super) fn partial(path: &Path) -> PathBuf {
    path.with_added_extension("partial")
}

/// Gives a synced [`partial`] file its name, durably.
pub(super) fn complete(path: &Path) -> io::Result<()> {
    fs::rename(partial(path), path)?;
    File::open(folder_of(path))?.sync_all()
}

/// The folder that a file lies in.
pub(super) fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Writes a small file. One that exists keeps its permissions, and its owner where this user may say so.
pub(super) fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let old = fs::metadata(&path).ok();
    if old.as_ref().is_some_and(|old| !old.is_file()) {
        return Err(io::Error::other("it is no regular file"));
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
