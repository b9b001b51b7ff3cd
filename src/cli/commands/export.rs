//! `starling export`.

use std::io::{self, BufWriter, IsTerminal, Write, stdout};
use std::path::PathBuf;
use std::time::Duration;

use starling_bulk::export::{Exporter, Summary};

use crate::args::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, JobProgress, escape};
use crate::requests::session::Session;

/// Export keys and values to a JSON Lines file
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Writes one JSON object per line, with the fields \"key\" and \"value\", in key order. `starling import` \
reads this format. Binary data is written as {\"base64\":\"...\"}, and values that expire have \
\"expires_at_ms\", in milliseconds since 1970. Leases are skipped.

If a key has concurrent values (siblings), only the newest is written, and the summary counts such keys. \
--siblings writes \"values\" and \"context\" instead of \"value\"; `import` cannot read that format.

Output goes to FILE.partial, which is renamed to FILE when it is complete. If an export fails, repeat the \
command with --resume to continue where it stopped.

Examples:
  starling export all.jsonl --lab ./lab
  starling export users.jsonl --prefix user: --lab ./lab
  starling export - --lab ./lab | zstd > all.jsonl.zst
  starling export all.jsonl --siblings --connect 10.0.0.1:7400")]
pub(crate) struct ExportArgs {
    /// Output file, or - for stdout
    file: PathBuf,
    /// Export only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Export only keys that sort after this one
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// Continue a failed export
    #[arg(long)]
    resume: bool,
    /// Write all concurrent values of each key, with their causal context
    #[arg(long)]
    siblings: bool,
    /// How long to keep retrying when keys cannot be read
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = starling_text::parse_duration)]
    patience: Duration,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl ExportArgs {
    pub(crate) fn run(self) -> CommandResult {
        let session = Session::connect(&self.connection)?;
        let is_stdout = self.file.as_os_str() == "-";
        if is_stdout && self.resume {
            return Err(Failure::Usage("an export to standard output cannot be resumed".to_owned()));
        }
        let progress = JobProgress::new(output::spinner("exporting"));
        let exporter = Exporter {
            client: session.client(),
            prefix: &self.prefix,
            after: self.after.map(Into::into),
            siblings: self.siblings,
            patience: self.patience,
            progress: &progress,
        };
        let Summary { keys, conflicts, leases } = match is_stdout {
            false => exporter.to_file(&self.file, self.resume),
            true if stdout().is_terminal() => exporter.to_stream(&mut EscapedStdout),
            true => exporter.to_stream(&mut BufWriter::new(stdout().lock())),
        }?;
        drop(progress);
        let note = match (conflicts, self.siblings) {
            (0, _) => String::new(),
            (count, true) => format!("; {count} of them have concurrent values"),
            (count, false) => format!(
                "; {count} of them have concurrent values, and only the newest was exported (--siblings \
                 exports all)"
            ),
        };
        let leases = if leases > 0 { format!("; {leases} leases skipped") } else { String::new() };
        eprintln!("{keys} keys exported{note}{leases}");
        Ok(())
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
