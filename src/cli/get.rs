//! `starling get`.

use std::path::PathBuf;

use super::connection::ConnectionArgs;
use super::failure::CommandResult;
use super::oneshot;
use super::operation::{Action, Options, parse_level};
use super::output::OutputOptions;
use crate::protocol::wire::client::Level;

/// Read the values of one or more keys
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Values go to standard output, one a line; who replied and the context, for the next put of the key, to standard error. \
With several keys, all of it is on one line for each key. There is more than one value if writers did not know of each other. Put one back with the context to resolve them. \
A key that is absent is an answer: exit code 0. Too few owners in reach is not: exit code 1, after a second in which they \
may come back if the answer goes to a terminal, and otherwise, or with --deadline, at the deadline.

On a terminal, control characters in a value are shown escaped, as in \\u001b. Pipes get the text unchanged.

Examples:
  starling get user:1 --lab ./lab
  starling get user:1 --r one --via n4 --lab ./lab      what n4 can see now
  starling get user:1 user:2 user:3 --json --lab ./lab
  starling get photo:1 --file photo.jpg --lab ./lab
  starling get user:1 --atomic --json                   no later majority read sees less")]
pub(crate) struct GetArgs {
    /// The key
    #[arg(value_name = "KEY", allow_hyphen_values = true)]
    name: String,
    /// Further keys, which are read at the same time
    #[arg(value_name = "KEY", id = "more")]
    more: Vec<String>,
    /// How many owners must reply: one, majority, all or a number
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = parse_level)]
    r: Level,
    /// Have what is read at a majority before it is shown
    #[arg(long)]
    atomic: bool,
    /// Of several values show the one with the newest timestamp only
    #[arg(long)]
    latest: bool,
    /// Write the value to this file, byte for byte
    #[arg(long, value_name = "FILE", conflicts_with_all = ["more", "json"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl GetArgs {
    /// Runs it.
    pub(crate) fn run(self) -> CommandResult {
        let options = Options { r: self.r, atomic: self.atomic, latest: self.latest, ..Options::default() };
        if let Some(file) = &self.file {
            return oneshot::save(&self.connection, self.shown, &self.name, &options, file);
        }
        let keys: Vec<&str> = [&self.name].into_iter().chain(&self.more).map(String::as_str).collect();
        oneshot::run_all(&self.connection, self.shown, &keys, &Action::Get, &options)
    }
}
