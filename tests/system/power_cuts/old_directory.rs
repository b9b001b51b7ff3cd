//! Data directories of single nodes of earlier releases, which have the same contents.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use super::journal::{Call, Change};

/// A 0.2.0 node that was killed. It has a block file, large-record files, and writes that are only in its log.
pub(crate) const FORMAT_8: &str = "node-format-8";

/// The same node after 0.4.0 has run on it.
pub(super) const FORMAT_11: &str = "node-format-8-to-11";

/// Unpacks a directory into `path`, which must not exist.
pub(crate) fn unpack(name: &str, path: &Path) {
    fs::create_dir(path).unwrap();
    let archive = format!("{}/tests/golden/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    assert!(Command::new("tar").args(["-xzf", &archive, "-C"]).arg(path).status().unwrap().success());
}

/// Their keys and values.
pub(super) fn contents() -> impl Iterator<Item = (String, Vec<u8>)> {
    (0..800).map(|number| {
        let (key, repeats) =
            (format!("old{number:03}"), if number % 100 == 90 { 10_000 } else { [10, 2_000][number % 2] });
        (key.clone(), key.repeat(repeats).into_bytes())
    })
}

/// Appends calls that create and sync the existing file or directory `root` + `path`.
pub(super) fn journal(root: &str, path: &str, calls: &mut Vec<(u64, Call)>) {
    let full_path = format!("{root}{path}");
    let metadata = fs::metadata(&full_path).unwrap();
    let (inode, is_directory) = (metadata.ino(), metadata.is_dir());
    calls.push((0, Call::Create { inode, path: path.to_owned(), is_directory }));
    if is_directory {
        for entry in fs::read_dir(full_path).unwrap() {
            journal(root, &format!("{path}/{}", entry.unwrap().file_name().display()), calls);
        }
    } else {
        let change = Change::Write { offset: 0, bytes: fs::read(full_path).unwrap().into() };
        calls.push((0, Call::Change { inode, change }));
    }
    calls.extend([(1, Call::SyncBegin { number: 0 }), (1, Call::SyncEnd { inode, number: 0 })]);
}
