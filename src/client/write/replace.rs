//! Replaces whatever a key holds: reads a context, and [sends](super::send) the write with it. Sets, deletes and map
//! edits work this way.
//!
//! All attempts then remove the same values. If each coordinator read the key instead, a late attempt could remove a
//! value that was written after the operation had taken effect (`delete_runs_once`).
//!
//! The client reads again only after a refusal, when no attempt can take effect. Concurrent writes may have filled the key with
//! siblings, or a node may have begun counting since the read (`delete_of_a_busy_counter`).

use std::sync::Arc;

use starling_core::causality::Refusal;
use starling_core::wire::client::{Code, Level, Mutation, Problem, ReadMode, Reason, Write};

use super::outcome::{FailedWrite, WriteResult};
use super::plan::Plan;
use super::send::send;
use crate::cluster::Cluster;
use crate::options::ReadOptions;
use crate::read::read;

/// If the plan already has a context, tries that one first. Refuses a register, which the caller can overwrite.
pub(crate) async fn replace(cluster: &Arc<Cluster>, mut plan: Plan) -> WriteResult {
    let until = cluster.now() + plan.options.deadline;
    plan.has_read = true;
    let mut must_read = plan.mutation.context().is_none();
    let needs_majority = match plan.mutation {
        Mutation::Delete { .. } => Some(Write::WHOLE_DELETE),
        _ => plan.is_keyed.then_some(Write::KEYED),
    };
    let explain =
        |failed: Box<FailedWrite>| needs_majority.into_iter().fold(failed, FailedWrite::needing_majority);
    loop {
        if must_read {
            read_context(cluster, &mut plan).await.map_err(FailedWrite::unsent).map_err(explain)?;
            plan.must_end_by(until, cluster);
        }
        match send(cluster, plan.clone()).await {
            Ok(mut success) => {
                // Next to a concurrent value, the node echoes the request's context, which the caller has not seen.
                success.value.context.take_if(|echo| Some(&*echo) == plan.mutation.context());
                return Ok(success);
            }
            Err(failed) if failed.refusal().is_some_and(needs_newer_context) && cluster.now() < until => {
                plan.must_end_by(until, cluster);
                must_read = true;
            }
            Err(failed) => return Err(explain(failed)),
        }
    }
}

fn needs_newer_context(refusal: &Problem) -> bool {
    refusal.code == Code::TooManySiblings || refusal.is(&Reason::KeyIsACounter)
}

async fn read_context(cluster: &Arc<Cluster>, plan: &mut Plan) -> Result<(), Problem> {
    // The read must not need more replicas than the write.
    let r = if plan.sloppy { Level::One } else { plan.w };
    let options =
        ReadOptions { r, atomic: None, coordinated: true, mode: ReadMode::Context, common: plan.options };
    let reading = read(cluster, plan.key.clone(), options).await.map_err(|error| error.problem().clone())?;
    // This node need not catch up with the context.
    plan.first_node = Some(reading.coordinator());
    match reading.context().token() {
        Some(token) => plan.mutation.set_context(token.clone()),
        // The node explains why a register accepts no map edit.
        None if plan.mutation.as_map_edit().is_some() => {}
        None => return Err(Problem::from(Refusal::Register)),
    }
    Ok(())
}
