//! A file-system model that tracks which changes are durable, and writes out the state that a power cut would
//! leave.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use starling::protocol::rng::Rng;

use super::journal::{Call, Change};

/// The effect of a power cut on the changes that were not synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    /// All are kept, as after `kill -9`.
    Nothing,
    /// All are lost.
    All,
    /// Each write is kept, lost, or torn at sector boundaries. Each directory keeps a prefix of its changes.
    Torn,
    /// Overwrites are kept. File growth and directory changes are lost, as when the file system's journal was not committed.
    Metadata,
    /// The earlier half of each file's writes is lost and the later half kept, as when the drive's cache reorders them.
    Reordered,
}

/// Names to add to a directory (`Some`) or to remove from it, atomically.
type Links = Vec<(String, Option<usize>)>;

enum Contents {
    File {
        durable: Vec<u8>,
        pending: Vec<(u64, Change)>,
    },
    Directory {
        durable: BTreeMap<String, usize>,
        current: BTreeMap<String, usize>,
        pending: Vec<(u64, Links)>,
    },
}

struct Inode {
    /// See [`kind_of`].
    kind: String,
    contents: Contents,
}

/// The state of the data directory after replaying part of the journal.
#[derive(Default)]
pub(super) struct FileSystem {
    /// In the order of creation; the first is the data directory.
    inodes: Vec<Inode>,
    /// The index of the newest inode with each real inode number.
    by_number: BTreeMap<u64, usize>,
    /// The journal position at which each sync started.
    syncs: BTreeMap<u64, u64>,
    /// Syncs of files or directories of this kind have no effect.
    ignored_syncs: Option<&'static str>,
}

/// A path without the numbers and hashes that distinguish files of the same kind, such as `/store/db` or `/log/*.seg`.
fn kind_of(path: &str) -> String {
    let general = |word: &str| match word {
        "store-index" => word.to_owned(),
        _ if word.starts_with("tmp") => "tmp*".to_owned(),
        _ if word.strip_prefix('v').is_some_and(|number| number.parse::<u64>().is_ok()) => "v*".to_owned(),
        _ if word.starts_with("store") => "store".to_owned(),
        "db" | "" => word.to_owned(),
        _ if word.chars().all(|c| c.is_ascii_hexdigit() || c == '-') => "*".to_owned(),
        _ => word.to_owned(),
    };
    let name = |name: &str| Vec::from_iter(name.split('.').map(general)).join(".");
    format!("/{}", Vec::from_iter(path.split('/').skip(1).map(name)).join("/"))
}

impl FileSystem {
    pub(super) fn ignoring_syncs_of(kind: Option<&'static str>) -> FileSystem {
        FileSystem { ignored_syncs: kind, ..FileSystem::default() }
    }

    /// The kind of a call, such as `sync /store/db`, and the number of unsynced bytes in its file. `None` if
    /// the call changes nothing.
    pub(super) fn describe(&self, call: &Call) -> Option<(String, usize)> {
        let (verb, inode) = match call {
            Call::Create { path, .. } => return Some((format!("create {}", kind_of(path)), 0)),
            Call::Rename { from, .. } => return Some((format!("rename {}", kind_of(from)), 0)),
            Call::Link { path, .. } => return Some((format!("link {}", kind_of(path)), 0)),
            Call::Unlink { path } => return Some((format!("unlink {}", kind_of(path)), 0)),
            Call::SyncBegin { .. } | Call::RangeSync => return None,
            Call::Change { inode, .. } => ("write", &self.inodes[self.by_number[inode]]),
            Call::SyncEnd { inode, .. } => ("sync", &self.inodes[self.by_number[inode]]),
        };
        let length = |(_, change): &(u64, Change)| {
            if let Change::Write { bytes, .. } = change { bytes.len() } else { 0 }
        };
        let unsynced = match &inode.contents {
            Contents::File { pending, .. } => pending.iter().map(length).sum(),
            Contents::Directory { .. } => 0,
        };
        Some((format!("{verb} {}", inode.kind), unsynced))
    }

    pub(super) fn apply(&mut self, position: u64, call: &Call) {
        match call {
            Call::Create { inode, path, is_directory } => {
                let contents = match is_directory {
                    true => Contents::Directory {
                        durable: BTreeMap::new(),
                        current: BTreeMap::new(),
                        pending: Vec::new(),
                    },
                    false => Contents::File { durable: Vec::new(), pending: Vec::new() },
                };
                let index = self.inodes.len();
                self.by_number.insert(*inode, index);
                self.inodes.push(Inode { kind: kind_of(path), contents });
                if !path.is_empty() {
                    self.link(position, &[(path, Some(index))]);
                }
            }
            Call::Change { inode, change } => match &mut self.inodes[self.by_number[inode]].contents {
                Contents::File { pending, .. } => pending.push((position, change.clone())),
                Contents::Directory { .. } => panic!("a write to a directory"),
            },
            Call::SyncBegin { number } => drop(self.syncs.insert(*number, position)),
            Call::SyncEnd { inode, number } => self.sync(self.by_number[inode], self.syncs[number]),
            Call::Rename { from, to } => {
                let index = self.find(from);
                self.inodes[index].kind = kind_of(to);
                self.link(position, &[(from, None), (to, Some(index))]);
            }
            Call::Link { inode, path } => self.link(position, &[(path, Some(self.by_number[inode]))]),
            Call::Unlink { path } => self.link(position, &[(path, None)]),
            Call::RangeSync => {}
        }
    }

    fn find(&self, path: &str) -> usize {
        path.split('/').skip(1).fold(0, |index, name| match &self.inodes[index].contents {
            Contents::Directory { current, .. } => current[name],
            Contents::File { .. } => panic!("{path} leads through a file"),
        })
    }

    /// Changes entries of one directory.
    fn link(&mut self, position: u64, paths: &[(&String, Option<usize>)]) {
        let (parent, _) = paths[0].0.rsplit_once('/').unwrap();
        let name = |path: &str| path.strip_prefix(parent).unwrap()[1..].to_owned();
        let links: Links = paths.iter().map(|(path, index)| (name(path), *index)).collect();
        assert!(
            links.iter().all(|(name, _)| !name.contains('/')),
            "renames between directories are not modelled"
        );
        let index = self.find(parent);
        let Contents::Directory { current, pending, .. } = &mut self.inodes[index].contents else {
            unreachable!()
        };
        relink(current, &links);
        pending.push((position, links));
    }

    /// Makes the changes before the position `begin` durable.
    fn sync(&mut self, index: usize, begin: u64) {
        let Inode { kind, contents } = &mut self.inodes[index];
        match contents {
            _ if self.ignored_syncs == Some(kind) => {}
            Contents::File { durable, pending } => {
                pending
                    .extract_if(.., |(at, _)| *at < begin)
                    .for_each(|(_, change)| execute(durable, &change));
            }
            Contents::Directory { durable, pending, .. } => {
                pending.extract_if(.., |(at, _)| *at < begin).for_each(|(_, links)| relink(durable, &links));
            }
        }
    }

    /// Creates the directory `path` with the state that a power cut would leave now.
    pub(super) fn write_image(&self, path: &Path, loss: Loss, rng: &mut Rng) {
        self.write_inode(0, path, loss, rng);
    }

    fn write_inode(&self, index: usize, path: &Path, loss: Loss, rng: &mut Rng) {
        match &self.inodes[index].contents {
            Contents::File { durable, pending } => {
                fs::write(path, survivors(durable, pending, loss, rng)).unwrap()
            }
            Contents::Directory { durable, pending, .. } => {
                fs::create_dir(path).unwrap();
                let kept = match loss {
                    Loss::Nothing => pending.len(),
                    Loss::Torn => rng.index(pending.len() + 1),
                    Loss::All | Loss::Metadata | Loss::Reordered => 0,
                };
                let mut entries = durable.clone();
                pending[..kept].iter().for_each(|(_, links)| relink(&mut entries, links));
                entries
                    .iter()
                    .for_each(|(name, index)| self.write_inode(*index, &path.join(name), loss, rng));
            }
        }
    }
}

/// The contents of a file after a power cut.
fn survivors(durable: &[u8], pending: &[(u64, Change)], loss: Loss, rng: &mut Rng) -> Vec<u8> {
    let mut file = durable.to_vec();
    for (number, (_, change)) in pending.iter().enumerate() {
        match (loss, change) {
            (Loss::Nothing, _) => execute(&mut file, change),
            (Loss::Reordered, _) if 2 * number + 1 >= pending.len() => execute(&mut file, change),
            (Loss::Metadata, Change::Write { offset, bytes }) if *offset < file.len() => {
                let room = file.len() - offset;
                write(&mut file, *offset, &bytes[..bytes.len().min(room)]);
            }
            (Loss::Torn, _) => match (rng.below(3), change) {
                (0, _) => execute(&mut file, change),
                (1, Change::Write { offset, bytes }) => write_some_sectors(&mut file, *offset, bytes, rng),
                _ => {}
            },
            _ => {}
        }
    }
    file
}

fn write_some_sectors(file: &mut Vec<u8>, offset: usize, bytes: &[u8], rng: &mut Rng) {
    // Tear long writes in larger units. If they were torn at single sectors, no part of them would stay
    // readable.
    let unit = if bytes.len() < 1 << 16 { 512 } else { 1 << 16 };
    for start in (offset / unit * unit..offset + bytes.len()).step_by(unit).filter(|_| rng.below(2) == 0) {
        let (begin, end) = (start.max(offset), (start + unit).min(offset + bytes.len()));
        write(file, begin, &bytes[begin - offset..end - offset]);
    }
}

fn execute(file: &mut Vec<u8>, change: &Change) {
    match change {
        Change::Write { offset, bytes } => write(file, *offset, bytes),
        Change::Truncate { length } => set_length(file, *length),
    }
}

fn write(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    set_length(file, file.len().max(offset + bytes.len()));
    file[offset..][..bytes.len()].copy_from_slice(bytes);
}

/// Like `Vec::resize`, which is slow in an unoptimised build.
fn set_length(file: &mut Vec<u8>, length: usize) {
    file.extend_from_slice(&vec![0; length.saturating_sub(file.len())]);
    file.truncate(length);
}

fn relink(entries: &mut BTreeMap<String, usize>, links: &Links) {
    for (name, index) in links {
        match index {
            Some(index) => entries.insert(name.clone(), *index),
            None => entries.remove(name),
        };
    }
}
