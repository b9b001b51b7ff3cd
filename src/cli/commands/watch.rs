//! `starling watch`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use futures_lite::future::block_on;
use starling_bulk::files;
use starling_client::{Cursor, ReadError, Reading, WatchEvent};
use starling_http::json::EventJson;
use starling_text::{self as text, to_line};
use starling_transport::small_file;

use crate::args::connection::ConnectionArgs;
use crate::args::local_path::local_path;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, OutputOptions};
use crate::requests::session::Session;

/// Watch keys for changes
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints every committed state of each key, in causal order, until Ctrl-C. A key that expires is printed as \
deleted. The watch keeps running while nodes fail, join or leave. If that may have cost it some states of a \
key, it says so on standard error before the key's next line, or with \"skipped\":true in --json.

With --json the output includes cursors, which you can pass to --after to resume. --cursor-file saves the \
cursor and resumes automatically. A resumed watch may repeat the last few changes. If the watch has \
fallen so far behind that the nodes no longer have the changes it missed, it reports a reset and then \
prints every existing key.

Examples:
  starling watch user: --lab ./lab
  starling watch config/ --existing --json --lab ./lab
  starling watch order: --cursor-file orders.cursor --json --lab ./lab \\
      >> orders.jsonl")]
pub(crate) struct WatchArgs {
    /// Watch only keys with this prefix [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Resume after this cursor
    #[arg(long, value_name = "CURSOR")]
    after: Option<Cursor>,
    /// Save the cursor in this file, and resume from it if it exists
    #[arg(long, value_name = "FILE", conflicts_with = "after", value_parser = local_path())]
    cursor_file: Option<PathBuf>,
    /// Print the existing keys first, unless resuming
    #[arg(long)]
    existing: bool,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl WatchArgs {
    pub(crate) fn run(self) -> CommandResult {
        let prefix = text::parse_bytes(&self.prefix, self.shown.base64).map_err(Failure::Usage)?;
        let saved = self.cursor_file.as_deref().map(read_cursor).transpose()?.flatten();
        let session = Session::connect(&self.connection)?;
        let mut watch = session.client().watch(prefix);
        if let Some(cursor) = saved.or(self.after.clone()) {
            watch = watch.after(cursor);
        }
        if self.existing {
            watch = watch.with_existing();
        }
        let mut changes = block_on(watch.into_future()).map_err(|error| Failure::failed(error.problem()))?;
        eprintln!("watching; press Ctrl-C to stop");
        let mut is_waiting = false;
        loop {
            let event = block_on(changes.next_event());
            match (std::mem::replace(&mut is_waiting, event.is_err()), event) {
                (_, Err(ReadError::Refused(problem))) => return Err(Failure::failed(problem)),
                (false, Err(ReadError::Unavailable(problem))) => {
                    eprintln!("starling: {problem}; retrying")
                }
                (true, Err(ReadError::Unavailable(_))) => {}
                (was_waiting, Ok(event)) => {
                    if was_waiting {
                        eprintln!("watching again");
                    }
                    self.show(&event)?;
                }
            }
        }
    }

    fn show(&self, event: &WatchEvent) -> CommandResult {
        match event {
            _ if self.shown.json => output::line(&to_line(&EventJson::of(event, self.shown.base64))),
            WatchEvent::Changed(reading) => {
                if reading.has_skipped() {
                    let key = text::shown(reading.key(), self.shown.base64);
                    eprintln!("skipped: some states of {key} may be missing before the next one");
                }
                output::line(&line(reading, self.shown.base64));
            }
            WatchEvent::Reset => eprintln!("reset: all existing keys follow"),
            WatchEvent::Checkpoint(_) => {}
        }
        if let (WatchEvent::Checkpoint(cursor), Some(file)) = (event, &self.cursor_file) {
            files::replace(file, &format!("{cursor}\n"))
                .map_err(|error| Failure::Failed(format!("cannot write {}: {error}", file.display())))?;
        }
        Ok(())
    }
}

/// Reads the saved cursor. Returns `None` if the file is missing or empty.
fn read_cursor(file: &Path) -> Result<Option<Cursor>, Failure> {
    match small_file::read_to_string(file) {
        Ok(text) if text.trim().is_empty() => Ok(None),
        Ok(text) => text.parse().map(Some).map_err(|_| {
            Failure::Failed(format!(
                "{} does not contain a valid cursor: use another file to start a new watch",
                file.display()
            ))
        }),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::Failed(format!("cannot read {}: {error}", file.display()))),
    }
}

fn line(reading: &Reading, base64: bool) -> String {
    let key = text::shown(reading.key(), base64);
    let values = text::map::values_text(&reading.items(), base64);
    if values.is_empty() { format!("{key} deleted") } else { format!("{key}: {values}") }
}
