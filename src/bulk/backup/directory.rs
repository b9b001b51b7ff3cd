//! A directory of numbered backups. An incremental backup depends on all earlier ones back to the last full
//! backup, except those that were read with r=one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::file::{Header, REMEDY, Reader, Record};
use crate::{Error, files};

const FULL: &str = "full.jsonl.gz";
const INCREMENTAL: &str = "incremental.jsonl.gz";
const R_ONE: &str = "r-one.jsonl.gz";

pub(super) struct Directory {
    path: PathBuf,
    /// The complete backups, by number.
    pub(super) files: BTreeMap<u32, PathBuf>,
}

impl Directory {
    pub(super) fn open(path: &Path) -> Result<Directory, Error> {
        let failed =
            |error| Error::Failed(format!("cannot read backup directory {}: {error}", path.display()));
        let mut files = BTreeMap::new();
        for entry in path.read_dir().map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if let Some((number, FULL | INCREMENTAL | R_ONE)) =
                entry.file_name().to_string_lossy().split_once('-')
                && let Ok(number) = number.parse()
                && files.insert(number, entry.path()).is_some()
            {
                return Err(Error::Failed(format!(
                    "{} has two backups numbered {number}: move one of them elsewhere",
                    path.display()
                )));
            }
        }
        Ok(Directory { path: path.to_owned(), files })
    }

    pub(super) fn newest(&self) -> Result<u32, Error> {
        let none = || Error::Failed(format!("{} contains no complete backup", self.path.display()));
        self.files.keys().next_back().copied().ok_or_else(none)
    }

    /// The backups that may be part of a chain, oldest first.
    pub(super) fn chained(&self) -> impl DoubleEndedIterator<Item = (&u32, &PathBuf)> {
        self.files.iter().filter(|(_, path)| !path.to_string_lossy().ends_with(R_ONE))
    }

    pub(super) fn path_of(&self, number: u32, header: &Header) -> PathBuf {
        let kind = match header.base {
            _ if header.is_r_one => R_ONE,
            Some(_) => INCREMENTAL,
            None => FULL,
        };
        self.path.join(format!("{number:06}-{kind}"))
    }

    /// Removes whatever an unfinished backup with this number has left.
    pub(super) fn remove_partial_files(&self, number: u32) {
        for kind in [FULL, INCREMENTAL, R_ONE] {
            let _ = std::fs::remove_file(files::partial(&self.path.join(format!("{number:06}-{kind}"))));
        }
    }

    /// Opens a backup together with the backups that it depends on.
    pub(super) fn chain(&self, number: u32) -> Result<Chain, Error> {
        let missing = || {
            Error::Failed(format!(
                "{} has no backup {number}; `starling backup DIR --check` lists them",
                self.path.display()
            ))
        };
        let (header, mut reader) = Reader::open(self.files.get(&number).ok_or_else(missing)?)?;
        let (mut base, mut files) = (header.base.clone(), vec![(reader.next()?, reader)]);
        let mut earlier = self.chained().rev().filter(|(earlier, _)| **earlier < number);
        while let Some(id) = base {
            let opened = earlier.next().map(|(_, path)| Reader::open(path)).transpose()?;
            let Some((header, mut reader)) = opened.filter(|(header, _)| header.id == id) else {
                let is_r_one = |other: &u32| {
                    self.files.contains_key(other) && self.chained().all(|(chained, _)| chained != other)
                };
                let needed =
                    (0..number).rev().filter(|other| !is_r_one(other)).nth(files.len() - 1).unwrap_or(0);
                return Err(Error::Failed(format!(
                    "backup {number} depends on backup {needed}, which is missing. {REMEDY}"
                )));
            };
            files.push((reader.next()?, reader));
            base = header.base;
        }
        Ok(Chain { header, files })
    }
}

/// Iterates over the records of a backup in key order, merging its full and incremental files.
pub(super) struct Chain {
    /// The header of the newest file.
    pub(super) header: Header,
    /// Newest first, each with its next record.
    files: Vec<(Option<Record>, Reader)>,
}

impl Chain {
    pub(super) fn file_count(&self) -> usize {
        self.files.len()
    }

    pub(super) fn next(&mut self) -> Result<Option<Record>, Error> {
        // For equal keys, `min_by_key` returns the first, which comes from the newest file.
        while let Some(newest) =
            self.files.iter().flat_map(|(next, _)| next).min_by_key(|record| &record.key).cloned()
        {
            for (next, reader) in &mut self.files {
                if next.as_ref().is_some_and(|record| record.key == newest.key) {
                    *next = reader.next()?;
                }
            }
            if !newest.values.is_empty() {
                return Ok(Some(newest));
            }
        }
        Ok(None)
    }
}
