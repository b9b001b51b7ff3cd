//! `starling get`.

use std::path::PathBuf;

use starling_core::wire::client::Level;
use starling_text::parse_level;
use starling_text::request::{Action, Options};

use crate::args::connection::ConnectionArgs;
use crate::args::local_path::local_path;
use crate::failure::CommandResult;
use crate::output::OutputOptions;
use crate::requests::oneshot;

/// Read the values of one or more keys
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The value is printed to stdout. The replicas that replied and the causal context, with which a put can \
replace the value, are printed to stderr. With several keys, each key gets a single line with all of this.

A key has several values (siblings) if it was written concurrently. A terminal shows one per line. In a pipe \
or a file they would look like one value, so the command prints none and exits with code 1: use --json for all \
of them, or --latest for the newest. To resolve them, put one value back with the context.

A missing key is not an error: the exit code is 0. If too few replicas are reachable, the command retries \
until the deadline and then exits with code 1. It gives up after one second if stdout is a terminal and \
--deadline is not given.

On a terminal, control characters in values are escaped, for example as \\u001b. Piped output is not \
escaped.

Examples:
  starling get user:1 --lab ./lab
  starling get user:1 user:2 user:3 --json --lab ./lab
  starling get alice bob --consistent --lab ./lab
  starling get photo:1 --file photo.jpg --lab ./lab

  # Read through n4, even if it cannot reach a majority
  starling get user:1 --r one --via n4 --lab ./lab

  # Print the values with their context, for a script
  starling get user:1 --json")]
pub(crate) struct GetArgs {
    /// Key to read
    #[arg(value_name = "KEY", allow_hyphen_values = true)]
    name: String,
    /// More keys, which are read concurrently
    #[arg(value_name = "KEY", id = "more")]
    more: Vec<String>,
    /// How many replicas must reply: one, majority, all or a number
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = parse_level)]
    r: Level,
    /// Whether a majority of replicas must have the result before it is returned [default: unless --r is below a majority]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    atomic: Option<bool>,
    /// Read all keys as they were at one instant
    #[arg(long, conflicts_with_all = ["r", "atomic"])]
    consistent: bool,
    /// If there are several values, print only the one with the newest timestamp
    #[arg(long)]
    latest: bool,
    /// Write the value to this file, byte for byte. Only you can read a new file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["more", "json"], value_parser = local_path())]
    file: Option<PathBuf>,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl GetArgs {
    pub(crate) fn run(self) -> CommandResult {
        let GetArgs { r, atomic, consistent, latest, .. } = self;
        let options = Options { r, atomic, consistent, latest, ..Options::default() };
        if let Some(file) = &self.file {
            return oneshot::save(&self.connection, self.shown, &self.name, &options, file);
        }
        let keys: Vec<&str> = [&self.name].into_iter().chain(&self.more).map(String::as_str).collect();
        oneshot::run_all(&self.connection, self.shown, &keys, &Action::Get, &options)
    }
}
