//! `starling export`.

use std::io::{self, BufWriter, IsTerminal, Write, stdout};
use std::path::PathBuf;
use std::time::Duration;

use starling_bulk::Progress;
use starling_bulk::export::{self, Exporter, Summary};
use starling_redis::migration::Export;

use crate::args::connection::ConnectionArgs;
use crate::args::local_path::local_path_or_dash;
use crate::args::scan_level::{ScanLevelArgs, check_complete};
use crate::failure::{CommandResult, Failure};
use crate::output::{self, JobProgress, escape};
use crate::requests::session::Session;

const SELECT_WARNING: &str = "warning: some keys are outside database 0, so the export uses SELECT. That overrides \
    `redis-cli -n`, and a server that refuses SELECT would mix the databases. --database N exports one without SELECT";

/// Export keys and values as JSON Lines or Redis commands
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Writes one JSON object per line, with the fields \"key\" and \"value\", in key order. `starling import` \
reads this format. Binary data is written as {\"base64\":\"...\"}, and values that expire have \
\"expires_at_ms\", in milliseconds since 1970. A map has \"fields\" instead of \"value\". Leases are \
skipped.

A key with concurrent values (siblings) has \"values\" instead of \"value\", oldest first. If any of them expires, \
\"expires_at_ms\" is a list too, with null for those that do not. --siblings writes \"values\" and \"context\" for \
every key.

--format resp writes commands for `redis-cli --pipe`, which recreate the keys with their types, databases \
and expiry times. --prefix is then the gateway's prefix, and is removed from the keys. Redis cannot hold maps or \
siblings, so such keys are left out and the exit code is 1. --newest exports the newest sibling instead.

Output goes to FILE.partial, which is renamed to FILE when it is complete. Only you can read it. If an export fails, repeat the \
command with --resume to continue where it stopped (JSON only).

An export holds each transaction wholly or not at all. So if the cluster has ever run a transaction, an export to standard \
output waits in a temporary file in TMPDIR until it is complete.

--r one saves what the surviving nodes have when a majority is gone. Such an export may be stale, and may hold part of a \
transaction. If some slots cannot be read, it names them and the exit code is 1.

Examples:
  starling export all.jsonl --lab ./lab
  starling export users.jsonl --prefix user: --lab ./lab
  starling export - --lab ./lab | zstd > all.jsonl.zst
  starling export - --format resp --lab ./lab | redis-cli --pipe
  starling export all.jsonl --siblings --connect 10.0.0.1:7400")]
pub(crate) struct ExportArgs {
    /// Output file, or - for stdout
    #[arg(value_parser = local_path_or_dash())]
    file: PathBuf,
    /// Output format
    #[arg(long, default_value = "jsonl")]
    format: Format,
    /// Export only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// With --format resp: export only this Redis database, without SELECT
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..16))]
    database: Option<u8>,
    /// Export only keys that sort after this one
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// Continue a failed export
    #[arg(long)]
    resume: bool,
    /// List the values of every key, with their causal context
    #[arg(long)]
    siblings: bool,
    /// Of a key's concurrent values, export only the newest
    #[arg(long, conflicts_with = "siblings")]
    newest: bool,
    #[command(flatten)]
    level: ScanLevelArgs,
    /// How long to keep retrying when keys cannot be read
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = starling_text::parse_duration)]
    patience: Duration,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// One JSON object per line
    Jsonl,
    /// Redis commands
    Resp,
}

impl ExportArgs {
    pub(crate) fn run(self) -> CommandResult {
        if self.format == Format::Resp && (self.resume || self.siblings) {
            return Err(Failure::Usage("--resume and --siblings do not work with --format resp".to_owned()));
        }
        if self.format != Format::Resp && self.database.is_some() {
            return Err(Failure::Usage("--database needs --format resp".to_owned()));
        }
        if self.resume && self.level.is_one() {
            return Err(Failure::Usage(
                "--resume does not work with --r one: export to another file".to_owned(),
            ));
        }
        let session = Session::connect(&self.connection)?;
        let is_stdout = self.file.as_os_str() == "-";
        if is_stdout && self.resume {
            return Err(Failure::Usage("an export to standard output cannot be resumed".to_owned()));
        }
        let progress = JobProgress::new(output::spinner("exporting"));
        let redis = |database| Export::new(self.prefix.clone().into(), database);
        let (requested, first) = (redis(self.database), redis(Some(0)));
        let exporter = Exporter {
            client: session.client(),
            prefix: &self.prefix,
            after: self.after.map(Into::into),
            filter: &|key| !requested.excludes(key),
            format: if self.siblings { export::Format::JsonWithContext } else { export::Format::Json },
            newest: self.newest,
            is_r_one: self.level.is_one(),
            patience: self.patience,
            progress: &progress,
        };
        let is_resp = self.format == Format::Resp;
        let database = match self.database {
            None if is_resp && exporter.has_key(|key| first.excludes(key))? => {
                progress.note(SELECT_WARNING);
                None
            }
            database => database.or(Some(0)),
        };
        let in_order = redis(database);
        let next = &|reading: &_| in_order.commands(reading);
        let standalone = &|reading: &_| redis(database).commands(reading);
        let format = if is_resp { export::Format::Custom { next, standalone } } else { exporter.format };
        let exporter = Exporter { format, ..exporter };
        let Summary { keys, conflicts, leases, skipped, unread_slots } = match is_stdout {
            false => exporter.to_file(&self.file, self.resume),
            true if stdout().is_terminal() => exporter.to_stream(&mut EscapedStdout),
            true => exporter.to_stream(&mut BufWriter::new(stdout().lock())),
        }?;
        drop(progress);
        let note = match (conflicts, self.newest) {
            (0, _) => String::new(),
            (count, false) => format!("; {count} of them have concurrent values"),
            (count, true) => {
                format!("; {count} of them have concurrent values, and only the newest was exported")
            }
        };
        let leases = if leases > 0 { format!("; {leases} leases skipped") } else { String::new() };
        eprintln!("{keys} keys exported{note}{leases}");
        check_complete("export", &unread_slots)?;
        if skipped > 0 {
            Err(Failure::Failed(format!("the export is incomplete: {skipped} keys were skipped")))
        } else {
            Ok(())
        }
    }
}

/// Writes lines to a terminal, with control characters escaped.
struct EscapedStdout;

impl Write for EscapedStdout {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        stdout().write_all(escape::controls(&String::from_utf8_lossy(line)).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        stdout().flush()
    }
}
