//! Tests for hinted handoff and ring changes that need a full coordinator, or the harness's messages and
//! disk.

mod hint_holders;
mod hint_scan;
mod hints;
mod joint_quorums;
mod latency;
mod lost_slots;

use std::time::Duration;

use starling_core::id::{NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::wire::boot::LogProgress;
use starling_core::wire::peer::PeerMessage;

use super::harness::*;
use crate::output::Output;

/// A coordinator in a cluster of five that replicates the key along with [`B`] and [`C`].
fn coordinator() -> Harness {
    let replicates = |harness: &Harness| sorted(harness.view.slot(Slot::of_key(&key())).read_set().to_vec());
    let mut clusters = (4..).map(|id| Harness::with_members(&[OWN, B, C, NodeId(id), NodeId(id + 1)]));
    clusters.find(|harness| replicates(harness) == [OWN, B, C]).unwrap()
}

fn sorted(mut nodes: Vec<NodeId>) -> Vec<NodeId> {
    nodes.sort();
    nodes
}

/// The two members that are not replicas of the key, in preference order.
fn fallback_nodes(harness: &Harness) -> [NodeId; 2] {
    let list = harness.view.ring().preference(Slot::of_key(&key()));
    let others: Vec<NodeId> = list.iter().filter(|p| !p.replica).map(|p| p.node).collect();
    [others[0], others[1]]
}

/// An `AskHints` message: its recipient, request id and slots.
type HintPoll = (NodeId, RequestId, Vec<Slot>);

fn polls_in(out: &[Output]) -> Vec<HintPoll> {
    messages_in(out, |to, message| match message {
        PeerMessage::AskHints { request, slots } => Some((to, *request, slots.clone())),
        _ => None,
    })
}

fn no_hints((_, request, slots): &HintPoll) -> PeerMessage {
    PeerMessage::NoHints { request: *request, slots: slots.clone() }
}

impl Harness {
    /// A coordinator that has sent a hint, and the fallback node that it went to.
    pub(super) fn with_hinted_write() -> (Harness, NodeId) {
        let mut harness = coordinator();
        let [first, _] = fallback_nodes(&harness);
        harness.peers.unreachable = vec![C];
        harness.send_request(put("v1"));
        harness.run_disk();
        harness.sync_disk();
        (harness, first)
    }

    /// Advances time until the coordinator polls its hint holders again.
    pub(super) fn wait_for_polls(&mut self) -> Vec<HintPoll> {
        polls_in(&self.tick_hints(Duration::from_secs(11)))
    }
}

fn hinted_by(harness: &mut Harness, node: NodeId) -> Vec<Output> {
    let request = harness.last_request();
    harness.receive(node, PeerMessage::Hinted { request, progress: LogProgress::default() })
}
