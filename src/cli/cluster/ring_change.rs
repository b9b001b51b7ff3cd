//! Reports the progress of a ring change, and what it is waiting for.

use futures_lite::future::block_on;
use starling_client::Client;
use starling_core::id::NodeId;
use starling_core::ring::entry::Name;
use starling_core::ring::version::RingStage;
use starling_core::wire::client::{Problem, RingAnswer, RingRequest};

use super::copying::CopyProgress;
use super::status::{ask_reachable, counter};
use crate::output::node_names::NodeNames;
use crate::requests::session::ask_problem;

/// Sends a request to the ring-change leader. If the leader is not known yet, any node is asked first.
pub(crate) fn ask(
    client: &Client,
    leader: &mut Option<Name>,
    request: &RingRequest,
) -> Result<RingAnswer, Problem> {
    let answer = block_on(client.ring(leader.as_ref(), request.clone())).map_err(ask_problem);
    let answer = answer.inspect_err(|_| *leader = None)?;
    let name_of = |node| {
        let members = client.members();
        members.into_iter().find(|member| member.entry.id == node).map(|member| member.entry.name)
    };
    let leads = answer.leader.and_then(name_of);
    if leads.is_none() || leads == *leader {
        return Ok(answer);
    }
    *leader = leads;
    block_on(client.ring(leader.as_ref(), request.clone())).map_err(ask_problem)
}

/// Describes the current stage of a change, and how much of it is left.
pub(crate) fn progress_text(client: &Client, answer: &RingAnswer) -> String {
    let statuses = ask_reachable(client);
    let sum = |name: &str| -> u64 {
        statuses.iter().filter_map(|(_, status)| counter(status.as_ref().ok()?, name)).sum()
    };
    match answer.ring.stage() {
        stage @ (RingStage::Preparing { .. } | RingStage::Joint { .. }) => {
            let copying = CopyProgress::of(&statuses);
            match (copying.text().filter(|_| !copying.is_complete()), stage) {
                (Some(text), _) => text,
                (None, RingStage::Joint { .. }) => {
                    format!("comparing: {} slots left", sum("slots_synchronising"))
                }
                (None, _) => "preparing: the new replicas are adopting the new ring".to_owned(),
            }
        }
        RingStage::Stable if !answer.ring.handing_over().is_empty() => {
            format!(
                "handing over: {} slots left to compare, {} records to send",
                sum("hint_slots_to_scan"),
                sum("hints")
            )
        }
        RingStage::Stable => "waiting for the change to begin".to_owned(),
    }
}

/// Describes the ring change in progress: its stage, which nodes join or leave, how much has been copied, and
/// what blocks the next step. Returns `None` if there is no change and no node is waiting to join.
pub(crate) fn change_text(client: &Client, copying: &CopyProgress) -> Option<String> {
    let RingAnswer { ring, waits_for, .. } = ask(client, &mut None, &RingRequest::QUESTION).ok()?;
    let names = NodeNames::of_members(&client.members());
    let list = |nodes: Vec<NodeId>, what: &str| {
        (!nodes.is_empty()).then(|| format!("{} {what}", names.all(&nodes).join(", ")))
    };
    let parts = [
        (*ring.stage() != RingStage::Stable).then(|| ring.stage().name().to_owned()),
        ring.replica_change().map(|change| format!("replicas from {} to {}", change.from, change.to)),
        list(ring.joining().collect(), "to join"),
        list(ring.leaving().collect(), "to leave"),
        list(ring.handing_over().to_vec(), "to hand over its records"),
        copying.text(),
        waits_for.map(|wait| format!("waiting: {}", wait.text(|node| names.of(node)))),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}
