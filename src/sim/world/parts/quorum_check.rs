//! Invariant 8, checked on the disks: no read quorum is missing a committed write.
//!
//! A client sees such a quorum only if it reads the right key from exactly those replicas, before repair closes
//! the gap. This check looks at every quorum that a read could get right now.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{Ending, History, RegisterAction, RegisterResult};
use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::{Dot, Record};
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_protocol::node::Node;
use starling_protocol::slots::table::SlotStatus;
use starling_storage::op::Stored;

use crate::host;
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
#[derive(Clone, Copy, Debug)]
enum Committed {
    Dot(Dot),
    /// A register's version, which is the round of the ballot that wrote it.
    Version(u64),
}

impl Committed {
    fn is_in(self, record: &Record) -> bool {
        match self {
            Committed::Dot(dot) => record.context().covers(dot),
            Committed::Version(version) => record.accepted().is_some_and(|ballot| ballot.round >= version),
        }
    }
}

impl QuorumCheck {
    pub(crate) fn run_if_due(&mut self, cluster: &mut Cluster, history: &History) {
        if cluster.now() >= self.next_at {
            self.next_at = cluster.now() + INTERVAL;
            for (key, (started, write)) in latest_writes(history) {
                let violation = quorum_without(cluster, key, write).map(|names| {
                    let evidence =
                        format!("the committed write {write:?} is missing on the read quorum {names:?}");
                    Violation::of_key(Invariant::RegularReads, key, (started, cluster.now()), evidence)
                });
                cluster.checkers.report(violation);
            }
        }
    }
}

/// For each key, the latest write that a majority has committed, and when it started.
fn latest_writes(history: &History) -> BTreeMap<&Bytes, (Moment, Committed)> {
    let recent = &history.operations[history.operations.len().saturating_sub(OPERATIONS)..];
    let plain = recent.iter().filter_map(|operation| {
        let Ending::Committed(Some(dot)) = operation.ending else { return None };
        let write = (operation.invoked, Committed::Dot(dot));
        history.is_at_majority(&operation.as_write(0)?).then_some((&operation.key, write))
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
fn quorum_without(cluster: &mut Cluster, key: &Bytes, write: Committed) -> Option<Vec<String>> {
    let (slot, observer) = (Slot::of_key(key), &cluster.checkers.observer);
    let is_collected = match write {
        Committed::Dot(dot) => observer.is_collected(key, dot),
        Committed::Version(_) => observer.has_had_gc_round(slot),
    };
    let mut lacking = Vec::new();
    for index in (0..cluster.hosts.len()).filter(|_| !is_collected) {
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
