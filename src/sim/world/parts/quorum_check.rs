//! Invariant 8, checked on the disks: no read quorum is missing a committed write.
//!
//! A client sees such a quorum only if it reads the right key from exactly those replicas, before repair closes
//! the gap. This check looks at every quorum that a read could get right now. It runs after each prefix
//! deletion, and periodically in runs with aimed faults.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{Basis, Ending, History, RegisterAction, RegisterResult};
use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::{Dot, Record};
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_protocol::node::Node;
use starling_protocol::slots::table::SlotStatus;
use starling_storage::op::Stored;

use crate::host;
use crate::observer::Observer;
use crate::world::cluster::Cluster;

const INTERVAL: Duration = Duration::from_millis(200);

/// Only the writes among this many of the latest operations are checked.
const OPERATIONS: usize = 300;

/// Only this many of the newest registers are checked.
const REGISTERS: usize = 8;

#[derive(Default)]
pub(crate) struct QuorumCheck {
    next_at: Moment,
}

/// A committed write.
#[derive(Clone, Debug)]
enum Committed {
    Dot(Dot),
    /// A register's version, which is the round of the ballot that wrote it.
    Version(u64),
    /// A write whose client learns no dot, such as a prefix deletion. It has removed these values.
    RemovalOf(Vec<Dot>),
}

impl Committed {
    /// The operation with this index, if it is a write that a majority has committed.
    fn of(history: &History, index: usize) -> Option<Committed> {
        let write =
            history.operations[index].as_write(index).filter(|write| history.is_at_majority(write))?;
        if let Ending::Committed(Some(dot)) = write.operation.ending {
            return Some(Committed::Dot(dot));
        }
        // Its own majority read has found every value that a majority had committed.
        let earlier = history.operations[index.saturating_sub(OPERATIONS)..index].iter();
        let found =
            earlier.filter(|put| put.key == write.operation.key && put.ended < write.operation.invoked);
        let dots = found.filter_map(|put| {
            let Ending::Committed(dot) = put.ending else { return None };
            dot.filter(|_| put.as_write(0).is_some_and(|put| !put.deletes && history.is_at_majority(&put)))
        });
        (*write.basis == Basis::CurrentValues).then(|| Committed::RemovalOf(dots.collect()))
    }

    fn is_in(&self, record: &Record) -> bool {
        match self {
            Committed::Dot(dot) => record.context().covers(*dot),
            Committed::Version(version) => record.accepted().is_some_and(|ballot| ballot.round >= *version),
            Committed::RemovalOf(dots) => dots.iter().all(|dot| record.is_dead(*dot)),
        }
    }

    /// The part of the write that tombstone GC has not allowed the replicas to forget.
    fn uncollected(mut self, key: &Bytes, observer: &Observer) -> Option<Committed> {
        let is_collected = match &mut self {
            Committed::Dot(dot) => observer.is_collected(key, *dot),
            Committed::Version(_) => observer.has_had_gc_round(Slot::of_key(key)),
            Committed::RemovalOf(dots) => {
                dots.retain(|dot| !observer.is_collected(key, *dot));
                dots.is_empty()
            }
        };
        (!is_collected).then_some(self)
    }
}

impl QuorumCheck {
    pub(crate) fn run_if_due(&mut self, cluster: &mut Cluster, history: &History) {
        if cluster.now() >= self.next_at {
            self.next_at = cluster.now() + INTERVAL;
            for (key, (started, write)) in latest_writes(history) {
                check(cluster, key, started, write);
            }
        }
    }
}

/// Checks the operation with this index, as soon as it has ended.
pub(crate) fn check_write(cluster: &mut Cluster, history: &History, index: usize) {
    if let Some(write) = Committed::of(history, index) {
        check(cluster, &history.operations[index].key, history.operations[index].invoked, write);
    }
}

fn check(cluster: &mut Cluster, key: &Bytes, started: Moment, write: Committed) {
    let Some(write) = write.uncollected(key, &cluster.checkers.observer) else { return };
    let violation = quorum_without(cluster, key, &write).map(|names| {
        let evidence = format!("the committed write {write:?} is missing on the read quorum {names:?}");
        Violation::of_key(Invariant::RegularReads, key, (started, cluster.now()), evidence)
    });
    cluster.checkers.report(violation);
}

/// For each key, the latest write that a majority has committed, and when it started.
fn latest_writes(history: &History) -> BTreeMap<&Bytes, (Moment, Committed)> {
    let recent =
        history.operations.iter().enumerate().skip(history.operations.len().saturating_sub(OPERATIONS));
    let plain = recent.filter_map(|(index, operation)| {
        Some((&operation.key, (operation.invoked, Committed::of(history, index)?)))
    });
    let registers = history.registers.iter().rev().take(REGISTERS).filter_map(|register| {
        let write = register.operations.iter().rev().find_map(|operation| match operation.result {
            RegisterResult::Done(version @ 1..)
                if matches!(operation.action, RegisterAction::Write { expects: Some(_), .. }) =>
            {
                Some((operation.started, Committed::Version(version)))
            }
            _ => None,
        })?;
        Some((&register.key, write))
    });
    plain.chain(registers).collect()
}

/// The names of replicas that lack the write, would answer a read together, and are a quorum.
fn quorum_without(cluster: &mut Cluster, key: &Bytes, write: &Committed) -> Option<Vec<String>> {
    let (slot, mut lacking) = (Slot::of_key(key), Vec::new());
    for index in 0..cluster.hosts.len() {
        let host = &mut cluster.hosts[index];
        let serves = |node: &&Node| node.is_serving() && node.slots().status(slot) == SlotStatus::Readable;
        let Some((id, view)) =
            host.node().filter(serves).and_then(|node| Some((node.id(), node.ring_view()?.clone())))
        else {
            continue;
        };
        // A disk that has a corrupt record refuses to read it.
        if !view.slot(slot).is_replica(id) || host.disk.is_rotten() {
            continue;
        }
        if !matches!(host.disk.look(slot, key), Some(Stored::Present(record)) if write.is_in(&record)) {
            lacking.push((index, id, view));
        }
    }
    lacking.iter().find_map(|(_, _, view)| {
        let group = lacking.iter().filter(|(_, _, other)| other.slot(slot).digest == view.slot(slot).digest);
        let is_majority =
            |set: &[NodeId]| 2 * group.clone().filter(|(_, id, _)| set.contains(id)).count() > set.len();
        view.slot(slot)
            .quorum_sets()
            .all(is_majority)
            .then(|| group.clone().map(|(index, ..)| host::name(*index)).collect())
    })
}
