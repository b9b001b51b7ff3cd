//! The check that two nodes make when they connect, before they accept any gossip or records from each other.
//!
//! If copies of a whole cluster's disks have run elsewhere, each side remembers [runs](super::boot) that the other has
//! never had, and would tell it to exit. So a node obeys a denial only if the accuser's own history passes. A restored
//! node remembers only the real past of its witness, so a true witness does pass.

use serde::{Deserialize, Serialize};

use super::boot::BootRecord;

/// How many earlier runs a node remembers of itself.
pub const EARLIER_RUNS_MAX: usize = 32;

/// A node's own runs, and the peer's latest run that it remembers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunHistory {
    /// The latest confirmed runs in this directory, oldest first, each with its final log position.
    pub earlier: Vec<BootRecord>,
    /// The current run.
    pub now: BootRecord,
    /// The sender's boot record of the peer.
    pub remembers: Option<BootRecord>,
}

/// The result of comparing two histories. Both nodes reach the corresponding one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryCheck {
    /// Neither history is known to be wrong.
    Consistent,
    /// This node runs from a stale copy, as this record of the peer's proves.
    Stale(BootRecord),
    /// The peer runs from a stale copy.
    PeerIsStale,
    /// Neither node can be trusted about the other. Both keep running, but not together.
    Forked,
}

impl RunHistory {
    /// Compares this node's history with a peer's.
    #[must_use]
    pub fn check(&self, peer: &RunHistory) -> HistoryCheck {
        let passes = |node: &RunHistory, witness: &RunHistory| {
            witness.remembers.map_or(Some(true), |run| node.includes(&run))
        };
        match (passes(self, peer), passes(peer, self), peer.remembers) {
            (Some(false), Some(true), Some(proof)) => HistoryCheck::Stale(proof),
            (Some(true), Some(false), _) => HistoryCheck::PeerIsStale,
            (Some(false), ..) | (_, Some(false), _) => HistoryCheck::Forked,
            _ => HistoryCheck::Consistent,
        }
    }

    /// Whether the node's directory has everything that `run` had made durable. `None` if the run is older than the
    /// history, or if the node has been recovered in a later directory. Boot claims cover those cases.
    #[must_use]
    pub fn includes(&self, run: &BootRecord) -> Option<bool> {
        if run.directory < self.now.directory || run.nonce == self.now.nonce {
            return Some(true);
        }
        if run.directory > self.now.directory {
            return None;
        }
        match self.earlier.iter().find(|own| own.nonce == run.nonce) {
            Some(own) => Some(run.position <= own.position),
            None => {
                (run.incarnation >= self.earlier.first().unwrap_or(&self.now).incarnation).then_some(false)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::HistoryCheck::{Consistent, Forked, PeerIsStale, Stale};
    use super::*;
    use crate::id::{Incarnation, Lsn};

    /// The nonce is the incarnation, plus 100 in a copy.
    fn run(nonce: u64, position: u64) -> BootRecord {
        BootRecord {
            directory: Incarnation(1),
            incarnation: Incarnation(nonce % 100),
            nonce,
            position: Lsn(position),
        }
    }

    fn history(runs: &[BootRecord], remembers: BootRecord) -> RunHistory {
        let (now, earlier) = runs.split_last().unwrap();
        RunHistory { earlier: earlier.to_vec(), now: *now, remembers: Some(remembers) }
    }

    fn both(one: &RunHistory, other: &RunHistory) -> [HistoryCheck; 2] {
        [one.check(other), other.check(one)]
    }

    #[test]
    fn a_witness_that_passes_is_obeyed() {
        let witness = history(&[run(1, 10), run(2, 20)], run(2, 20));
        let restarted = history(&[run(1, 10), run(2, 20), run(3, 20)], run(2, 15));
        assert_eq!(both(&restarted, &witness), [Consistent; 2]);
        for restored in [
            vec![run(1, 10), run(2, 19), run(3, 19)],
            vec![run(1, 10), run(102, 50), run(103, 90), run(104, 90)],
        ] {
            assert_eq!(both(&history(&restored, run(1, 10)), &witness), [Stale(run(2, 20)), PeerIsStale]);
        }
    }

    #[test]
    fn copies_that_have_run_together_do_not_stop_the_original() {
        let original = history(&[run(1, 10), run(2, 20)], run(2, 20));
        let copy = history(&[run(1, 10), run(102, 50), run(103, 50)], run(102, 50));
        assert_eq!(both(&original, &copy), [Forked; 2]);
        let after_many_restarts = history(&[run(150, 900), run(151, 900)], run(150, 900));
        assert_eq!(both(&original, &after_many_restarts), [Forked; 2]);
    }

    #[test]
    fn a_run_that_is_older_than_the_history_proves_nothing() {
        let long_away = history(&[run(1, 10), run(2, 10)], run(1, 10));
        assert_eq!(both(&long_away, &history(&[run(50, 900), run(51, 900)], run(1, 10))), [Consistent; 2]);
    }
}
