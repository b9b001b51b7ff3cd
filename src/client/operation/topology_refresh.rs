//! The client's background task: refreshes the topology and reconnects to nodes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::NodeId;
use starling_core::wire::client::{Problem, Topology};

use crate::cluster::Cluster;
use crate::cluster::node_time::{NodeTime, Trust};
use crate::cluster::view::{ClusterView, has_ring};
use crate::lock::lock;
use crate::operation::query::TOPOLOGY;
use crate::operation::{self, Policy, Success, Target};
use crate::options::CommonOptions;
use crate::platform::Platform;

/// The minimum interval between refreshes, however many are requested.
const REFRESH_PAUSE: Duration = Duration::from_millis(100);

/// Refreshes the topology periodically and on each [`Cluster::request_refresh`], and redials disconnected
/// nodes. Exits when the client is closed or its last clone is dropped; both wake the task.
pub(crate) async fn run(cluster: Weak<Cluster>, platform: Arc<dyn Platform>) {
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
            let _ = find_ring(&strong).await;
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
pub(crate) async fn refresh(cluster: &Arc<Cluster>) -> Result<(), Problem> {
    let deadlines = &cluster.options.deadlines;
    let common = CommonOptions { deadline: deadlines.dial * 2, attempts: 4, ..CommonOptions::new(deadlines) };
    let dissenter = lock(&cluster.time).dissenter;
    let policy = Policy { avoided: dissenter.as_slice(), ..cluster.policy(Target::Any, common) };
    match operation::run(cluster, policy, TOPOLOGY).await {
        Ok(success) => adopt_response(cluster, success, false).await,
        Err(failure) if cluster.is_closed() => Err(failure.problem),
        Err(failure) => adopt_seed(cluster, |_| true).await.unwrap_or(Err(failure.problem)),
    }
}

/// Asks the seeds again while the known nodes have no ring. A new node that cannot reach its own seeds would
/// otherwise hold on to the client for ever.
async fn find_ring(cluster: &Arc<Cluster>) -> Result<(), Problem> {
    let has_choice = cluster.options.seeds.len() > 1 && cluster.options.via.is_none();
    if !has_choice || has_ring(cluster.view().topology()) {
        return Ok(());
    }
    adopt_seed(cluster, has_ring).await.unwrap_or(Ok(()))
}

/// Adopts the topology of the first seed that responds; `None` if none does, or if its topology is not wanted.
async fn adopt_seed(cluster: &Arc<Cluster>, is_wanted: fn(&Topology) -> bool) -> Option<Result<(), Problem>> {
    let credentials_version = cluster.credentials_version();
    let found = cluster.contact_any_node().await.filter(|found| is_wanted(&found.topology))?;
    let node = found.topology.node;
    let adopted = adopt(cluster, found.topology, found.time, false).await;
    Some(adopted.map(|()| cluster.add_link(node, found.link, credentials_version)))
}

/// Adopts the time of a node that has refused a write because of its timestamp. Returns whether the node
/// responded.
pub(crate) async fn resynchronise(cluster: &Arc<Cluster>, node: NodeId) -> bool {
    let deadlines = &cluster.options.deadlines;
    let once = CommonOptions { deadline: deadlines.patience, attempts: 1, ..CommonOptions::new(deadlines) };
    match operation::run(cluster, cluster.policy(Target::Node(node), once), TOPOLOGY).await {
        Ok(success) => adopt_response(cluster, success, true).await.is_ok(),
        Err(_) => false,
    }
}

async fn adopt_response(
    cluster: &Cluster,
    success: Success<Topology>,
    is_authority: bool,
) -> Result<(), Problem> {
    let answered = cluster.now();
    // A node that was paused read its clock just before it responded, and not halfway through.
    let asked = answered - success.latency.min(CLOCK_SKEW_MAX);
    let time = NodeTime::new(success.value.time, asked, answered, cluster.platform.asleep());
    adopt(cluster, success.value, time, is_authority).await
}

async fn adopt(
    cluster: &Cluster,
    topology: Topology,
    time: NodeTime,
    is_authority: bool,
) -> Result<(), Problem> {
    let (node, is_alone) = (topology.node, topology.members.len() == 1 && topology.cluster.is_some());
    let trust = match topology.knows_time {
        _ if is_authority || is_alone => Trust::Authority,
        true => Trust::Claimed,
        false => Trust::OwnClock,
    };
    cluster.replace_view(ClusterView::new(&*cluster.platform, topology, Some(&cluster.view())).await)?;
    if lock(&cluster.time).report(node, time, trust) {
        cluster.request_refresh();
    }
    Ok(())
}
