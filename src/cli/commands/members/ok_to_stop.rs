//! `starling members ok-to-stop`: checks that the cluster can spare a node.

use std::time::Duration;

use futures_lite::future::block_on;
use starling_client::{Client, Name};
use starling_text::parse_wait;

use crate::args::connection::{ConnectionArgs, parse_name};
use crate::cluster::replicas::ReplicaStates;
use crate::cluster::status::connector;
use crate::cluster::wait::wait_for;
use crate::failure::{CommandResult, Failure};
use crate::output;
use crate::output::node_names::find_member;

/// Check that a node can be stopped without losing a quorum
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Exits with code 0 if all other members respond at their advertised addresses, are ready, can reach each \
other and have caught up, and with code 1 otherwise. A node that is already down or isolated may always be \
stopped. The command does not stop the node and takes no lock, so run it for one node at a time.

Examples:
  starling members ok-to-stop n2 --wait && ssh db2 systemctl restart starling

  # In a Kubernetes preStop hook
  starling members ok-to-stop --wait 1h --stable 5s")]
pub(crate) struct OkToStopArgs {
    /// The node to stop [default: the node whose certificate is given with --cert]
    #[arg(value_parser = parse_name)]
    node: Option<Name>,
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
    pub(super) fn run(self) -> CommandResult {
        let connector = connector(&self.connection)?;
        let identity = connector.options.credentials.identity();
        let node = match self.node {
            Some(node) => node,
            None if identity.is_node() => Name::new(identity.name()).map_err(Failure::Usage)?,
            None => {
                return Err(Failure::Usage(
                    "specify the node, such as `starling members ok-to-stop n2`".to_owned(),
                ));
            }
        };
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
        let result = wait_for(&connector, timeout, stable, report, |client| check(client, &node));
        progress.finish_and_clear();
        result.map_err(|why| Failure::Failed(format!("do not stop {node}: {why}")))?;
        output::line(&format!("{node} can be stopped"));
        Ok(())
    }
}

fn check(client: &Client, node: &Name) -> Result<(), String> {
    let topology = block_on(client.topology()).map_err(|error| error.to_string())?;
    // A mistyped name must not pass as a node that owns nothing.
    let member = find_member(topology.members.iter(), node).ok_or("the cluster has no node of that name")?;
    if topology.cluster.is_none() && topology.node != member.entry.id {
        return Err("the queried node has not joined a cluster".to_owned());
    }
    ReplicaStates::ask(client, &topology).check_ok_to_stop(&member.entry.name)
}
