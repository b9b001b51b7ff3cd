//! The nodes that are outside the ring, and which failures the cluster survives without them.

use futures_lite::future::block_on;
use starling_client::{Client, Health, MemberView, Phase, Stage, Status, Topology};
use starling_core::wire::client::RingRequest;
use starling_core::wire::count::Count;
use starling_core::wire::ring::RingWait;

use super::links::missing_links;
use super::status::ask_nodes;
use crate::output::node_names::NodeNames;

/// A cluster in which no node is being admitted, or is about to be.
pub(crate) struct Settled {
    /// The ring-change leader's topology, with any new nodes that it has not heard of yet.
    pub(crate) topology: Topology,
    /// Whether the second node waits for a third.
    needs_third: bool,
}

/// Fails while new nodes are joining. Nodes that wait for an operator or for a third node do not count.
pub(crate) fn check_settled(client: &Client) -> Result<Settled, String> {
    let mut leader = None;
    // This only finds the leader. A node without a cluster knows none.
    let ring = block_on(starling_admin::ask_leader(client, &mut leader, &RingRequest::QUESTION));
    let of_leader = leader.as_ref().and_then(|leader| block_on(client.topology_of(leader)).ok());
    let mut topology =
        of_leader.map_or_else(|| block_on(client.topology()), Ok).map_err(|error| error.to_string())?;
    // The node that this client asked first may have heard of a new node before the leader.
    let mut unknown = client.members();
    unknown.retain(|member| topology.members.iter().all(|known| known.entry.id != member.entry.id));
    topology.members.extend(unknown);
    let newcomers = newcomers(&topology);
    if topology.cluster.is_none() || newcomers.is_empty() {
        return Ok(Settled { topology, needs_third: false });
    }
    let answers = ask_nodes(client, newcomers.iter().map(|member| member.entry.name.clone()).collect());
    // A node that does not answer probably joins automatically.
    let asks = |answer: &Result<Status, _>| {
        answer.as_ref().map_or(true, |status| status.count(Count::RingAwaitingAdmission) == Some(1))
    };
    let asking = answers.iter().filter(|(_, answer)| asks(answer)).count();
    if asking > usize::from(members(&topology).len() == 1)
        || answers.iter().any(|(_, answer)| answer.as_ref().is_ok_and(|status| status.slots_owned > 0))
    {
        let wait =
            ring.ok().and_then(|ring| ring.waits_for).filter(|wait| matches!(wait, RingWait::NoLink { .. }));
        let why = wait
            .map(|wait| format!("; {}", wait.text(|node| NodeNames::of_members(&topology.members).of(node))));
        return Err(format!("new nodes are joining: {}{}", names(&newcomers), why.unwrap_or_default()));
    }
    Ok(Settled { needs_third: asking == 1, topology })
}

impl Settled {
    /// Says which failures the cluster survives. An error also says what the operator should do about it.
    pub(crate) fn tolerance(&self, client: &Client) -> Result<String, String> {
        let (members, newcomers) = (members(&self.topology), names(&newcomers(&self.topology)));
        let (count, replicas) = (members.len(), members.len().min(self.topology.replicas.get()));
        let survives = match replicas.saturating_sub(1) / 2 {
            _ if count == 1 => {
                format!("only {} stores data, so the cluster does not survive its loss", names(&members))
            }
            0 => format!("all {count} nodes must be up, because each key has fewer than three replicas"),
            1 => format!("{count} nodes store the data, and the cluster survives the loss of any one"),
            spare => {
                format!("{count} nodes store the data, and the cluster survives the loss of any {spare}")
            }
        };
        let down = names(&Vec::from_iter(members.into_iter().filter(|member| !member.reachable)));
        let advice = match count {
            _ if let Some(links) = missing_links(client, &self.topology) => return Err(links),
            _ if !down.is_empty() => {
                return Err(format!("{count} nodes store the data, and these are down: {down}"));
            }
            _ if self.needs_third => format!("A third node is needed; {newcomers} stores nothing until then"),
            _ if !newcomers.is_empty() => {
                format!("Waiting for `starling members add` or for disk space: {newcomers}")
            }
            1 => "Surviving a failure needs three nodes".to_owned(),
            2 => "A third node is needed".to_owned(),
            _ if replicas < 3 => "See `starling members set --replicas`".to_owned(),
            _ => return Ok(survives),
        };
        Err(format!("{survives}. {advice}"))
    }
}

fn members(topology: &Topology) -> Vec<&MemberView> {
    Vec::from_iter(topology.members.iter().filter(|member| member.entry.phase.stage == Stage::Active))
}

/// The running nodes that have never been admitted.
fn newcomers(topology: &Topology) -> Vec<&MemberView> {
    let is_new = |phase: Phase| phase.stage == Stage::Learning && phase < Phase::RETIRED;
    let is_running = |member: &&MemberView| member.reachable || member.health == Health::Alive;
    Vec::from_iter(topology.members.iter().filter(is_running).filter(|member| is_new(member.entry.phase)))
}

fn names(members: &[&MemberView]) -> String {
    Vec::from_iter(members.iter().map(|member| member.entry.name.as_str())).join(", ")
}
