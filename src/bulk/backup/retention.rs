//! Deletes old backups, in whole chains.

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;

use super::directory::Directory;
use super::file::{Header, Reader};
use super::{Backup, check};
use crate::{Error, Progress};

/// Verifies the backups, and deletes the chains that are older than the newest `keep` intact ones. Backups of
/// another cluster or prefix neither count nor are deleted.
pub(super) fn delete_old(
    dir: &Path,
    new: &Backup,
    keep: NonZeroUsize,
    progress: &dyn Progress,
) -> Result<(), Error> {
    let is_related = |header: &Header| header.is_of(&new.header.cluster, &new.header.prefix);
    let mut intact = Vec::new();
    check(dir, progress, |checked| intact.extend(checked.ok().filter(|backup| is_related(&backup.header))))?;
    if intact.last().is_none_or(|last| last.header.id != new.header.id) {
        return Err(Error::Failed(format!(
            "{} was written but cannot be read back, so no backup was deleted; check the disk",
            new.path.display()
        )));
    }
    let first_kept = intact.iter().rev().skip(keep.get() - 1).find(|backup| backup.header.base.is_none());
    let Some(first_kept) = first_kept else { return Ok(()) };
    // Newest first, so that an interruption leaves no backup without its base.
    for (number, path) in Directory::open(dir)?.files.range(..first_kept.number).rev() {
        if !Reader::open(path).is_ok_and(|(header, _)| !is_related(&header)) {
            fs::remove_file(path).map_err(|error| {
                Error::Failed(format!(
                    "backup {} was made, but cannot delete {}: {error}",
                    new.number,
                    path.display()
                ))
            })?;
            progress.note(&format!("deleted backup {number}"));
        }
    }
    Ok(())
}
