//! What a node reports about itself: its status, readiness, settings and metrics.

use prometheus::proto::MetricFamily;
use starling_core::wire::client::{NodeRelease, NodeSettings, ReleaseInfo, Releases, Status};

use super::Driver;
use crate::{metrics, process_status, program_version};

impl Driver {
    /// The Starling version of this node and of each peer that it has connected to.
    pub(crate) fn releases(&self) -> Releases {
        let own = ReleaseInfo { version: program_version().to_owned() };
        let own = self.hello().map(|hello| (hello.node, own));
        let all = own.into_iter().chain(self.peers.releases());
        Releases { nodes: all.map(|(node, release_info)| NodeRelease { node, release_info }).collect() }
    }

    /// The status of the node and its process.
    pub(crate) fn status(&self) -> Option<Status> {
        let state = self.lock_unless_poisoned()?;
        let mut status = state.node.status(self.clock.now());
        process_status::add_to(&mut status, &state.node, state.disk.as_ref(), &self.peers);
        Some(status)
    }

    /// Why clients should prefer another node; `None` if this one is ready.
    pub(crate) fn why_unready(&self) -> Option<String> {
        let Some(state) = self.lock_unless_poisoned() else { return Some("the node has failed".to_owned()) };
        process_status::why_unready(&state.node, state.disk.as_ref())
    }

    /// All metrics of the node.
    pub(crate) fn metrics(&self) -> Vec<MetricFamily> {
        let Some(status) = self.status() else { return Vec::new() };
        let mut families = metrics::of_status(&status, &self.settings(), self.peers.endpoint().lifetime());
        families.extend(self.lock().requests.collect());
        families
    }

    /// The settings as reported to clients.
    pub(crate) fn settings(&self) -> NodeSettings {
        self.lock().settings.clone()
    }
}
