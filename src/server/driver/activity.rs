//! Collects a node's report for `starling top`, and finds out what its slow requests wait for.

use std::collections::BTreeMap;

use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::activity::{Activity, ActivityRequest};
use starling_disk::Sample;
use starling_protocol::replication::env::Origin;
use starling_protocol::replication::wait::Wait;

use super::{Driver, DriverState};
use crate::activity::disk_usage;
use crate::process_status;

impl Driver {
    pub(crate) async fn activity(&self, request: ActivityRequest, shows_keys: bool) -> Activity {
        let (activity, sample) = {
            let Some(state) = self.lock_unless_poisoned() else { return Activity::default() };
            let syncs = state.sync_times();
            let activity = Activity {
                cpu_micros: process_status::cpu_micros().unwrap_or(0),
                syncs: syncs.count,
                sync_micros: syncs.total.as_micros() as u64,
                latest_sync_micros: syncs.latest.as_micros() as u64,
                round_trips: self.slowest_round_trips(&state),
                ..state.requests.report(shows_keys, self.clock.now().monotonic)
            };
            (activity, if request.samples_disk && shows_keys { state.sample_disk() } else { None })
        };
        match sample {
            Some(sample) => {
                async_std::task::spawn_blocking(move || disk_usage::add_to(activity, sample)).await
            }
            None => activity,
        }
    }
}

impl DriverState {
    /// `None` if the node owns no slots, or may be missing some of their records.
    fn sample_disk(&self) -> Option<Sample> {
        let view = self.node.ring_view().filter(|_| self.why_unready().is_none())?;
        let owned = Vec::from_iter(
            Slot::all().filter(|slot| view.ring().replicas_of(*slot).contains(&self.node.id())),
        );
        Some(self.disk.as_ref().filter(|_| !owned.is_empty())?.sample(owned))
    }

    /// Call this before each batch of inputs, which may end a wait.
    pub(super) fn explain_overdue_requests(&mut self, now: Moment) {
        if !self.requests.has_overdue(now) {
            return;
        }
        let mut waits = BTreeMap::new();
        waits.extend(self.waiting.requests().map(|id| (id, "a disk read".to_owned())));
        waits.extend(self.reply_budget.waiting().map(|id| (id, "other large replies".to_owned())));
        for (origin, wait) in self.node.waits() {
            if let Origin::Client { session, id } = origin {
                waits.insert((session, id), self.describe(wait));
            }
        }
        self.requests.explain(waits, now);
    }

    fn describe(&self, wait: Wait) -> String {
        let name =
            |node| if node == self.node.id() { "the local disk".to_owned() } else { self.name_of(node) };
        match wait {
            Wait::LocalDisk => name(self.node.id()),
            Wait::Replicas(nodes) if nodes.is_empty() => "replicas that refused".to_owned(),
            Wait::Replicas(nodes) => Vec::from_iter(nodes.into_iter().map(name)).join(", "),
            Wait::Contention => "other writes to the key".to_owned(),
        }
    }
}
