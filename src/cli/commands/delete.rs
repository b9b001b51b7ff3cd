//! `starling delete`.

mod prefix;

use starling_core::causality::ContextToken;
use starling_text::request::{Action, Options};

use self::prefix::PrefixArgs;
use crate::args::condition::ConditionArgs;
use crate::args::connection::ConnectionArgs;
use crate::args::quorum::QuorumArgs;
use crate::failure::CommandResult;
use crate::output::OutputOptions;
use crate::requests::oneshot;

/// Delete a key, or every key with a prefix
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("target").required(true), after_help = "\
With --context, deletes exactly the values that an earlier get returned. Without it, reads the key first \
and deletes the values that it finds; that needs a majority even with --w one. Either way, a value that is \
written concurrently survives. Counters and registers (keys that have had a conditional or atomic write) \
are the exception: a delete without --context removes whatever they hold when it runs.

--if-value and --if-version make the delete conditional; see `starling put --help`.

--prefix and --all count the keys and ask for confirmation; scripts must pass --yes. They delete key by \
key, not atomically, so a key that is written meanwhile may survive. Held leases are kept. After a failure \
or Ctrl-C, run the command again.

If too few replicas are reachable, the command retries until the deadline and then reports which ones are \
missing. When deleting a single key, it gives up after one second if stdout is a terminal and --deadline \
is not given.

Examples:
  starling delete user:1 --lab ./lab
  starling delete user:1 --w all
  starling delete leader --if-value n1
  starling delete --prefix tenant:7/ --dry-run
  starling delete --prefix tenant:7/ --yes")]
pub(crate) struct DeleteArgs {
    /// Key to delete
    #[arg(value_name = "KEY", allow_hyphen_values = true, group = "target")]
    name: Option<String>,
    #[command(flatten)]
    many: PrefixArgs,
    /// Causal context from a get; deletes the values that the get returned
    #[arg(long, value_name = "CONTEXT", value_parser = oneshot::parse_context, allow_hyphen_values = true)]
    context: Option<ContextToken>,
    #[command(flatten)]
    quorum: QuorumArgs,
    #[command(flatten)]
    condition: ConditionArgs,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl DeleteArgs {
    pub(crate) fn run(self) -> CommandResult {
        let Some(name) = &self.name else {
            return self.many.run(&self.connection, self.shown, self.quorum.options().w);
        };
        let condition = self.condition.condition(self.shown.base64)?;
        let options = Options { context: self.context, condition, ..self.quorum.options() };
        oneshot::run(&self.connection, self.shown, name, Action::Delete, options)
    }
}
