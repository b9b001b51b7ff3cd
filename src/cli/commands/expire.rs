//! `starling expire`.

use starling_text::parse_ttl_or_never;
use starling_text::request::{Action, Options};

use crate::args::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputOptions;
use crate::requests::oneshot;

/// Change or remove a key's time to live
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The change is atomic, so it never revives a key that was deleted or has expired. If the key has no value, \
nothing is changed and the exit code is 4.

Like a conditional write, it needs a majority of the replicas and turns the key into a register, so every \
later write needs a majority too. It is refused for a map, and for a key with concurrent values (siblings); \
replace those with one value first.

Examples:
  starling expire session:7 30m --lab ./lab
  starling expire session:7 never --lab ./lab")]
pub(crate) struct ExpireArgs {
    /// Key to change
    #[arg(value_name = "KEY", allow_hyphen_values = true)]
    name: String,
    /// Time to live from now, such as 10m, or `never`
    ttl: String,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl ExpireArgs {
    pub(crate) fn run(self) -> CommandResult {
        let action = Action::Expire(parse_ttl_or_never(&self.ttl).map_err(Failure::Usage)?);
        oneshot::run(&self.connection, self.shown, &self.name, action, Options::default())
    }
}
