//! Reports the progress of a ring change, and what it is waiting for.

use futures_lite::future::block_on;
use starling_admin::ask_leader;
use starling_client::Client;
use starling_core::id::NodeId;
use starling_core::ring::version::RingStage;
use starling_core::wire::client::{RingAnswer, RingRequest};
use starling_core::wire::count::Count;
use starling_core::wire::ring::RingWait;

use super::copying::CopyProgress;
use super::status::{Answers, space_wait_note, total};
use crate::output::node_names::NodeNames;

/// Describes the current stage of a change, and how much of it is left.
pub(crate) fn progress_text(statuses: &Answers, answer: &RingAnswer) -> String {
    let sum = |count| total(statuses, count);
    match answer.ring.stage() {
        stage @ (RingStage::Preparing { .. } | RingStage::Joint { .. }) => {
            let copying = CopyProgress::of(statuses);
            match (copying.text().filter(|_| !copying.is_complete()), stage) {
                (Some(text), _) => text,
                (None, RingStage::Joint { .. }) => {
                    format!("comparing: {} slots left", sum(Count::SlotsSynchronising))
                }
                (None, _) => "preparing: the new replicas are adopting the new ring".to_owned(),
            }
        }
        RingStage::Stable if !answer.ring.handing_over().is_empty() => {
            format!(
                "handing over: {} slots left to compare, {} records to send",
                sum(Count::HintSlotsToScan),
                sum(Count::Hints)
            )
        }
        RingStage::Stable => "waiting for the change to begin".to_owned(),
    }
}

/// Explains what a ring change or a new node is waiting for. The leader does not know when a node has paused
/// for disk space, so that reason comes from the nodes' statuses.
pub(crate) fn wait_text(client: &Client, statuses: &Answers, wait: Option<&RingWait>) -> Option<String> {
    let short = statuses
        .iter()
        .filter_map(|(name, status)| Some(format!("{name} {}", space_wait_note(status.as_ref().ok()?)?)));
    let mut reasons = Vec::from_iter(short);
    let names = NodeNames::of_members(&client.members());
    match wait {
        Some(RingWait::Copying(_)) if CopyProgress::of(statuses).is_paused => {}
        wait => reasons.extend(wait.map(|wait| wait.text(|node| names.of(node)))),
    }
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

/// Describes the ring change in progress: its stage, which nodes join or leave, how much has been copied, and
/// what blocks the next step. Returns `None` if there is no change and no node is waiting to join.
pub(crate) fn change_text(client: &Client, statuses: &Answers) -> Option<String> {
    let RingAnswer { ring, waits_for, .. } =
        block_on(ask_leader(client, &mut None, &RingRequest::QUESTION)).ok()?;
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
        CopyProgress::of(statuses).text(),
        wait_text(client, statuses, waits_for.as_ref()).map(|reason| format!("waiting: {reason}")),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}
