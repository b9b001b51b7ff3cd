//! `starling increment`.

use super::connection::ConnectionArgs;
use super::failure::CommandResult;
use super::oneshot;
use super::operation::{Action, QuorumArgs, parse_number};
use super::output::OutputOptions;

/// Add to a number
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Nothing that is added is lost, however many clients add at the same time, also on both sides of a partition, if an owner of \
the key is there: once the nodes see each other again, a get shows the whole sum. A key without a value counts from 0.

Increments use a sloppy quorum by default: hints on other nodes count towards --w, so reads and backups can miss a committed \
increment until its hints are delivered. With --strict or --w all only replicas of the key count.

An addition is never made twice. If the node that took it goes away before it answers, the command ends with `unknown`: the \
number may have been added or not.

To set a counter back, subtract what you have read. A delete, an import, or a put with the context of a get ends the counter \
together with what others add meanwhile.

Examples:
  starling increment visits --lab ./lab
  starling increment stock:apples -3 --lab ./lab
  starling increment visits 10 --w all --connect 10.0.0.1:7400,10.0.0.2:7400")]
pub(crate) struct IncrementArgs {
    /// The key
    #[arg(value_name = "KEY", allow_hyphen_values = true)]
    name: String,
    /// What to add; a negative number subtracts
    #[arg(default_value = "1", value_parser = parse_number, allow_negative_numbers = true)]
    number: i64,
    #[command(flatten)]
    quorum: QuorumArgs,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl IncrementArgs {
    /// Runs it.
    pub(crate) fn run(self) -> CommandResult {
        let options = self.quorum.options();
        oneshot::run(&self.connection, self.shown, &self.name, Action::Increment(self.number), options)
    }
}
