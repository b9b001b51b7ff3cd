//! The cluster that a peer is invited into: its CA, its members, and the checks on an applicant.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_lite::future::block_on;
use starling_client::{Client, ConnectOptions, Incarnation, MemberView, Name, NodeId, Phase};
use starling_core::stagger::{NEXT_ADDRESS_AFTER, first_success};
use starling_core::wire::client::RingRequest;
use starling_node::peer::Peer;
use starling_server::machine;
use starling_transport::address::any_port_for;
use starling_transport::authority::development_directory;
use starling_transport::invitation::{Applicant, Grant};
use starling_transport::{
    Authority, ConnectError, Credentials, Endpoint, EndpointOptions, Identity, Protocol, Role,
};

use crate::args::connection::ConnectionArgs;
use crate::args::connector::Connector;
use crate::args::default_peer;
use crate::failure::Failure;

/// How many members a peer gets as its seeds. It learns of the others by gossip.
const SEED_MEMBERS_MAX: usize = 3;

/// One start of a node.
pub(super) type Run = (NodeId, Incarnation);

pub(super) struct Cluster {
    pub(super) name: String,
    pub(super) authority_directory: PathBuf,
    authority: Authority,
    pub(super) connector: Connector,
    pub(super) client: Client,
}

impl Cluster {
    /// Connects with a certificate from the CA itself, which proves that the cluster trusts that CA.
    pub(super) fn connect(
        authority: Option<PathBuf>,
        connection: ConnectionArgs,
    ) -> Result<Cluster, Failure> {
        let directory = authority.map_or_else(development_directory, Ok).map_err(Failure::failed)?;
        if !directory.join("ca.key").exists() {
            return Err(elsewhere(&format!("there is no CA key in {}", directory.display())));
        }
        let authority = Authority::load(&directory).map_err(Failure::failed)?;
        let issued = authority.issue_client("invite", Role::Admin).map_err(Failure::failed)?;
        let mut options = ConnectOptions::new(
            connection.or_defaults()?.seeds()?,
            issued.credentials().map_err(Failure::failed)?,
        );
        options.deadlines.request = Duration::from_secs(2);
        let name = ask_cluster_name(&options.seeds, &options.credentials, &directory)?;
        let connector = Connector::from(options);
        let client = connector.connect().map_err(Failure::failed)?;
        Ok(Cluster { name, authority_directory: directory, authority, connector, client })
    }

    pub(super) fn has_member(&self, name: &Name) -> bool {
        named(&self.client.members(), name.as_str()).next().is_some()
    }

    /// Whether a node with this name is reachable, and has started since `earlier_runs`.
    pub(super) fn has_new_run(&self, name: &str, earlier_runs: &[Run]) -> bool {
        let is_new = |member: &MemberView| member.reachable && !earlier_runs.contains(&run_of(member));
        block_on(self.client.topology()).is_ok_and(|topology| named(&topology.members, name).any(is_new))
    }

    /// Decides an applicant's name and grant, or why it is refused. `invited` is the name that the invitation is for.
    /// `earlier_runs` is set to the runs that are known under the granted name.
    pub(super) fn decide(
        &self,
        applicant: &Applicant,
        invited: Option<&Name>,
        earlier_runs: &mut Vec<Run>,
    ) -> Result<(String, Grant), String> {
        let wanted = &applicant.application;
        let topology = block_on(self.client.topology())
            .map_err(|error| format!("the cluster is not responding ({error}); try again"))?;
        if let Some(other) = wanted.cluster.as_ref().filter(|other| **other != self.name) {
            return Err(format!(
                "the invitation is for cluster {}, but the node is set up for {other:?}",
                self.name
            ));
        }
        if let Some((cluster, node)) = wanted.stored_ids {
            let ring = block_on(self.client.ring(None, RingRequest::QUESTION));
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
        *earlier_runs = Vec::from_iter(named(&topology.members, name.as_str()).map(run_of));
        let is_member = !earlier_runs.is_empty();
        if is_member && invited.is_none() {
            return Err(format!(
                "the name {name} is taken. To renew that member's certificate or rebuild its disk, use an \
                 invitation from `starling invite --name {name}`"
            ));
        }
        let is_seed = |member: &&MemberView| member.entry.name != name && member.entry.phase < Phase::RETIRED;
        let mut others = Vec::from_iter(topology.members.iter().filter(is_seed));
        others.sort_by_key(|member| !member.reachable);
        let grant = Grant {
            ca: self.authority.certificate_pem().to_owned(),
            certificate: applicant
                .certify(&self.authority, &self.name, name.as_str())
                .map_err(|error| error.to_string())?,
            seeds: others
                .iter()
                .take(SEED_MEMBERS_MAX)
                .flat_map(|member| member.entry.addresses.clone())
                .collect(),
            is_member,
            inviter: machine::name(),
        };
        Ok((name.into(), grant))
    }
}

/// The name of a node that has left the cluster is free again.
fn named<'a>(members: &'a [MemberView], name: &'a str) -> impl Iterator<Item = &'a MemberView> {
    members
        .iter()
        .filter(move |member| member.entry.name.as_str() == name && member.entry.phase < Phase::RETIRED)
}

fn run_of(member: &MemberView) -> Run {
    (member.entry.id, member.entry.incarnation)
}

/// Reads the cluster's name from the certificate of the first node that responds.
fn ask_cluster_name(
    seeds: &[SocketAddr],
    credentials: &Credentials,
    directory: &Path,
) -> Result<String, Failure> {
    let attempts = seeds.iter().map(|&address| async move {
        let endpoint = Endpoint::bind(any_port_for(address), credentials, EndpointOptions::dialling_only())
            .map_err(|error| ConnectError::BadAddress { address, problem: error.to_string() })?;
        match endpoint.connect(address, Protocol::Client).await?.identity() {
            Identity::Node { cluster, .. } => Ok(cluster.clone()),
            other => Err(ConnectError::NotANode { address, found: other.to_string() }),
        }
    });
    block_on(first_success(attempts, || async_io::Timer::after(NEXT_ADDRESS_AFTER))).map_err(|errors| {
        let problems = Vec::from_iter(errors.iter().map(ToString::to_string)).join("; ");
        match errors.iter().any(|error| matches!(error, ConnectError::TheirCertificate { .. })) {
            true => {
                elsewhere(&format!("the cluster does not use the CA in {} ({problems})", directory.display()))
            }
            false => Failure::Failed(format!("cannot reach the cluster: {problems}. Start this machine's peer, or name another with --connect")),
        }
    })
}

/// Says where to run this command instead.
fn elsewhere(problem: &str) -> Failure {
    let invited = default_peer::directory().and_then(|data| Peer::load(&data).ok()??.invited);
    let place = match invited {
        Some(invited) => format!("on {}, which invited this peer", invited.by),
        None => "after the first peer has started, on its machine and as its user".to_owned(),
    };
    Failure::Failed(format!(
        "{problem}. Only the key of the cluster's CA can invite: run `starling invite` {place}, or name the CA's \
         directory with --authority"
    ))
}
