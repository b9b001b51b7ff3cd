//! Running members that have no link to each other, and what that costs.

use starling_client::{Client, Health, NodeId, Stage, Status, Topology};
use starling_core::ring::view::RingView;

use super::status::{Answers, ask_nodes};
use crate::output::node_names::NodeNames;

/// More would make the report too long. A partition has many.
const NAMED_MAX: usize = 3;

/// Asks the members, and returns the [`describe`]d links.
pub(crate) fn missing_links(client: &Client, topology: &Topology) -> Option<String> {
    let running = topology.members.iter().filter(|member| {
        (member.reachable || member.health == Health::Alive) && member.entry.phase.stage == Stage::Active
    });
    describe(topology, &ask_nodes(client, running.map(|member| member.entry.name.clone()).collect()))
}

/// Names the missing links between members that answered, and the members whose loss would then cost a quorum.
pub(crate) fn describe(topology: &Topology, answers: &Answers) -> Option<String> {
    let view = RingView::build(
        topology.cluster?,
        topology.replicas,
        topology.members.iter().map(|member| &member.entry),
    )?;
    let is_member = |status: &&Status| view.members().any(|member| member == status.node);
    let statuses = Vec::from_iter(answers.iter().flat_map(|(_, answer)| answer).filter(is_member));
    let status = |node: &NodeId| statuses.iter().find(|status| status.node == *node);
    let misses =
        |one: &NodeId, other: &NodeId| status(one).is_none_or(|status| status.unreachable.contains(other));
    let is_linked = |one: &NodeId, other: &NodeId| !misses(one, other) && !misses(other, one);
    let pairs = statuses
        .iter()
        .enumerate()
        .flat_map(|(at, one)| statuses[at + 1..].iter().map(move |other| (one, other)));
    let missing = pairs.filter(|(one, other)| !is_linked(&one.node, &other.node));
    let missing =
        Vec::from_iter(missing.map(|(one, other)| format!("{} cannot reach {}", one.name, other.name)));
    missing.first()?;

    let is_needed = |lost: &NodeId| {
        view.representative_slots().map(|slot| view.ring().replicas_of(slot)).any(|replicas| {
            let left = || replicas.iter().filter(|replica| *replica != lost);
            !left().any(|from| left().filter(|to| is_linked(from, to)).count() > replicas.len() / 2)
        })
    };
    let needed =
        NodeNames::of_members(&topology.members).all(&Vec::from_iter(view.members().filter(is_needed)));
    let some = |all: &[String]| match all.len().checked_sub(NAMED_MAX + 1) {
        Some(more) => format!("{} and {} more", all[..NAMED_MAX].join(", "), more + 1),
        None => all.join(", "),
    };
    Some(match needed[..] {
        [] => format!("{}; the cluster still survives the loss of any one node", some(&missing)),
        _ => format!("{}, so the cluster does not survive the loss of {}", some(&missing), some(&needed)),
    })
}

#[cfg(test)]
mod tests {
    use starling_client::{ClusterId, Replicas, WallTime};

    use super::*;
    use crate::cluster::replicas::tests::{member, name, status};

    #[test]
    fn node_between_two_others_is_needed() {
        let topology = Topology {
            node: NodeId(1),
            cluster: Some(ClusterId(1)),
            replicas: Replicas::THREE,
            members: [1, 2, 3].map(member).into(),
            time: WallTime::default(),
            knows_time: true,
            version: 0,
        };
        let mut answers = Answers::from([1, 2, 3].map(|id| (name(id), Ok(status(id)))));
        assert_eq!(describe(&topology, &answers), None);
        answers[2].1.as_mut().unwrap().unreachable.push(NodeId(2));
        assert_eq!(
            describe(&topology, &answers).unwrap(),
            "n2 cannot reach n3, so the cluster does not survive the loss of n1"
        );
    }
}
