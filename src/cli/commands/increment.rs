//! `starling increment`.

use std::time::Duration;

use starling_text::request::{Action, Options};
use starling_text::{parse_number, parse_ttl};

use crate::args::connection::ConnectionArgs;
use crate::args::quorum::QuorumArgs;
use crate::failure::CommandResult;
use crate::output::OutputOptions;
use crate::requests::oneshot;

/// Increment or decrement a counter
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Concurrent increments are never lost. A key without a value starts at 0.

With --sloppy, hints on other nodes count towards --w, so both sides of a partition can count. Reads and \
backups can then miss a committed increment until its hints are delivered. With --sloppy or --w one, \
increments are lost if the other side has deleted or overwritten the counter, even before they were made.

An increment is never applied twice. If the coordinator fails before it replies, the outcome is `unknown`: \
the increment may or may not have been applied.

To reset a counter, subtract the value that you read. A set, an import or a delete without a context replaces \
the whole counter, and discards concurrent increments.

With --atomic or --ttl, the increment is linearizable and prints the new value. It needs a majority of the \
replicas, and turns the key into a register, on which all increments are atomic from then on. A value that \
has a TTL can be incremented only with --atomic or --ttl.

Examples:
  starling increment visits --lab ./lab
  starling increment rate:alice --ttl 1m --lab ./lab
  starling increment stock:apples -3 --lab ./lab
  starling increment visits 10 --w all --connect 10.0.0.1:7400,10.0.0.2:7400")]
pub(crate) struct IncrementArgs {
    /// Key of the counter
    #[arg(value_name = "KEY", allow_hyphen_values = true)]
    name: String,
    /// Amount to add; negative to subtract
    #[arg(default_value = "1", value_parser = parse_number, allow_negative_numbers = true)]
    number: i64,
    /// Add atomically, and print the new value
    #[arg(long)]
    atomic: bool,
    /// Expire the key after this long, such as 10m, unless it already has a TTL. Implies --atomic
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    #[command(flatten)]
    quorum: QuorumArgs,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl IncrementArgs {
    pub(crate) fn run(self) -> CommandResult {
        let options = Options { atomic: Some(self.atomic), ttl: self.ttl, ..self.quorum.options() };
        oneshot::run(&self.connection, self.shown, &self.name, Action::Increment(self.number), options)
    }
}
