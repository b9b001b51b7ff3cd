//! The key, value and TTL of `starling set` and `starling put`.

use std::io::{IsTerminal, stdin};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use starling_text::value_file::{read_file, read_value};
use starling_text::{parse_bytes, parse_ttl};

use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct EntryArgs {
    /// Key to write
    #[arg(value_name = "KEY", allow_hyphen_values = true)]
    pub(crate) name: String,
    /// Value to store
    #[arg(
        allow_hyphen_values = true,
        required_unless_present_any = ["file", "stdin"],
        conflicts_with_all = ["file", "stdin"]
    )]
    value: Option<String>,
    /// Read the value from this file, byte for byte
    #[arg(long, value_name = "FILE", conflicts_with = "stdin")]
    file: Option<PathBuf>,
    /// Read the value from stdin, byte for byte
    #[arg(long)]
    stdin: bool,
    /// Expire the value after this time, such as 30s, 10m or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, allow_hyphen_values = true)]
    pub(crate) ttl: Option<Duration>,
}

impl EntryArgs {
    /// The value from the argument, the file or stdin.
    pub(crate) fn value(&self, base64: bool) -> Result<Bytes, Failure> {
        match (&self.value, &self.file) {
            (Some(value), _) => parse_bytes(value, base64).map_err(Failure::Usage),
            (None, Some(file)) => read_file(file).map_err(Failure::Failed),
            (None, None) => {
                if stdin().is_terminal() {
                    eprintln!("type the value, then press Ctrl-D on an empty line");
                }
                read_value(stdin(), "standard input").map_err(Failure::Failed)
            }
        }
    }
}
