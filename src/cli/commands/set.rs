//! `starling set`.

use starling_text::request::{Action, Options};

use crate::args::connection::ConnectionArgs;
use crate::args::entry::EntryArgs;
use crate::args::quorum::QuorumArgs;
use crate::failure::CommandResult;
use crate::output::OutputOptions;
use crate::requests::oneshot;

/// Store a value, replacing the current one
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Reads the key, then writes the value in place of whatever the read returned: a single value, concurrent \
values (siblings) or a counter. The read uses the consistency level of --w, or one replica with --sloppy. \
A map is not replaced: delete it first.

A value that another client writes at the same time is not lost. It is kept as a sibling, the output says \
so, and the next set replaces both.

A key that has had a conditional write, an atomic update or a Redis write is a register, and holds only one \
value. A set overwrites it atomically, and needs a majority even with --w one. To write only if the key has \
not changed, see `starling put`.

Examples:
  starling set user:1 Ada --lab ./lab
  starling set user:1 'Ada L.' --lab ./lab

  # Read the value from a file or from stdin
  starling set photo:1 --file photo.jpg --lab ./lab
  date | starling set last-run --stdin --lab ./lab

  # Expire after ten minutes
  starling set session:4 token --ttl 10m --lab ./lab")]
pub(crate) struct SetArgs {
    #[command(flatten)]
    entry: EntryArgs,
    #[command(flatten)]
    quorum: QuorumArgs,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl SetArgs {
    pub(crate) fn run(self) -> CommandResult {
        let action = Action::Set(self.entry.value(self.shown.base64)?);
        let options = Options { ttl: self.entry.ttl, ..self.quorum.options() };
        oneshot::run(&self.connection, self.shown, &self.entry.name, action, options)
    }
}
