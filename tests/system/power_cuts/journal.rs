//! Reads the journal of file-system calls that `tests/support/disk_journal.c` writes.

use bytes::{Buf, Bytes};

/// One call. Paths are relative to the data directory, and begin with a slash.
#[derive(Clone, Debug)]
pub(super) enum Call {
    Create {
        inode: u64,
        path: String,
        is_directory: bool,
    },
    Change {
        inode: u64,
        change: Change,
    },
    SyncBegin {
        number: u64,
    },
    SyncEnd {
        inode: u64,
        number: u64,
    },
    Rename {
        from: String,
        to: String,
    },
    /// A hard link.
    Link {
        inode: u64,
        path: String,
    },
    Unlink {
        path: String,
    },
    /// `sync_file_range`, which makes nothing durable.
    RangeSync,
}

/// A change to the contents of a file.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Write { offset: usize, bytes: Bytes },
    Truncate { length: usize },
}

/// All calls, each with its byte offset in the journal. These offsets serve as the test's clock.
pub(super) fn parse(mut journal: Bytes) -> Vec<(u64, Call)> {
    let (length, mut calls) = (journal.len(), Vec::new());
    while !journal.is_empty() {
        let position = (length - journal.len()) as u64;
        let (kind, payload_length) = (journal.get_u32_ne(), journal.get_u32_ne());
        let (inode, argument) = (journal.get_u64_ne(), journal.get_u64_ne());
        let payload = journal.split_to(payload_length as usize);
        let text = || String::from_utf8(payload.to_vec()).unwrap();
        let call = match kind {
            1 | 2 => Call::Create { inode, path: text(), is_directory: kind == 2 },
            3 => Call::Change { inode, change: Change::Write { offset: argument as usize, bytes: payload } },
            4 => Call::Change { inode, change: Change::Truncate { length: argument as usize } },
            5 => Call::SyncBegin { number: argument },
            6 => Call::SyncEnd { inode, number: argument },
            7 => {
                let both = text();
                let (from, to) = both.split_once('\n').unwrap();
                Call::Rename { from: from.to_owned(), to: to.to_owned() }
            }
            8 => Call::Unlink { path: text() },
            9 => Call::RangeSync,
            10 => Call::Link { inode, path: text() },
            _ => panic!("unknown record {kind} at {position}"),
        };
        calls.push((position, call));
    }
    calls
}
