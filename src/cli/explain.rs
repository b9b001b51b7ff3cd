//! `starling explain`: shows which replica holds which sibling.

use starling_core::wire::client::Explanation;
use starling_text::request::{Action, Options};

use crate::connection::ConnectionArgs;
use crate::failure::CommandResult;
use crate::node_names::NodeNames;
use crate::output::{Columns, OutputOptions, coloured};
use crate::{answer, oneshot};

/// Show each replica's copy of a key
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Fetches the local record of every replica, without merging them. `context` is the record's version vector: \
the newest write that it has seen from each actor. A node gets a new actor ID every time it starts. If a \
replica holds a tombstone, the last line says why it has not been garbage-collected yet. A client with any \
role may run this command.

Examples:
  starling explain user:1 --lab ./lab

  # The view from n4, for example during a partition
  starling explain user:1 --via n4 --lab ./lab")]
pub(crate) struct ExplainArgs {
    /// Key to inspect
    #[arg(value_name = "KEY", allow_hyphen_values = true)]
    name: String,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl ExplainArgs {
    pub(crate) fn run(self) -> CommandResult {
        oneshot::run(&self.connection, self.shown, &self.name, Action::Explain, Options::default())
    }
}

/// Formats the replicas and their records as a table.
pub(crate) fn table(explained: &Explanation, names: &NodeNames, base64: bool) -> String {
    let mut columns = Columns::new(&["owner", "reachable", "holds", "context"]);
    for replica in &explained.replicas {
        let context = match &replica.record {
            Ok(Some(record)) => {
                record.context().iter().map(|dot| dot.to_string()).collect::<Vec<_>>().join(" ")
            }
            _ => String::new(),
        };
        columns.row([
            names.of(replica.node).into(),
            coloured(if replica.reachable { "yes" } else { "no" }, replica.reachable),
            answer::record_text(&replica.record, base64).into(),
            context.into(),
        ]);
    }
    let mut text = format!("slot {}\n{}", explained.slot, columns.text());
    if let Some(reaping) = &explained.reaping {
        text += &format!("\n{}", crate::reaping::sentence(reaping, names));
    }
    text
}
