//! Deletes old backups, in whole chains. A backup with r=one neither counts nor is deleted.

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;

use super::directory::Directory;
use super::file::{Header, Reader};
use super::{Backup, cause, check};
use crate::{Error, Progress};

/// The intact backups of the same cluster and prefix as `new`, oldest first.
pub(super) fn intact(dir: &Path, new: &Header, progress: &dyn Progress) -> Result<Vec<Backup>, Error> {
    let mut intact = Vec::new();
    check(dir, progress, |checked| intact.extend(checked.ok()))?;
    intact.retain(|backup| backup.header.is_of(&new.cluster, &new.prefix) && !backup.header.is_r_one);
    Ok(intact)
}

/// Deletes the chains that are older than the newest `keep` of the [`intact`] backups, and returns whether there
/// were any. A file is deleted only if its header shows that it is of the same cluster and prefix.
pub(super) fn delete_old(
    dir: &Path,
    intact: &[Backup],
    keep: NonZeroUsize,
    progress: &dyn Progress,
) -> Result<bool, Error> {
    let first_kept = intact.iter().rev().skip(keep.get() - 1).find(|backup| backup.header.base.is_none());
    let Some(Backup { number: first_kept, header: kept, .. }) = first_kept else { return Ok(false) };
    let mut has_deleted = false;
    // Newest first, so that an interruption leaves no backup without its base.
    for (number, path) in Directory::open(dir)?.files.range(..first_kept).rev() {
        match Reader::open(path) {
            Ok((header, _)) if header.is_of(&kept.cluster, &kept.prefix) && !header.is_r_one => {
                fs::remove_file(path)
                    .map_err(|error| Error::Failed(format!("cannot delete {}: {error}", path.display())))?;
                progress.note(&format!("deleted backup {number}"));
                has_deleted = true;
            }
            Ok(_) => {}
            Err(error) => progress.note(&format!(
                "warning: {}; keeping it, because it may be of another cluster or prefix",
                cause(&error)
            )),
        }
    }
    Ok(has_deleted)
}
