//! Sends one write, and returns one outcome.
//!
//! A write runs as an *operation*, whose [attempts](super::attempts) all carry the same id, so that the replicas can
//! deduplicate them. The id includes its start in node time. A node refuses it as expired if the client's estimate of
//! that time is wrong, or if a register changes so often that its replicas cannot tell a new write from a late
//! duplicate. If no attempt can take effect, the write then starts over as a new operation.

use std::sync::Arc;
use std::time::Duration;

use futures_lite::future;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Mutation, Write};

use super::attempts;
use super::outcome::WriteResult;
use super::plan::Plan;
use super::response::Response;
use crate::cluster::Cluster;
use crate::operation::outcome::Failure;
use crate::operation::topology_refresh::resynchronise;

/// The delay before a write starts over.
const RESTART_AFTER: Duration = Duration::from_millis(50);

/// After this many restarts, the client adopts the time of the node that keeps finding the write too old.
const RESTARTS_MAX: u32 = 20;

pub(crate) fn send(cluster: &Arc<Cluster>, plan: Plan) -> impl Future<Output = WriteResult> {
    send_for(cluster, plan)
}

/// Like [`send`], for a request with another kind of response.
pub(crate) async fn send_for<T: Response>(cluster: &Arc<Cluster>, mut plan: Plan) -> WriteResult<T> {
    let until = cluster.now() + plan.options.deadline;
    // The node whose time the client has just adopted for this write.
    let mut synchronised_with = None;
    let mut restarts = 0;
    loop {
        let failed = match attempts::run(cluster, write_of(&plan, cluster), &plan, synchronised_with).await {
            Err(failed)
                if failed.found.is_none() && failed.failure.problem.code == Code::OperationExpired =>
            {
                failed
            }
            Err(failed) if plan.mutation.is_conditional() => {
                return Err(failed.needing_majority(Write::CONDITIONAL));
            }
            Err(failed) if plan.is_keyed => return Err(failed.needing_majority(Write::KEYED)),
            result => return result,
        };
        let Failure { time_refused_by, too_old_for, .. } = failed.failure;
        // An idempotency key cannot be replaced by a new id.
        if failed.refusal().is_none() || plan.is_keyed && time_refused_by.is_none() {
            cluster.request_refresh();
            return Err(failed);
        }
        if time_refused_by.is_none() || synchronised_with.is_some() {
            cluster.request_refresh();
            cluster.platform.sleep(RESTART_AFTER).await;
        }
        plan.repeats = plan.repeats.filter(|_| time_refused_by.is_some());
        restarts += 1;
        // A node that does not know the time corrects no estimate, yet may find every new operation too old.
        synchronised_with = match time_refused_by.or(too_old_for.filter(|_| restarts % RESTARTS_MAX == 0)) {
            Some(node) => Box::pin(adopt_time(cluster, node, until)).await.then_some(node),
            None => None,
        };
        if cluster.now() >= until || plan.computed_at.is_some_and(|time| !time.agrees_with(cluster.time())) {
            return Err(failed);
        }
        plan.must_end_by(until, cluster);
    }
}

/// The first attempt of an operation that starts now, or of the one that the plan repeats.
fn write_of(plan: &Plan, cluster: &Cluster) -> Write {
    let now = cluster.time().at(cluster.now());
    let operation = plan.repeats.unwrap_or_else(|| match plan.mutation {
        Mutation::Step(_) => cluster.next_transaction_operation(now),
        _ => cluster.next_operation(plan.mutation.is_atomic(), now),
    });
    Write {
        key: plan.key.clone(),
        mutation: plan.mutation.clone().expiring(plan.expiry.map(|expiry| expiry.time(now))),
        operation,
        is_keyed: plan.is_keyed,
        has_read: plan.has_read,
        attempt: 1 + u32::from(plan.repeats.is_some()),
        w: plan.w,
        sloppy: plan.sloppy,
        sent: None,
    }
}

/// Replaces the client's estimate of node time with this node's. Returns whether it has responded by `until`.
async fn adopt_time(cluster: &Arc<Cluster>, node: NodeId, until: Moment) -> bool {
    let timeout = async {
        cluster.platform.sleep_until(until).await;
        false
    };
    future::or(resynchronise(cluster, node), timeout).await
}
