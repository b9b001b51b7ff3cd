//! Lost disks. A loss excuses only writes below a majority that the disk held, and only in later reads.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::causality::{Dot, VersionVector};
use starling_core::time::Moment;
use starling_core::wire::client::Level;

use super::{Action, Ending, History, IndexedWrite, Operation};

/// A loss of data on one machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostDisk {
    pub machine: usize,
    /// The loss cannot have affected a read that ended before this time.
    pub from: Moment,
    /// The disk took no writes after this time.
    pub until: Moment,
    /// The context of each record that was lost. `None` if that is unknown, as on a real cluster.
    pub records: Option<BTreeMap<Bytes, VersionVector>>,
}

impl LostDisk {
    /// A disk with unknown contents that was lost at one moment.
    #[must_use]
    pub fn at(at: Moment, machine: usize) -> LostDisk {
        LostDisk { machine, from: at, until: at, records: None }
    }

    /// Whether the disk may have held a record of the key, including this write if one is given.
    #[must_use]
    pub fn may_have_held(&self, key: &Bytes, write: Option<Dot>) -> bool {
        let covers = |context: &VersionVector| write.is_none_or(|dot| context.covers(dot));
        self.records.as_ref().is_none_or(|records| records.get(key).is_some_and(covers))
    }
}

impl History {
    /// The number of machines that may have lost what this operation wrote or read.
    fn copies_lost(&self, operation: &Operation) -> usize {
        let dot = if let Ending::Committed(dot) = operation.ending { dot } else { None };
        let is_affected =
            |disk: &&LostDisk| disk.until >= operation.invoked && disk.may_have_held(&operation.key, dot);
        self.lost_disks.iter().filter(is_affected).map(|disk| disk.machine).collect::<BTreeSet<_>>().len()
    }

    /// The history as it was just before each loss: without that loss and later ones, and without the reads
    /// that had not ended. Checking these too keeps a loss from excusing an earlier read.
    pub fn before_each_lost_disk(&self) -> impl Iterator<Item = History> {
        let times: BTreeSet<Moment> = self.lost_disks.iter().map(|disk| disk.from).collect();
        times.into_iter().map(|time| {
            let mut operations = self.operations.clone();
            for read in
                operations.iter_mut().filter(|read| read.as_answered().is_some() && read.ended >= time)
            {
                read.ending = Ending::Unavailable;
            }
            History {
                replicas: self.replicas,
                replica_counts: self.replica_counts.clone(),
                replicas_change: self.replicas_change,
                retries_are_exact: self.retries_are_exact,
                withheld: self.withheld,
                operations,
                lost_disks: self.lost_disks.iter().filter(|disk| disk.from < time).cloned().collect(),
                ..History::default()
            }
        })
    }

    /// The history adjusted for lost disks. A committed write that was sloppy, or whose W is below a
    /// majority, becomes *unknown* if at least W of its copies may have been lost.
    #[must_use]
    pub fn after_lost_disks(&self) -> Cow<'_, History> {
        if self.lost_disks.is_empty() {
            return Cow::Borrowed(self);
        }
        let mut history = self.clone();
        let majority = Level::Majority.of(self.replicas);
        let fewest = self.replica_counts.iter().map(|(_, replicas)| *replicas).min().unwrap_or(self.replicas);
        for (index, operation) in history.operations.iter_mut().enumerate() {
            if let (Action::Write { w, sloppy, .. }, Ending::Committed(dot)) =
                (&operation.action, &operation.ending)
                && (*sloppy || w.of(self.replicas) < majority)
                && self.copies_lost(operation) >= w.of(fewest)
            {
                history.downgraded_dots.extend(dot.map(|dot| (index, dot)));
                operation.ending = Ending::Unknown;
            }
        }
        Cow::Owned(history)
    }

    /// Whether a value that this read returned is required to survive, given the disks lost since the read.
    /// `is_committed` says whether the value's write was committed.
    #[must_use]
    pub fn is_binding_read(&self, read: &Operation, is_committed: bool) -> bool {
        self.copies_lost(read) == 0 || is_committed || read.as_atomic().is_some()
    }

    /// Whether every read at level `r` includes a replica that still has the write.
    ///
    /// Hints do not count, because reads never consult them. A rebuild restores majority writes, but it
    /// does not wait for every replica, so each lost disk may cost any other write one of its copies.
    #[must_use]
    pub fn must_be_seen(&self, r: Level, write: &IndexedWrite<'_>) -> bool {
        let lost = if self.is_at_majority(write) { 0 } else { self.copies_lost(write.operation) };
        write.is_committed()
            && !write.sloppy
            && self.quorums_overlap(r, write.w)
            && r.of(self.replicas) + write.w.of(self.replicas) > self.replicas + lost
    }
}
