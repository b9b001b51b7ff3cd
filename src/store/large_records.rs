//! Stores each large record in its own file, leaving a *stub* in sled. Large records are kept out of sled
//! because it reads, writes and caches whole pages of up to 16 records, however large the records are.
//!
//! ```text
//! DIR/large/SS/SLOT-HASH   the stored value; SS is the slot divided by 64, and all numbers are hexadecimal
//! stub                     0xff · the record's hash (16 bytes) · the length of the file (8), little-endian
//! ```
//!
//! A file is synced before its stub is written, and deleted as soon as the stub is replaced. After a crash,
//! sled may roll back to a stub whose file is gone, but the log then has a newer record of that key, which
//! takes precedence. Files that a crash leaves without a stub are deleted when their slots are verified.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use starling_core::causality::RecordHash;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_core::ring::slot_set::SlotSet;
use starling_core::stored_value::StoredValue;
use starling_protocol::storage::store::Replacement;

use super::log::sync_folder;
use super::os;
use super::sled::files_in;
use super::space::free_inodes;

/// The data directory format that introduced these files.
pub(super) const FORMAT: u32 = 6;

/// The name of their directory, which sits next to the stores.
pub(super) const FOLDER: &str = "large";

/// The first byte of a stub, in place of a stored value's version.
const STUB_TAG: u8 = 0xff;

const SLOTS_PER_FOLDER: u16 = 64;

/// How many files are written, and kept open, before they are synced together.
const OPEN_FILES_MAX: usize = 64;

/// No record file is created when the file system has fewer free inodes than this. The directories need up to
/// 257, and the log and sled need a few more.
const INODES_RESERVED: u64 = 1_024;

/// The placeholder that sled stores for a large record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stub {
    hash: RecordHash,
    length: u64,
}

impl Stub {
    /// Parses a sled value. Returns `None` if the value is the record itself.
    pub(super) fn parse(bytes: &[u8]) -> Option<Stub> {
        let (hash, length) = bytes.strip_prefix(&[STUB_TAG])?.split_first_chunk()?;
        Some(Stub {
            hash: RecordHash(u128::from_le_bytes(*hash)),
            length: u64::from_le_bytes(length.try_into().ok()?),
        })
    }

    fn encode(self) -> Bytes {
        [&[STUB_TAG][..], &self.hash.0.to_le_bytes(), &self.length.to_le_bytes()].concat().into()
    }
}

/// The length of the record that a sled value holds or refers to.
pub(super) fn record_length(bytes: &[u8]) -> u64 {
    Stub::parse(bytes).map_or(bytes.len() as u64, |stub| stub.length)
}

/// Whether a record gets its own file; see [`large_record_bytes`](super::DiskOptions::large_record_bytes).
pub(super) fn is_large(new: &Replacement, large_record_bytes: u64) -> bool {
    large_record_bytes > 0
        && new.value.as_ref().is_some_and(|value| value.as_bytes().len() as u64 >= large_record_bytes)
}

/// Returns the record that a sled value holds or refers to. If the file is missing, returns the stub itself,
/// which fails its checksum like any corrupt value. An I/O error is not treated as corruption, because the
/// file may be readable after a restart.
pub(super) fn resolve(folder: &Path, slot: Slot, bytes: Bytes) -> io::Result<StoredValue> {
    let Some(stub) = Stub::parse(&bytes) else { return Ok(bytes.into()) };
    match fs::read(path_of(folder, slot, stub.hash)) {
        Ok(record) => Ok(Bytes::from(record).into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(bytes.into()),
        Err(error) => Err(error),
    }
}

/// Writes and deletes the files. Owned by the store thread.
#[derive(Debug)]
pub(super) struct LargeRecords {
    folder: PathBuf,
    large_record_bytes: u64,
    disk_bytes: u64,
}

impl LargeRecords {
    pub(super) fn open(data: &Path, large_record_bytes: u64) -> io::Result<LargeRecords> {
        let folder = data.join(FOLDER);
        let mut disk_bytes = 0;
        for number in 0..SLOTS / SLOTS_PER_FOLDER {
            for path in files_of(&folder, number)? {
                disk_bytes += path.metadata()?.len();
            }
        }
        Ok(LargeRecords { folder, large_record_bytes, disk_bytes })
    }

    /// Size of all files in bytes.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// Whether this data directory has ever held a large-record file.
    pub(super) fn has_had_files(&self) -> bool {
        self.folder.exists()
    }

    /// Writes a batch's large records to files, syncs them, and replaces them with stubs in the batch. If
    /// inodes are running out, the records stay in the batch and are stored like small ones.
    pub(super) fn write(&mut self, batch: &mut [Replacement]) -> io::Result<()> {
        let (mut unsynced, mut folders, large_record_bytes) =
            (Vec::new(), BTreeSet::new(), self.large_record_bytes);
        let files_max = self.folder.parent().map_or(0, free_inodes).saturating_sub(INODES_RESERVED);
        let large = batch.iter_mut().filter(|new| is_large(new, large_record_bytes));
        for new in large.take(files_max.try_into().unwrap_or(usize::MAX)) {
            let Some(value) = &mut new.value else { continue };
            let stub = Stub { hash: value.hash(), length: value.as_bytes().len() as u64 };
            let path = path_of(&self.folder, new.slot, stub.hash);
            // Every directory up to the data directory may have a new entry.
            folders.extend(path.ancestors().skip(1).take(3).map(Path::to_owned));
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            // During replay, the file may exist from the last run.
            self.remove_file(&path)?;
            let mut file = File::create(path)?;
            file.write_all(value.as_bytes())?;
            os::start_writeback(&file);
            self.disk_bytes += stub.length;
            *value = stub.encode().into();
            unsynced.push(file);
            if unsynced.len() == OPEN_FILES_MAX {
                unsynced.drain(..).try_for_each(|file| file.sync_all())?;
            }
        }
        unsynced.iter().try_for_each(File::sync_all)?;
        folders.iter().try_for_each(|folder| sync_folder(folder))
    }

    /// Deletes the file of a replaced stub.
    pub(super) fn remove(&mut self, slot: Slot, stub: Stub) -> io::Result<()> {
        self.remove_file(&path_of(&self.folder, slot, stub.hash))
    }

    /// Deletes the files in slots `first` to `last` for which `is_needed` returns false.
    pub(super) fn retain(
        &mut self,
        first: Slot,
        last: Slot,
        is_needed: impl Fn(Slot, RecordHash) -> bool,
    ) -> io::Result<()> {
        for number in first.get() / SLOTS_PER_FOLDER..=last.get() / SLOTS_PER_FOLDER {
            for path in files_of(&self.folder, number)? {
                if name_of(&path)
                    .is_some_and(|(slot, hash)| (first..=last).contains(&slot) && !is_needed(slot, hash))
                {
                    self.remove_file(&path)?;
                }
            }
        }
        Ok(())
    }

    fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        match path.metadata() {
            Ok(file) => self.disk_bytes = self.disk_bytes.saturating_sub(file.len()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(error),
        }
        fs::remove_file(path)
    }
}

/// Moves the files of these slots into a corrupt store's directory, so that they are preserved with it.
pub(super) fn move_into(store: &Path, slots: &SlotSet) -> io::Result<()> {
    let (from, to) = (store.with_file_name(FOLDER), store.join(FOLDER));
    for number in 0..SLOTS / SLOTS_PER_FOLDER {
        for path in files_of(&from, number)? {
            if let Some(name) = path.file_name()
                && name_of(&path).is_some_and(|(slot, _)| slots.contains(slot))
            {
                fs::create_dir_all(&to)?;
                fs::rename(&path, to.join(name))?;
            }
        }
    }
    Ok(())
}

/// Lists the files in the subdirectory with this number.
fn files_of(folder: &Path, number: u16) -> io::Result<Vec<PathBuf>> {
    let folder = folder.join(format!("{number:02x}"));
    if folder.exists() { files_in(&folder) } else { Ok(Vec::new()) }
}

fn path_of(folder: &Path, slot: Slot, hash: RecordHash) -> PathBuf {
    folder.join(format!("{:02x}/{:04x}-{:032x}", slot.get() / SLOTS_PER_FOLDER, slot.get(), hash.0))
}

/// The inverse of [`path_of`].
fn name_of(path: &Path) -> Option<(Slot, RecordHash)> {
    let (slot, hash) = path.file_name()?.to_str()?.split_once('-')?;
    Some((
        Slot::new(u16::from_str_radix(slot, 16).ok()?).ok()?,
        RecordHash(u128::from_str_radix(hash, 16).ok()?),
    ))
}
