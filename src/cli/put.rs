//! `starling put`.

use std::fs::File;
use std::io::{IsTerminal, Read, stdin};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;

use super::condition::ConditionArgs;
use super::connection::ConnectionArgs;
use super::failure::CommandResult;
use super::operation::{Action, Options, QuorumArgs, parse_ttl};
use super::output::OutputOptions;
use super::{oneshot, text};
use crate::cli::failure::Failure;
use crate::protocol::causality::{Condition, ContextToken};
use crate::protocol::wire::frame::CLIENT_REQUEST_BYTES_MAX;

/// Store a value
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A put with the context of a get replaces the values that the get showed. A put without one replaces nothing: if the key \
has a value already, both stand side by side until somebody resolves them.

With --if-absent, --if-value or --if-version it is written only if that holds of the key, and of several such writes at the \
same time one is done. If the condition does not hold, the command shows what the key has, and its exit code is 4. A majority \
of the key's owners decides. From then on, until about a minute after it was deleted or has expired, the key takes no writes \
without a condition.

If too few owners of the key can be reached, the command goes on in case they come back, and then says who is missing: for a \
second if its answer goes to a terminal, and otherwise, or with --deadline, until the deadline.

Examples:
  starling put user:1 Ada --lab ./lab
  starling put user:1 'Ada L.' --context \"$(starling get user:1 --lab ./lab --json | jq -r .context)\" --lab ./lab
  starling put photo:1 --file photo.jpg --lab ./lab
  date | starling put last-run --stdin --lab ./lab
  starling put session:4 token --ttl 10m --lab ./lab
  starling put leader n1 --if-absent --lab ./lab
  starling put log:9 done --w all --connect 10.0.0.1:7400,10.0.0.2:7400")]
pub(crate) struct PutArgs {
    /// The key
    #[arg(value_name = "KEY", allow_hyphen_values = true)]
    name: String,
    /// The value
    #[arg(
        allow_hyphen_values = true,
        required_unless_present_any = ["file", "stdin"],
        conflicts_with_all = ["file", "stdin"]
    )]
    value: Option<String>,
    /// Store what is in this file, byte for byte
    #[arg(long, value_name = "FILE", conflicts_with = "stdin")]
    file: Option<PathBuf>,
    /// Store what comes on standard input, byte for byte
    #[arg(long)]
    stdin: bool,
    /// The context of the get that this answers: what the get showed is replaced
    #[arg(long, value_name = "CONTEXT", value_parser = oneshot::parse_context, allow_hyphen_values = true)]
    context: Option<ContextToken>,
    #[command(flatten)]
    quorum: QuorumArgs,
    /// Let the value expire after this time, as in 30s, 10m or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, allow_hyphen_values = true)]
    ttl: Option<Duration>,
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
    /// Runs it.
    pub(crate) fn run(self) -> CommandResult {
        let value = match (&self.value, &self.file) {
            (Some(value), _) => text::parse_bytes(value, self.shown.base64).map_err(Failure::Usage)?,
            (None, Some(file)) => read_file(file).map_err(Failure::Failed)?,
            (None, None) => {
                if stdin().is_terminal() {
                    eprintln!("type the value; Ctrl-D on an empty line ends it");
                }
                read_value(stdin(), "standard input").map_err(Failure::Failed)?
            }
        };
        let condition = self.condition.condition(self.shown.base64)?;
        let condition = condition.or(self.if_absent.then_some(Condition::Absent));
        let options = Options { context: self.context, ttl: self.ttl, condition, ..self.quorum.options() };
        oneshot::run(&self.connection, self.shown, &self.name, Action::Put(value), options)
    }
}

/// Reads a value from a file.
pub(super) fn read_file(file: &Path) -> Result<Bytes, String> {
    let name = file.display().to_string();
    let content = File::open(file).map_err(|error| format!("cannot open {name}: {error}"))?;
    read_value(content, &name)
}

/// Reads a whole value, unless it is longer than any request.
fn read_value(from: impl Read, name: &str) -> Result<Bytes, String> {
    let mut value = Vec::new();
    from.take(CLIENT_REQUEST_BYTES_MAX as u64 + 1)
        .read_to_end(&mut value)
        .map_err(|error| format!("cannot read {name}: {error}"))?;
    if value.len() > CLIENT_REQUEST_BYTES_MAX {
        return Err(format!(
            "{name} is too long for a value: a request has at most {CLIENT_REQUEST_BYTES_MAX} bytes"
        ));
    }
    Ok(Bytes::from(value))
}
