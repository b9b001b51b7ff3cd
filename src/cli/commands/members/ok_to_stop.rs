//! `starling members ok-to-stop`: checks that the cluster can spare a node.

use std::net::ToSocketAddrs;
use std::time::Duration;

use futures_lite::future::block_on;
use starling_client::{Client, MemberView, NodeId, Topology};
use starling_core::ring::view::RingView;
use starling_core::ring::{SLOTS, Slot};
use starling_text::parse_wait;

use super::address::{parse_member, resolve};
use crate::args::connection::ConnectionArgs;
use crate::cluster::replicas::ReplicaStates;
use crate::cluster::status::connector;
use crate::cluster::wait::wait_for;
use crate::failure::{CommandResult, Failure};
use crate::output;
use crate::output::node_names::find_member;

/// Check that a node or a host can be stopped without losing a quorum
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Exits with code 0 if all other members respond at their advertised addresses, are ready, can reach each \
other and have caught up, and if the node has no invalid files that would keep it from starting again. \
Otherwise it exits with code 1. A node that is already down or isolated may always be \
stopped. For a host or several nodes, every key must also keep a majority of its replicas. The command \
stops nothing and takes no lock, so run one check at a time.

Examples:
  starling members ok-to-stop n2 --wait && ssh db2 systemctl restart starling@n2
  starling members ok-to-stop --host db2 --wait && ssh db2 reboot

  # In a Kubernetes preStop hook
  starling members ok-to-stop --wait 1h --stable 5s")]
pub(crate) struct OkToStopArgs {
    /// The nodes to stop together [default: the node whose certificate is given with --cert]
    #[arg(value_name = "NODE", value_parser = parse_member)]
    nodes: Vec<String>,
    /// Check all nodes that advertise this IP address, or an address of this host name
    #[arg(long, conflicts_with = "nodes")]
    host: Option<String>,
    /// Retry until the check passes, for up to TIME (10m if omitted)
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "10m", value_parser = parse_wait)]
    wait: Option<Duration>,
    /// Require the check to pass for TIME without interruption
    #[arg(long, value_name = "TIME", value_parser = parse_wait)]
    stable: Option<Duration>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl OkToStopArgs {
    pub(super) fn run(mut self) -> CommandResult {
        let connector = connector(&self.connection)?;
        let identity = connector.options.credentials.identity();
        if self.nodes.is_empty() && self.host.is_none() {
            if !identity.is_node() {
                let message = "specify the node, such as `starling members ok-to-stop n2`, or use --host";
                return Err(Failure::Usage(message.to_owned()));
            }
            self.nodes.push(identity.name().to_owned());
        }
        let node = self.host.clone().unwrap_or_else(|| self.nodes.join(", "));
        let (progress, mut reported) = (output::spinner(""), String::new());
        let report = |why: &str| {
            if progress.is_hidden() && why != reported {
                eprintln!("waiting: {why}");
            }
            why.clone_into(&mut reported);
            progress.set_message(crate::output::escape::controls(why).into_owned());
            true
        };
        let (timeout, stable) = (self.wait.unwrap_or_default(), self.stable.unwrap_or_default());
        let check = |client: &Client| self.check(client);
        let result = wait_for(&connector, timeout, stable, report, check);
        progress.finish_and_clear();
        result.map_err(|why| Failure::Failed(format!("do not stop {node}: {why}")))?;
        output::line(&format!("{node} can be stopped"));
        Ok(())
    }

    fn check(&self, client: &Client) -> Result<(), String> {
        let topology = block_on(client.topology()).map_err(|error| error.to_string())?;
        let members = self.members(&topology)?;
        let nodes = Vec::from_iter(members.iter().map(|member| member.entry.id));
        if topology.cluster.is_none() && !nodes.contains(&topology.node) {
            return Err("the queried node has not joined a cluster".to_owned());
        }
        if self.host.is_some() || nodes.len() > 1 {
            check_placement(&topology, &nodes)?;
        }
        ReplicaStates::ask(client, &topology).check_ok_to_stop(&nodes)
    }

    /// The members to stop. A mistyped name must not pass as a node that owns nothing.
    fn members<'a>(&self, topology: &'a Topology) -> Result<Vec<&'a MemberView>, String> {
        let Some(host) = &self.host else {
            let find = |node: &String| {
                find_member(topology.members.iter(), &resolve(&topology.members, node)?)
                    .ok_or_else(|| "the cluster has no node of that name or address".to_owned())
            };
            return self.nodes.iter().map(find).collect();
        };
        let resolved = (host.trim_matches(['[', ']']), 0).to_socket_addrs();
        let addresses = Vec::from_iter(
            resolved.map_err(|error| format!("cannot resolve it: {error}"))?.map(|address| address.ip()),
        );
        let is_on_host = |member: &&MemberView| {
            member.entry.addresses.iter().any(|address| addresses.contains(&address.ip()))
        };
        let members = Vec::from_iter(topology.members.iter().filter(is_on_host));
        if members.is_empty() {
            return Err("no node advertises that address; see `starling members`".to_owned());
        }
        Ok(members)
    }
}

/// Checks that every slot has a majority of its replicas on other nodes.
fn check_placement(topology: &Topology, nodes: &[NodeId]) -> Result<(), String> {
    let entries = topology.members.iter().map(|member| &member.entry);
    let Some(view) =
        topology.cluster.and_then(|cluster| RingView::build(cluster, topology.replicas, entries))
    else {
        return Ok(());
    };
    let loses_majority = |replicas: &&[NodeId]| {
        2 * replicas.iter().filter(|replica| nodes.contains(replica)).count() >= replicas.len()
    };
    match Slot::all().map(|slot| view.ring().replicas_of(slot)).filter(loses_majority).count() {
        0 => Ok(()),
        slots => {
            Err(format!("{} % of the keys would lose their quorum", (100 * slots).div_ceil(SLOTS.into())))
        }
    }
}
