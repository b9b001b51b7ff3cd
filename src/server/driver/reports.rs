//! Reports a node's status, readiness, settings and metrics.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use prometheus::proto::MetricFamily;
use starling_core::id::NodeId;
use starling_core::wire::client::{NodeSettings, Status};
use starling_core::wire::count::Count;
use starling_disk::{Disk, SyncTimes};

use super::disk_health::SLOW_SYNC;
use super::{Driver, DriverState};
use crate::{metrics, process_status};

/// Keeps the number of time series from growing with the square of the cluster's size.
const REPORTED_PEERS_MAX: usize = 8;

impl Driver {
    /// The Starling version of this node and of each peer that it has connected to.
    pub(crate) fn releases(&self) -> BTreeMap<NodeId, String> {
        let mut releases = self.peers.releases();
        releases.extend(self.hello().map(|hello| (hello.node, hello.version)));
        releases
    }

    /// The status of the node and its process.
    pub(crate) fn status(&self) -> Option<Status> {
        let state = self.lock_unless_poisoned()?;
        let mut status = state.node.status(self.clock.now());
        self.complete_status(&mut status, &state);
        Some(status)
    }

    /// Adds what the protocol does not know, and sorts the counts by name.
    pub(super) fn complete_status(&self, status: &mut Status, state: &DriverState) {
        if let Some(reason) = status.waiting_for.as_mut().filter(|_| status.cluster.is_none()) {
            *reason = self.peers.with_dial_problems(reason);
        }
        let now = self.clock.now().monotonic;
        status.down_seconds =
            state.down_since.iter().map(|(node, at)| (*node, now.since(*at).as_secs())).collect();
        let syncs = state.sync_times();
        let mut counts = vec![
            (
                Count::CertificateDaysLeft,
                u64::try_from(self.peers.endpoint().lifetime().days_left()).unwrap_or(0),
            ),
            (Count::DiskSlow, u64::from(syncs.latest >= SLOW_SYNC)),
            (Count::LogSyncLatestMicros, syncs.latest.as_micros() as u64),
            (Count::LogSyncMicros, syncs.total.as_micros() as u64),
            (Count::LogSyncs, syncs.count),
            (Count::PeerLinks, self.peers.links() as u64),
            (Count::Ready, u64::from(state.why_unready().is_none())),
        ];
        counts.extend(process_status::cpu_micros().map(|micros| (Count::CpuMicros, micros)));
        counts.extend(process_status::resident_bytes().map(|bytes| (Count::MemoryBytes, bytes)));
        if let Some(disk) = &state.disk {
            counts.extend([
                (Count::Keys, disk.sums().records()),
                (Count::LogPosition, disk.durable().0),
                (Count::UntrustedSlots, disk.untrusted_slots().len() as u64),
            ]);
            counts.extend(disk.counts());
            status.add_dirty(disk.untrusted_slots().iter().copied());
        }
        status.counts.extend(counts.into_iter().map(|(count, value)| (count.name().to_owned(), value)));
        status.counts.sort();
    }

    /// Why clients should prefer another node; `None` if this one is ready.
    pub(crate) fn why_unready(&self) -> Option<String> {
        let Some(state) = self.lock_unless_poisoned() else { return Some("the node has failed".to_owned()) };
        state.why_unready()
    }

    /// All metrics of the node.
    pub(crate) fn metrics(&self) -> Vec<MetricFamily> {
        let Some(status) = self.status() else { return Vec::new() };
        let mut families = metrics::of_status(&status, &self.settings(), self.peers.endpoint().lifetime());
        families.extend(self.lock().requests.metrics.collect());
        families.extend(metrics::of_round_trips(&self.slowest_round_trips(&self.lock())));
        families
    }

    /// Peers by name, each with its round trip in microseconds.
    pub(super) fn slowest_round_trips(&self, state: &DriverState) -> Vec<(String, u64)> {
        let mut peers = self.peers.round_trips();
        peers.sort_unstable_by_key(|(_, round_trip)| Reverse(*round_trip));
        peers
            .iter()
            .take(REPORTED_PEERS_MAX)
            .map(|(peer, time)| (state.name_of(*peer), time.as_micros() as u64))
            .collect()
    }

    /// The settings as reported to clients.
    pub(crate) fn settings(&self) -> NodeSettings {
        let mut settings = self.lock().settings.clone();
        // Peers follow a rotation of their CA by themselves.
        if self.access().is_some_and(|access| access.shared.list().is_some()) {
            settings.values.retain(|name, _| name != "ca" && name != "cert.issuer");
        }
        settings
    }
}

impl DriverState {
    pub(super) fn name_of(&self, node: NodeId) -> String {
        self.node.membership().name(node).map_or_else(|| node.to_string(), |name| name.to_string())
    }

    pub(super) fn sync_times(&self) -> SyncTimes {
        self.disk.as_ref().map(Disk::sync_times).unwrap_or_default()
    }

    pub(super) fn why_unready(&self) -> Option<String> {
        let is_verifying = self.disk.as_ref().is_some_and(|disk| !disk.is_verified());
        let members = self.node.ring_view().map_or(0, |view| view.ring().members().len());
        let sync = self.sync_times().latest;
        let is_slow = sync >= SLOW_SYNC && self.slow_disks.are_a_minority(members);
        self.node
            .why_unready()
            .or_else(|| is_verifying.then(|| "the node is verifying its store against its log".to_owned()))
            .or_else(|| is_slow.then(|| format!("the node's disk is too slow: a sync takes {sync:.1?}")))
    }
}
