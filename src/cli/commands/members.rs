//! `starling members`: shows one node's view of the membership, and changes the membership.

mod address;
mod change;
pub(crate) mod matrix;
mod ok_to_stop;
mod preview;
mod progress;

use std::collections::BTreeMap;

use futures_lite::future::block_on;
use serde::Serialize;
use starling_client::Client;
use starling_core::id::NodeId;
use starling_core::ring::entry::Stage;
use starling_core::wire::client::{Health, MemberView, Topology};
use starling_scenario::snapshot::health_name;
use starling_text::to_line;

use crate::args::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::output::node_names::natural_order;
use crate::output::{self, Columns, coloured};
use crate::requests::session::Session;

/// Show or change the members of the cluster
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
`stage` is active for members of the ring, and learning for nodes that are waiting to be admitted. \
`health` is the member's state according to gossip. `reachable` says whether the queried node can reach \
the member right now; this is what request routing uses. `version` is the Starling version that the member \
runs, if the queried node knows it.

With --matrix, each row is one node's view of the others. `unreachable` means alive, but not reachable \
from that node. `suspect` becomes down unless the member is heard from soon. A row of ? is a node that did \
not reply.

The subcommands accept a node's address in place of its name, and a name without its random suffix if that is unique: \
laptop for laptop-k3f9a.

Examples:
  starling members --lab ./lab

  # The view from n4, for example during a partition
  starling members --via n4 --lab ./lab

  # The view from every node
  starling members --matrix --lab ./lab

  # How much data would move if n2 left
  starling members leave n2 --dry-run"
)]
pub(crate) struct MembersArgs {
    #[command(subcommand)]
    command: Option<MembersCommand>,
    /// Print one JSON object per member
    #[arg(long)]
    json: bool,
    /// Show every node's view of the other members, one row per node
    #[arg(long, conflicts_with = "via")]
    matrix: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, clap::Subcommand)]
enum MembersCommand {
    #[command(flatten)]
    Change(change::Change),
    OkToStop(ok_to_stop::OkToStopArgs),
}

impl MembersArgs {
    pub(crate) fn run(self) -> CommandResult {
        match self.command {
            Some(MembersCommand::Change(change)) => return change.run(),
            Some(MembersCommand::OkToStop(check)) => return check.run(),
            None => {}
        }
        if self.matrix {
            let mut connector = self.connection.for_administration().or_defaults()?.connector()?;
            connector.options.deadlines.request = self.connection.deadline.unwrap_or(matrix::TIMEOUT);
            let session = Session::open(connector).map_err(Failure::failed)?;
            output::line(&matrix::render(&matrix::ask(session.client()), self.json));
            return Ok(());
        }
        let session = Session::connect(&self.connection.for_administration())?;
        let topology = block_on(session.client().topology()).map_err(Failure::failed)?;
        output::line(&render(&topology, &program_versions(session.client()), self.json));
        Ok(())
    }
}

/// The Starling version of each node. Empty if the queried node is too old to report versions.
pub(crate) fn program_versions(client: &Client) -> BTreeMap<NodeId, String> {
    block_on(client.program_versions()).unwrap_or_default()
}

/// The members, as a table or as JSON lines.
pub(crate) fn render(topology: &Topology, programs: &BTreeMap<NodeId, String>, json: bool) -> String {
    let mut members: Vec<&MemberView> = topology.members.iter().collect();
    members.sort_by_key(|member| natural_order(member.entry.name.as_str()));
    if json {
        members.iter().map(|member| to_line(&MemberJson::of(member, programs))).collect::<Vec<_>>().join("\n")
    } else {
        table(&members, programs)
    }
}

fn table(members: &[&MemberView], programs: &BTreeMap<NodeId, String>) -> String {
    let mut columns = Columns::new(&[
        "node",
        "address",
        "health",
        "reachable",
        "stage",
        "zone",
        ">weight",
        ">incarnation",
        "version",
        "id",
    ]);
    for member in members {
        let entry = &member.entry;
        let address = entry.addresses.first().map(ToString::to_string).unwrap_or_default();
        columns.row([
            entry.name.as_str().into(),
            address.into(),
            coloured(health_name(member.health), member.health == Health::Alive),
            coloured(if member.reachable { "yes" } else { "no" }, member.reachable),
            stage_name(entry.phase.stage).into(),
            entry.zone.as_str().into(),
            entry.weight.to_string().into(),
            entry.incarnation.to_string().into(),
            // Omit the commit hash, which only the JSON output includes.
            programs.get(&entry.id).and_then(|version| version.split(' ').next()).unwrap_or("-").into(),
            entry.id.to_string().into(),
        ]);
    }
    columns.text()
}

#[derive(Serialize)]
struct MemberJson<'a> {
    node: &'a str,
    id: String,
    addresses: Vec<String>,
    health: &'static str,
    reachable: bool,
    stage: &'static str,
    zone: &'a str,
    weight: u16,
    incarnation: u64,
    version: Option<&'a str>,
}

impl MemberJson<'_> {
    fn of<'a>(member: &'a MemberView, programs: &'a BTreeMap<NodeId, String>) -> MemberJson<'a> {
        let entry = &member.entry;
        MemberJson {
            node: entry.name.as_str(),
            id: entry.id.to_string(),
            addresses: entry.addresses.iter().map(ToString::to_string).collect(),
            health: health_name(member.health),
            reachable: member.reachable,
            stage: stage_name(entry.phase.stage),
            zone: entry.zone.as_str(),
            weight: entry.weight.get(),
            incarnation: entry.incarnation.0,
            version: programs.get(&entry.id).map(String::as_str),
        }
    }
}

/// The name in JSON and in tables.
pub(crate) fn stage_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Learning => "learning",
        Stage::Active => "active",
    }
}

#[cfg(test)]
mod tests {
    use starling_core::id::ClusterId;
    use starling_core::ring::replicas::Replicas;
    use starling_core::time::WallTime;

    use super::*;
    use crate::cluster::replicas::tests::member;

    pub(super) fn topology() -> Topology {
        Topology {
            node: NodeId(1),
            cluster: Some(ClusterId(9)),
            replicas: Replicas::THREE,
            members: vec![member(10), MemberView { health: Health::Down, reachable: false, ..member(2) }],
            time: WallTime(0),
            knows_time: true,
            version: 1,
        }
    }

    #[test]
    fn n2_is_listed_before_n10() {
        let table = render(&topology(), &BTreeMap::new(), false);
        let firsts: Vec<_> = table.lines().map(|line| line.split(' ').next().unwrap()).collect();
        assert_eq!(firsts, ["node", "n2", "n10"]);
    }

    #[test]
    fn json_has_one_object_per_member() {
        let programs = BTreeMap::from([(NodeId(2), "1.2.3 (0a1b2c3d4e)".to_owned())]);
        let first = render(&topology(), &programs, true).lines().next().unwrap().to_owned();
        assert_eq!(
            first,
            r#"{"node":"n2","id":"0000000000000002","addresses":["127.0.0.1:7000"],"health":"down","reachable":false,"stage":"active","zone":"default","weight":1,"incarnation":3,"version":"1.2.3 (0a1b2c3d4e)"}"#
        );
    }
}
