//! `starling explain`: shows which replica holds which sibling.

use starling_text::request::{Action, Options};

use crate::args::connection::ConnectionArgs;
use crate::failure::CommandResult;
use crate::output::OutputOptions;
use crate::requests::oneshot;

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
