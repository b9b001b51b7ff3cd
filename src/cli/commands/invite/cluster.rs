//! The cluster that a peer or client is invited into, and the checks on an applicant.

use std::net::SocketAddr;

use futures_lite::future::block_on;
use starling_client::{Incarnation, MemberView, Name, NodeId, Phase, Topology};
use starling_core::access::{Grant, Kind, Rights};
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_core::wire::client::RingRequest;
use starling_node::peer::last_start;
use starling_transport::address::{NODE_PORT, complete};
use starling_transport::invitation::{Applicant, Application, Welcome};

use super::Host;
use crate::args::connection::ConnectionArgs;
use crate::args::connector::member_addresses;
use crate::cluster::access::Access;
use crate::commands::access::NEW_CREDENTIALS;
use crate::failure::Failure;

/// One start of a node.
pub(super) type Run = (NodeId, Incarnation);

/// Whom an invitation is for.
pub(super) enum Invitee {
    Peer(Option<Name>),
    Client(Name, Rights),
}

pub(super) struct Cluster {
    pub(super) access: Access,
    /// The addresses of this machine's peer.
    pub(super) own_addresses: Vec<SocketAddr>,
    name: String,
    invitee: Invitee,
    /// That peer's port at the hosts that `--advertise` names, since the newcomer may reach no other address. Then the
    /// host names that the peer advertises, of which gossip has only the current addresses.
    given: Vec<String>,
}

impl Cluster {
    /// Connects with the key of this machine's peer. A lone node that has no access list gets one.
    pub(super) fn connect(
        connection: &ConnectionArgs,
        invitee: Invitee,
        hosts: &[Host],
    ) -> Result<Cluster, Failure> {
        let mut access = Access::connect(connection)?;
        let is_lone =
            access.client.members().iter().filter(|member| member.entry.phase < Phase::RETIRED).count() == 1;
        if is_lone
            && matches!(
                block_on(access.operator(None).ask(AccessRequest::Show)),
                Ok(AccessAnswer::Convertible { .. })
            )
        {
            access = access.enable()?;
            eprintln!("The node now has an access list, so its {NEW_CREDENTIALS}.\n");
        }
        let (list, members) = (access.list()?, access.client.members());
        let own = access
            .own_peer()
            .and_then(|own| Some(named(&members, own.as_str()).next()?.entry.addresses.clone()));
        let own_addresses =
            own.ok_or_else(|| Failure::failed("only a peer can invite: run this on a peer's machine, with --cluster if the peer is not in the default cluster"))?;
        if let Invitee::Client(name, _) = &invitee
            && list.valid().values().any(|grant| grant.name == name.as_str())
        {
            return Err(Failure::Failed(format!(
                "the name {name} is taken: choose another, or run `starling access revoke {name}`"
            )));
        }
        let port = own_addresses.first().map_or(NODE_PORT, SocketAddr::port);
        let mut given = Vec::from_iter(hosts.iter().map(|host| complete(&host.text, port)));
        let advertised = access.connector.peer_directory().and_then(|data| last_start(&data).ok()?.advertise);
        for text in advertised.into_iter().flatten() {
            // Port 0 stands for the port that the system has picked.
            let name = complete(text.strip_suffix(":0").unwrap_or(&text), port);
            if name.parse::<SocketAddr>().is_err() && !given.contains(&name) {
                given.push(name);
            }
        }
        Ok(Cluster { access, own_addresses, name: list.cluster, invitee, given })
    }

    pub(super) fn has_member(&self, name: &Name) -> bool {
        named(&self.access.client.members(), name.as_str()).next().is_some()
    }

    /// Whether a node with this name is reachable, and has started since `earlier_runs`.
    pub(super) fn has_new_run(&self, name: &str, earlier_runs: &[Run]) -> bool {
        let is_new = |member: &MemberView| member.reachable && !earlier_runs.contains(&run_of(member));
        block_on(self.access.client.topology())
            .is_ok_and(|topology| named(&topology.members, name).any(is_new))
    }

    /// Has an applicant's key listed, or says why it is refused. `earlier_runs` is set to the runs that are known under its
    /// name.
    pub(super) fn decide(
        &self,
        applicant: &Applicant,
        earlier_runs: &mut Vec<Run>,
    ) -> Result<Welcome, String> {
        let text = |failure| if let Failure::Failed(text) = failure { text } else { String::new() };
        let mut topology = block_on(self.access.client.topology())
            .map_err(|error| format!("the cluster is not responding ({error}); try again"))?;
        let (name, kind) = match (&self.invitee, applicant.application.is_client) {
            (Invitee::Client(..), false) => {
                return Err("the invitation is for a client: use `starling login`".to_owned());
            }
            (Invitee::Peer(_), true) => {
                return Err("the invitation is for a peer: use `starling node`".to_owned());
            }
            (Invitee::Client(name, rights), true) => (name.clone(), Kind::Client(rights.clone())),
            (Invitee::Peer(invited), false) => {
                let name = self.name_peer(&applicant.application, invited.as_ref(), &topology)?;
                let list = self.access.list().map_err(text)?;
                let is_replaced =
                    |grant: &&Grant| invited.is_some() && grant.name == name.as_str() && grant.is_peer();
                let replaces = list.valid().into_values().filter(is_replaced).map(|grant| grant.id);
                (name.clone(), Kind::Peer { replaces: replaces.filter(|id| *id != applicant.key).collect() })
            }
        };
        *earlier_runs = Vec::from_iter(named(&topology.members, name.as_str()).map(run_of));
        let grant = Grant::new(applicant.key, name.as_str(), kind);
        let list = self.access.list_after(AccessRequest::Grant(grant.clone())).map_err(text)?;
        let ca =
            list.ca().ok_or("the cluster has no CA yet: run `starling access enable`")?.certificate.clone();
        topology.members.retain(|member| member.entry.name != name);
        topology.members.sort_by_key(|member| !member.reachable);
        let (seeds, given) = (member_addresses(&topology.members), self.given.clone());
        Ok(Welcome { ca, grant, peers: list.peers_only(), seeds, given, is_member: !earlier_runs.is_empty() })
    }

    /// `invited` is the name that the invitation is for.
    fn name_peer(
        &self,
        wanted: &Application,
        invited: Option<&Name>,
        topology: &Topology,
    ) -> Result<Name, String> {
        if let Some(other) = wanted.cluster.as_ref().filter(|other| **other != self.name) {
            return Err(format!(
                "the invitation is for cluster {}, but the node is set up for {other:?}",
                self.name
            ));
        }
        if let Some((cluster, node)) = wanted.stored_ids {
            let ring = block_on(self.access.client.ring(None, RingRequest::QUESTION));
            let advice = "give it an empty directory with --data";
            if Some(cluster) != topology.cluster {
                return Err(format!(
                    "the node's data belongs to another cluster, and clusters never merge; {advice}"
                ));
            } else if ring.is_ok_and(|answer| answer.ring.is_retired(node)) {
                return Err(format!(
                    "the node's data belongs to a member that has left the cluster; {advice}"
                ));
            }
        }
        let name = match (wanted.name.as_ref().map(Name::new).transpose()?, invited) {
            (Some(own), Some(invited)) if own != *invited => {
                return Err(format!("the invitation is for {invited}, but the node's name is {own}"));
            }
            (own, invited) => own.or(invited.cloned()).map_or_else(|| Name::new(&wanted.default_name), Ok)?,
        };
        if invited.is_none() && named(&topology.members, name.as_str()).next().is_some() {
            return Err(format!(
                "the name {name} is taken. To replace that member's key or rebuild its disk, use an invitation from \
                 `starling invite --name {name}`"
            ));
        }
        Ok(name)
    }
}

/// The name of a node that has left the cluster is free again.
fn named<'a>(members: &'a [MemberView], name: &str) -> impl Iterator<Item = &'a MemberView> {
    members
        .iter()
        .filter(move |member| member.entry.name.as_str() == name && member.entry.phase < Phase::RETIRED)
}

fn run_of(member: &MemberView) -> Run {
    (member.entry.id, member.entry.incarnation)
}
