//! Boot records, which detect a node that was started from an old copy of its data directory.
//!
//! A boot record identifies one run of a node's process and says how far its log got.
//!
//! ```text
//!  directory 1   boot 1 ──────▶ 120   boot 2 ──────▶ 300            boot 3 ──▶ 340     n1's history
//!                                  └─ copied                        └─ n2 remembers: boot 3, at 340
//!  the copy                        boot 2' starts at 120: it follows boot 1, but not the record n2 remembers
//! ```
//!
//! A restored backup, or a second process running on a copy of a directory, gets a new incarnation and a new
//! actor like any other start, so it never reuses a dot. But such a process is missing the writes
//! acknowledged since the copy was made, and cannot detect that by itself. The other members can detect it:
//! each keeps the latest [`BootRecord`] of every peer that has counted towards quorums, and updates it from
//! [`LogProgress`]. On startup, a node sends them its [`BootClaim`] before it serves its slots.
//!
//! Members record a run only once it counts towards quorums, because until then it has acknowledged nothing.
//! This matters when a copy is started while the original is still running. The members that know a later
//! boot record reject the copy, so it is never confirmed, and the remaining members never record it. Confirming
//! a run costs one sync per start. Until a rejected copy exits, members may send it replies meant for the original.
//!
//! Within one data directory, log positions and incarnations only increase. A node that returns without its
//! disk creates a new directory, numbered higher than all previous ones.

use serde::{Deserialize, Serialize};

use crate::id::{Incarnation, Lsn};

/// One run of a node's process and how far its log got, as remembered by the other members. This is a
/// Generation Clock (*Patterns of Distributed Systems*) kept by peers, because a node cannot tell that its
/// own disk was rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BootRecord {
    /// The incarnation that created the data directory: the node's first start or its latest recovery. It is
    /// needed because log positions restart at zero after a recovery.
    pub directory: Incarnation,
    pub incarnation: Incarnation,
    /// A random id for this run. It tells a copy from its original, since both continue from the same incarnation.
    pub nonce: u64,
    /// The position of the last durable log entry, ignoring entries that only record facts about other
    /// members.
    pub position: Lsn,
}

/// A node's log position, attached to its acknowledgements. Everything it has acknowledged is at or before
/// this position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogProgress {
    /// The [`BootRecord::nonce`] of the current run.
    pub nonce: u64,
    /// As in [`BootRecord`]. The position is durable, so a crash cannot roll it back.
    pub position: Lsn,
}

impl BootRecord {
    /// Whether this run created the directory.
    #[must_use]
    pub fn begins_directory(&self) -> bool {
        self.directory == self.incarnation
    }

    /// The position in the form attached to acknowledgements.
    #[must_use]
    pub fn progress(&self) -> LogProgress {
        LogProgress { nonce: self.nonce, position: self.position }
    }
}

/// Sent by a node on startup, so that its peers can check it against the boot record they remember.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootClaim {
    /// The current run.
    pub now: BootRecord,
    /// The end of the log when this run started.
    pub began: Lsn,
    /// Of the earlier runs in this directory, the most recent one that counted towards quorums, with its
    /// final log position.
    pub last: Option<BootRecord>,
    /// Whether the current run has durably recorded that it counts towards quorums.
    pub is_confirmed: bool,
}

impl BootClaim {
    /// `remembers` is a peer's boot record for this node. Returns whether this process has all the data that
    /// the node had made durable according to that record. If not, the process is running on an older copy of
    /// the directory, or alongside another process with the same identity.
    ///
    /// The record is compared with `last`, not with the current position. A stale copy in a crash loop writes a few
    /// entries at every start, so its position would eventually overtake the one that the peer remembers.
    #[must_use]
    pub fn comes_after(&self, remembers: &BootRecord) -> bool {
        let BootClaim { now, last, .. } = self;
        if remembers.directory != now.directory {
            return remembers.directory < now.directory;
        }
        if remembers.nonce == now.nonce {
            return true;
        }
        last.is_some_and(|last| {
            let is_not_later = remembers.nonce == last.nonce || remembers.incarnation < last.incarnation;
            is_not_later && remembers.position <= last.position
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(incarnation: u64, nonce: u64, position: u64) -> BootRecord {
        let directory = Incarnation(1);
        BootRecord { directory, incarnation: Incarnation(incarnation), nonce, position: Lsn(position) }
    }

    /// The claim of a node's third run, which started where the second run's log ended.
    fn claim() -> BootClaim {
        BootClaim { now: boot(3, 33, 310), began: Lsn(300), last: Some(boot(2, 22, 300)), is_confirmed: true }
    }

    #[test]
    fn a_claim_comes_after_earlier_boot_records_of_the_node() {
        for earlier in
            [boot(1, 11, 120), boot(2, 22, 130), boot(2, 22, 300), boot(3, 33, 305), boot(3, 33, 900)]
        {
            assert!(claim().comes_after(&earlier), "{earlier:?}");
        }
    }

    #[test]
    fn stale_copy_does_not_come_after_later_progress() {
        for missed in [
            // The copy was made during a run that went on writing.
            boot(2, 22, 301),
            // The peer remembers an earlier run at a log position beyond the end of the copy's log, so
            // another process must have written those entries.
            boot(1, 11, 301),
            // A later run that the copy does not know about.
            boot(3, 34, 310),
            boot(4, 44, 400),
            // Another process with the same history.
            boot(2, 23, 200),
        ] {
            assert!(!claim().comes_after(&missed), "{missed:?}");
        }
    }

    #[test]
    fn a_new_directory_comes_after_all_earlier_ones() {
        let directory = Incarnation(1_000);
        let reborn = BootRecord { directory, incarnation: directory, nonce: 5, position: Lsn(2) };
        let claim = BootClaim { now: reborn, began: Lsn(0), last: None, is_confirmed: true };
        assert!(claim.comes_after(&boot(7, 77, 5_000)));
        assert!(!self::claim().comes_after(&reborn), "a superseded boot does not come back");
        let another = BootRecord { nonce: 6, ..reborn };
        assert!(!claim.comes_after(&another));
    }
}
