//! The stores in a data directory, and which of them is current. A salvage, a migration or a compaction of
//! sled's file creates a store in a new subdirectory.
//!
//! ```text
//! DIR/store           the first store
//! DIR/store-2         its replacement, and so on
//! DIR/store-index     not a store, but the key index of the current one
//! DIR/current         the name of the current store; if this file is missing, it is the first one
//! DIR/corrupt-store   a corrupt store that could not be fully salvaged; only the operator deletes it
//! ```
//!
//! `current` is replaced atomically by a rename. Any other store is either an incomplete copy or has been
//! replaced. The next successful start deletes it, or renames it if it is marked as corrupt.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use starling_storage::log::LogId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::error::OpenError;
use crate::files::{if_exists, replace_file, sync_folder};
use crate::format::LARGE_FOLDER;

/// How many directory names to try for a new store when existing directories cannot be deleted.
const NUMBERS_TRIED_MAX: usize = 8;

/// The name prefix of a corrupt store that is being kept.
pub(crate) const CORRUPT_PREFIX: &str = "corrupt-";

/// An empty file that marks its store as corrupt and so protects it from deletion. The store gets the
/// [`CORRUPT_PREFIX`] only later, because it cannot be renamed while it is current.
const CORRUPT_MARKER: &str = "corrupt";

/// The stores of one data directory.
#[derive(Clone, Debug)]
pub(crate) struct Stores {
    path: PathBuf,
    log: LogId,
}

/// A store's number, starting at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoreNumber(pub(crate) u64);

impl StoreNumber {
    pub(crate) fn next(self) -> StoreNumber {
        StoreNumber(self.0 + 1)
    }

    fn folder_name(self) -> String {
        if self.0 == 1 { "store".to_owned() } else { format!("store-{}", self.0) }
    }

    fn from_folder_name(folder_name: &str) -> Option<StoreNumber> {
        let number = match folder_name.strip_prefix("store-") {
            Some(number) => StoreNumber(number.parse().ok()?),
            None => StoreNumber(1),
        };
        (number.folder_name() == folder_name).then_some(number)
    }
}

impl Stores {
    pub(crate) fn new(path: &Path, log: LogId) -> Stores {
        Stores { path: path.to_owned(), log }
    }

    pub(crate) fn folder(&self, number: StoreNumber) -> PathBuf {
        self.path.join(number.folder_name())
    }

    /// The store in use.
    pub(crate) fn current(&self) -> Result<StoreNumber, OpenError> {
        let path = self.current_file();
        let bytes = if_exists(fs::read(&path)).map_err(OpenError::io("read", &path))?;
        let Some(bytes) = bytes else { return Ok(StoreNumber(1)) };
        let file_contents = String::from_utf8(bytes).ok();
        let folder_name = file_contents.as_deref().and_then(|file_contents| file_contents.split(' ').next());
        let number = folder_name.and_then(StoreNumber::from_folder_name);
        // The checksum detects corruption that turns one valid name into another.
        number
            .filter(|number| file_contents == Some(self.file_contents(*number)))
            .ok_or(OpenError::CorruptFile(path))
    }

    /// Makes another store current. On success the change survives a power failure; after an error it may or
    /// may not have happened.
    pub(crate) fn set_current(&self, number: StoreNumber) -> io::Result<()> {
        replace_file(&self.current_file(), &self.file_contents(number))
    }

    /// Durably marks a store as corrupt, so that it is kept after it has been replaced.
    pub(crate) fn mark_corrupt(&self, number: StoreNumber) -> io::Result<()> {
        File::create(self.folder(number).join(CORRUPT_MARKER))?;
        sync_folder(&self.folder(number))
    }

    /// Deletes an unused store, or renames it if it is marked as corrupt. Returns whether its directory name
    /// is now free. A store that cannot be deleted only wastes space.
    pub(crate) fn remove(&self, number: StoreNumber) -> bool {
        let folder = self.folder(number);
        let removed = folder.join(CORRUPT_MARKER).try_exists().and_then(|is_corrupt| match is_corrupt {
            true => fs::rename(&folder, self.path.join(format!("{CORRUPT_PREFIX}{}", number.folder_name()))),
            false => fs::remove_dir_all(&folder),
        });
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, ?folder, "cannot remove an unused store; remove it by hand");
                false
            }
            _ => true,
        }
    }

    /// The first number after `number` whose directory name is free or can be freed.
    pub(crate) fn next_free(&self, number: StoreNumber) -> Option<StoreNumber> {
        std::iter::successors(Some(number.next()), |number| Some(number.next()))
            .take(NUMBERS_TRIED_MAX)
            .find(|number| self.remove(*number))
    }

    /// Tries to delete all stores except `current`, and reminds the operator about corrupt ones.
    pub(crate) fn remove_others(&self, current: StoreNumber) {
        let numbers = self.names().into_iter().filter_map(|name| StoreNumber::from_folder_name(&name));
        self.remove_large_records();
        for number in numbers.filter(|number| *number != current) {
            tracing::info!(folder = number.folder_name(), "cleaning up a store that is no longer in use");
            self.remove(number);
        }
        for name in self.names().iter().filter(|name| name.starts_with(CORRUPT_PREFIX)) {
            tracing::warn!(
                folder = %self.path.join(name).display(),
                "keeping a corrupt store that may hold the only copy of some records; delete it once the node has \
                 rebuilt its slots from other replicas, or you no longer need it"
            );
        }
    }

    /// Deletes the large records of a migrated store, unless that store is being kept as corrupt.
    fn remove_large_records(&self) {
        let folder = self.path.join(LARGE_FOLDER);
        let mut replaced = self.names().into_iter().filter_map(|name| StoreNumber::from_folder_name(&name));
        let removed = if replaced.any(|number| self.folder(number).join(CORRUPT_MARKER).exists()) {
            fs::rename(&folder, self.path.join(format!("{CORRUPT_PREFIX}{LARGE_FOLDER}")))
        } else {
            fs::remove_dir_all(&folder)
        };
        if let Err(error) = if_exists(removed) {
            tracing::warn!(%error, ?folder, "cannot remove an unused directory; remove it by hand");
        }
    }

    /// The file names in the data directory.
    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.path)
            .inspect_err(|error| tracing::warn!(%error, path = ?self.path, "cannot look for unused stores"));
        entries.into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect()
    }

    fn current_file(&self) -> PathBuf {
        self.path.join("current")
    }

    fn file_contents(&self, number: StoreNumber) -> String {
        let folder_name = number.folder_name();
        let checksum = xxh3_64_with_seed(folder_name.as_bytes(), self.log.0);
        format!("{folder_name} {checksum:016x}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chosen_store_is_current_and_others_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let stores = Stores::new(folder.path(), LogId(5));
        assert_eq!(stores.current().unwrap(), StoreNumber(1));
        for number in [1, 2, 3] {
            fs::create_dir_all(stores.folder(StoreNumber(number)).join("blobs")).unwrap();
        }
        fs::create_dir(folder.path().join("storehouse")).unwrap();
        stores.set_current(StoreNumber(2)).unwrap();
        assert_eq!(stores.current().unwrap(), StoreNumber(2));
        stores.remove_others(StoreNumber(2));
        let left = |folder_name: &str| folder.path().join(folder_name).exists();
        assert_eq!(["store", "store-2", "store-3", "storehouse"].map(left), [false, true, false, true]);
        assert!(stores.remove(StoreNumber(9)));
    }

    #[test]
    fn folders_that_cannot_be_removed_are_skipped() {
        let folder = tempfile::tempdir().unwrap();
        let stores = Stores::new(folder.path(), LogId(5));
        // Plain files with the names of stores cannot be removed as folders, even by root.
        for number in [3, 4] {
            fs::write(stores.folder(StoreNumber(number)), "in the way").unwrap();
        }
        fs::create_dir(stores.folder(StoreNumber(1))).unwrap();
        stores.remove_others(StoreNumber(2));
        assert!(!stores.folder(StoreNumber(1)).exists());
        assert!(!stores.remove(StoreNumber(3)));
        assert_eq!(stores.next_free(StoreNumber(2)), Some(StoreNumber(5)));
        for number in 5..3 + NUMBERS_TRIED_MAX as u64 {
            fs::write(stores.folder(StoreNumber(number)), "in the way").unwrap();
        }
        assert_eq!(stores.next_free(StoreNumber(2)), None);
    }

    #[test]
    fn corrupt_current_file_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        let stores = Stores::new(folder.path(), LogId(5));
        stores.set_current(StoreNumber(12)).unwrap();
        let good = fs::read(stores.current_file()).unwrap();
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                fs::write(stores.current_file(), &bad).unwrap();
                let error = stores.current().unwrap_err();
                assert!(matches!(error, OpenError::CorruptFile(_)), "{error}");
            }
        }
        for length in 0..good.len() {
            fs::write(stores.current_file(), &good[..length]).unwrap();
            assert!(stores.current().is_err());
        }
    }
}
