//! Checks whether a private key file is readable by accounts that should not have access to it.
//!
//! The file's permission bits alone would give false alarms. An inaccessible directory protects a file
//! whatever its mode, and on a file with an ACL (as systemd credentials have) the group bits are only the ACL
//! mask.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Whether unintended accounts can read this file. `false` if its metadata cannot be read.
pub(super) fn is_exposed(path: &Path) -> bool {
    // Resolve symbolic links first: what matters is the permissions of the directories that really contain
    // the file.
    let Ok(path) = path.canonicalize() else { return false };
    let Ok(file) = fs::metadata(&path) else { return false };
    let can_enter = |bits: u32| {
        path.ancestors().skip(1).all(|dir| fs::metadata(dir).is_ok_and(|dir| dir.mode() & bits != 0))
    };
    (file.mode() & 0o004 != 0 && can_enter(0o001))
        || (file.mode() & 0o040 != 0 && is_shared_group(file.uid(), file.gid()) && can_enter(0o011))
}

/// Whether the file's group may have unintended members. On most systems, the group with the same id as the
/// owner is private to that user. If root owns a group-readable file, we assume that the administrator chose
/// the group deliberately, since that is the usual way to let a service read a key but not change it.
fn is_shared_group(owner: u32, group: u32) -> bool {
    owner != 0 && owner != group
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn key_is_exposed_when_file_and_all_parent_directories_are_accessible() {
        // On macOS, other users cannot enter the default temporary directory.
        let place = tempfile::tempdir_in("/tmp").unwrap();
        let dir = place.path().join("keys");
        let key = dir.join("n1.key");
        fs::create_dir(&dir).unwrap();
        fs::write(&key, "").unwrap();
        let set = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        for (outer, inner, file, exposed) in [
            (0o755, 0o755, 0o644, true),
            (0o711, 0o711, 0o604, true),
            (0o755, 0o755, 0o600, false),
            (0o700, 0o755, 0o644, false),
            (0o755, 0o750, 0o644, false),
        ] {
            set(place.path(), outer);
            set(&dir, inner);
            set(&key, file);
            assert_eq!(is_exposed(&key), exposed, "{outer:o} {inner:o} {file:o}");
        }
        assert!(!is_exposed(&dir.join("none")));
    }

    #[test]
    fn group_is_shared_unless_it_is_the_owners_or_set_by_root() {
        assert!(is_shared_group(1_000, 100));
        assert!(!is_shared_group(1_000, 1_000));
        assert!(!is_shared_group(0, 998));
    }
}
