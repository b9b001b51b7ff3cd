//! `starling members finish-upgrade`: enables the newest record format in an upgraded cluster.

use futures_lite::future::block_on;
use starling_core::causality::RecordFormat;
use starling_core::ring::edit::RingEdit;
use starling_core::wire::client::{RingAnswer, RingRequest};
use starling_core::wire::count::Count;

use super::leader::{ask_leader, follow};
use crate::args::connection::ConnectionArgs;
use crate::cluster::status::ask_reachable;
use crate::failure::{CommandResult, Failure};
use crate::output;
use crate::requests::session::Session;

/// Enable the newest record format, once all members are upgraded
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Until then, a retried write can reappear after it was deleted, and an atomic update can drop increments that \
were made during a partition. Afterwards, releases before 0.5.0 can no longer be part of the cluster, so you \
cannot roll back node by node. Older clients keep working. New clusters do not need this command.

Examples:
  starling members finish-upgrade")]
pub(crate) struct FinishUpgradeArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl FinishUpgradeArgs {
    pub(super) fn run(self) -> CommandResult {
        let (session, mut leader) = (Session::connect(&self.connection)?, self.connection.via.clone());
        let client = session.client();
        let RingAnswer { ring, .. } = ask_leader(client, &mut leader)?;
        if ring.record_format() >= RecordFormat::V12 {
            output::line("the cluster already uses the newest record format");
            return Ok(());
        }
        let topology = block_on(client.topology()).map_err(Failure::failed)?;
        let statuses = ask_reachable(client);
        for member in topology.members.iter().filter(|member| ring.concerns(member.entry.id)) {
            let name = &member.entry.name;
            let problem = match statuses
                .iter()
                .filter_map(|(_, status)| status.as_ref().ok())
                .find(|status| status.node == member.entry.id)
            {
                None => {
                    format!("{name} is not responding, so its release is unknown: start it, or remove it")
                }
                // Earlier releases do not report this metric.
                Some(status) if status.count(Count::UpgradeUnfinished).is_none() => {
                    format!("{name} runs a release before 0.5.0: upgrade it first")
                }
                Some(_) => continue,
            };
            return Err(Failure::failed(format!("nothing was changed, because {problem}")));
        }
        let request =
            RingRequest { edits: vec![RingEdit::FinishUpgrade], since: ring.version(), cancel: None };
        follow(client, leader, &topology, request)
    }
}
