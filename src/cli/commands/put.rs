//! `starling put`.

use starling_core::causality::{Condition, ContextToken};
use starling_text::request::{Action, Options};

use crate::args::condition::ConditionArgs;
use crate::args::connection::ConnectionArgs;
use crate::args::entry::EntryArgs;
use crate::args::quorum::QuorumArgs;
use crate::failure::CommandResult;
use crate::output::OutputOptions;
use crate::requests::oneshot;

/// Write without reading first: as a sibling, by context or CAS
#[derive(Debug, clap::Args)]
#[command(after_help = "\
To simply replace a key's value, use `starling set`. A put without a context replaces nothing: if the key \
already has a value, both are kept as concurrent values (siblings) until a later write resolves them. With \
--context, the put replaces exactly the values that an earlier get returned.

--if-absent, --if-value and --if-version make the put a conditional write (compare-and-set). Conditional \
writes are linearizable and need a majority of the key's replicas. If the condition is not met, the \
command prints the current value and exits with code 4. Counters and keys with siblings reject conditional \
writes.

A successful conditional write turns the key into a register, which holds at most one value. Every write \
to a register needs a majority, even with --w one. A plain put succeeds only if it has an up-to-date \
context or the key has no value, and increments run as atomic ones. The key stays a register until about a \
minute after it is deleted or expires.

Counters and maps reject puts. To choose a kind of write, see docs/applications/which-write.md.

If too few replicas are reachable, the command retries until the deadline and then reports which ones are \
missing. It gives up after one second if stdout is a terminal and --deadline is not given.

Examples:
  starling put user:1 Ada --lab ./lab

  # Replace the value that a get returned
  context=$(starling get user:1 --json --lab ./lab | jq -r .context)
  starling put user:1 'Ada L.' --context \"$context\" --lab ./lab

  # Read the value from a file or from stdin
  starling put photo:1 --file photo.jpg --lab ./lab
  date | starling put last-run --stdin --lab ./lab

  # Expire after ten minutes
  starling put session:4 token --ttl 10m --lab ./lab

  # Write only if the key has no value
  starling put leader n1 --if-absent --lab ./lab

  # Wait for every replica
  starling put log:9 done --w all --connect 10.0.0.1:7400,10.0.0.2:7400")]
pub(crate) struct PutArgs {
    #[command(flatten)]
    entry: EntryArgs,
    /// Causal context from a get; replaces the values that the get returned
    #[arg(long, value_name = "CONTEXT", value_parser = oneshot::parse_context, allow_hyphen_values = true)]
    context: Option<ContextToken>,
    #[command(flatten)]
    quorum: QuorumArgs,
    /// Write only if the key has no value
    #[arg(long, conflicts_with_all = ["condition", "context", "sloppy", "w"])]
    if_absent: bool,
    #[command(flatten)]
    condition: ConditionArgs,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl PutArgs {
    pub(crate) fn run(self) -> CommandResult {
        let value = self.entry.value(self.shown.base64)?;
        let condition = self.condition.condition(self.shown.base64)?;
        let condition = condition.or(self.if_absent.then_some(Condition::Absent));
        let options =
            Options { context: self.context, ttl: self.entry.ttl, condition, ..self.quorum.options() };
        oneshot::run(&self.connection, self.shown, &self.entry.name, Action::Put(value), options)
    }
}
