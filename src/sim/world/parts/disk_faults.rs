//! Faults that destroy data: lost disks, corrupt logs, and corrupt or missing records.
//!
//! Random faults never destroy a write that the cluster has to keep. With three replicas, a second disk is
//! never lost before the first node has rebuilt. With more replicas, two disks may be lost at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::LostDisk;
use starling_core::causality::Record;
use starling_core::ring::slot::Slot;
use starling_storage::op::{DiskReply, MetaKey};

use crate::faults::FaultKind;
use crate::host::{self, CopyState, Host};
use crate::world::cluster::{Cluster, Event};

/// The probability that a node starts with a corrupt log, in runs with the `rot-log` fault.
const CORRUPT_LOGS_PER_MILLE: u32 = 300;

/// How many records are tried when looking for one that is safe to corrupt.
const CANDIDATES_MAX: usize = 8;

/// The faults that take effect when a host's disk is next opened.
#[derive(Default)]
pub(crate) struct DiskFaults {
    /// The hosts whose log is corrupt, and whose node may therefore refuse to start.
    corrupt_logs: BTreeSet<usize>,
    /// The record that each host's store will silently lose.
    losses: BTreeMap<usize, Loss>,
}

enum Loss {
    Random,
    Of(Bytes),
}

impl DiskFaults {
    /// Occasionally erases the disk before a start.
    pub(crate) fn maybe_lose_disk(&self, cluster: &mut Cluster, index: usize) {
        if cluster.in_safety_phase
            && cluster.swarm.lost_disk_per_mille > 0
            && (cluster.may_lose_disk(index) || self.may_lose_second_disk(cluster, index))
            && cluster.rng.chance(cluster.swarm.lost_disk_per_mille)
            && cluster.inject(FaultKind::LostDisk)
        {
            cluster.lose_disk(index);
        }
    }

    /// Whether a host can lose its disk while another is rebuilding, which requires at least four replicas
    /// and five nodes. A write acknowledged by a majority is then still on a third host, and the remaining
    /// nodes are still a majority, which is needed to recover both identities.
    ///
    /// A second loss is not allowed while any node runs from a stale copy or a corrupt disk, because the lost
    /// node might be the one that would have detected the problem.
    fn may_lose_second_disk(&self, cluster: &Cluster, index: usize) -> bool {
        let is_intact =
            |host: &Host| host.has_served && host.copied == CopyState::Original && !host.may_lack_a_record();
        cluster.hosts.len() >= 5
            && cluster.fewest_replicas() >= 4
            && cluster.hosts.others(index).filter(|host| host.needs_rebuild).count() == 1
            && cluster.hosts.others(index).all(is_intact)
            && self.corrupt_logs.iter().all(|host| *host == index)
    }

    /// Occasionally corrupts the log before a start.
    pub(crate) fn maybe_corrupt_log(&mut self, cluster: &mut Cluster, index: usize) {
        if cluster.in_safety_phase
            && cluster.swarm.kinds.contains(&FaultKind::RotLog)
            && cluster.may_lose_disk(index)
            && cluster.rng.chance(CORRUPT_LOGS_PER_MILLE)
            && cluster.inject(FaultKind::RotLog)
        {
            self.corrupt_log(cluster, index);
        }
    }

    /// Flips a bit in the middle of a stopped host's log. Returns whether the log is now corrupt.
    pub(crate) fn corrupt_log(&mut self, cluster: &mut Cluster, index: usize) -> bool {
        let host = &mut cluster.hosts[index];
        let is_corrupt = host.process.is_none() && host.disk.corrupt_log(&mut cluster.rng);
        if is_corrupt {
            self.corrupt_logs.insert(index);
            cluster.note(|| format!("the log of {} is corrupted", host::name(index)));
        }
        is_corrupt
    }

    /// Corrupts a random record in a host's store. Either a bit flips immediately, or the record silently
    /// disappears when the store is next opened.
    pub(crate) fn corrupt_random_record(&mut self, cluster: &mut Cluster, index: usize) {
        if cluster.rng.chance(500) {
            self.losses.insert(index, Loss::Random);
            cluster
                .note(|| format!("the store of {} will lose a record at the next start", host::name(index)));
        } else if let Some((slot, key)) = pick_record(cluster, index) {
            cluster.hosts[index].disk.corrupt(slot, &key);
            record_destroyed(cluster, index, slot, &key, "is corrupted");
        }
    }

    pub(crate) fn lose_at_next_start(&mut self, index: usize, key: Bytes) {
        self.losses.insert(index, Loss::Of(key));
    }

    /// Opens a host's disk, applies its pending faults, and returns its metadata.
    pub(crate) fn open_disk(
        &mut self,
        cluster: &mut Cluster,
        index: usize,
    ) -> Result<BTreeMap<MetaKey, Bytes>, String> {
        let mut meta = cluster.hosts[index].disk.open();
        if self.corrupt_logs.remove(&index)
            && let Err(error) = &meta
        {
            // The operator follows the error message, and treats the disk as lost.
            cluster.note(|| format!("{} refuses its directory: {error}", host::name(index)));
            cluster.lose_disk(index);
            meta = cluster.hosts[index].disk.open();
        }
        let meta = meta.map_err(|error| format!("cannot open its disk: {error}"))?;
        let lost = match self.losses.remove(&index).filter(|_| cluster.in_safety_phase) {
            None => None,
            Some(Loss::Random) => pick_record(cluster, index),
            Some(Loss::Of(key)) => {
                // Flush first. If the log still had an unflushed copy of the record, that copy would undo the
                // loss.
                let flushed = cluster.hosts[index].disk.catch_up();
                flushed.map_err(|error| format!("cannot flush its memtable: {error}"))?;
                Some((Slot::of_key(&key), key))
            }
        };
        if let Some((slot, key)) = lost {
            cluster.hosts[index].disk.lose(slot, &key);
            record_destroyed(cluster, index, slot, &key, "is lost");
        }
        Ok(meta)
    }
}

/// Flips a bit in a host's stored record of this key.
pub(crate) fn corrupt_record(cluster: &mut Cluster, index: usize, key: &Bytes) -> Result<(), String> {
    let (slot, disk) = (Slot::of_key(key), &mut cluster.hosts[index].disk);
    // Flush first. If the log still had an unflushed copy of the record, that copy would overwrite the
    // corruption.
    disk.catch_up()?;
    disk.corrupt(slot, key);
    if !disk.is_rotten() {
        return Err(format!("the disk of {} has no record of this key", host::name(index)));
    }
    record_destroyed(cluster, index, slot, key, "is corrupted");
    Ok(())
}

/// Corrupts a running host's record of the key, whether or not other replicas have the same record. The caller
/// must check that the host may lose data. Returns whether there was a record.
pub(crate) fn corrupt_any_record(cluster: &mut Cluster, index: usize, key: &Bytes) -> bool {
    let Some((context, _)) = cluster.checkers.observer.stored(index, key) else { return false };
    let records = Some(BTreeMap::from([(key.clone(), context.clone())]));
    let host = &cluster.hosts[index];
    if host.process.is_none() || host.disk.is_rotten() || corrupt_record(cluster, index, key).is_err() {
        return false;
    }
    cluster.hosts[index].has_lost_a_record = true;
    cluster.lost_disks.push(LostDisk { records, ..LostDisk::at(cluster.now(), index) });
    true
}

/// Reports a corrupt or missing record, and schedules a scrub that will find it.
fn record_destroyed(cluster: &mut Cluster, index: usize, slot: Slot, key: &Bytes, what: &str) {
    cluster.checkers.observer.record_corrupted(index, key);
    cluster.note(|| {
        let key = String::from_utf8_lossy(key);
        format!("the record of {key} (slot {slot}) on {} {what}", host::name(index))
    });
    let delay = cluster.random_millis((100, 10_000));
    cluster.queue.push_after(delay, Event::Scrub { host: index });
}

/// A random record on this host that is safe to corrupt: no disk is corrupt yet, and the record is durable on
/// all replicas. Hints do not count, because a slot is rebuilt only from replicas.
pub(crate) fn pick_record(cluster: &mut Cluster, index: usize) -> Option<(Slot, Bytes)> {
    let replicas = cluster.fewest_replicas();
    let Cluster { hosts, rng, .. } = cluster;
    if hosts.iter().any(Host::may_lack_a_record) {
        return None;
    }
    let others = hosts.len().min(replicas) - 1;
    let keys = hosts[index].disk.keys_in_store();
    for _ in 0..CANDIDATES_MAX {
        let (slot, key) = rng.pick(&keys)?;
        let records: Vec<Option<Record>> =
            hosts.iter_mut().map(|host| host.disk.holds_durably(key)).collect();
        let equal = records.iter().filter(|record| **record == records[index]).count() - 1;
        let replicas = hosts.newest_view().map(|view| hosts.indexes_of(view.slot(*slot).read_set()));
        if others > 0
            && records[index].is_some()
            && equal >= others
            && replicas.is_some_and(|replicas| replicas.iter().all(|host| records[*host] == records[index]))
        {
            return Some((*slot, key.clone()));
        }
    }
    None
}

/// Scrubs a host's disk, and returns its findings. Does nothing while the host is paused or down.
pub(crate) fn scrub(cluster: &mut Cluster, index: usize) -> Vec<DiskReply> {
    if cluster.hosts[index].process.is_none() || cluster.is_paused(index) {
        return Vec::new();
    }
    // The scrub needs the store to have caught up with the log. With few writes, that may never happen by
    // itself.
    let disk = &mut cluster.hosts[index].disk;
    disk.catch_up().and_then(|()| disk.scrub()).unwrap_or_else(|error| {
        cluster.report_malfunction(index, &format!("cannot read its disk: {error}"));
        Vec::new()
    })
}

/// Schedules another scrub, unless all corruption has been repaired.
pub(crate) fn repeat_scrub(cluster: &mut Cluster, index: usize) {
    if cluster.hosts[index].disk.is_rotten() {
        cluster.queue.push_after(Duration::from_secs(1), Event::Scrub { host: index });
    }
}
