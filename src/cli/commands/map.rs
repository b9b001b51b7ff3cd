//! `starling map`.

use std::io::stdin;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::ContextToken;
use starling_core::wire::client::Level;
use starling_text::request::{Action, Options};
use starling_text::value_file::{read_file, read_value};
use starling_text::{parse_bytes, parse_level, parse_ttl};

use crate::args::connection::ConnectionArgs;
use crate::args::quorum::QuorumArgs;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputOptions;
use crate::requests::oneshot;

/// Edit and read maps and sets that merge by themselves
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A map lives in one key, and has up to 512 fields. A set is a map whose values are empty. With --w one, a map \
stays writable on each side of a partition that has one of its replicas. Afterwards every addition is there, a \
removed field stays removed, and a put wins over a concurrent removal. `starling delete` removes the whole \
map, and needs a majority.

Examples:
  starling map put cart:7 eggs 12 --lab ./lab
  starling map remove cart:7 milk --w one --lab ./lab
  starling map get cart:7 --lab ./lab")]
pub(crate) struct MapArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Put(PutArgs),
    Remove(RemoveArgs),
    Get(GetArgs),
}

/// Add a field, or replace its value
#[derive(Debug, clap::Args)]
#[command(after_help = "\
If another client puts the same field concurrently, both values are kept until the next put or removal.

Examples:
  starling map put cart:7 eggs 12 --lab ./lab

  # Add a member to a set, for five minutes
  starling map put online ada --ttl 5m --lab ./lab")]
struct PutArgs {
    #[command(flatten)]
    edit: EditArgs,
    /// Value of the field [default: empty]
    #[arg(allow_negative_numbers = true, conflicts_with_all = ["file", "stdin"])]
    value: Option<String>,
    /// Read the value from this file, byte for byte
    #[arg(long, value_name = "FILE", conflicts_with = "stdin")]
    file: Option<PathBuf>,
    /// Read the value from stdin, byte for byte
    #[arg(long)]
    stdin: bool,
    /// Expire the field after this time, such as 30s, 10m or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, allow_hyphen_values = true)]
    ttl: Option<Duration>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Remove a field
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A value that another client puts concurrently survives. A missing field is not an error.

Examples:
  starling map remove cart:7 milk --lab ./lab")]
struct RemoveArgs {
    #[command(flatten)]
    edit: EditArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, clap::Args)]
struct EditArgs {
    /// Key of the map
    #[arg(value_name = "KEY", allow_negative_numbers = true)]
    name: String,
    /// Name of the field
    #[arg(allow_negative_numbers = true)]
    field: String,
    /// Causal context from `map get`; the edit affects exactly the values that it returned
    #[arg(long, value_name = "CONTEXT", value_parser = oneshot::parse_context, allow_hyphen_values = true)]
    context: Option<ContextToken>,
    #[command(flatten)]
    quorum: QuorumArgs,
    #[command(flatten)]
    shown: OutputOptions,
}

/// Read all fields
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints one line per value, as FIELD=VALUE, or as FIELD if the value is empty. Text with spaces or punctuation is \
quoted; scripts should use --json. A missing key is an empty map.

Examples:
  starling map get cart:7 --lab ./lab
  starling map get cart:7 --json --lab ./lab | jq -r '.fields[].name'")]
struct GetArgs {
    /// Key of the map
    #[arg(value_name = "KEY", allow_negative_numbers = true)]
    name: String,
    /// How many replicas must reply: one, majority, all or a number
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = parse_level)]
    r: Level,
    /// Whether a majority of replicas must have the result before it is returned [default: unless --r is below a majority]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    atomic: Option<bool>,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl MapArgs {
    pub(crate) fn run(self) -> CommandResult {
        match self.command {
            Command::Put(put) => {
                let value = put.value()?;
                put.edit.run(&put.connection, put.ttl, |field| Action::MapPut { field, value })
            }
            Command::Remove(RemoveArgs { edit, connection }) => {
                edit.run(&connection, None, |field| Action::MapRemove { field })
            }
            Command::Get(GetArgs { name, r, atomic, shown, connection }) => oneshot::run(
                &connection,
                shown,
                &name,
                Action::MapGet,
                Options { r, atomic, ..Options::default() },
            ),
        }
    }

    pub(crate) fn is_edit(&self) -> bool {
        !matches!(self.command, Command::Get(_))
    }
}

impl PutArgs {
    fn value(&self) -> Result<Bytes, Failure> {
        match (&self.value, &self.file) {
            (Some(value), _) => parse_bytes(value, self.edit.shown.base64).map_err(Failure::Usage),
            (None, Some(file)) => read_file(file).map_err(Failure::Failed),
            (None, None) if self.stdin => read_value(stdin(), "standard input").map_err(Failure::Failed),
            (None, None) => Ok(Bytes::new()),
        }
    }
}

impl EditArgs {
    fn run(
        self,
        connection: &ConnectionArgs,
        ttl: Option<Duration>,
        action: impl FnOnce(Bytes) -> Action,
    ) -> CommandResult {
        let field = parse_bytes(&self.field, self.shown.base64).map_err(Failure::Usage)?;
        let options = Options { context: self.context, ttl, ..self.quorum.options() };
        oneshot::run(connection, self.shown, &self.name, action(field), options)
    }
}
