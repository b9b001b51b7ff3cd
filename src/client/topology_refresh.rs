//! The client's background task: refreshes the topology and reconnects to nodes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Problem, Request, Topology};

use super::cluster::Cluster;
use super::cluster_view::ClusterView;
use super::operation::{self, Interpretation, Operation, Target};
use super::options::CommonOptions;
use super::outcome::AttemptOutcome;
use super::platform::Platform;

/// The minimum interval between refreshes, however many are requested.
const REFRESH_PAUSE: Duration = Duration::from_millis(100);

/// Refreshes the topology periodically and on each [`Cluster::request_refresh`], and redials disconnected
/// nodes. Exits when the client is closed or its last clone is dropped; both wake the task.
pub(super) async fn run(cluster: Weak<Cluster>, platform: Arc<dyn Platform>) {
    let Some(interval) = cluster.upgrade().map(|cluster| cluster.options.deadlines.refresh) else { return };
    let mut refresh_at = platform.now() + interval;
    loop {
        platform.sleep(REFRESH_PAUSE).await;
        let Some(strong) = cluster.upgrade().filter(|cluster| !cluster.is_closed()) else { return };
        let refresh_requested = strong.refresh_listener();
        let redial_at = strong.redial_and_close_unused();
        let now = platform.now();
        if strong.take_refresh_request() || now >= refresh_at {
            // On failure, keep the old view until the next refresh.
            let _ = refresh(&strong).await;
            refresh_at = platform.now() + interval;
            continue;
        }
        drop(strong);
        let next_due = platform.sleep_until(redial_at.map_or(refresh_at, |at| at.min(refresh_at)));
        futures_lite::future::or(refresh_requested, next_due).await;
    }
}

/// Fetches the topology from any known node, or from the seeds if none responds, and replaces the client's
/// view.
pub(super) async fn refresh(cluster: &Arc<Cluster>) -> Result<(), Problem> {
    let deadlines = &cluster.options.deadlines;
    let common = CommonOptions { deadline: deadlines.dial * 2, attempts: 4, ..CommonOptions::new(deadlines) };
    let asked = cluster.now();
    match operation::run(cluster, Target::Any, common, None, GetTopology::new(cluster)).await {
        Ok(success) => {
            let answered = cluster.now();
            replace_view(cluster, success.value, answered - success.latency, answered).await
        }
        Err(failure) if cluster.is_closed() => Err(failure.problem),
        Err(failure) => {
            let Some(found) = cluster.contact_any_node().await else { return Err(failure.problem) };
            let node = found.topology.node;
            replace_view(cluster, found.topology, asked.max(found.asked), found.answered).await?;
            cluster.add_link(node, found.link);
            Ok(())
        }
    }
}

async fn replace_view(
    cluster: &Arc<Cluster>,
    topology: Topology,
    asked: Moment,
    answered: Moment,
) -> Result<(), Problem> {
    let previous = cluster.view();
    cluster
        .replace_view(ClusterView::new(&*cluster.platform, topology, asked, answered, Some(&previous)).await)
}

/// Asks a node for its topology.
pub(super) struct GetTopology {
    patience: Duration,
}

impl GetTopology {
    pub(super) fn new(cluster: &Cluster) -> GetTopology {
        GetTopology { patience: cluster.options.deadlines.patience }
    }
}

impl Operation for GetTopology {
    type Output = Topology;

    fn request(&self, _attempt: u32) -> Request {
        Request::Topology
    }

    fn interpret(&mut self, answer: Answer) -> Interpretation<Topology> {
        match answer {
            Answer::Topology(topology) => Interpretation::Success(topology),
            Answer::Refused(problem) => Interpretation::Failure(AttemptOutcome::NotApplied, problem),
            _ => Interpretation::wrong_kind(),
        }
    }

    fn patience(&self) -> Duration {
        self.patience
    }
}
